//! A deterministic fluid simulator of senders that run the product's predictor, admission, allocation and yielding.
//!
//! It has no packets, RTTs or start-up delays, and a node divides the rate that it gets exactly as it planned.
//! `dwcp-evaluate` generates scenarios from traces and a seed. docs/design/scheduling.md has the details.

mod forecasts;
mod mail;
mod node;
mod outcome;
mod scenario;

use dwcp_inference::allocator::{Model, Observation, YieldRule};
use mail::Mail;
use node::{Node, Signals};
pub use outcome::Outcome;
use rand::{RngExt, SeedableRng, rngs::StdRng};
pub use scenario::{Capacity, Compression, Promise, Request, Scenario, Sender, SharedLink};

use super::allocation::{Rule, SCHEDULER};

/// How the simulated nodes divide their links.
#[derive(Clone, Copy)]
pub enum Policy<'a> {
    /// The nodes use this rule, and exchange no summaries.
    Fixed(Rule),
    /// The nodes use the product's scheduler, and their paths yield by a linear rule.
    Searched(YieldRule),
    /// The nodes use the product's scheduler, and their paths yield as the actor decides.
    Learned(&'a Model),
}

impl Policy<'_> {
    /// What a node does if it has no neighbours.
    pub const ALONE: Self = Self::Fixed(SCHEDULER);
    /// What a node does if the model does not decide.
    pub const HEURISTIC: Self = Self::Searched(YieldRule::HEURISTIC);
}

/// Runs `scenario` with every node under `policy`, until all deadlines are decided.
pub fn simulate(scenario: &Scenario, policy: Policy) -> Outcome {
    let mut simulation = Simulation::new(scenario);
    while !simulation.is_finished() {
        simulation.advance_under(policy);
    }
    simulation.outcome()
}

/// A simulation in progress, for callers that choose the factors themselves or need the finishing times.
pub struct Simulation<'a> {
    scenario: &'a Scenario,
    step: usize,
    nodes: Vec<Node<'a>>,
    mail: Mail,
    idle_s: f64,
    noise: StdRng,
}

impl<'a> Simulation<'a> {
    /// Starts at time zero. A request with a path that its sender does not have panics when it arrives.
    pub fn new(scenario: &'a Scenario) -> Self {
        let node = |(index, links): (usize, _)| {
            let requests = scenario.requests.iter().copied().enumerate();
            let seed = scenario.seed.wrapping_add(1 + index as u64);
            Node::new(links, seed, requests.filter(|(_, request)| request.sender == index))
        };
        let nodes = scenario.senders.iter().enumerate().map(node).collect();
        Self {
            scenario,
            step: 0,
            nodes,
            mail: Mail::default(),
            idle_s: 0.0,
            noise: StdRng::seed_from_u64(scenario.seed),
        }
    }

    /// Whether the scenario has ended, or all deadlines are decided.
    pub fn is_finished(&self) -> bool {
        self.now_s() >= self.scenario.end_s || !self.nodes.iter().any(Node::has_open_deadline)
    }

    /// The outcome so far.
    pub fn outcome(&self) -> Outcome {
        Outcome { idle_s: self.idle_s, ..self.nodes.iter().map(|node| node.outcome).sum() }
    }

    /// When the request with the index `number` finished, if it has.
    pub fn finish_s(&self, number: usize) -> Option<f64> {
        let mut finished = self.nodes.iter().flat_map(|node| &node.finished);
        finished.find(|(other, _)| *other == number).map(|(_, finish_s)| *finish_s)
    }

    /// Runs one round under `policy`.
    pub fn advance_under(&mut self, policy: Policy) {
        match policy {
            Policy::Fixed(rule) => self.run_round(&rule, None),
            Policy::Searched(linear) => self.advance(&mut |_, input| linear.factor(input)),
            Policy::Learned(actor) => self.advance(&mut |_, input| {
                actor.factor(input).unwrap_or_else(|_| YieldRule::HEURISTIC.factor(input))
            }),
        }
    }

    /// Runs one round with the product's scheduler. `decide` gets the index of a sender and an observation of one of its
    /// paths, and returns the factor.
    pub fn advance(&mut self, decide: Decide) {
        self.run_round(&SCHEDULER, Some(decide));
    }

    fn now_s(&self) -> f64 {
        self.step as f64 * self.scenario.step_s
    }

    /// Allocates again whenever a job arrives, finishes or reaches its deadline, or news arrives from a neighbour. Then
    /// the nodes measure.
    fn run_round(&mut self, rule: &Rule, mut decide: Option<Decide>) {
        let mut now_s = self.now_s();
        self.step += 1;
        let end_s = self.now_s();
        let link = self.scenario.shared_link.as_ref();
        while now_s < end_s {
            self.mail.deliver(now_s, &mut self.nodes);
            self.nodes.iter_mut().for_each(|node| node.admit(now_s));
            if let Some((link, decide)) = link.zip(decide.as_mut()) {
                for (index, node) in self.nodes.iter_mut().enumerate() {
                    let announcement = node.share_uplink(now_s, |observation| decide(index, observation));
                    self.mail.post(now_s, index, announcement, link, &mut self.noise);
                }
            }
            let (rates, congestion) = self.rates(now_s, Node::demand);
            let mut next_s = end_s.min(self.mail.next_news_s());
            for (node, rate) in self.nodes.iter_mut().zip(&rates) {
                next_s = next_s.min(node.allocate(now_s, *rate, rule)).max(now_s);
            }
            if self.nodes.iter().any(Node::is_capped) {
                let uncapped: f64 = self.rates(now_s, Node::uncapped_demand).0.iter().sum();
                self.idle_s += (next_s - now_s) * (1.0 - rates.iter().sum::<f64>() / uncapped).max(0.0);
            }
            self.nodes.iter_mut().for_each(|node| node.send(now_s, next_s, congestion));
            now_s = next_s;
        }
        let mut signals = |congestion| signals(link, congestion, &mut self.noise);
        self.nodes.iter_mut().for_each(|node| node.measure(end_s, self.scenario.step_s, &mut signals));
    }

    /// The rate of each node, and the shared link's queue in multiples of the queue that one sender builds.
    fn rates(&self, now_s: f64, demand: fn(&Node<'a>, f64) -> f64) -> (Vec<f64>, f64) {
        let mut rates: Vec<f64> = self.nodes.iter().map(|node| demand(node, now_s)).collect();
        let Some(link) = &self.scenario.shared_link else { return (rates, 0.0) };
        let behind = || self.nodes.iter().map(|node| !node.links.is_apart);
        let foreign = std::iter::repeat_n(f64::INFINITY, link.foreign_flows.at(now_s) as usize);
        let demands: Vec<f64> = rates
            .iter()
            .zip(behind())
            .filter_map(|(rate, is_behind)| is_behind.then_some(*rate))
            .chain(foreign)
            .collect();
        let share = fair_share(&demands, link.capacity.at(now_s));
        for (rate, _) in rates.iter_mut().zip(behind()).filter(|(_, is_behind)| *is_behind) {
            *rate = rate.min(share);
        }
        // The queue grows with the number of senders that want more than they get, but less than in proportion.
        (rates, (demands.iter().filter(|demand| **demand > share).count() as f64).sqrt())
    }
}

/// Chooses the factor of a path.
pub type Decide<'a> = &'a mut dyn FnMut(usize, &Observation) -> f64;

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
fn signals(link: Option<&SharedLink>, congestion: f64, noise: &mut StdRng) -> Signals {
    let queue_delay_s = congestion * link.map_or(QUEUE_DELAY_S, |link| link.queue_delay_s);
    let loss = link.map_or(0.0, |link| link.random_loss + congestion * link.congestion_loss);
    Signals {
        queue_delay_s: queue_delay_s * noise.random_range(0.5..1.5) + noise.random_range(0.0..JITTER_S),
        loss: loss * noise.random_range(0.5..1.5),
    }
}

/// The queueing delay of a full path in a scenario without a shared link.
const QUEUE_DELAY_S: f64 = 0.01;
const JITTER_S: f64 = 0.001;
