//! One simulated sender. It runs the product's admission, allocation and yielding on its own measurements.

use std::collections::VecDeque;

use dwcp_inference::allocator::Observation;
use dwcp_inference::gate::Source;

use super::forecasts::{Forecasts, Traffic};
use super::outcome::Outcome;
use super::scenario::{Promise, Request, Sender};
use crate::admission::{Feasibility, feasibility};
use crate::allocation::{Rule, allocate};
use crate::queue::{Deadline, Job, Path, Queue, bounded};
use crate::site::{Announcement, Flow, PathReport, Sending, Site, Work};

/// The state of a sender.
pub(super) struct Node<'a> {
    pub(super) links: &'a Sender,
    pub(super) site: Site<usize>,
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
    /// Its part of what its path keeps while it yields.
    cap: f64,
    /// Its mean rate in the last round, and its bytes in this one.
    measured_rate: f64,
    round_bytes: f64,
}

#[derive(Clone, Copy, Default)]
struct PathState {
    signals: Signals,
    round: RoundTotals,
}

/// The queueing delay and the loss that a path measures.
#[derive(Clone, Copy, Default)]
pub(super) struct Signals {
    pub(super) queue_delay_s: f64,
    pub(super) loss: f64,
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
    /// `requests` are the sender's own, each with its number.
    pub(super) fn new(
        links: &'a Sender,
        seed: u64,
        requests: impl Iterator<Item = (usize, Request)>,
    ) -> Self {
        let transfer = |(number, request): (usize, Request)| {
            let wire_bytes_left = bounded(request.bytes * request.compression.ratio).max(1.0);
            Transfer {
                number,
                request,
                wire_bytes_left,
                rate: 0.0,
                cap: f64::INFINITY,
                measured_rate: 0.0,
                round_bytes: 0.0,
            }
        };
        let paths = links.paths.len();
        Self {
            links,
            site: Site::new(seed),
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

    pub(super) fn is_capped(&self) -> bool {
        self.running.iter().any(|transfer| transfer.cap.is_finite())
    }

    /// Sets the caps of the jobs that yield, and returns the summary to send. `decide` chooses a path's factor.
    pub(super) fn share_uplink(
        &mut self,
        now_s: f64,
        mut decide: impl FnMut(&Observation) -> f64,
    ) -> Option<Announcement> {
        let busy: Vec<usize> =
            (0..self.paths.len()).filter(|path| self.running_on(*path).next().is_some()).collect();
        let report = |path: &usize| {
            let Signals { queue_delay_s, loss } = self.paths[*path].signals;
            PathReport { name: *path, queue_delay_s, loss }
        };
        let paths: Vec<PathReport<usize>> = busy.iter().map(report).collect();
        let flow = |transfer: &Transfer| Flow {
            work: Work::Transfer(transfer.number as u64),
            job: Job {
                path: busy.partition_point(|path| *path < transfer.request.path),
                ..transfer.job(now_s)
            },
            rate: transfer.measured_rate,
        };
        let flows: Vec<Flow> = self.running.iter().map(flow).collect();
        // Only a promise that competes with a neighbour depends on the forecast, which takes long to compute.
        let promised =
            flows.iter().filter(|flow| flow.job.is_promised()).filter_map(|flow| flow.job.due_in_s());
        if self.site.neighbours().next().is_some()
            && let Some(horizon_s) = promised.reduce(f64::min)
        {
            self.forecasts.apply(&mut self.queue, now_s, horizon_s);
        }
        let forecast = self.queue.uplink.forecast.map(|forecast| forecast.median);
        let sending = Sending { flows: &flows, paths: &paths, forecast, ending_s: 0.0 };
        let round = self.site.step(now_s, &sending, |_, observation| (decide(observation), Source::Model));
        self.running.iter_mut().for_each(|transfer| transfer.cap = f64::INFINITY);
        for (flow, cap) in round.yields.into_iter().flat_map(|path| path.flows) {
            self.running[flow].cap = cap;
        }
        round.announcement
    }

    /// Starts the requests that have arrived, and judges every deadline that awaits a promise.
    pub(super) fn admit(&mut self, now_s: f64) {
        while let Some(transfer) = self.pending.pop_front_if(|transfer| transfer.request.at_s <= now_s) {
            self.running.push(transfer);
        }
        for at in 0..self.running.len() {
            let job = self.running[at].pessimistic_job(now_s);
            let is_open = self.running[at].request.promise == Promise::IfFeasible;
            if !is_open {
                continue;
            }
            let Some(due_in_s) = job.due_in_s() else { continue };
            let promised = self.running.iter().filter(|other| other.request.promise == Promise::Yes);
            self.queue.jobs.clear();
            self.queue.jobs.extend(promised.map(|other| other.pessimistic_job(now_s)));
            self.forecasts.apply(&mut self.queue, now_s, due_in_s);
            self.queue
                .reserve_for_neighbours(self.site.deadlines(now_s).into_iter().filter(Job::is_promised));
            if feasibility(&self.queue, &job, due_in_s) == Feasibility::Promised {
                self.running[at].request.promise = Promise::Yes;
            }
            self.queue.paths.pop();
        }
    }

    /// The most that the node would send if no shared link limited it.
    pub(super) fn demand(&self, now_s: f64) -> f64 {
        self.demand_under(now_s, Transfer::limit)
    }

    /// The same if it did not yield.
    pub(super) fn uncapped_demand(&self, now_s: f64) -> f64 {
        self.demand_under(now_s, |transfer| bounded(transfer.request.rate_max))
    }

    fn demand_under(&self, now_s: f64, limit: fn(&Transfer) -> f64) -> f64 {
        let wanted =
            |path: usize| self.running_on(path).map(limit).sum::<f64>().min(self.links.paths[path].at(now_s));
        (0..self.paths.len()).map(wanted).sum::<f64>().min(self.links.uplink.at(now_s))
    }

    /// Divides `rate` among the jobs, and returns the time of the next arrival, finish or deadline.
    pub(super) fn allocate(&mut self, now_s: f64, rate: f64, rule: &Rule) -> f64 {
        let mut next_s = self.pending.front().map_or(f64::INFINITY, |transfer| transfer.request.at_s);
        if self.running.is_empty() {
            return next_s;
        }
        self.queue.jobs.clear();
        let capped = |transfer: &Transfer| Job { rate_max: transfer.limit(), ..transfer.job(now_s) };
        self.queue.jobs.extend(self.running.iter().map(capped));
        self.queue.uplink.rate = rate;
        for (path, capacity) in self.queue.paths.iter_mut().zip(&self.links.paths) {
            path.link.rate = capacity.at(now_s);
        }
        // The forecasts affect only the order of competing jobs, and only through their deadlines.
        let first_due_s = self.queue.jobs.iter().filter_map(Job::due_in_s).reduce(f64::min);
        if self.running.len() > 1
            && let Some(horizon_s) = first_due_s
        {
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
    /// link's queue, in multiples of the queue that one sender builds. A sender that is apart does not see it.
    pub(super) fn send(&mut self, now_s: f64, until_s: f64, congestion: f64) {
        let elapsed_s = until_s - now_s;
        let congestion = if self.links.is_apart { 0.0 } else { congestion };
        for path in 0..self.paths.len() {
            let Some(rate) = self.running_on(path).map(|transfer| transfer.rate).reduce(|a, b| a + b) else {
                continue;
            };
            let is_full = rate < (1.0 - ROUNDING) * self.running_on(path).map(Transfer::limit).sum::<f64>();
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
            transfer.round_bytes += transfer.rate * elapsed_s;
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
    pub(super) fn measure(&mut self, now_s: f64, step_s: f64, signals: &mut impl FnMut(f64) -> Signals) {
        for transfer in &mut self.running {
            transfer.measured_rate = std::mem::take(&mut transfer.round_bytes) / step_s;
        }
        let mut traffic = Vec::new();
        let mut busy_s: f64 = 0.0;
        for (path, state) in self.paths.iter_mut().enumerate() {
            let round = std::mem::take(&mut state.round);
            if round.busy_s <= 0.0 {
                continue;
            }
            busy_s = busy_s.max(round.busy_s);
            let rate = round.bytes / round.busy_s;
            state.signals = signals(round.congestion_s / round.busy_s);
            let attainable = round.attainable_bytes / round.busy_s;
            traffic.push(Traffic { path, rate, attainable, is_full: round.full_s > round.busy_s / 2.0 });
        }
        self.forecasts.observe(now_s, busy_s, &traffic);
    }

    fn running_on(&self, path: usize) -> impl Iterator<Item = &Transfer> {
        self.running.iter().filter(move |transfer| transfer.request.path == path)
    }
}

impl Transfer {
    fn limit(&self) -> f64 {
        bounded(self.request.rate_max).min(self.cap)
    }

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
