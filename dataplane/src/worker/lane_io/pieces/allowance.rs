//! Spaces the sends of a swarm lane whose rate the kernel cannot pace evenly.
use std::time::{Duration, Instant};

use crate::pacing::token_bucket::TokenBucket;

/// The bytes that a lane may send ahead of its rate. A whole batch may be sent while the balance is not negative.
pub(super) struct Allowance {
    bucket: TokenBucket,
    updated_at: Instant,
    is_exhausted: bool,
}

impl Allowance {
    pub(super) fn new(now: Instant) -> Self {
        Self { bucket: TokenBucket::default(), updated_at: now, is_exhausted: false }
    }

    pub(super) fn set_rate(&mut self, bytes_per_s: Option<u64>, now: Instant) {
        self.refill(now);
        self.bucket.bytes_per_s = bytes_per_s;
    }

    /// The data that may be sent now.
    pub(super) fn batch_bytes(&mut self, now: Instant) -> usize {
        self.refill(now);
        match self.bucket.bytes_per_s {
            None => usize::MAX,
            Some(_) if self.bucket.balance() < 0.0 => 0,
            Some(rate) => ((rate as f64 * BATCH.as_secs_f64()) as usize).max(BATCH_BYTES_MIN),
        }
    }

    pub(super) fn charge(&mut self, bytes: usize) {
        self.bucket.charge(bytes);
        self.is_exhausted = self.bucket.balance() < 0.0;
    }

    /// Whether the latest send used up the balance.
    pub(super) const fn is_exhausted(&self) -> bool {
        self.is_exhausted
    }

    /// When the next batch may be sent.
    pub(super) fn ready_at(&self) -> Instant {
        let wait_s = self.bucket.bytes_per_s.map_or(0.0, |rate| -self.bucket.balance() / rate as f64);
        self.updated_at + Duration::from_secs_f64(wait_s.max(WAIT_MIN.as_secs_f64()))
    }

    fn refill(&mut self, now: Instant) {
        let elapsed = now.saturating_duration_since(std::mem::replace(&mut self.updated_at, now));
        self.bucket.refill(elapsed, CREDIT);
    }
}

/// A batch is what the rate allows in this time.
const BATCH: Duration = Duration::from_millis(25);
const BATCH_BYTES_MIN: usize = 1024;
/// The balance makes up for a worker that wakes up this late.
const CREDIT: Duration = Duration::from_millis(50);
/// A fast lane sends several batches per wake-up.
const WAIT_MIN: Duration = Duration::from_millis(1);
