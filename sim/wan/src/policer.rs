//! A policer: a token bucket that drops the segments above its rate instead of queueing them (RFC 2697, with one bucket).
//! `direction` applies it before the bottleneck.

/// The rate and the bucket of a policer.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Policing {
    /// The sustained rate, IP headers included.
    pub rate_bits_per_s: u64,
    /// The bytes that pass at once after an idle period.
    pub burst_bytes: u64,
}

/// The state of a policer. Its bucket starts full.
#[derive(Debug)]
pub(crate) struct Policer {
    policing: Policing,
    tokens_bytes: f64,
    filled_ns: u64,
}

impl Policer {
    pub(crate) fn new(policing: Policing) -> Self {
        Self { policing, tokens_bytes: policing.burst_bytes as f64, filled_ns: 0 }
    }

    /// Returns whether a segment that arrives now may pass.
    pub(crate) fn admit(&mut self, now_ns: u64, size_bytes: u64) -> bool {
        let elapsed_ns = now_ns.saturating_sub(self.filled_ns);
        let earned_bytes = elapsed_ns as f64 * self.policing.rate_bits_per_s as f64 / 8e9;
        self.filled_ns += elapsed_ns;
        self.tokens_bytes = (self.tokens_bytes + earned_bytes).min(self.policing.burst_bytes as f64);
        let passes = self.tokens_bytes >= size_bytes as f64;
        if passes {
            self.tokens_bytes -= size_bytes as f64;
        }
        passes
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_burst_passes_at_once_and_then_the_rate_applies() {
        let mut policer = Policer::new(Policing { rate_bits_per_s: 8_000_000, burst_bytes: 10_000 });
        let mut passed_at = |now_ns| (0..100).filter(|_| policer.admit(now_ns, 1_000)).count();
        assert_eq!([0, 3_000_000, 60_000_000_000].map(&mut passed_at), [10, 3, 10]);
    }
}
