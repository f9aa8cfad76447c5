//! Ends those of this node's fetches that cannot complete, with an error that names what is missing.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dwcp_orchestration::order::{End, Ledger, OrderId, Outcome, State};
use dwcp_outcome::CauseKind;

use crate::fleet::{Fleet, orders, placement};

/// A fetch for which no source has the whole data set.
struct Doomed {
    /// The sum of the bytes that it has received and verified.
    progress: u64,
    progressed_at: Instant,
}

pub(super) async fn run(fleet: &Fleet) {
    let mut doomed = BTreeMap::<OrderId, Doomed>::new();
    loop {
        fleet.runtime.tick(TICK).await;
        let name = fleet.orders.book().name.clone();
        let ledgers = fleet.orders.ledgers();
        let mut previous = std::mem::take(&mut doomed);
        for ledger in ledgers.values().filter(|it| it.author == name && it.state() == State::Running) {
            let Some(obstacle) = placement::fetch_obstacle(fleet, ledger) else { continue };
            let Some(status) = fleet.swarms.status(ledger.swarm_key()) else { continue };
            // A part that has all pieces is only finishing. An old status says nothing about the progress.
            let has_all_pieces = status.root.is_some() && status.verified_bytes >= status.total_bytes;
            if obstacle.is_temporary || has_all_pieces || status.age >= PATIENCE {
                continue;
            }
            // Damaged copies may add up to an intact one, so the fetch continues for as long as data arrives.
            let progress = status.received_bytes.saturating_add(status.verified_bytes);
            let stalled = previous.remove(&ledger.id).filter(|before| before.progress == progress);
            let fetch = stalled.unwrap_or(Doomed { progress, progressed_at: fleet.now().instant });
            if fleet.elapsed(fetch.progressed_at) < PATIENCE {
                doomed.insert(ledger.id, fetch);
            } else {
                fail(fleet, ledger, &obstacle.text, status.verified_bytes).await;
            }
        }
    }
}

async fn fail(fleet: &Fleet, ledger: &Ledger, reason: &str, bytes: u64) {
    if fleet.orders.book().own.ends.contains_key(&ledger.id) {
        return;
    }
    let error = format!("the data set is incomplete: {reason}");
    let end = End {
        bytes,
        ..End::new(Outcome::Failed, fleet.now().unix_ms, error).with_kind(CauseKind::Integrity.name())
    };
    orders::audit_end(fleet, ledger, &end);
    fleet.orders.book_mut().own.ends.insert(ledger.id, end);
    // The task that runs the parts stores the end. If a restart forgets it, the fetch only fails again.
    fleet.orders.notify();
}

const TICK: Duration = Duration::from_secs(1);
/// The time without progress after which such a fetch fails.
const PATIENCE: Duration = Duration::from_secs(10);
