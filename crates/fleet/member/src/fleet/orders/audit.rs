//! Audit entries for what orders do at this node. Requests to this node's own API are audited by the middleware.
use dwcp_orchestration::order::{End, Ledger, OrderId, Outcome};
use dwcp_outcome::text::clean;

use crate::fleet::Fleet;
use crate::ports::{AuditEntry, Output};

/// Records an event of an order, or of a submission that has no ID yet. `status` is the closest HTTP status.
pub(crate) fn audit(fleet: &Fleet, id: Option<OrderId>, author: &str, status: u16, detail: &str) {
    fleet.outbox.push(Output::Audit(AuditEntry {
        order: id,
        member: clean(author.as_bytes()),
        status,
        detail: clean(detail.as_bytes()),
    }));
}

/// Records the end of this node's part, and counts it if it is a failure.
pub(crate) fn audit_end(fleet: &Fleet, ledger: &Ledger, end: &End) {
    let name = fleet.orders.book().name.clone();
    super::troubles::count_end(fleet, ledger, &name, end);
    let status = match end.outcome {
        Outcome::Done => 200,
        Outcome::Denied => 403,
        Outcome::Withdrawn => 410,
        Outcome::Failed => 500,
        Outcome::Expired | Outcome::Missed => 504,
        Outcome::NoSpace => 507,
    };
    let (bytes, sent) = (end.bytes, end.bytes_sent);
    let result = end.error.as_deref().unwrap_or("done");
    let detail = format!("part ended with {bytes} bytes stored and {sent} sent: {result}");
    audit(fleet, Some(ledger.id), &ledger.author, status, &detail);
}
