//! Recommends a consensus protocol from a cluster's fault model, size and load. The caller supplies the time and
//! proposes the result to the cluster, which decides.
//!
//! A switch costs an epoch change, so the selector has hysteresis: several consecutive samples must agree, and a dwell
//! time follows each switch. A switch cannot restore availability, because it needs a quorum too.
use core::time::Duration;

/// A protocol that can be chosen.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ProtocolChoice {
    /// For few members and low latency.
    Pbft,
    /// For high load: all members propose concurrently.
    Bullshark,
    /// For many members: a committee of the most trusted decides.
    TPbft,
    /// For very many members: all vote, and each sends its vote to a sample of the others.
    ProBft,
    /// For crash faults only.
    Raft,
}

/// The fault model.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum FaultAssumption {
    /// Faulty members only stop. This suits one owner at one site.
    Crash,
    /// Faulty members may behave arbitrarily.
    Byzantine,
}

/// A sample of the cluster's state.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ClusterSample {
    /// The fault model.
    pub faults: FaultAssumption,
    /// Number of members.
    pub members: usize,
    /// Commands applied per second.
    pub commands_per_s: f64,
}

/// Thresholds for switching protocols.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct ProtocolLimits {
    /// Use a committee from this many members on, because PBFT's message count is quadratic.
    pub committee_from: usize,
    /// Use sampled votes from this many members on. With 50 members, a vote goes to only 36 of them. A committee of ten
    /// tolerates only three faults, which is few for a cluster of that size.
    pub samples_from: usize,
    /// Let all members propose from this many commands per second on.
    pub load_from_per_s: f64,
    /// Leave a protocol only below this fraction of the threshold that selected it.
    pub leave_below: f64,
    /// Consecutive samples that must favour the same protocol.
    pub confirmations: u32,
    /// Minimum time between switches.
    pub dwell: Duration,
}

impl Default for ProtocolLimits {
    /// From about sixteen members on, a committee of ten sends fewer messages than the full membership. PBFT with the
    /// shared mempool orders a few thousand commands per second before its leader becomes the bottleneck.
    fn default() -> Self {
        Self {
            committee_from: 16,
            samples_from: 50,
            load_from_per_s: 2000.0,
            leave_below: 0.5,
            confirmations: 3,
            dwell: Duration::from_secs(300),
        }
    }
}

/// Selects a protocol, with hysteresis.
#[derive(Debug, Clone)]
pub struct ProtocolSelector {
    limits: ProtocolLimits,
    present: ProtocolChoice,
    changed: Option<Duration>,
    wanted: Option<(ProtocolChoice, u32)>,
}

impl ProtocolSelector {
    /// A selector for a cluster that uses `present`.
    #[must_use]
    pub fn new(limits: ProtocolLimits, present: ProtocolChoice) -> Self {
        Self { limits, present, changed: None, wanted: None }
    }

    /// Records the protocol that the cluster now uses, whether or not this selector chose it.
    pub fn handle_present(&mut self, present: ProtocolChoice, now: Duration) {
        if present != self.present {
            (self.present, self.changed, self.wanted) = (present, Some(now), None);
        }
    }

    /// Processes a sample. Returns a protocol if the cluster should switch to it now.
    pub fn handle_sample(&mut self, sample: &ClusterSample, now: Duration) -> Option<ProtocolChoice> {
        let best = self.best(sample);
        if best == self.present {
            self.wanted = None;
            return None;
        }
        let confirmations = match self.wanted {
            Some((wanted, confirmations)) if wanted == best => confirmations.saturating_add(1),
            _ => 1,
        };
        self.wanted = Some((best, confirmations));
        let is_dwelling = self.changed.is_some_and(|changed| now < changed + self.limits.dwell);
        if confirmations < self.limits.confirmations || is_dwelling {
            return None;
        }
        // `handle_present` reports whether the cluster switches. Start the dwell time now to avoid repeating the
        // proposal.
        (self.changed, self.wanted) = (Some(now), None);
        Some(best)
    }

    fn best(&self, sample: &ClusterSample) -> ProtocolChoice {
        let limits = &self.limits;
        let held =
            |choice, bound: f64| if self.present == choice { bound * limits.leave_below } else { bound };
        let many = held(ProtocolChoice::TPbft, limits.committee_from as f64);
        let samples = held(ProtocolChoice::ProBft, limits.samples_from as f64);
        let much = held(ProtocolChoice::Bullshark, limits.load_from_per_s);
        // Crash faults need only a majority and two steps (Raft). Under high load, all members propose (Bullshark).
        if sample.faults == FaultAssumption::Byzantine && sample.members as f64 >= samples {
            return ProtocolChoice::ProBft;
        }
        if sample.faults == FaultAssumption::Byzantine && sample.members as f64 >= many {
            return ProtocolChoice::TPbft;
        }
        match sample.faults {
            _ if sample.commands_per_s >= much => ProtocolChoice::Bullshark,
            FaultAssumption::Crash => ProtocolChoice::Raft,
            FaultAssumption::Byzantine => ProtocolChoice::Pbft,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn sample(members: usize, commands_per_s: f64) -> ClusterSample {
        ClusterSample { faults: FaultAssumption::Byzantine, members, commands_per_s }
    }

    fn selector() -> ProtocolSelector {
        ProtocolSelector::new(ProtocolLimits::default(), ProtocolChoice::Pbft)
    }

    fn choices(
        selector: &mut ProtocolSelector,
        sample: &ClusterSample,
        seconds: core::ops::Range<u64>,
    ) -> usize {
        let mut changes = 0;
        for second in seconds {
            let now = Duration::from_secs(second);
            if let Some(choice) = selector.handle_sample(sample, now) {
                selector.handle_present(choice, now);
                changes += 1;
            }
        }
        changes
    }

    #[test]
    fn size_and_load_decide() {
        for (sample, wanted) in [
            (sample(4, 10.0), None),
            (sample(4, 5000.0), Some(ProtocolChoice::Bullshark)),
            (sample(30, 10.0), Some(ProtocolChoice::TPbft)),
            (sample(60, 10.0), Some(ProtocolChoice::ProBft)),
            (
                ClusterSample { faults: FaultAssumption::Crash, ..sample(30, 10.0) },
                Some(ProtocolChoice::Raft),
            ),
            (
                ClusterSample { faults: FaultAssumption::Crash, ..sample(3, 9e3) },
                Some(ProtocolChoice::Bullshark),
            ),
        ] {
            let mut selector = selector();
            let last =
                (0..3).map(|second| selector.handle_sample(&sample, Duration::from_secs(second))).last();
            assert_eq!(last, Some(wanted), "{sample:?}");
        }
    }

    #[test]
    fn one_sample_does_not_cause_a_switch() {
        let mut selector = selector();
        for second in 0..100 {
            let load = if second % 3 == 2 { 0.0 } else { 5000.0 };
            assert_eq!(selector.handle_sample(&sample(4, load), Duration::from_secs(second)), None);
        }
    }

    /// However the load varies, there is at most one switch per dwell time.
    #[test]
    fn flapping_is_bounded() {
        let mut selector = selector();
        let mut changes = 0;
        for round in 0..360 {
            let load = if round % 2 == 0 { 5000.0 } else { 0.0 };
            changes += choices(&mut selector, &sample(4, load), 10 * round..10 * (round + 1));
        }
        assert!((1..=12).contains(&changes), "{changes} changes in an hour");
    }

    #[test]
    fn a_load_between_the_bounds_changes_nothing() {
        let mut selector = selector();
        assert_eq!(choices(&mut selector, &sample(4, 1500.0), 0..1000), 0);
        assert_eq!(choices(&mut selector, &sample(4, 3000.0), 1000..1010), 1);
        assert_eq!(choices(&mut selector, &sample(4, 1500.0), 1010..5000), 0);
        assert_eq!(choices(&mut selector, &sample(4, 900.0), 5000..5010), 1);
    }
}
