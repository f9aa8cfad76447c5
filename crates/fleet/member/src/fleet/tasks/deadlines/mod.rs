//! The periodic work for the fleet's deadlines: it meters this node's links, plans its partners, and watches the
//! orders' promises.
mod metering;
mod watch;

use std::time::Duration;

use super::Tasks;
use crate::fleet::Fleet;
use metering::Metering;
use watch::Watcher;

pub(super) fn start(tasks: &mut Tasks) {
    tasks.spawn(async |fleet, _| repeat(fleet, Metering::run).await);
    tasks.spawn(async |fleet, _| repeat(fleet, Watcher::run).await);
}

/// Forgets the orders of the cluster that this node has left.
pub(super) fn reset(fleet: &Fleet) {
    let mut board = fleet.deadlines.board_mut();
    board.outlooks.clear();
    board.reserved_bytes_per_s = 0.0;
}

/// Runs `round` once a second, but for at most a tenth of the time.
async fn repeat<State: Default>(fleet: &Fleet, round: fn(&mut State, &Fleet)) {
    let mut state = State::default();
    loop {
        let start = fleet.now().instant;
        round(&mut state, fleet);
        fleet.runtime.sleep(Duration::ZERO).await;
        let pause = 10 * fleet.elapsed(start);
        if pause > TICK {
            fleet.runtime.sleep(pause.min(PAUSE_MAX)).await;
        } else {
            fleet.runtime.tick(TICK).await;
        }
    }
}

const TICK: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(4);
