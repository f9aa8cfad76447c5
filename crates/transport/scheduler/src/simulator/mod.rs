//! A deterministic fluid simulator of senders that run the product's predictor, admission, allocation and yielding.
//!
//! It has no packets, RTTs or start-up delays, and a node divides the rate that it gets exactly as it planned.
//! `dwcp-evaluate` generates scenarios from traces and a seed. docs/design/scheduling.md has the details.

mod forecasts;
mod node;
mod outcome;
mod scenario;

use dwcp_inference::allocator::Observation;
use dwcp_inference::allocator::{Model, YieldRule};
use node::Node;
pub use outcome::Outcome;
use rand::{RngExt, SeedableRng, rngs::StdRng};
pub use scenario::{Capacity, Compression, Promise, Request, Scenario, SharedLink, Site};

use super::allocation::Rule;
use super::index::Weights;
use super::observation::Measurement;
use super::yielding::DECISION_INTERVAL_S;

/// How the simulated nodes divide their links.
#[derive(Clone, Copy)]
pub enum Policy<'a> {
    /// The nodes use this rule, and no path yields.
    Fixed(Rule),
    /// The nodes use the product's scheduler, and their paths yield by a linear rule.
    Searched(YieldRule),
    /// The nodes use the product's scheduler, and their paths yield as the actor decides.
    Learned(&'a Model),
}

impl Policy<'_> {
    /// What a node does by default.
    pub const HEURISTIC: Self = Self::Fixed(SCHEDULER);
}

/// The product's scheduler.
pub const SCHEDULER: Rule = Rule::Index(Weights::HEURISTIC);

/// Runs `scenario` with every node under `policy`, until all deadlines are decided.
pub fn simulate(scenario: &Scenario, policy: Policy) -> Outcome {
    let mut simulation = Simulation::new(scenario);
    while !simulation.is_finished() {
        simulation.advance_under(policy);
    }
    simulation.outcomes().sum()
}

/// A simulation in progress, for callers that choose the factors themselves or need the finishing times.
pub struct Simulation<'a> {
    scenario: &'a Scenario,
    step: usize,
    nodes: Vec<Node<'a>>,
    noise: StdRng,
}

impl<'a> Simulation<'a> {
    /// Starts at time zero. A request with a path that its site does not have panics when it arrives.
    pub fn new(scenario: &'a Scenario) -> Self {
        let node = |(index, site)| {
            let requests = scenario.requests.iter().copied().enumerate();
            Node::new(site, requests.filter(|(_, request)| request.site == index))
        };
        let nodes = scenario.sites.iter().enumerate().map(node).collect();
        Self { scenario, step: 0, nodes, noise: StdRng::seed_from_u64(scenario.seed) }
    }

    /// Whether the scenario has ended, or all deadlines are decided.
    pub fn is_finished(&self) -> bool {
        self.now_s() >= self.scenario.end_s || !self.nodes.iter().any(Node::has_open_deadline)
    }

    /// The actor's input for each path of each site, or `None` for a path that must not yield.
    pub fn observations(&self) -> impl Iterator<Item = Option<Observation>> {
        self.nodes.iter().flat_map(|node| node.observations(self.now_s()))
    }

    /// Each site's outcome so far.
    pub fn outcomes(&self) -> impl Iterator<Item = Outcome> {
        self.nodes.iter().map(|node| node.outcome)
    }

    /// When the request with the index `number` finished, if it has.
    pub fn finish_s(&self, number: usize) -> Option<f64> {
        let mut finished = self.nodes.iter().flat_map(|node| &node.finished);
        finished.find(|(other, _)| *other == number).map(|(_, finish_s)| *finish_s)
    }

    /// Runs for one decision interval under `policy`.
    pub fn advance_under(&mut self, policy: Policy) {
        let decide = |factor: &dyn Fn(&Observation) -> f64| -> Vec<f64> {
            self.observations().map(|observation| observation.as_ref().map_or(1.0, factor)).collect()
        };
        let (rule, factors) = match policy {
            Policy::Fixed(rule) => (rule, Vec::new()),
            Policy::Searched(linear) => (SCHEDULER, decide(&|input| linear.factor(input))),
            Policy::Learned(actor) => (SCHEDULER, decide(&|input| actor.factor(input).unwrap_or(1.0))),
        };
        self.advance(&rule, &factors);
    }

    /// Runs for one decision interval. `factors` is parallel to [`Self::observations`]; a path without one does not yield.
    pub fn advance(&mut self, rule: &Rule, factors: &[f64]) {
        let mut factors = factors.iter().copied().chain(std::iter::repeat(1.0));
        self.nodes.iter_mut().for_each(|node| node.set_factors(&mut factors));
        let steps = (DECISION_INTERVAL_S / self.scenario.step_s).round().max(1.0) as usize;
        for _ in 0..steps {
            if self.now_s() < self.scenario.end_s {
                self.run_round(rule);
            }
        }
    }

    fn now_s(&self) -> f64 {
        self.step as f64 * self.scenario.step_s
    }

    /// Allocates again whenever a job arrives, finishes or reaches its deadline, and then lets the nodes measure.
    fn run_round(&mut self, rule: &Rule) {
        let mut now_s = self.now_s();
        self.step += 1;
        let end_s = self.now_s();
        let link = self.scenario.shared_link.as_ref();
        while now_s < end_s {
            self.nodes.iter_mut().for_each(|node| node.admit(now_s));
            let demands: Vec<f64> = self.nodes.iter().map(|node| node.demand(now_s)).collect();
            let share = link.map_or(f64::INFINITY, |link| fair_share(&demands, link.capacity.at(now_s)));
            let mut next_s = end_s;
            for (node, demand) in self.nodes.iter_mut().zip(&demands) {
                next_s = next_s.min(node.allocate(now_s, demand.min(share), rule)).max(now_s);
            }
            // The queue grows with the number of senders that want more than they get, but less than in proportion.
            let congestion = (demands.iter().filter(|demand| **demand > share).count() as f64).sqrt();
            self.nodes.iter_mut().for_each(|node| node.send(now_s, next_s, congestion));
            now_s = next_s;
        }
        let mut signals = |congestion| signals(link, congestion, &mut self.noise);
        self.nodes.iter_mut().for_each(|node| node.measure(end_s, &mut signals));
    }
}

/// The max-min fair share of `capacity`, or infinity if it satisfies all demands.
fn fair_share(demands: &[f64], mut capacity: f64) -> f64 {
    let mut sorted = demands.to_vec();
    sorted.sort_by(f64::total_cmp);
    for (satisfied, demand) in sorted.iter().enumerate() {
        let share = capacity / (sorted.len() - satisfied) as f64;
        if *demand > share {
            return share;
        }
        capacity -= demand;
    }
    f64::INFINITY
}

/// The noisy queueing delay and loss that a path measures at `congestion`.
fn signals(link: Option<&SharedLink>, congestion: f64, noise: &mut StdRng) -> Measurement {
    let queue_delay_s = congestion * link.map_or(QUEUE_DELAY_S, |link| link.queue_delay_s);
    let loss = link.map_or(0.0, |link| link.random_loss + congestion * link.congestion_loss);
    Measurement {
        rate: 0.0,
        queue_delay_s: queue_delay_s * noise.random_range(0.5..1.5) + noise.random_range(0.0..JITTER_S),
        loss: loss * noise.random_range(0.5..1.5),
    }
}

/// The queueing delay of a full path in a scenario without a shared link.
const QUEUE_DELAY_S: f64 = 0.01;
const JITTER_S: f64 = 0.001;
