//! Compares this node's disk with its desired releases: at its start, when one of them changes, and periodically.
use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use dwcp_orchestration::order::OrderId;
use dwcp_orchestration::release::Trigger;

use crate::fleet::Fleet;
use crate::fleet::releases::{self, Checked, SiteRelease};
use crate::runtime::Task;

/// Each release has its own task, so that one stalled file system delays no other check.
pub(super) async fn run(fleet: &Rc<Fleet>) {
    let mut monitors = BTreeMap::<OrderId, Task<()>>::new();
    let mut changed = fleet.orders.watch();
    loop {
        let desired: Vec<OrderId> =
            releases::assigned_here(fleet).into_values().flat_map(|assigned| assigned.checked).collect();
        monitors.retain(|id, _| desired.contains(id));
        for id in desired {
            monitors.entry(id).or_insert_with(|| fleet.runtime.spawn(monitor(Rc::clone(fleet), id)));
        }

        tokio::select! {
            biased;
            () = changed.changed() => {}
            () = fleet.runtime.tick(super::TICK) => {}
        }
    }
}

async fn monitor(fleet: Rc<Fleet>, id: OrderId) {
    let mut retry_delay = INTERVAL_MIN;
    let mut retry_at = None;
    loop {
        // The part is still running, or the records are not current.
        let Ok(release) = SiteRelease::settled(&fleet, id) else {
            fleet.runtime.tick(super::TICK).await;
            continue;
        };
        let started = fleet.now().instant;
        let trigger = if started >= *retry_at.get_or_insert(started + retry_delay) {
            Trigger::Retry
        } else {
            Trigger::Check
        };
        match release.check(&fleet, trigger, false).await {
            Ok(Checked::Reopened) => {
                retry_delay = (retry_delay * 2).min(RETRY_DELAY_MAX);
                retry_at = None;
            }
            // The release has lasted for a whole delay, so the next fault is a new one.
            Ok(Checked::Ended(_)) if trigger == Trigger::Retry => retry_delay = INTERVAL_MIN,
            Ok(Checked::Ended(_) | Checked::Running(..)) => {}
            // The site is returning to an earlier tree, and the next check reports the result.
            Ok(Checked::Unfinished) => {
                fleet.runtime.tick(super::TICK).await;
                continue;
            }
            Err(error) => {
                tracing::debug!(component = "fleet", order = id, %error, "cannot check a release; retrying");
                fleet.runtime.tick(super::TICK).await;
                continue;
            }
        }
        let pause = pause_after(fleet.elapsed(started));
        let given_up = runs_given_up(&fleet, id);
        // A site leaves an aborted candidate at once.
        let must_return = || runs_given_up(&fleet, id).is_some_and(|now| Some(now) != given_up);
        let _is_early = fleet.runtime.timeout(pause, fleet.orders.watch().until(must_return)).await;
    }
}

/// The time until the next check, if the last one has taken this long.
pub(super) fn pause_after(check: Duration) -> Duration {
    (check * IDLE_FACTOR).clamp(INTERVAL_MIN, INTERVAL_MAX)
}

/// The aborted or replaced candidate that this node runs at the path of the order `id`, if any.
fn runs_given_up(fleet: &Fleet, id: OrderId) -> Option<OrderId> {
    let book = fleet.orders.book();
    let tree = book.own.trees.get(&book.ledgers.get(&id)?.release_path()?)?.runs.as_ref()?;
    book.releases.is_given_up(tree.order).then_some(tree.order)
}

const INTERVAL_MIN: Duration = Duration::from_secs(20);
const INTERVAL_MAX: Duration = Duration::from_secs(3600);
/// The checks of a large tree take 1 % of the time.
const IDLE_FACTOR: u32 = 100;
const RETRY_DELAY_MAX: Duration = Duration::from_secs(6 * 3600);
