//! A campaign: hours of orders between twelve sites, each quoted when it arrives and run if it is accepted.
use std::collections::BTreeMap;

use dwcp_orchestration::calendar::{Calendar, Demand, Member, Rank};
use dwcp_orchestration::quote::{Eta, Risk, Verdict, Watch, outlooks, quote};
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::foresight;
use super::star::mixed_site;
use super::workload::{Arrival, DUE_MAX_S, arrivals};
use super::world::{World, demand};
use crate::Site;
use crate::fluid::network::{Connection, Variation};
use crate::fluid::swarm::Timing;

/// The counts of one or more campaigns.
#[derive(Debug, Clone, Default)]
pub struct Tally {
    /// The orders that asked for a deadline.
    pub requested: usize,
    /// Those that were promised.
    pub promised: usize,
    /// The promised orders that ended in time.
    pub kept: usize,
    /// The broken promises that were reported at risk before their deadline.
    pub warned: usize,
    /// The kept promises that were reported at risk although every participant responded.
    pub false_alarms: usize,
    /// The promises after which a link was booked beyond its median forecast.
    pub oversold: usize,
    /// The orders that perfect foresight admits.
    pub foreseen: usize,
    /// The orders that ended within the interval of their first ETA.
    pub covered: usize,
    /// For each order with a first ETA, its error as a fraction of the order's duration.
    pub errors: Vec<f64>,
}

/// An order that was accepted.
struct Accepted {
    at_ms: u64,
    eta: Option<Eta>,
    watch: Watch,
    was_at_risk: bool,
    had_outage: bool,
}

impl Tally {
    /// Runs one campaign of `orders` orders, and adds its results.
    pub fn run(&mut self, variation: &Variation, orders: usize, seed: u64) {
        let mut random = StdRng::seed_from_u64(seed);
        let sites: Vec<Site> = (0..SITES).map(|_| mixed_site(&mut random)).collect();
        let arrivals = arrivals(&sites, orders, &mut random);
        let duration_s = arrivals.last().map_or(0.0, |last| last.at_s) + DUE_MAX_S;
        let vary = |&site: &Site| Connection::varying(site, variation, duration_s, &mut random);
        let connections: Vec<Connection> = sites.iter().map(vary).collect();
        self.foreseen += foresight::admitted(&connections, &arrivals);
        let mut world = World::new(connections, Timing { step_ns: 500_000_000, rtt_ns: 40_000_000 });
        let (mut waiting, mut accepted) = ((1..).zip(&arrivals).peekable(), BTreeMap::new());
        while (waiting.peek().is_some() || !world.orders.is_empty()) && world.now_s() < 2.0 * duration_s {
            while let Some((id, arrival)) = waiting.next_if(|(_, arrival)| arrival.at_s <= world.now_s()) {
                accepted.extend(self.submit(&mut world, id, arrival).map(|order| (id, order)));
            }
            world.step();
            if world.now_ms().is_multiple_of(WATCH_INTERVAL_MS) {
                watch(&world, &mut accepted);
            }
            let now_ms = world.now_ms();
            for order in
                world.orders.extract_if(.., |it| it.swarm.parts.iter().all(|part| part.completed_s.is_some()))
            {
                self.score(&order.demand, &accepted[&order.demand.id], now_ms);
            }
        }
        world
            .orders
            .iter()
            .for_each(|order| self.score(&order.demand, &accepted[&order.demand.id], u64::MAX));
    }

    /// The share of promises that were kept.
    pub fn kept_ratio(&self) -> f64 {
        self.kept as f64 / self.promised as f64
    }

    /// The promises, over those of perfect foresight.
    pub fn admitted_ratio(&self) -> f64 {
        self.promised as f64 / self.foreseen as f64
    }

    /// The share of orders that ended within their first interval.
    pub fn coverage(&self) -> f64 {
        self.covered as f64 / self.errors.len() as f64
    }

    /// The median error of the first ETAs.
    pub fn median_error(&self) -> f64 {
        let mut errors = self.errors.clone();
        errors.sort_by(f64::total_cmp);
        errors.get(errors.len() / 2).copied().unwrap_or(f64::NAN)
    }

    fn submit(&mut self, world: &mut World, id: u64, arrival: &Arrival) -> Option<Accepted> {
        let deadline_ms = arrival.deadline_s.map(|at_s| (at_s * 1000.0) as u64);
        let candidate = Demand { weight: arrival.weight, deadline_ms, ..demand(id, &arrival.shape) };
        self.requested += usize::from(deadline_ms.is_some());
        world.probe(&candidate);
        let (members, mut running) = (world.members(), demands(world));
        let quote = quote(&Calendar::new(world.now_ms(), &members), &running, &candidate);
        let candidate = Demand { is_promised: quote.verdict == Some(Verdict::Promised), ..candidate };
        if candidate.is_promised {
            running.push(candidate.clone());
            self.promised += 1;
            self.oversold += usize::from(is_oversold(&members, &running, world.now_ms()));
        } else if deadline_ms.is_some() {
            return None;
        }
        world.start(&arrival.shape, candidate);
        Some(Accepted {
            at_ms: world.now_ms(),
            eta: quote.eta,
            watch: Watch::default(),
            was_at_risk: false,
            had_outage: false,
        })
    }

    fn score(&mut self, demand: &Demand, order: &Accepted, end_ms: u64) {
        if demand.is_promised {
            let is_kept = Some(end_ms) <= demand.deadline_ms;
            self.kept += usize::from(is_kept);
            self.warned += usize::from(!is_kept && order.was_at_risk);
            self.false_alarms += usize::from(is_kept && order.was_at_risk && !order.had_outage);
        }
        if let Some(eta) = order.eta {
            self.covered += usize::from((eta.low_ms..=eta.high_ms).contains(&end_ms));
            self.errors.push(eta.expected_ms.abs_diff(end_ms) as f64 / (end_ms - order.at_ms) as f64);
        }
    }
}

fn demands(world: &World) -> Vec<Demand> {
    world.orders.iter().map(|order| order.demand.clone()).collect()
}

fn watch(world: &World, accepted: &mut BTreeMap<u64, Accepted>) {
    let (running, now_ms) = (demands(world), world.now_ms());
    for (demand, outlook) in running.iter().zip(outlooks(&Calendar::new(now_ms, &world.members()), &running))
    {
        let order = accepted.get_mut(&demand.id).expect("only accepted orders run");
        let risk = order.watch.update(now_ms, demand, outlook, |member| world.is_silent(member)).risk;
        order.had_outage |= matches!(risk, Some(Risk::Silent(_)));
        order.was_at_risk |= risk.is_some() && Some(now_ms) < demand.deadline_ms;
    }
}

/// Whether a link of the last order must carry more for the promises up to its deadline than its median forecast
/// allows. This check is independent of the calendar.
fn is_oversold(members: &[Member], running: &[Demand], now_ms: u64) -> bool {
    let Some((new, deadline_ms)) = running.last().and_then(|new| Some((new, new.deadline_ms?))) else {
        return false;
    };
    let due = || {
        let is_due = |it: &&Demand| matches!(it.rank(now_ms), Rank::Promised { deadline_ms: at_ms, .. } if at_ms <= deadline_ms);
        running.iter().filter(is_due)
    };
    members.iter().any(|Member { name, report, .. }| {
        let from_here = due().filter(|demand| demand.sources.contains(name));
        let sent: u64 = from_here.filter_map(|demand| demand.bytes_left.values().min()).sum();
        let received: u64 = due().filter_map(|demand| demand.bytes_left.get(name)).sum();
        let capacity = |link: &dwcp_orchestration::calendar::AccessLink| {
            link.forecast.map_or(0, |it| it.median * (deadline_ms - now_ms) / 1000)
        };
        new.sources.contains(name) && sent > capacity(&report.uplink)
            || new.bytes_left.contains_key(name) && received > capacity(&report.downlink)
    })
}

const SITES: usize = 12;
const WATCH_INTERVAL_MS: u64 = 5000;
