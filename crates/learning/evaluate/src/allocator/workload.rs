//! Draws seeded scenarios from a corpus. docs/design/scheduling.md lists their parameters.

use std::ops::Range;

use dwcp_scheduler::Priority;
use dwcp_scheduler::simulator::{Capacity, Compression, Promise, Request, Scenario, Sender, SharedLink};
use dwcp_scheduler::site::DECISION_INTERVAL_S;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rand_distr::StandardNormal;

use super::corpus::{Corpus, STEP_S};

/// The parameters of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The senders and their bottleneck.
    pub topology: Topology,
    /// The offered wire bytes divided by the capacity of the bottleneck.
    pub load: f64,
    /// The period during which jobs arrive, at least one step.
    pub duration_s: f64,
    /// Whether the jobs ask for a promise.
    pub promise: Promise,
}

/// Where the bottleneck is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Topology {
    /// One sender divides its own uplink among several peers.
    OwnUplink,
    /// Several senders of one site, each with its own receiver, share its uplink.
    SharedBottleneck {
        /// The number of senders, at least 1.
        senders: usize,
    },
    /// The same with complications: bulk jobs, foreign traffic, slow paths, senders on other links, and summaries that
    /// are late or lost.
    MixedSite {
        /// The number of senders, at least 1.
        senders: usize,
    },
}

impl Workload {
    /// Draws a scenario. Traces are scaled to a common mean, so only their variation matters.
    ///
    /// # Panics
    /// If the corpus has no capacity trace.
    pub fn scenario(&self, corpus: &Corpus, seed: u64) -> Scenario {
        let mut rng = StdRng::seed_from_u64(seed);
        let end_s = self.duration_s + ALLOWED_MAX_S + STEP_S;
        let link = |mean_rate: f64, rng: &mut StdRng| {
            let trace = &corpus.capacities[rng.random_range(0..corpus.capacities.len())];
            let window = trace.window((end_s / STEP_S) as usize, 0..(self.duration_s / STEP_S) as usize, rng);
            Capacity::new(STEP_S, window.into_iter().map(|rate| rate * mean_rate).collect())
        };
        let bottleneck = link(BOTTLENECK, &mut rng);
        let access = Capacity::steady(4.0 * BOTTLENECK);
        let plain = Sender { uplink: access.clone(), paths: vec![access], is_apart: false };
        let (senders, shared_link) = match self.topology {
            Topology::OwnUplink => {
                let paths = (0..PEERS).map(|_| link(2.0 * BOTTLENECK, &mut rng)).collect();
                (vec![Sender { uplink: bottleneck, paths, is_apart: false }], None)
            }
            Topology::SharedBottleneck { senders } => {
                (vec![plain; senders], Some(shared_link(bottleneck, &mut rng)))
            }
            Topology::MixedSite { senders } => {
                let sender = |_| match rng.random::<f64>() {
                    kind if kind < APART_SHARE => {
                        Sender { uplink: link(BOTTLENECK, &mut rng), is_apart: true, ..plain.clone() }
                    }
                    kind if kind < APART_SHARE + SLOW_PATH_SHARE => {
                        let rate = BOTTLENECK * rng.random_range(SLOW_PATH);
                        Sender { paths: vec![Capacity::steady(rate)], ..plain.clone() }
                    }
                    _ => plain.clone(),
                };
                ((0..senders).map(sender).collect(), Some(mixed_link(bottleneck, end_s, &mut rng)))
            }
        };
        let step_s = if shared_link.is_some() { DECISION_INTERVAL_S } else { LONE_STEP_S };
        let mut scenario = Scenario { step_s, end_s, seed, senders, shared_link, requests: Vec::new() };
        scenario.requests = self.requests(corpus, &scenario, &mut rng);
        if matches!(self.topology, Topology::MixedSite { .. }) {
            for request in &mut scenario.requests {
                request.deadline_s.take_if(|_| rng.random_bool(BULK_SHARE));
            }
        }
        scenario
    }

    fn requests(&self, corpus: &Corpus, scenario: &Scenario, rng: &mut StdRng) -> Vec<Request> {
        let offered_bytes = self.load * BOTTLENECK * self.duration_s;
        let mean_bytes = (WIRE_BYTES.end - WIRE_BYTES.start) / (WIRE_BYTES.end / WIRE_BYTES.start).ln();
        let arrivals = corpus.arrivals((offered_bytes / mean_bytes).ceil() as usize, rng);
        let request = |fraction: f64| {
            let sender = rng.random_range(0..scenario.senders.len());
            let compression = compression(rng);
            let request = Request {
                at_s: fraction * self.duration_s,
                sender,
                path: rng.random_range(0..scenario.senders[sender].paths.len()),
                priority: PRIORITIES[rng.random_range(0..PRIORITIES.len())],
                bytes: log_uniform(WIRE_BYTES, rng) / compression.ratio,
                compression,
                rate_max: f64::INFINITY,
                deadline_s: None,
                promise: self.promise,
            };
            let allowed_s = time_alone_s(&request, scenario) * rng.random_range(STRETCH);
            Request { deadline_s: Some(request.at_s + allowed_s.min(ALLOWED_MAX_S)), ..request }
        };
        arrivals.into_iter().map(request).collect()
    }
}

/// Buffers and loss vary between scenarios, so that a policy cannot read the number of senders from one value.
fn shared_link(capacity: Capacity, rng: &mut StdRng) -> SharedLink {
    SharedLink {
        capacity,
        queue_delay_s: log_uniform(0.005..0.05, rng),
        congestion_loss: log_uniform(1e-5..1e-2, rng),
        random_loss: if rng.random_ratio(1, 4) { log_uniform(1e-4..1e-2, rng) } else { 0.0 },
        foreign_flows: Capacity::steady(0.0),
        summary_delay_s: HANDOVER_S,
        summary_loss: 0.0,
    }
}

/// On half of the links, a foreign flow runs for a third of the time, in periods of minutes.
fn mixed_link(capacity: Capacity, end_s: f64, rng: &mut StdRng) -> SharedLink {
    let busy_share = if rng.random() { 1.0 / 3.0 } else { 0.0 };
    let periods = 0..=(end_s / FOREIGN_PERIOD_S) as usize;
    let flows = periods.map(|_| f64::from(rng.random_bool(busy_share))).collect();
    SharedLink {
        foreign_flows: Capacity::new(FOREIGN_PERIOD_S, flows),
        summary_delay_s: log_uniform(0.2..3.0, rng),
        summary_loss: rng.random_range(0.0..0.1),
        ..shared_link(capacity, rng)
    }
}

/// Half of the jobs are incompressible. The node knows the ratio of the others only from a sample.
fn compression(rng: &mut StdRng) -> Compression {
    if rng.random() {
        return Compression::NONE;
    }
    let ratio = log_uniform(0.05..0.7, rng);
    let error = (SAMPLING_ERROR * rng.sample::<f64, _>(StandardNormal)).exp();
    let sampled_ratio = (ratio * error).min(1.0);
    Compression { ratio, sampled_ratio, high_ratio: (sampled_ratio * (2.0 * SAMPLING_ERROR).exp()).min(1.0) }
}

fn log_uniform(range: Range<f64>, rng: &mut StdRng) -> f64 {
    range.start * (range.end / range.start).powf(rng.random())
}

/// The time that a request takes if it has its links to itself, up to [`ALLOWED_MAX_S`].
fn time_alone_s(request: &Request, scenario: &Scenario) -> f64 {
    let sender = &scenario.senders[request.sender];
    let shared = if sender.is_apart { None } else { scenario.shared_link.as_ref() };
    let links =
        shared.map(|link| &link.capacity).into_iter().chain([&sender.uplink, &sender.paths[request.path]]);
    let mut now_s = request.at_s;
    let mut left = request.bytes * request.compression.ratio;
    for step in (request.at_s / STEP_S) as usize..((request.at_s + ALLOWED_MAX_S) / STEP_S) as usize {
        let rate = links.clone().map(|link| link.at(now_s)).fold(f64::INFINITY, f64::min);
        let end_s = (step + 1) as f64 * STEP_S;
        if left <= rate * (end_s - now_s) {
            return now_s + left / rate - request.at_s;
        }
        left -= rate * (end_s - now_s);
        now_s = end_s;
    }
    ALLOWED_MAX_S
}

/// The mean rate of the bottleneck: 1 Gbit/s.
const BOTTLENECK: f64 = 125e6;
/// The number of peers of a sender that has its own uplink.
const PEERS: usize = 3;
/// A lone sender decides nothing between the events of its jobs, so its rounds may be longer.
const LONE_STEP_S: f64 = 5.0;
/// The time that real nodes may need to hand the link over.
const HANDOVER_S: f64 = 1.0;
/// In a mixed site: the shares of the senders that have another link or a slow path, and the rate of such a path.
const APART_SHARE: f64 = 0.1;
const SLOW_PATH_SHARE: f64 = 0.25;
const SLOW_PATH: Range<f64> = 0.3..0.9;
const BULK_SHARE: f64 = 0.3;
const FOREIGN_PERIOD_S: f64 = 180.0;
const GIB: f64 = (1u64 << 30) as f64;
const WIRE_BYTES: Range<f64> = GIB..64.0 * GIB;
/// The standard deviation of the logarithm of a sampled compression ratio.
const SAMPLING_ERROR: f64 = 0.1;
/// A job is allowed a multiple of the time that it needs alone, so only competition can make it late.
const STRETCH: Range<f64> = 1.5..3.0;
const ALLOWED_MAX_S: f64 = 3600.0;
const PRIORITIES: [Priority; 3] = [Priority::Low, Priority::Normal, Priority::High];
