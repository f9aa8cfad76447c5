//! One simulated site: its queue, advanced from event to event within a step, and its score.

use std::collections::VecDeque;
use std::iter::Sum;

use super::scenario::{Promise, Request};
use crate::allocator::admission::{Feasibility, feasibility};
use crate::allocator::allocation::{Rule, allocate};
use crate::allocator::queue::{Deadline, Job, Queue};

/// The deadlines that were met or missed.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct Outcome {
    /// The sum of the class weights of the deadlines that were met.
    pub weight_met: f64,
    /// The same for the deadlines that were missed.
    pub weight_missed: f64,
    /// The number of deadlines that were met or missed.
    pub deadlines: u32,
    /// How many of those were promised.
    pub promises: u32,
    /// How many promises were kept.
    pub promises_kept: u32,
}

impl Outcome {
    /// The weighted share of deadlines met, or 1 if there were none.
    pub fn deadlines_met(&self) -> f64 {
        let total = self.weight_met + self.weight_missed;
        if total > 0.0 { self.weight_met / total } else { 1.0 }
    }
}

impl Sum for Outcome {
    fn sum<I: Iterator<Item = Self>>(outcomes: I) -> Self {
        outcomes.fold(Self::default(), |a, b| Self {
            weight_met: a.weight_met + b.weight_met,
            weight_missed: a.weight_missed + b.weight_missed,
            deadlines: a.deadlines + b.deadlines,
            promises: a.promises + b.promises,
            promises_kept: a.promises_kept + b.promises_kept,
        })
    }
}

/// The sending side of a site. Path `n` of its queue leads to site `n`.
#[derive(Clone, Default)]
pub(super) struct Sender {
    pub(super) queue: Queue,
    pub(super) pending: VecDeque<Request>,
    /// The mean rate to each site during the last step.
    pub(super) sent_rates: Vec<f64>,
    pub(super) outcome: Outcome,
}

impl Sender {
    pub(super) fn is_idle_until(&self, end_s: f64) -> bool {
        self.queue.jobs.is_empty() && self.pending.front().is_none_or(|request| request.at_s >= end_s)
    }

    /// Runs one step, allocating again whenever a job arrives, finishes or reaches its deadline.
    pub(super) fn advance(&mut self, start_s: f64, step_s: f64, rule: &Rule) {
        let (mut now_s, end_s) = (start_s, start_s + step_s);
        while now_s < end_s {
            while let Some(request) = self.pending.pop_front_if(|request| request.at_s <= now_s) {
                self.admit(&request, now_s);
            }
            let rates = allocate(&self.queue, rule);
            let horizon_s = self.pending.front().map_or(end_s, |request| request.at_s.min(end_s));
            let job_events = self.queue.jobs.iter().zip(&rates).map(|(job, rate)| {
                (job.bytes_left / rate).min(job.deadline.map_or(f64::INFINITY, |d| d.due_in_s)).max(0.0)
            });
            let wait_s = job_events.fold(horizon_s - now_s, f64::min);
            for (job, rate) in self.queue.jobs.iter_mut().zip(rates) {
                // Comparing times instead of bytes ensures that rounding cannot leave a remainder.
                let is_done = job.bytes_left / rate <= wait_s;
                job.bytes_left = if is_done { 0.0 } else { job.bytes_left - rate * wait_s };
                job.deadline.iter_mut().for_each(|deadline| deadline.due_in_s -= wait_s);
                self.sent_rates[job.path] += rate * wait_s / step_s;
            }
            now_s = if wait_s < horizon_s - now_s { now_s + wait_s } else { horizon_s };
            self.retire();
        }
    }

    fn admit(&mut self, request: &Request, now_s: f64) {
        let bytes = request.bytes.max(1.0);
        let mut job = Job {
            path: request.destination,
            priority: request.priority,
            bytes_left: bytes,
            bytes_total: bytes,
            rate_max: request.rate_max,
            deadline: None,
        };
        job.deadline = request.deadline_s.map(|deadline_s| {
            let due_in_s = deadline_s - now_s;
            let is_promised = match request.promise {
                Promise::No => false,
                Promise::Yes => true,
                Promise::IfFeasible => feasibility(&self.queue, &job, due_in_s) == Feasibility::Promised,
            };
            Deadline { due_in_s, is_promised }
        });
        self.queue.jobs.push(job);
    }

    /// Removes and scores the jobs that have finished or are late.
    fn retire(&mut self) {
        let outcome = &mut self.outcome;
        self.queue.jobs.retain(|job| {
            let is_done = job.bytes_left <= 0.0;
            let Some(deadline) = job.deadline else { return !is_done };
            if !is_done && deadline.due_in_s > 0.0 {
                return true;
            }
            let weight = if is_done { &mut outcome.weight_met } else { &mut outcome.weight_missed };
            *weight += job.priority.class_weight();
            outcome.deadlines += 1;
            outcome.promises += u32::from(deadline.is_promised);
            outcome.promises_kept += u32::from(deadline.is_promised && is_done);
            false
        });
    }
}
