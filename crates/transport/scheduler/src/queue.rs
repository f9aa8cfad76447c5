//! The scheduler's input: the jobs in one direction of a node, and the links that they share.

use dwcp_abi::wire::JobShare;
use serde::{Deserialize, Serialize};

/// One node's running jobs and its links.
#[derive(Clone, Debug, Default)]
pub struct Queue {
    /// The link that all jobs share. If the jobs are incoming, this is the node's downlink.
    pub uplink: LinkCapacity,
    /// One path for each peer.
    pub paths: Vec<Path>,
    /// The jobs that can send now. Ties in rank go to the earlier job.
    pub jobs: Vec<Job>,
}

/// The capacity of an uplink or a path.
#[derive(Clone, Copy, Debug, Default)]
pub struct LinkCapacity {
    /// The rate that may be allocated now.
    pub rate: f64,
    /// The mean rate expected until the deadlines, or `None` if the link was never measured.
    pub forecast: Option<Forecast>,
}

/// Two quantiles of a link's future mean rate.
#[derive(Clone, Copy, Debug)]
pub struct Forecast {
    /// The rate on which promises are based.
    pub low: f64,
    /// The median.
    pub median: f64,
}

/// The path to one peer, including that peer's downlink.
#[derive(Clone, Copy, Debug, Default)]
pub struct Path {
    /// The capacity available to this node.
    pub link: LinkCapacity,
    /// The share of the peer's downlink that other senders use, from 0 to 1; 0 if unknown.
    pub contention: f64,
}

/// A transfer that is being sent.
#[derive(Clone, Copy, Debug)]
pub struct Job {
    /// An index into [`Queue::paths`]. An index out of range is the caller's bug, and panics.
    pub path: usize,
    /// The priority class.
    pub priority: Priority,
    /// The bytes that remain to be sent.
    pub bytes_left: f64,
    /// The size of the whole job.
    pub bytes_total: f64,
    /// The job's own rate limit, or infinity.
    pub rate_max: f64,
    /// The deadline. A job whose deadline has passed is treated as a job without one.
    pub deadline: Option<Deadline>,
}

/// When a job is due.
#[derive(Clone, Copy, Debug)]
pub struct Deadline {
    /// The time until the deadline.
    pub due_in_s: f64,
    /// Whether admission promised the deadline.
    pub is_promised: bool,
}

/// A job's priority class, ordered from the lowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Priority {
    /// Background work.
    Low,
    /// The default.
    Normal,
    /// Urgent work.
    High,
}

impl Priority {
    /// The weight in the dataplane's fair queue.
    pub fn weight(self) -> u8 {
        match self {
            Self::Low => 1,
            Self::Normal => JobShare::default().weight,
            Self::High => JobShare::WEIGHT_MAX,
        }
    }

    /// The highest priority whose weight is at most `weight`, or else the lowest.
    pub fn from_weight(weight: u8) -> Self {
        [Self::High, Self::Normal].into_iter().find(|it| it.weight() <= weight).unwrap_or(Self::Low)
    }

    /// The weight in fair sharing.
    pub fn share(self) -> f64 {
        f64::from(self.weight())
    }

    /// The value of meeting a deadline of this class, in the index and in scores.
    pub fn class_weight(self) -> f64 {
        match self {
            Self::Low => 1.0,
            Self::Normal => 3.0,
            Self::High => 8.0,
        }
    }
}

impl LinkCapacity {
    /// A link whose rate is known and constant.
    pub fn steady(rate: f64) -> Self {
        Self { rate, forecast: Some(Forecast { low: rate, median: rate }) }
    }

    /// The link with its forecast scaled up, if necessary, so that the median is at least `rate`.
    #[must_use]
    pub fn expecting_at_least(self, rate: f64) -> Self {
        let raise = |forecast: Forecast| match forecast.median {
            median if median >= rate => forecast,
            median if median > 0.0 => Forecast { low: forecast.low / median * rate, median: rate },
            _ => Forecast { low: 0.0, median: rate },
        };
        Self { forecast: self.forecast.map(raise), ..self }
    }

    pub(super) fn current(&self) -> f64 {
        bounded(self.rate)
    }

    pub(super) fn median(&self) -> f64 {
        bounded(self.forecast.map_or(self.rate, |forecast| forecast.median))
    }

    /// The rate that the link has now and is also expected to keep.
    pub(super) fn sustained(&self) -> f64 {
        self.current().min(self.median())
    }

    /// The rate that the link has now or is expected to have, whichever is higher.
    pub(super) fn hopeful(&self) -> f64 {
        self.current().max(self.median())
    }

    pub(super) fn low(&self) -> f64 {
        bounded(self.forecast.map_or(self.rate, |forecast| forecast.low)).min(self.median())
    }
}

impl Job {
    /// Whether the job has a deadline that is promised and has not passed.
    pub fn is_promised(&self) -> bool {
        self.due_in_s().is_some() && self.deadline.is_some_and(|deadline| deadline.is_promised)
    }

    /// The time until the deadline, if there is one and it has not passed.
    pub(super) fn due_in_s(&self) -> Option<f64> {
        self.deadline.map(|deadline| deadline.due_in_s).filter(|due| *due > 0.0 && due.is_finite())
    }

    /// The remaining bytes, at least one, so that logarithms and quotients are finite.
    pub(super) fn left(&self) -> f64 {
        bounded(self.bytes_left).max(1.0)
    }

    pub(super) fn limit(&self) -> f64 {
        bounded(self.rate_max)
    }

    /// The share of the job that has been sent.
    pub(super) fn progress(&self) -> f64 {
        1.0 - self.left() / bounded(self.bytes_total).max(self.left())
    }
}

impl Queue {
    /// Prepends the deadlines of other nodes behind the same uplink as promises, on a path that never limits them.
    pub fn reserve_for_neighbours(&mut self, jobs: impl Iterator<Item = Job>) {
        let (path, capacity) = (self.paths.len(), (1.0 - FLOOR_SHARE) * self.uplink.low());
        let promise = |job: Job| {
            let due_in_s = job.due_in_s()?;
            // This node's forecast may show only its own share. A promise that looked lost for that reason would be ignored.
            let bytes_left = job.bytes_left.min(due_in_s * capacity.min(job.limit()));
            Some(Job { path, bytes_left, deadline: Some(Deadline { due_in_s, is_promised: true }), ..job })
        };
        self.jobs.splice(..0, jobs.filter_map(promise));
        self.paths.push(Path { link: LinkCapacity::steady(f64::INFINITY), contention: 0.0 });
    }

    /// The time that `job` needs at the median forecast if it has the links to itself.
    pub(super) fn time_alone_s(&self, job: &Job) -> f64 {
        let rate = self.uplink.median().min(self.paths[job.path].link.median()).min(job.limit());
        job.left() / rate.max(f64::MIN_POSITIVE.sqrt())
    }

    /// The capacities at one quantile.
    pub(super) fn capacities(&self, quantile: fn(&LinkCapacity) -> f64) -> Capacities {
        Capacities {
            uplink: quantile(&self.uplink),
            paths: self.paths.iter().map(|path| quantile(&path.link)).collect(),
        }
    }

    /// The capacities at one quantile, less the floor: the most that reservations may take.
    pub(super) fn reservable(&self, quantile: fn(&LinkCapacity) -> f64) -> Capacities {
        let mut capacities = self.capacities(quantile);
        capacities.uplink *= 1.0 - FLOOR_SHARE;
        capacities.paths.iter_mut().for_each(|path| *path *= 1.0 - FLOOR_SHARE);
        capacities
    }
}

/// A rate for the uplink and for each path.
#[derive(Clone, Debug)]
pub(super) struct Capacities {
    pub(super) uplink: f64,
    pub(super) paths: Vec<f64>,
}

/// The lowest rate at which the deadlines of `jobs` are met one after the other.
pub(super) fn required_rate<'a>(jobs: impl Iterator<Item = &'a Job>) -> f64 {
    let mut due: Vec<(f64, f64)> = jobs.filter_map(|job| Some((job.due_in_s()?, job.left()))).collect();
    due.sort_by(|a, b| a.0.total_cmp(&b.0));
    let mut bytes = 0.0;
    let rates = due.into_iter().map(|(due_in_s, more)| {
        bytes += more;
        bytes / due_in_s
    });
    rates.fold(0.0, f64::max)
}

/// Maps NaN and negative numbers to zero, and infinity to a large finite number.
pub(super) fn bounded(value: f64) -> f64 {
    if value > 0.0 { value.min(UNLIMITED) } else { 0.0 }
}

/// The share of the links that is kept for the lowest priority while jobs with deadlines compete.
pub const FLOOR_SHARE: f64 = 0.05;

/// More than any rate or size.
const UNLIMITED: f64 = 1e18;
