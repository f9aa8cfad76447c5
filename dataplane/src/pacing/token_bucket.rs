//! The token bucket for rates that the kernel cannot enforce: a part's requests, a swarm lane's batches, and the relay.
use std::time::Duration;

/// A balance of bytes. It may become negative, because a user learns the size of an operation only afterwards.
#[derive(Debug, Default)]
pub(crate) struct TokenBucket {
    /// Without a rate, the balance stays at 0.
    pub(crate) bytes_per_s: Option<u64>,
    balance: f64,
}

impl TokenBucket {
    /// Adds the tokens for `elapsed`, up to those for `burst`.
    pub(crate) fn refill(&mut self, elapsed: Duration, burst: Duration) {
        self.balance = self.bytes_per_s.map_or(0.0, |rate| {
            (self.balance + rate as f64 * elapsed.as_secs_f64()).min(rate as f64 * burst.as_secs_f64())
        });
    }

    pub(crate) const fn balance(&self) -> f64 {
        self.balance
    }

    pub(crate) fn charge(&mut self, bytes: usize) {
        if self.bytes_per_s.is_some() {
            self.balance -= bytes as f64;
        }
    }
}
