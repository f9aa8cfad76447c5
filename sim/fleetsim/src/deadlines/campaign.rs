//! A campaign: many orders between six sites. Each is submitted at its source, and observed there until it has ended.
use std::cell::Cell;
use std::rc::Rc;

use dwcp_api::{Order, PromiseState};
use dwcp_member::fleet::commands;
use dwcp_member::fleet::orders::{self, OrderError};
use dwcp_member::fleet::{Fleet, deadlines};
use dwcp_member::swarm::OrderKey;
use dwcp_orchestration::calendar::{AccessLink, Member};
use dwcp_orchestration::order::OrderId;
use rand::SeedableRng;
use rand::rngs::StdRng;

use super::foresight;
use super::star::mixed_site;
use super::testbed::{OPERATOR, Testbed};
use super::workload::{Arrival, DUE_MAX_S, arrivals};
use crate::Site;
use crate::fluid::{Connection, Timing, Variation};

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

/// A request that waits for its answer.
struct Submission<'a> {
    arrival: &'a Arrival,
    answer: Rc<Cell<Option<Result<OrderId, OrderError>>>>,
}

/// An order that was accepted.
struct Accepted<'a> {
    arrival: &'a Arrival,
    key: OrderKey,
    /// The order as its author showed it after the answer.
    order: Order,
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
        self.requested += arrivals.iter().filter(|arrival| arrival.deadline_s.is_some()).count();
        let mut testbed = Testbed::new(seed, connections, TIMING);
        let mut waiting: Vec<&Arrival> = arrivals.iter().collect();
        let mut submissions: Vec<Submission> = Vec::new();
        let mut running: Vec<Accepted> = Vec::new();
        while waiting.len() + submissions.len() + running.len() > 0 && testbed.now_s() < 2.0 * duration_s {
            let now_s = testbed.now_s();
            let due = waiting.extract_if(.., |arrival| arrival.at_s <= now_s);
            submissions.extend(due.map(|arrival| Submission::begin(&mut testbed, arrival)));
            testbed.world.run(1);
            submissions.retain(|&Submission { arrival, ref answer }| {
                match answer.take() {
                    None => return true,
                    Some(Ok(id)) => running.push(self.accept(&testbed, arrival, id)),
                    Some(Err(OrderError::Deadline(..))) => {}
                    // The source is cut off. Its operator repeats the request, unless the deadline has passed.
                    Some(Err(OrderError::Unavailable(_) | OrderError::InDoubt(_))) => {
                        let is_open = arrival.deadline_s.is_none_or(|at_s| at_s > testbed.now_s() + 1.0);
                        waiting.extend(is_open.then_some(arrival));
                    }
                    Some(Err(error)) => panic!("seed {seed}: a valid order is refused: {error}"),
                }
                false
            });
            running.retain_mut(|accepted| {
                accepted.observe(&testbed);
                let end_ms = testbed.last_end_ms(accepted.key, &accepted.arrival.shape.sites[1..]);
                end_ms.inspect(|&end_ms| self.score(accepted, testbed.unix_ms(end_ms))).is_none()
            });
        }
        running.iter().for_each(|accepted| self.score(accepted, u64::MAX));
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

    fn accept<'a>(&mut self, testbed: &Testbed, arrival: &'a Arrival, id: OrderId) -> Accepted<'a> {
        let source = arrival.shape.sites[0];
        let author = testbed.fleet(source);
        let order = commands::show(author, id).expect("the author knows its order");
        // An order with a deadline is accepted only with a promise.
        if order.deadline.is_some() {
            assert!(order.outlook.promise.is_some(), "{order:?}");
            self.promised += 1;
            self.oversold +=
                usize::from(is_oversold(author, &order, testbed.unix_ms(testbed.world.now_ms())));
        }
        Accepted { arrival, key: testbed.key(source, id), order, was_at_risk: false, had_outage: false }
    }

    fn score(&mut self, accepted: &Accepted, end_ms: u64) {
        let order = &accepted.order;
        if let Some(deadline) = order.deadline {
            let is_kept = end_ms <= deadline.unix_ms();
            self.kept += usize::from(is_kept);
            self.warned += usize::from(!is_kept && accepted.was_at_risk);
            self.false_alarms += usize::from(is_kept && accepted.was_at_risk && !accepted.had_outage);
        }
        if let Some(eta) = order.outlook.first_eta {
            let duration_ms = end_ms - order.created_at.unix_ms();
            self.covered += usize::from((eta.low_at.unix_ms()..=eta.high_at.unix_ms()).contains(&end_ms));
            self.errors.push(eta.expected_at.unix_ms().abs_diff(end_ms) as f64 / duration_ms as f64);
        }
    }
}

impl<'a> Submission<'a> {
    fn begin(testbed: &mut Testbed, arrival: &'a Arrival) -> Self {
        let due_in_s = arrival.deadline_s.map(|at_s| at_s - testbed.now_s());
        let request = arrival.shape.request(arrival.priority, due_in_s);
        // With an idempotency key, a repeated request cannot create a second order.
        let key = arrival.shape.name.to_string();
        let answer = testbed.world.begin(arrival.shape.sites[0], async move |fleet| {
            Ok(commands::create(fleet, &request, Some(&key), OPERATOR).await?.id)
        });
        Self { arrival, answer }
    }
}

impl Accepted<'_> {
    /// Notes whether the author reports the promise at risk while there is still time to act.
    fn observe(&mut self, testbed: &Testbed) {
        let sites = &self.arrival.shape.sites;
        self.had_outage |= sites.iter().any(|&site| testbed.world.nodes[site].is_cut);
        if !self.was_at_risk && self.arrival.deadline_s.is_some_and(|at_s| testbed.now_s() < at_s) {
            let order = commands::show(testbed.fleet(sites[0]), self.order.id);
            let promise = order.expect("the author knows its order").outlook.promise;
            self.was_at_risk = promise == Some(PromiseState::AtRisk);
        }
    }
}

/// Whether a link of the `new` order must carry more for the promises up to its deadline than its median forecast
/// allows. This check is independent of the calendar.
fn is_oversold(author: &Fleet, new: &Order, now_ms: u64) -> bool {
    let Some(deadline) = new.deadline else { return false };
    let is_due = |order: &Order| {
        matches!(order.outlook.promise, Some(PromiseState::Promised | PromiseState::AtRisk))
            && order.deadline.is_some_and(|it| (now_ms..=deadline.unix_ms()).contains(&it.unix_ms()))
    };
    let due: Vec<Order> = orders::list(author).filter(is_due).collect();
    let capacity = |link: &AccessLink| {
        link.forecast.map_or(0, |it| it.median * deadline.unix_ms().saturating_sub(now_ms) / 1000)
    };
    deadlines::members(author).iter().any(|Member { name, report, .. }| {
        let is_source = |order: &Order| order.sources.iter().any(|part| part.name == *name);
        let to_send =
            |order: &Order| order.receivers.iter().filter_map(|it| bytes_left(order, &it.name)).min();
        let sent: u64 = due.iter().filter(|order| is_source(order)).filter_map(to_send).sum();
        let received: u64 = due.iter().filter_map(|order| bytes_left(order, name)).sum();
        is_source(new) && sent > capacity(&report.uplink)
            || bytes_left(new, name).is_some() && received > capacity(&report.downlink)
    })
}

/// `None` unless the member `name` is a receiver.
fn bytes_left(order: &Order, name: &str) -> Option<u64> {
    let part = order.receivers.iter().find(|part| part.name == name)?;
    Some(order.bytes_total - part.bytes_done)
}

/// Every core follows every order, so the CPU time grows with the square of this number.
const SITES: usize = 6;
const TIMING: Timing = Timing { step_ms: 250, rtt_ms: 40 };
