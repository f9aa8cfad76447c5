//! The token bucket that delays a part's requests, so that its partners keep to its receive cap.
use std::time::Duration;

/// Pieces may be requested while the balance is not negative.
#[derive(Debug, Default)]
pub(super) struct Bucket {
    pub(super) bytes_per_s: Option<u64>,
    balance: f64,
}

impl Bucket {
    pub(super) fn refill(&mut self, elapsed: Duration) {
        self.balance = self.bytes_per_s.map_or(0.0, |rate| {
            (self.balance + rate as f64 * elapsed.as_secs_f64()).min(rate as f64 * BURST.as_secs_f64())
        });
    }

    pub(super) fn is_open(&self) -> bool {
        self.balance >= 0.0
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        if self.bytes_per_s.is_some() {
            self.balance -= bytes as f64;
        }
    }
}

/// The swarm thread may learn of received bytes only at its next tick, so the bucket holds more than that interval.
const BURST: Duration = Duration::from_millis(150);
