//! Feeds the service manager's watchdog (sd_notify(3), WATCHDOG=1) while all event loops make progress: the main
//! thread, which calls this, the workers, the connector, and the tunnel and swarm threads. If one hangs, feeding stops
//! and the manager kills the process. An attached control notices a hang sooner.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::shm::WorkerCounter;
use dwcp_sys::service::Notifier;

use super::startup::Running;

/// Tracks when each loop last made progress.
#[derive(Debug)]
pub(super) struct Watchdog {
    notifier: Arc<Notifier>,
    /// Each loop's heartbeat and when it last changed, in the order of [`heartbeats`].
    seen: Vec<(u64, Instant)>,
    fed: Option<Instant>,
    is_healthy: bool,
}

impl Watchdog {
    pub(super) fn new(notifier: Arc<Notifier>) -> Self {
        Self { notifier, seen: Vec::new(), fed: None, is_healthy: true }
    }

    /// The longest time that may pass between two calls of [`Self::feed`].
    pub(super) fn interval(&self) -> Duration {
        self.notifier.feed_interval(FEED_INTERVAL)
    }

    /// Call this in every iteration of the main loop.
    pub(super) fn feed(&mut self, running: Option<&Running>, now: Instant) {
        if self.fed.is_some_and(|fed| now < fed + self.interval()) {
            return;
        }
        self.fed = Some(now);
        let heartbeats = running.map(heartbeats).unwrap_or_default();
        let stalled = self.longest_stall(&heartbeats, now);
        let is_healthy = stalled <= stall_max(self.notifier.watchdog_timeout());
        if is_healthy {
            self.notifier.send("WATCHDOG=1");
        } else if self.is_healthy {
            let stalled_s = stalled.as_secs();
            tracing::error!(stalled_s, "a thread is unresponsive; no longer feeding the watchdog");
        }
        self.is_healthy = is_healthy;
    }

    /// The longest time for which any loop has made no progress.
    fn longest_stall(&mut self, heartbeats: &[u64], now: Instant) -> Duration {
        self.seen.resize(heartbeats.len(), (0, now));
        for (seen, beat) in self.seen.iter_mut().zip(heartbeats) {
            if seen.0 != *beat {
                *seen = (*beat, now);
            }
        }
        let stalled = self.seen.iter().map(|(_, since)| now.saturating_duration_since(*since));
        stalled.max().unwrap_or_default()
    }
}

/// How long a loop may make no progress before feeding stops: half of the manager's timeout (`WATCHDOG_USEC`).
fn stall_max(timeout: Option<Duration>) -> Duration {
    (timeout.unwrap_or(TIMEOUT_DEFAULT) / 2).max(STALL_LIMIT_MIN)
}

/// Reads each loop's heartbeat.
fn heartbeats(running: &Running) -> Vec<u64> {
    let workers = running.link.workers.iter().map(|worker| {
        // A page that is being written is read again on the next call.
        worker.region.stats().map_or(0, |stats| stats.value(WorkerCounter::HeartbeatNs))
    });
    let threads = [
        running.connector.counters().iterations(),
        running.tunnels.iterations(),
        running.swarms.iterations(),
    ];
    workers.chain(threads).collect()
}

const FEED_INTERVAL: Duration = Duration::from_millis(500);
/// The packaged unit's WatchdogSec.
const TIMEOUT_DEFAULT: Duration = Duration::from_secs(10);
/// An idle loop runs only once a second, so a shorter limit would report a healthy loop as stalled.
const STALL_LIMIT_MIN: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_stall_limit_follows_the_managers_timeout() {
        let limit_s = |timeout_s: Option<u64>| stall_max(timeout_s.map(Duration::from_secs)).as_secs();
        assert_eq!([None, Some(60), Some(1)].map(limit_s), [5, 30, 2]);
    }

    #[test]
    fn the_longest_stall_of_any_loop_is_reported() {
        let mut watchdog = Watchdog::new(Arc::default());
        let start = Instant::now();
        let after = |seconds| start + Duration::from_secs(seconds);
        assert_eq!(watchdog.longest_stall(&[], start), Duration::ZERO);
        assert_eq!(watchdog.longest_stall(&[1, 1, 1], after(1)), Duration::ZERO);
        assert_eq!(watchdog.longest_stall(&[2, 2, 2], after(2)), Duration::ZERO);
        assert_eq!(watchdog.longest_stall(&[3, 2, 3], after(6)), Duration::from_secs(4));
        assert_eq!(watchdog.longest_stall(&[4, 2, 4], after(9)), Duration::from_secs(7));
        assert_eq!(watchdog.longest_stall(&[5, 3, 5], after(10)), Duration::ZERO);
    }
}
