//! A deterministic fluid simulator of several sites, each of which runs the real allocator and admission.
//!
//! Capacities are constant within a step. There are no packets, RTTs or start-up delays. `dwcp-evaluate` generates
//! scenarios from traces and a seed.

mod scenario;
mod sender;

pub use scenario::{Promise, Request, Scenario, Series, Site};
pub use sender::Outcome;
use sender::Sender;

use super::actor::{DECISION_INTERVAL_S, Model};
use super::allocation::Rule;
use super::index::Weights;
use super::queue::{Forecast, Link, Path, Queue};

/// How a simulated site chooses its rule.
#[derive(Clone, Copy)]
pub enum Policy<'a> {
    /// The rule never changes.
    Fixed(Rule),
    /// The actor chooses the weights, with the heuristic as its fallback.
    Learned(&'a Model),
}

/// Runs `scenario` to its end with every site under `policy`, and returns the outcome of each site.
pub fn simulate(scenario: &Scenario, policy: Policy) -> Vec<Outcome> {
    let mut simulation = Simulation::new(scenario);
    let mut rules = Vec::new();
    while !simulation.is_finished() {
        rules.clear();
        rules.extend(simulation.queues().map(|queue| match policy {
            Policy::Fixed(rule) => rule,
            Policy::Learned(actor) => Rule::Index(actor.weights(queue).unwrap_or(Weights::HEURISTIC)),
        }));
        simulation.advance(&rules);
    }
    simulation.outcomes().collect()
}

/// A simulation in progress, for callers that choose the rules themselves.
pub struct Simulation<'a> {
    scenario: &'a Scenario,
    step: usize,
    senders: Vec<Sender>,
    /// The load on each site's downlink.
    inflows: Vec<Inflow>,
}

#[derive(Clone, Copy, Default)]
struct Inflow {
    /// The total rate and the number of senders during the last step.
    rate: f64,
    senders: f64,
    /// The capacity that no sender has used in this step.
    unused: f64,
    /// The part of `unused` that is kept for the senders that have not yet run in this step.
    claimed: f64,
}

impl<'a> Simulation<'a> {
    /// Starts at time zero. Panics if a request names a site that the scenario does not have.
    pub fn new(scenario: &'a Scenario) -> Self {
        let sites = scenario.sites.len();
        let mut senders = vec![Sender::default(); sites];
        for (sender, site) in senders.iter_mut().zip(&scenario.sites) {
            sender.queue.uplink = site.uplink.at(0);
            sender.queue.paths = vec![Path::default(); sites];
            sender.sent_rates = vec![0.0; sites];
        }
        for request in &scenario.requests {
            senders[request.source].pending.push_back(*request);
        }
        Self { scenario, step: 0, senders, inflows: vec![Inflow::default(); sites] }
    }

    /// Whether the scenario has ended, or no job is left.
    pub fn is_finished(&self) -> bool {
        self.step >= self.scenario.steps
            || self.senders.iter().all(|sender| sender.is_idle_until(f64::INFINITY))
    }

    /// Each site's queue, with the capacities of the last step.
    pub fn queues(&self) -> impl Iterator<Item = &Queue> {
        self.senders.iter().map(|sender| &sender.queue)
    }

    /// Each site's outcome so far.
    pub fn outcomes(&self) -> impl Iterator<Item = Outcome> {
        self.senders.iter().map(|sender| sender.outcome)
    }

    /// Runs for one decision interval of the actor, with one rule for each site.
    pub fn advance(&mut self, rules: &[Rule]) {
        let steps = (DECISION_INTERVAL_S / self.scenario.step_s).round().max(1.0) as usize;
        for _ in 0..steps.min(self.scenario.steps.saturating_sub(self.step)) {
            self.run_step(rules);
        }
    }

    /// Senders run one after another, starting with a different one in each step. A sender may use a downlink's unused
    /// capacity, except for the part that later senders claim. Each of them claims its rate in the last step, up to a
    /// fair share.
    fn run_step(&mut self, rules: &[Rule]) {
        let Self { scenario, step, senders, inflows } = self;
        let start_s = *step as f64 * scenario.step_s;
        let downlinks: Vec<Link> = scenario.sites.iter().map(|site| site.downlink.at(*step)).collect();
        for (to, (inflow, downlink)) in inflows.iter_mut().zip(&downlinks).enumerate() {
            let rates = senders.iter().map(|sender| sender.sent_rates[to]).filter(|rate| *rate > 0.0);
            let (rate, senders) =
                rates.clone().fold((0.0, 0.0), |(sum, count), rate| (sum + rate, count + 1.0));
            *inflow = Inflow { rate, senders, unused: downlink.rate, claimed: 0.0 };
            inflow.claimed = rates.map(|rate| inflow.claim(rate, downlink)).sum();
        }
        for site in (0..senders.len()).map(|turn| (turn + *step) % scenario.sites.len()) {
            let sender = &mut senders[site];
            sender.queue.uplink = scenario.sites[site].uplink.at(*step);
            let is_idle = sender.is_idle_until(start_s + scenario.step_s);
            for (to, inflow) in inflows.iter_mut().enumerate() {
                let own_rate = std::mem::take(&mut sender.sent_rates[to]);
                if own_rate > 0.0 {
                    inflow.claimed -= inflow.claim(own_rate, &downlinks[to]);
                }
                if !is_idle {
                    sender.queue.paths[to] = inflow.path(own_rate, &downlinks[to]);
                }
            }
            if !is_idle {
                sender.advance(start_s, scenario.step_s, &rules[site]);
                inflows.iter_mut().zip(&sender.sent_rates).for_each(|(inflow, rate)| inflow.unused -= rate);
            }
        }
        *step += 1;
    }
}

impl Inflow {
    fn claim(&self, own_rate: f64, downlink: &Link) -> f64 {
        own_rate.min(downlink.rate / self.senders)
    }

    /// The downlink as seen by a sender that sent `own_rate` to it in the last step.
    fn path(&self, own_rate: f64, downlink: &Link) -> Path {
        let (others_rate, others) = (self.rate - own_rate, self.senders - f64::from(own_rate > 0.0));
        let available = |capacity: f64| (capacity - others_rate).max(capacity / (others + 1.0));
        let forecast =
            downlink.forecast.map(|f| Forecast { low: available(f.low), median: available(f.median) });
        Path {
            link: Link { rate: (self.unused - self.claimed).max(0.0), forecast },
            contention: if others > 0.0 { (others_rate / downlink.median()).min(1.0) } else { 0.0 },
        }
    }
}
