//! The periodic work for the fleet's deadlines: it meters this node's links, plans its partners, watches the
//! orders' promises, and answers requests for probes.
mod metering;
mod watch;

use std::sync::Arc;
use std::time::{Duration, Instant};

use tokio::task::JoinSet;

use crate::fleet::Fleet;
use crate::fleet::deadlines::{PROBE_SERVICE, answer_probe};
use metering::Metering;
use watch::Watcher;

/// Runs until the process ends.
pub(crate) async fn run(fleet: Arc<Fleet>) {
    tokio::join!(repeat(&fleet, Metering::run), repeat(&fleet, Watcher::run), serve(&fleet));
}

/// Runs `round` on a blocking thread once a second while this node is a member, but for at most a tenth of the time.
async fn repeat<State: Default + Send + 'static>(fleet: &Arc<Fleet>, round: fn(&mut State, &Fleet)) {
    let mut state = State::default();
    loop {
        let (start, shared) = (Instant::now(), Arc::clone(fleet));
        if fleet.cluster.member().is_ok() {
            let work = tokio::task::spawn_blocking(move || {
                round(&mut state, &shared);
                state
            });
            state = work.await.unwrap_or_else(|error| {
                tracing::error!(component = "fleet", %error, "the work on deadlines failed; starting it again");
                State::default()
            });
        } else {
            state = State::default();
            let mut board = fleet.deadlines.lock();
            board.outlooks.clear();
            board.reserved_bytes_per_s = 0.0;
        }
        tokio::time::sleep_until((start + (10 * start.elapsed()).clamp(TICK, PAUSE_MAX)).into()).await;
    }
}

/// Answers the probes of the members that quote. The cluster limits the number of unanswered calls of each member.
async fn serve(fleet: &Arc<Fleet>) {
    let (mut membership, mut answers) = (fleet.cluster.watch_member(), JoinSet::new());
    loop {
        membership.mark_unchanged();
        if let Ok(mut calls) = fleet.cluster.member().map(|local| local.serve(PROBE_SERVICE)) {
            while let Some(call) = calls.recv().await {
                while answers.try_join_next().is_some() {}
                let fleet = Arc::clone(fleet);
                // The caller may have timed out, but the measurement is useful all the same.
                answers
                    .spawn(async move { drop(call.reply.send(answer_probe(&fleet, &call.request).await)) });
            }
        }
        if membership.changed().await.is_err() {
            return;
        }
    }
}

const TICK: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_secs(4);
