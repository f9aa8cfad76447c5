//! Stands in for a member's tasks while the journal of its orders is unreadable. The dataplane keeps the parts that it has.
use std::collections::BTreeSet;
use std::time::Duration;

use dwcp_orchestration::order::{OrderId, Phase, Progress};

use crate::fleet::{Fleet, orders};
use crate::ports::LocalMember;
use crate::runtime::Changes;

/// Returns when the journal is readable or gone, or when the membership changes. Until then, it tells the authors of this
/// node's orders why those wait, because monitoring often cannot reach a site.
pub(super) async fn await_readable(fleet: &Fleet, local: &LocalMember, membership: &mut Changes) {
    let mut published = BTreeSet::new();
    loop {
        orders::refresh(fleet, local);
        let current = publish_obstacle(fleet, local);
        published.difference(&current).for_each(|id| orders::retract_progress(fleet, *id));
        published = current;
        let has_changed = fleet.runtime.timeout(TICK, membership.changed()).await.is_ok();
        if has_changed || fleet.orders.can_open().await {
            break;
        }
    }
    published.into_iter().for_each(|id| orders::retract_progress(fleet, id));
}

/// Returns the orders in which this node has an unfinished part.
fn publish_obstacle(fleet: &Fleet, local: &LocalMember) -> BTreeSet<OrderId> {
    let name = fleet.orders.book().name.clone();
    let Some(trouble) = fleet.orders.book().journal_error.clone() else { return BTreeSet::new() };
    let progress = Progress {
        phase: Phase::Starting,
        route_error: Some(trouble.message),
        route_error_kind: Some(trouble.cause.name().to_owned()),
        ..Progress::default()
    };
    let mut unfinished = BTreeSet::new();
    for ledger in fleet.orders.ledgers().values() {
        if ledger.is_open() && ledger.role(&name).is_some() && !ledger.ends.contains_key(&name) {
            orders::publish_progress(fleet, local, ledger, progress.clone());
            unfinished.insert(ledger.id);
        }
    }
    unfinished
}

const TICK: Duration = Duration::from_secs(1);
