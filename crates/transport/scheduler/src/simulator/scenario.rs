//! The simulator's input: senders with recorded capacities, and the transfers that they are asked for.

use crate::queue::{Priority, bounded};

/// Everything that one simulation needs. The same scenario can be run under several policies.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The time between two rounds, in which a node measures its paths and judges its deadlines. It must be positive.
    pub step_s: f64,
    /// The end of the simulation. Deadlines that are undecided by then are not scored.
    pub end_s: f64,
    /// The seed of the noise on queueing delay and loss, and of the loss of summaries.
    pub seed: u64,
    /// The senders. No two have a receiver in common.
    pub senders: Vec<Sender>,
    /// The uplink of the site to which all senders belong. Without it, they exchange no summaries.
    pub shared_link: Option<SharedLink>,
    /// The transfers, in order of arrival.
    pub requests: Vec<Request>,
}

/// One sender and its links.
#[derive(Clone, Debug)]
pub struct Sender {
    /// The link that all of the sender's jobs share.
    pub uplink: Capacity,
    /// The path to each of its peers.
    pub paths: Vec<Capacity>,
    /// Whether it bypasses the shared link, although it belongs to the same site.
    pub is_apart: bool,
}

/// A link that divides its capacity equally among the senders and foreign flows that want it.
#[derive(Clone, Debug)]
pub struct SharedLink {
    /// The capacity.
    pub capacity: Capacity,
    /// The queueing delay while one sender fills the link.
    pub queue_delay_s: f64,
    /// The share of packets that are lost while one sender fills the link.
    pub congestion_loss: f64,
    /// The share of packets that are lost at any load.
    pub random_loss: f64,
    /// The number of other programs' flows over time. Each takes all that it can get.
    pub foreign_flows: Capacity,
    /// The time from a summary until the caps that it causes take effect.
    pub summary_delay_s: f64,
    /// The share of the summaries that are lost.
    pub summary_loss: f64,
}

/// A transfer.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The time of arrival.
    pub at_s: f64,
    /// An index into [`Scenario::senders`].
    pub sender: usize,
    /// An index into [`Sender::paths`].
    pub path: usize,
    /// The priority class.
    pub priority: Priority,
    /// The size before compression.
    pub bytes: f64,
    /// How well the data compresses.
    pub compression: Compression,
    /// The job's own rate limit, or infinity.
    pub rate_max: f64,
    /// The deadline, on the scenario's clock. A late job continues without one.
    pub deadline_s: Option<f64>,
    /// Whether the deadline is promised.
    pub promise: Promise,
}

/// The size of a transfer on the wire, as a fraction of its size before compression.
#[derive(Clone, Copy, Debug)]
pub struct Compression {
    /// The fraction that the links carry.
    pub ratio: f64,
    /// The fraction that the node estimates from a sample, and on which it plans.
    pub sampled_ratio: f64,
    /// The pessimistic end of that estimate, on which it promises.
    pub high_ratio: f64,
}

impl Compression {
    /// Incompressible data.
    pub const NONE: Self = Self { ratio: 1.0, sampled_ratio: 1.0, high_ratio: 1.0 };
}

/// Whether a request's deadline is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// The deadline is best effort.
    No,
    /// The deadline was promised outside the simulation.
    Yes,
    /// Admission judges the deadline on arrival and in every round, until it promises it.
    IfFeasible,
}

/// A link's true capacity over time.
#[derive(Clone, Debug)]
pub struct Capacity {
    interval_s: f64,
    rates: Vec<f64>,
}

impl Capacity {
    /// A capacity with one rate for each `interval_s`. The last rate holds after the end, and no rates mean no capacity.
    pub fn new(interval_s: f64, rates: Vec<f64>) -> Self {
        Self { interval_s, rates }
    }

    /// A constant capacity.
    pub fn steady(rate: f64) -> Self {
        Self::new(1.0, vec![rate])
    }

    /// The capacity at `time_s`.
    pub fn at(&self, time_s: f64) -> f64 {
        let rate = self.rates.get((time_s / self.interval_s) as usize).or(self.rates.last());
        rate.copied().map_or(0.0, bounded)
    }
}
