//! The simulator's input: sites with recorded capacities, and the transfers requested between them.

use crate::allocator::queue::{Forecast, Link, Priority, bounded};

/// Everything that one simulation needs. The same scenario can be run under several policies.
#[derive(Clone, Debug)]
pub struct Scenario {
    /// The time between two samples of a capacity.
    pub step_s: f64,
    /// The number of steps to simulate. Deadlines that are undecided by then are not scored.
    pub steps: usize,
    /// The sites.
    pub sites: Vec<Site>,
    /// The transfers, in order of arrival.
    pub requests: Vec<Request>,
}

/// One node and its access links.
#[derive(Clone, Debug)]
pub struct Site {
    /// The link that the site's outgoing jobs share.
    pub uplink: Series,
    /// The link that all senders to this site share.
    pub downlink: Series,
}

/// A transfer between two sites.
#[derive(Clone, Copy, Debug)]
pub struct Request {
    /// The time of arrival.
    pub at_s: f64,
    /// The index of the sending site.
    pub source: usize,
    /// The index of the receiving site.
    pub destination: usize,
    /// The priority class.
    pub priority: Priority,
    /// The size.
    pub bytes: f64,
    /// The job's own rate limit, or infinity.
    pub rate_max: f64,
    /// The deadline, on the scenario's clock. The simulator drops a job at its deadline.
    pub deadline_s: Option<f64>,
    /// Whether the deadline is promised.
    pub promise: Promise,
}

/// Whether a request's deadline is promised.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Promise {
    /// The deadline is best effort.
    No,
    /// The deadline was promised outside the simulation.
    Yes,
    /// Admission decides on arrival. A refused request runs as best effort.
    IfFeasible,
}

/// A link's capacity in each step, with a forecast that uses only earlier steps.
#[derive(Clone, Debug, Default)]
pub struct Series(Vec<Link>);

impl Series {
    /// Builds the series from one rate per step. The first `warm_up` rates only train the forecast.
    ///
    /// The median is an EWMA. The low forecast is below it by the mean absolute error and a fixed margin.
    pub fn new(rates: impl IntoIterator<Item = f64>, warm_up: usize) -> Self {
        let (mut mean, mut error) = (0.0, 0.0);
        let links = rates.into_iter().map(bounded).enumerate().map(|(step, rate)| {
            let median = if step == 0 { rate } else { mean };
            let low = (LOW_MARGIN * median - error).max(LOW_MIN * median);
            let gain = GAIN.max(1.0 / (step + 1) as f64);
            error += gain * ((rate - median).abs() - error);
            mean = median + gain * (rate - median);
            Link { rate, forecast: Some(Forecast { low, median }) }
        });
        Self(links.skip(warm_up).collect())
    }

    /// The link during `step`. The last sample holds after the end; an empty series has no capacity.
    pub fn at(&self, step: usize) -> Link {
        self.0.get(step).or(self.0.last()).copied().unwrap_or_default()
    }
}

const GAIN: f64 = 0.05;
const LOW_MARGIN: f64 = 0.85;
const LOW_MIN: f64 = 0.1;
