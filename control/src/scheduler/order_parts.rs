//! This node's parts in the running orders, as the scheduler takes them.
use dwcp_member::fleet::deadlines::coded;
use dwcp_orchestration::order::{Ledger, State};
use dwcp_scheduler::{Deadline, Priority};

use crate::fleet::Fleet;
use crate::jobs::LEASE;
use crate::scheduler::neighbourhood::site_members;
use crate::scheduler::{OrderPart, PartLoad};
use crate::swarm::{PartState, PartStatus};

/// The parts that the dataplane runs.
pub(crate) fn running_parts(fleet: &Fleet) -> Vec<OrderPart> {
    let statuses = fleet.swarms.statuses();
    if statuses.is_empty() {
        return Vec::new();
    }
    let now_ms = fleet.node.now().unix_ms;
    let summary = fleet.core.summary();
    let mesh = fleet.node.mesh();
    let site: Vec<&str> = site_members(&mesh).map(|member| member.name.as_str()).collect();
    let part = |ledger: &Ledger| {
        let key = ledger.swarm_key();
        let (_, status) = statuses.iter().find(|(other, status)| *other == key && status.age < LEASE)?;
        let due_in_s = ledger.terms.deadline_ms.map(|at_ms| (at_ms as f64 - now_ms as f64) / 1000.0);
        let is_source = ledger.order.sources.contains(&summary.name);
        // With one receiver, the source has nothing to do between its last piece and the recorded end of the order.
        // On a slow link, the sockets need seconds to send the pieces that they have accepted.
        let is_drained = status.source_can_leave && status.blocked_links == 0;
        let has_sent_all = is_drained && ledger.order.receivers.len() == 1;
        Some(OrderPart {
            key,
            order: ledger.id,
            leaves_site: ledger.order.receivers.iter().any(|name| !site.contains(&name.as_str())),
            priority: Priority::from_weight(ledger.terms.priority.weight()),
            deadline: due_in_s
                .filter(|due_in_s| *due_in_s > 0.0)
                .map(|due_in_s| Deadline { due_in_s, is_promised: ledger.terms.quote.is_promised }),
            // A receiver may have nobody to forward to.
            sending: ((is_source || status.sent_bytes > 0) && !has_sent_all)
                .then(|| sending(ledger, status, summary.uplink_bytes.get(&ledger.id).copied())),
            receiving: (!is_source && status.state != PartState::Complete).then(|| PartLoad {
                bytes_left: coded(
                    &ledger.order,
                    total_bytes(ledger, status).saturating_sub(status.verified_bytes),
                ) as f64,
                moved_bytes: status.received_bytes,
            }),
        })
    };
    let is_running = |ledger: &&Ledger| !ledger.state().is_final() && ledger.state() != State::Paused;
    summary.ledgers.values().map(|ledger| -> &Ledger { ledger }).filter(is_running).filter_map(part).collect()
}

/// `planned` is this site's share of what the order still has to send, if the calendar knows the order.
fn sending(ledger: &Ledger, status: &PartStatus, planned: Option<f64>) -> PartLoad {
    let one_copy = coded(&ledger.order, total_bytes(ledger, status)) as f64;
    let planned = planned.unwrap_or(one_copy);
    // The calendar rests on gossip, which is seconds old. If only one copy is sent, the part's own count is fresher. A
    // few bytes remain claimed, because the compressed size is an estimate.
    let unsent = (one_copy - status.sent_bytes as f64).max(one_copy / 100.0);
    let bytes_left = if ledger.order.receivers.len() == 1 { planned.min(unsent) } else { planned };
    PartLoad { bytes_left, moved_bytes: status.sent_bytes }
}

/// The data may have changed between the scan and the hashing.
fn total_bytes(ledger: &Ledger, status: &PartStatus) -> u64 {
    if status.root.is_some() { status.total_bytes } else { ledger.order.bytes }
}
