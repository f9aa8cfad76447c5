//! Tells which parts of orders are blocked, and counts those that fail. A node reports its own parts. An order's author
//! reports all others too, because Prometheus often cannot reach the sites.
use dwcp_orchestration::order::{End, Kind, Ledger, Ledgers, OnMiss, Outcome, Role, State, WAIT_MS_MAX};
use dwcp_outcome::CauseKind;

use super::causes;
use super::status::waits;
use crate::fleet::Fleet;
use crate::ports::{Trouble, Work};

/// Adds the parts that wait for anything but their turn or the end of a hold.
pub(crate) fn add_blocked(fleet: &Fleet, blocked: &mut Vec<Trouble>) {
    let own_name = fleet.orders.book().name.clone();
    for ledger in fleet.orders.ledgers().values().filter(|ledger| ledger.state() == State::Running) {
        let participants = ledger.order.sources.iter().chain(&ledger.order.receivers);
        let reported = participants.filter(|name| ledger.author == own_name || **name == own_name);
        let unfinished: Vec<&String> = reported.filter(|name| !ledger.ends.contains_key(*name)).collect();
        if unfinished.is_empty() {
            continue;
        }
        for (name, cause) in waits(fleet, ledger, &unfinished) {
            let is_expected = match cause.kind {
                CauseKind::Queued | CauseKind::Ready | CauseKind::Paused => true,
                // Standing orders and releases are made for sites that are sometimes switched off, and that catch up later.
                CauseKind::Unreachable => {
                    name != own_name
                        && (ledger.is_in_force() || ledger.order.is_atomic())
                        && causes::role_of(ledger, name) == Role::Receiver
                }
                _ => false,
            };
            if !is_expected {
                blocked.push(trouble(ledger, name, cause.kind, &cause.to_string()));
            }
        }
    }
}

/// Counts the end of a part if it is a failure.
pub(super) fn count_end(fleet: &Fleet, ledger: &Ledger, name: &str, end: &End) {
    // An absent site's part expires early only if the site gets a later release instead.
    if end.outcome == Outcome::Expired && end.at_ms.saturating_sub(ledger.order.created_ms) < WAIT_MS_MAX {
        return;
    }
    let kind = if end.outcome == Outcome::Done {
        // An entry that could not be read is a failure, but one that has vanished is not.
        let mut kinds = end.report.omissions.iter().map(|omission| causes::left_out(omission).1.kind);
        kinds.find(|kind| !kind.is_omission())
    } else {
        causes::of_end(end, causes::role_of(ledger, name)).map(|cause| cause.kind)
    };
    if let Some(kind) = kind.filter(|kind| !matches!(kind, CauseKind::Cancelled | CauseKind::Superseded)) {
        let error = super::details::restored(fleet, ledger.id, name, end).error;
        fleet.outbox.fail(trouble(ledger, name, kind, &error.unwrap_or_default()));
    }
}

/// Counts the failures that other members have recorded in the orders of `author` since `previous` was read.
pub(super) fn count_recorded_ends(fleet: &Fleet, author: &str, previous: &Ledgers, current: &Ledgers) {
    let now = fleet.now();
    let started_ms = now.unix_ms.saturating_sub(now.uptime.as_millis() as u64);
    for ledger in current.values().filter(|ledger| ledger.author == author) {
        let before = previous.get(&ledger.id);
        // After a restore, this node reads old orders for the first time.
        if before.is_none() && ledger.order.created_ms < started_ms {
            continue;
        }
        for (name, end) in ledger.ends.iter().filter(|(name, _)| *name != author) {
            // A site writes its end again after each check of its tree that has a new result.
            if before
                .and_then(|before| before.ends.get(name))
                .is_none_or(|known| known.outcome != end.outcome)
            {
                count_end(fleet, ledger, name, end);
            }
        }
    }
}

/// Counts an order of this node that continues past its deadline. If it is cancelled instead, its parts count.
pub(crate) fn count_overdue(fleet: &Fleet, ledger: &Ledger) {
    if ledger.author == fleet.orders.book().name && ledger.terms.on_miss == OnMiss::Continue {
        let message = format!("order {} has missed its deadline", ledger.id);
        fleet.outbox.fail(work_of(ledger).trouble(CauseKind::DeadlineMissed, message));
    }
}

fn trouble(ledger: &Ledger, name: &str, kind: CauseKind, reason: &str) -> Trouble {
    work_of(ledger).trouble(kind, format!("order {} at {name}: {reason}", ledger.id))
}

fn work_of(ledger: &Ledger) -> Work {
    match ledger.order.kind {
        Kind::Copy(_) | Kind::Standing(..) => Work::Order,
        Kind::AtomicCopy(_) | Kind::Release(_) | Kind::Rollback(_) | Kind::Revert(_) => Work::Release,
        Kind::DataSet(..) => Work::DataSet,
    }
}
