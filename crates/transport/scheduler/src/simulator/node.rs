//! One simulated sender. It runs the product's admission, allocation and yielding on its own measurements.

use std::collections::VecDeque;

use dwcp_inference::allocator::Observation;

use super::forecasts::{Forecasts, Traffic};
use super::outcome::Outcome;
use super::scenario::{Promise, Request, Site};
use crate::admission::{Feasibility, feasibility};
use crate::allocation::{Rule, allocate};
use crate::observation::Measurement;
use crate::queue::{Deadline, Job, Path, Queue, bounded};
use crate::yielding::PathYield;

/// The sending side of a site.
pub(super) struct Node<'a> {
    site: &'a Site,
    /// The requests that have not arrived yet.
    pending: VecDeque<Transfer>,
    running: Vec<Transfer>,
    /// The links, and the node's view of `running`.
    queue: Queue,
    forecasts: Forecasts,
    paths: Vec<PathState>,
    pub(super) outcome: Outcome,
    /// The number of each finished request, and when it finished.
    pub(super) finished: Vec<(usize, f64)>,
}

struct Transfer {
    /// An index into the scenario's requests.
    number: usize,
    /// Its deadline is removed once it is scored, and its promise follows admission.
    request: Request,
    wire_bytes_left: f64,
    rate: f64,
}

#[derive(Clone, Copy, Default)]
struct PathState {
    yielding: PathYield,
    round: RoundTotals,
}

/// Integrals over the part of the round in which the path had jobs.
#[derive(Clone, Copy, Default)]
struct RoundTotals {
    busy_s: f64,
    full_s: f64,
    bytes: f64,
    attainable_bytes: f64,
    congestion_s: f64,
}

impl<'a> Node<'a> {
    /// `requests` are the site's own, each with its number.
    pub(super) fn new(site: &'a Site, requests: impl Iterator<Item = (usize, Request)>) -> Self {
        let transfer = |(number, request): (usize, Request)| {
            let wire_bytes_left = bounded(request.bytes * request.compression.ratio).max(1.0);
            Transfer { number, request, wire_bytes_left, rate: 0.0 }
        };
        let paths = site.paths.len();
        Self {
            site,
            pending: requests.map(transfer).collect(),
            running: Vec::new(),
            queue: Queue { paths: vec![Path::default(); paths], ..Queue::default() },
            forecasts: Forecasts::new(paths),
            paths: vec![PathState::default(); paths],
            outcome: Outcome::default(),
            finished: Vec::new(),
        }
    }

    pub(super) fn has_open_deadline(&self) -> bool {
        self.running.iter().chain(&self.pending).any(|transfer| transfer.request.deadline_s.is_some())
    }

    /// The actor's input for each path, or `None` for a path that must not yield.
    pub(super) fn observations(&self, now_s: f64) -> impl Iterator<Item = Option<Observation>> {
        self.paths.iter().enumerate().map(move |(path, state)| {
            let jobs: Vec<Job> = self.running_on(path).map(|transfer| transfer.job(now_s)).collect();
            state.yielding.observe(&jobs)
        })
    }

    /// Takes one factor for each path.
    pub(super) fn set_factors(&mut self, factors: &mut impl Iterator<Item = f64>) {
        for (state, factor) in self.paths.iter_mut().zip(factors) {
            state.yielding.set_factor(factor);
        }
    }

    /// Starts the requests that have arrived, and judges every deadline that awaits a promise.
    pub(super) fn admit(&mut self, now_s: f64) {
        while let Some(transfer) = self.pending.pop_front_if(|transfer| transfer.request.at_s <= now_s) {
            self.running.push(transfer);
        }
        for at in 0..self.running.len() {
            let job = self.running[at].pessimistic_job(now_s);
            let is_open = self.running[at].request.promise == Promise::IfFeasible;
            let Some(due_in_s) = job.due_in_s().filter(|_| is_open) else { continue };
            let promised = self.running.iter().filter(|other| other.request.promise == Promise::Yes);
            self.queue.jobs.clear();
            self.queue.jobs.extend(promised.map(|other| other.pessimistic_job(now_s)));
            self.forecasts.apply(&mut self.queue, now_s, due_in_s);
            if feasibility(&self.queue, &job, due_in_s) == Feasibility::Promised {
                self.running[at].request.promise = Promise::Yes;
            }
        }
    }

    /// The most that the node would send if no shared link limited it.
    pub(super) fn demand(&self, now_s: f64) -> f64 {
        let wanted = |path: usize| self.own_limit(path).min(self.site.paths[path].at(now_s));
        (0..self.paths.len()).map(wanted).sum::<f64>().min(self.site.uplink.at(now_s))
    }

    /// Divides `rate` among the jobs, and returns the time of the next arrival, finish or deadline.
    pub(super) fn allocate(&mut self, now_s: f64, rate: f64, rule: &Rule) -> f64 {
        let mut next_s = self.pending.front().map_or(f64::INFINITY, |transfer| transfer.request.at_s);
        if self.running.is_empty() {
            return next_s;
        }
        self.queue.jobs.clear();
        self.queue.jobs.extend(self.running.iter().map(|transfer| transfer.job(now_s)));
        self.queue.uplink.rate = rate;
        for ((path, capacity), state) in self.queue.paths.iter_mut().zip(&self.site.paths).zip(&self.paths) {
            path.link.rate = capacity.at(now_s).min(state.yielding.cap().unwrap_or(f64::INFINITY));
        }
        // The forecasts affect only the order of competing jobs, and only through their deadlines.
        let first_due_s = self.queue.jobs.iter().filter_map(Job::due_in_s).reduce(f64::min);
        if let Some(horizon_s) = first_due_s.filter(|_| self.running.len() > 1) {
            self.forecasts.apply(&mut self.queue, now_s, horizon_s);
        }
        for (transfer, rate) in self.running.iter_mut().zip(allocate(&self.queue, rule)) {
            transfer.rate = rate;
            next_s = next_s.min(transfer.finish_s(now_s));
            next_s = next_s.min(transfer.request.deadline_s.unwrap_or(f64::INFINITY));
        }
        next_s
    }

    /// Sends at the allocated rates until `until_s`, which is no later than the next event. `congestion` is the shared
    /// link's queue, in multiples of the queue that one sender builds.
    pub(super) fn send(&mut self, now_s: f64, until_s: f64, congestion: f64) {
        let elapsed_s = until_s - now_s;
        for path in 0..self.paths.len() {
            let Some(rate) = self.running_on(path).map(|transfer| transfer.rate).reduce(|a, b| a + b) else {
                continue;
            };
            let is_full = rate < (1.0 - ROUNDING) * self.own_limit(path);
            let attainable = self.queue.uplink.rate.min(self.queue.paths[path].link.rate);
            let round = &mut self.paths[path].round;
            round.busy_s += elapsed_s;
            round.full_s += elapsed_s * f64::from(is_full);
            round.bytes += elapsed_s * rate;
            round.attainable_bytes += elapsed_s * attainable;
            // A full path builds a queue at its own bottleneck, even if the shared link has capacity to spare.
            round.congestion_s += elapsed_s * congestion.max(f64::from(is_full));
        }
        self.running.retain_mut(|transfer| {
            // Comparing times instead of bytes ensures that rounding cannot leave a remainder.
            let is_done = transfer.finish_s(now_s) <= until_s;
            transfer.wire_bytes_left -= transfer.rate * elapsed_s;
            if is_done {
                self.finished.push((transfer.number, until_s));
            }
            if transfer.request.deadline_s.take_if(|deadline_s| is_done || *deadline_s <= until_s).is_some() {
                let score = if is_done { transfer.met() } else { transfer.missed() };
                self.outcome = [self.outcome, score].into_iter().sum();
            }
            !is_done
        });
    }

    /// Ends a round. `signals` returns the queueing delay and the loss that a path measures at some mean congestion.
    pub(super) fn measure(&mut self, now_s: f64, signals: &mut impl FnMut(f64) -> Measurement) {
        let mut traffic = Vec::new();
        let mut busy_s: f64 = 0.0;
        for (path, state) in self.paths.iter_mut().enumerate() {
            let round = std::mem::take(&mut state.round);
            if round.busy_s <= 0.0 {
                continue;
            }
            busy_s = busy_s.max(round.busy_s);
            let rate = round.bytes / round.busy_s;
            let measurement = Measurement { rate, ..signals(round.congestion_s / round.busy_s) };
            state.yielding.handle_measurement(measurement, round.busy_s);
            let attainable = round.attainable_bytes / round.busy_s;
            traffic.push(Traffic { path, rate, attainable, is_full: round.full_s > round.busy_s / 2.0 });
        }
        self.forecasts.observe(now_s, busy_s, &traffic);
    }

    fn running_on(&self, path: usize) -> impl Iterator<Item = &Transfer> {
        self.running.iter().filter(move |transfer| transfer.request.path == path)
    }

    /// The most that the path's cap and the rate limits of its jobs allow. It is zero if the path has no jobs.
    fn own_limit(&self, path: usize) -> f64 {
        let limits: f64 = self.running_on(path).map(|transfer| bounded(transfer.request.rate_max)).sum();
        limits.min(self.paths[path].yielding.cap().unwrap_or(f64::INFINITY))
    }
}

impl Transfer {
    /// The job as the node sees it, with the sizes that follow from the sampled compression ratio.
    fn job(&self, now_s: f64) -> Job {
        let Request { path, priority, bytes, compression, rate_max, deadline_s, promise, .. } = self.request;
        let deadline =
            |deadline_s: f64| Deadline { due_in_s: deadline_s - now_s, is_promised: promise == Promise::Yes };
        Job {
            path,
            priority,
            bytes_left: self.wire_bytes_left / compression.ratio * compression.sampled_ratio,
            bytes_total: bytes * compression.sampled_ratio,
            rate_max,
            deadline: deadline_s.map(deadline),
        }
    }

    /// The job as admission sees it.
    fn pessimistic_job(&self, now_s: f64) -> Job {
        let compression = self.request.compression;
        Job {
            bytes_left: self.wire_bytes_left / compression.ratio * compression.high_ratio,
            ..self.job(now_s)
        }
    }

    fn finish_s(&self, now_s: f64) -> f64 {
        if self.rate > 0.0 { now_s + self.wire_bytes_left / self.rate } else { f64::INFINITY }
    }

    fn met(&self) -> Outcome {
        let missed = self.missed();
        Outcome {
            weight_met: missed.weight_missed,
            weight_missed: 0.0,
            promises_kept: missed.promises,
            ..missed
        }
    }

    fn missed(&self) -> Outcome {
        Outcome {
            weight_missed: self.request.priority.class_weight(),
            deadlines: 1,
            promises: u32::from(self.request.promise == Promise::Yes),
            ..Outcome::default()
        }
    }
}

/// A rate within this relative distance of a limit is at that limit.
const ROUNDING: f64 = 1e-6;
