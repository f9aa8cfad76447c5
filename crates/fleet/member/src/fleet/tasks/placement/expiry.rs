//! Advances the time by which data sets expire. If one is due by this node's clock, it asks for the other clocks.
use std::rc::Rc;
use std::time::Duration;

use dwcp_orchestration::placement::{DataSet, View};

use crate::fleet::{Fleet, placement};
use crate::ports::LocalMember;

pub(super) async fn run(fleet: &Fleet, local: &Rc<LocalMember>) {
    let mut pause = TICK;
    loop {
        fleet.runtime.tick(pause).await;
        let view = placement::view(fleet, local);
        let Some(due) = first_due(&view, fleet.now().unix_ms) else {
            pause = TICK;
            continue;
        };
        let agreed_ms = placement::read_clocks(local).await.agreed_ms();
        if let Some(agreed_ms) = agreed_ms {
            fleet.pools.state_mut().agreed_ms = agreed_ms;
        }
        if agreed_ms.is_some_and(|agreed_ms| due.has_ended(agreed_ms)) {
            pause = TICK;
            continue;
        }
        // Clocks differ slightly, so only a lasting disagreement is worth a warning, and only one.
        if pause < PAUSE_MAX && 2 * pause >= PAUSE_MAX {
            tracing::warn!(
                component = "itp",
                dataset = due.rule.name,
                "a data set has expired by this node's clock, but no majority of the voters confirms that; check the clocks"
            );
        }
        pause = PAUSE_MAX.min(2 * pause);
    }
}

/// The data set that has expired first by this node's clock, among those whose expiry is not confirmed.
fn first_due(view: &View, unix_ms: u64) -> Option<&DataSet> {
    let due =
        view.catalog.sets.values().filter(|set| set.has_ended(unix_ms) && !set.has_ended(view.agreed_ms));
    due.min_by_key(|set| set.policy.expires_ms)
}

const TICK: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(30);
