//! Statistics of one run or of a sweep.
use dwcp_consensus::Time;

/// A run's results. Two runs of the same seed must be equal.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(crate) struct Summary {
    pub(crate) events: u64,
    pub(crate) ended: Time,
    pub(crate) position: u64,
    pub(crate) transactions: usize,
    pub(crate) crashes: u64,
    pub(crate) transfers: u64,
    pub(crate) leaders_given_up: u64,
    pub(crate) accused: u64,
    pub(crate) epochs: u64,
    /// Replicas that became members after the first epoch.
    pub(crate) joined: u64,
    /// The number of point-to-point protocol messages.
    pub(crate) votes: u64,
    /// The number of probable results at correct replicas. `false_forecasts` counts those that conflicted or were
    /// wrong.
    pub(crate) forecasts: u64,
    pub(crate) false_forecasts: u64,
    /// The sum of all transaction latencies.
    pub(crate) waited: Time,
    pub(super) trace: u64,
}

impl Summary {
    pub(crate) fn add(&mut self, other: &Self) {
        self.events += other.events;
        self.ended += other.ended;
        self.position += other.position;
        self.transactions += other.transactions;
        self.crashes += other.crashes;
        self.transfers += other.transfers;
        self.leaders_given_up += other.leaders_given_up;
        self.accused += other.accused;
        self.epochs += other.epochs;
        self.joined += other.joined;
        self.votes += other.votes;
        self.waited += other.waited;
        self.forecasts += other.forecasts;
        self.false_forecasts += other.false_forecasts;
    }
}
