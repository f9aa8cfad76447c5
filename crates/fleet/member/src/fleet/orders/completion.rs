//! The call by which a receiver tells the author that its copy is complete. It arrives two round trips before the record
//! does. It carries the same signed end as gossip, and if it is lost, gossip and the record follow.
use std::rc::Rc;
use std::time::Duration;

use dwcp_consensus::ReplicaId;
use dwcp_orchestration::order::{End, Kind, Ledger, OrderId, Outcome, Progress, Role, SignedEnd};

use super::progress::{signed_progress, verified_end};
use crate::fleet::Fleet;
use crate::ports::LocalMember;

/// The name of the service. A request is a JSON array of the order's ID and a signed [`Progress`]. The answer is empty.
pub(crate) const COMPLETION_SERVICE: &str = "order completion";

/// Sends the end of this node's part to the author, without waiting. The caller has journalled that end.
pub(crate) fn send_completion(fleet: &Fleet, local: &Rc<LocalMember>, id: OrderId, end: End) {
    let name = fleet.orders.book().name.clone();
    let Some(ledger) = fleet.orders.ledger(id) else { return };
    if ledger.author == name || !is_completion(&ledger, &name, &end) {
        return;
    }
    let Some(author) = local.roster().by_name(&ledger.author).map(|member| member.replica) else { return };
    let progress = signed_progress(local, &ledger, Progress { end: Some(end), ..Progress::default() });
    let request = serde_json::to_vec(&(id, progress)).unwrap_or_default();
    let local = Rc::clone(local);
    fleet.runtime.spawn_detached(async move {
        if let Err(error) = local.call(author, COMPLETION_SERVICE, request, TIMEOUT).await {
            tracing::debug!(component = "fleet", order = id, %error, "cannot send a completion to the author");
        }
    });
}

/// Stores the completion of the member `from`, if it is valid.
pub(crate) fn handle_completion(fleet: &Fleet, local: &LocalMember, from: ReplicaId, request: &[u8]) {
    let Ok((id, signed)) = serde_json::from_slice::<(OrderId, SignedEnd)>(request) else { return };
    let roster = local.roster();
    let Some(name) = roster.by_replica(from).map(|member| &member.name) else { return };
    let Some(ledger) = fleet.orders.ledger(id).filter(|ledger| !ledger.state().is_final()) else { return };
    let end = verified_end(local, &ledger, name, signed);
    if let Some(end) = end.filter(|end| is_completion(&ledger, name, end)) {
        fleet.orders.book_mut().completions.entry(id).or_default().insert(name.clone(), end.sanitized());
        fleet.orders.notify();
    }
}

/// Whether an end is a receiver's success that cannot change.
fn is_completion(ledger: &Ledger, name: &str, end: &End) -> bool {
    let is_final = match ledger.order.kind {
        Kind::Copy(_) => true,
        // A site may run its part again, or find its tree changed.
        Kind::Standing(..) | Kind::AtomicCopy(_) | Kind::Release(_) | Kind::Rollback(_) | Kind::Revert(_) => {
            false
        }
        // A copy counts only once it is recorded.
        Kind::DataSet(..) => false,
    };
    is_final && ledger.role(name) == Some(Role::Receiver) && end.outcome == Outcome::Done
}

const TIMEOUT: Duration = Duration::from_secs(2);
