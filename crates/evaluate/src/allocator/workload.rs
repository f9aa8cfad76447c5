//! Draws seeded scenarios from a corpus. docs/design/allocator.md lists their parameters.

use dwcp_learn::allocator::Priority;
use dwcp_learn::allocator::simulator::{Promise, Request, Scenario, Series, Site};
use rand::{RngExt, SeedableRng, rngs::StdRng};

use super::corpus::{Corpus, STEP_S};

/// The parameters of a scenario.
#[derive(Clone, Copy, Debug)]
pub struct Workload {
    /// The number of sites, at least 2.
    pub sites: usize,
    /// The offered bytes divided by the capacity of all uplinks.
    pub load: f64,
    /// The period during which jobs arrive, at least one step.
    pub duration_s: f64,
    /// Whether the jobs ask for a promise.
    pub promise: Promise,
}

impl Workload {
    /// Draws a scenario. Traces are scaled to a common mean, so only their variation matters.
    ///
    /// # Panics
    /// If the corpus has no capacity trace.
    pub fn scenario(&self, corpus: &Corpus, seed: u64) -> Scenario {
        let mut rng = StdRng::seed_from_u64(seed);
        let measured = WARM_UP_STEPS..WARM_UP_STEPS + (self.duration_s / STEP_S) as usize;
        let steps = ((self.duration_s + ALLOWED_MAX_S) / STEP_S) as usize + 1;
        let mut link = |mean_rate: f64| {
            let trace = &corpus.capacities[rng.random_range(0..corpus.capacities.len())];
            let window = trace.window(WARM_UP_STEPS + steps, measured.clone(), &mut rng);
            Series::new(window.into_iter().map(|rate| rate * mean_rate), WARM_UP_STEPS)
        };
        let sites: Vec<Site> =
            (0..self.sites).map(|_| Site { uplink: link(UPLINK), downlink: link(DOWNLINK) }).collect();
        let requests = self.requests(corpus, &sites, &mut rng);
        Scenario { step_s: STEP_S, steps, sites, requests }
    }

    fn requests(&self, corpus: &Corpus, sites: &[Site], rng: &mut StdRng) -> Vec<Request> {
        let offered_bytes = self.load * UPLINK * self.duration_s * self.sites as f64;
        let mean_bytes = GIB * (SIZE_MAX_GIB - 1.0) / SIZE_MAX_GIB.ln();
        let arrivals = corpus.arrivals((offered_bytes / mean_bytes).ceil() as usize, rng);
        let request = |fraction: f64| {
            let (at_s, source) = (fraction * self.duration_s, rng.random_range(0..self.sites));
            let bytes = GIB * SIZE_MAX_GIB.powf(rng.random());
            let request = Request {
                at_s,
                source,
                destination: (source + rng.random_range(1..self.sites)) % self.sites,
                priority: PRIORITIES[rng.random_range(0..PRIORITIES.len())],
                bytes,
                rate_max: f64::INFINITY,
                deadline_s: None,
                promise: self.promise,
            };
            let allowed_s = time_alone_s(&request, sites) * rng.random_range(STRETCH_MIN..STRETCH_MAX);
            Request { deadline_s: Some(at_s + allowed_s.min(ALLOWED_MAX_S)), ..request }
        };
        arrivals.into_iter().map(request).collect()
    }
}

/// The time that a request takes if it has its links to itself, up to [`ALLOWED_MAX_S`].
fn time_alone_s(request: &Request, sites: &[Site]) -> f64 {
    let (mut now_s, mut left) = (request.at_s, request.bytes);
    for step in (request.at_s / STEP_S) as usize..((request.at_s + ALLOWED_MAX_S) / STEP_S) as usize {
        let rate =
            sites[request.source].uplink.at(step).rate.min(sites[request.destination].downlink.at(step).rate);
        let end_s = (step + 1) as f64 * STEP_S;
        if left <= rate * (end_s - now_s) {
            return now_s + left / rate - request.at_s;
        }
        left -= rate * (end_s - now_s);
        now_s = end_s;
    }
    ALLOWED_MAX_S
}

/// The mean rates of the links: 1 Gbit/s up and 2 Gbit/s down.
const UPLINK: f64 = 125e6;
const DOWNLINK: f64 = 2.0 * UPLINK;
/// Sizes are log-uniform from 1 GiB to this size.
const SIZE_MAX_GIB: f64 = 64.0;
const GIB: f64 = (1u64 << 30) as f64;
/// A job is allowed a multiple of the time that it needs alone, so only competition can make it late.
const STRETCH_MIN: f64 = 1.5;
const STRETCH_MAX: f64 = 3.0;
const ALLOWED_MAX_S: f64 = 7200.0;
const PRIORITIES: [Priority; 3] = [Priority::Low, Priority::Normal, Priority::High];
/// The steps that the forecasts see before the first job arrives.
const WARM_UP_STEPS: usize = 60;
