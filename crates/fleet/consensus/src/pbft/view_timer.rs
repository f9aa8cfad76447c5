//! The timer after which a replica suspects the leader, with its exponential backoff.
use crate::config::Config;
use crate::types::Time;

/// Runs while a replica waits for a delivery or for a new view.
#[derive(Debug, Default)]
pub(super) struct ViewTimer {
    /// When the current wait began. `None` if the timer is stopped.
    started: Option<Time>,
    /// How often the configured timeout is doubled.
    doublings: u32,
    /// The longest recent wait that ended in a delivery. It decays slowly, because slots in flight often commit
    /// together, so one short wait says little about the next.
    longest_wait: Time,
}

impl ViewTimer {
    pub(super) fn timeout(&self, config: &Config) -> Time {
        (config.leader_timeout << self.doublings).min(config.leader_timeout_max)
    }

    pub(super) fn deadline(&self, config: &Config) -> Option<Time> {
        self.started.map(|started| started + self.timeout(config))
    }

    /// Starts the timer, unless it is running.
    pub(super) fn start(&mut self, now: Time) {
        self.started.get_or_insert(now);
    }

    pub(super) fn stop(&mut self) {
        self.started = None;
    }

    /// Doubles the timeout after a view has failed.
    pub(super) fn back_off(&mut self) {
        self.doublings = (self.doublings + 1).min(DOUBLINGS_MAX);
    }

    /// Stops the timer, and undoes the backoff as far as recent waits allow.
    ///
    /// If every delivery restored the configured timeout, a cluster whose disks need longer than that for a commit
    /// would replace its leader after every block. A delivery never lengthens the timeout, so a faulty leader cannot
    /// gain time by slowing down gradually.
    pub(super) fn handle_delivery(&mut self, config: &Config, now: Time) {
        let waited = self.started.take().map_or(0, |started| now - started);
        self.longest_wait = waited.max(self.longest_wait - self.longest_wait / DECAY_DELIVERIES);
        let is_enough = |doublings: &u32| config.leader_timeout << doublings >= MARGIN * self.longest_wait;
        self.doublings = (0..self.doublings).find(is_enough).unwrap_or(self.doublings);
    }
}

/// Keeps the shift from overflowing.
const DOUBLINGS_MAX: u32 = 16;
/// The time constant of the longest wait's decay, in deliveries.
const DECAY_DELIVERIES: u64 = 16;
/// A delivery does not shorten the timeout below this multiple of the longest recent wait.
const MARGIN: u64 = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Digest, MILLISECOND, ReplicaId};

    /// The timeout in milliseconds after some failed views, and then one delivery after each wait.
    fn timeout_ms(failed_views: u32, waits_ms: &[u64]) -> u64 {
        let config = Config::new(ReplicaId(0), 4, Digest::default()).expect("valid");
        let mut timer = ViewTimer::default();
        (0..failed_views).for_each(|_| timer.back_off());
        let mut now = 0;
        for wait_ms in waits_ms {
            timer.start(now);
            now += wait_ms * MILLISECOND;
            timer.handle_delivery(&config, now);
        }
        timer.timeout(&config) / MILLISECOND
    }

    #[test]
    fn one_delivery_ends_the_backoff_of_a_fast_cluster() {
        assert_eq!(timeout_ms(100, &[]), 16_000);
        assert_eq!(timeout_ms(100, &[50]), 1000);
    }

    #[test]
    fn the_backoff_stays_only_while_commits_are_slow() {
        assert_eq!(timeout_ms(4, &[1500, 0, 0, 1400, 0]), 4000);
        let mut waits_ms = [50; 20];
        waits_ms[0] = 1500;
        assert_eq!(timeout_ms(4, &waits_ms), 1000);
    }

    #[test]
    fn a_slow_leader_cannot_lengthen_the_timeout() {
        assert_eq!(timeout_ms(0, &[990; 10]), 1000);
    }
}
