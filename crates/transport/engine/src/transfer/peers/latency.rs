//! Estimates the time from sending a task to its acknowledgement.
use crate::io::Time;

/// A latency estimator: smoothed mean and mean deviation (RFC 6298, section 2).
#[derive(Debug, Default, Clone, Copy)]
pub(crate) struct LatencyEstimator {
    mean: Time,
    deviation: Time,
    seen: u32,
}

impl LatencyEstimator {
    pub(crate) fn add(&mut self, took: Time) {
        if self.seen == 0 {
            (self.mean, self.deviation) = (took, took / 2);
        } else {
            self.deviation = self.deviation - self.deviation / 4 + self.mean.abs_diff(took) / 4;
            self.mean = self.mean - self.mean / 8 + took / 8;
        }
        self.seen = self.seen.saturating_add(1);
    }

    /// The lateness threshold, or `None` if there are too few samples.
    pub(crate) fn late_after(&self) -> Option<Time> {
        let twice = self.mean.saturating_add(self.deviation.saturating_mul(4)).saturating_mul(2);
        (self.seen >= SEEN_MIN).then(|| twice.max(LATE_MIN))
    }
}

/// Samples required before a task can count as late.
pub(crate) const SEEN_MIN: u32 = 8;
/// The minimum lateness threshold. A flush at the receiver can take this long.
const LATE_MIN: Time = 400_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Time = 1_000_000;

    #[test]
    fn lateness_threshold_follows_the_latency_estimate() {
        let mut latency = LatencyEstimator::default();
        for _ in 0..SEEN_MIN {
            assert_eq!(latency.late_after(), None);
            latency.add(300 * MS);
        }
        let steady = latency.late_after().unwrap();
        assert!((600 * MS..1000 * MS).contains(&steady), "{steady}");
        for took in [100, 900, 100, 900, 100, 900] {
            latency.add(took * MS);
        }
        assert!(latency.late_after().unwrap() > 2 * steady, "variance raises the threshold");
        let mut quick = LatencyEstimator::default();
        (0..100).for_each(|_| quick.add(MS));
        assert_eq!(quick.late_after(), Some(LATE_MIN));
    }
}
