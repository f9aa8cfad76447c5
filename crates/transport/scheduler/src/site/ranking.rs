//! Ranks the work of a whole site with the scheduler's own rule, and finds the part of this node's work that a
//! neighbour's deadline outranks. Every member computes this from nearly the same numbers, so none has to lead.

use super::neighbours::Neighbours;
use super::summary::StatedDeadline;
use super::{Flow, Sending};
use crate::allocation::{SCHEDULER, allocate};
use crate::index::Weights;
use crate::queue::{Deadline, Job, LinkCapacity, Path, Queue, required_rate};
use crate::reservation::{Schedule, due_s, promised_jobs};
use crate::selection::Selection;
use crate::steering::{Capacity, site_queue};

/// The site's work. This node's flows come first in the queue, in their order.
pub(super) struct Ranking<'a, K> {
    queue: Queue,
    entries: Vec<Entry<'a, K>>,
    /// The neighbours' deadlines for which others should give way, in EDF order.
    pressing: Vec<usize>,
    /// Whether this node's promises can no longer wait for anything.
    are_promises_due: bool,
}

struct Entry<'a, K> {
    rate: f64,
    /// Whether the deadline fits, as this node sees it.
    is_served: bool,
    statement: Option<Statement<'a, K>>,
}

/// A neighbour's deadline.
pub(super) struct Statement<'a, K> {
    pub(super) neighbour: &'a K,
    pub(super) deadline: &'a StatedDeadline,
    pub(super) age_s: f64,
}

/// The flows of one path that must give way, and how the deadlines ahead of them are doing.
pub(super) struct Contest<'a, K> {
    pub(super) flows: Vec<usize>,
    /// The earliest deadline that outranks one of the flows.
    pub(super) winner: &'a Statement<'a, K>,
    /// The time that the winner needs with the link to itself.
    pub(super) winner_left_s: f64,
    /// The rate of the deadlines that are ahead, divided by the rate that they need.
    pub(super) progress: f64,
    pub(super) is_promise_behind: bool,
    /// The least time that one of those deadlines has to spare.
    pub(super) slack_s: f64,
    /// The rate of the flows, and that of all other deadlines of the site.
    pub(super) rates: Rates,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Rates {
    pub(super) own: f64,
    pub(super) winners: f64,
}

impl<'a, K: Ord + Clone> Ranking<'a, K> {
    pub(super) fn new(
        now_s: f64,
        sending: &Sending<K>,
        neighbours: &'a Neighbours<K>,
        capacity: &Capacity,
    ) -> Self {
        let own = |flow: &Flow| Entry { rate: flow.rate, is_served: false, statement: None };
        let mut entries: Vec<Entry<K>> = sending.flows.iter().map(own).collect();
        let mut jobs: Vec<Job> = sending.flows.iter().map(|flow| flow.job).collect();
        let mut paths = sending.paths.len();
        for (neighbour, heard) in neighbours.iter() {
            let age_s = now_s - heard.at_s;
            for deadline in heard.summary.deadlines.iter().filter(|_| !neighbours.is_ignored(neighbour)) {
                jobs.push(deadline.job(paths, age_s));
                let statement = Some(Statement { neighbour, deadline, age_s });
                entries.push(Entry { rate: deadline.rate, is_served: false, statement });
            }
            if let Some(priority) = heard.summary.bulk {
                let bytes = f64::INFINITY;
                let (bytes_left, bytes_total, rate_max) = (bytes, bytes, bytes);
                jobs.push(Job { path: paths, priority, bytes_left, bytes_total, rate_max, deadline: None });
                entries.push(Entry { rate: 0.0, is_served: false, statement: None });
            }
            paths += 1;
        }
        let unlimited = LinkCapacity { rate: f64::INFINITY, forecast: None };
        let paths = vec![Path { link: unlimited, contention: 0.0 }; paths];
        let queue = site_queue(&Queue { uplink: unlimited, paths, jobs }, capacity);
        for job in Selection::new(&queue, &Weights::HEURISTIC).served {
            entries[job].is_served = true;
        }
        let pressing = pressing(&queue, &entries, sending.ending_s);
        let are_promises_due = are_promises_due(&queue, sending);
        Self { queue, entries, pressing, are_promises_due }
    }

    /// Whether the deadline of one of this node's flows fits.
    pub(super) fn serves(&self, flow: usize) -> bool {
        self.entries[flow].is_served
    }

    /// The share of the site's capacity that one scheduler would give to each job.
    pub(super) fn planned_shares(&self) -> Vec<f64> {
        allocate(&self.queue, &SCHEDULER).into_iter().map(|rate| rate / self.queue.uplink.rate).collect()
    }

    /// What must give way on one of this node's paths, to the neighbours that `counts` selects.
    pub(super) fn contest(
        &self,
        path: usize,
        counts: impl Fn(&Statement<K>) -> bool,
    ) -> Option<Contest<'_, K>> {
        let jobs = &self.queue.jobs;
        let on_path = || (0..jobs.len()).filter(|job| jobs[*job].path == path);
        let is_winner = |job: &usize| {
            self.entries[*job].statement.as_ref().is_some_and(&counts)
                && on_path().any(|flow| self.outranks(*job, flow))
        };
        let winners: Vec<usize> = self.pressing.iter().copied().filter(is_winner).collect();
        let (first, last) = (*winners.first()?, *winners.last()?);
        let flows: Vec<usize> =
            on_path().filter(|flow| winners.iter().any(|winner| self.outranks(*winner, *flow))).collect();
        let others = || (0..jobs.len()).filter(|job| !flows.contains(job) && jobs[*job].deadline.is_some());
        // A winner may itself be waiting, so it is judged together with all deadlines that are served before it.
        let ahead_of = |winner: usize| {
            let is_ahead = |job: &usize| self.entries[*job].is_served || winners.contains(job);
            let mut ahead: Vec<usize> =
                others().filter(is_ahead).filter(|job| due_s(&jobs[*job]) <= due_s(&jobs[winner])).collect();
            ahead.sort_by(|a, b| due_s(&jobs[*a]).total_cmp(&due_s(&jobs[*b])));
            ahead
        };
        let rate_of = |jobs: &[usize]| jobs.iter().map(|job| self.entries[*job].rate).sum::<f64>();
        let progress = |ahead: &[usize]| rate_of(ahead) / required_rate(ahead.iter().map(|job| &jobs[*job]));
        let last_promise = winners.iter().rfind(|winner| jobs[**winner].is_promised());
        let ahead = ahead_of(last);
        let finish_s = Schedule::of(&self.queue, &ahead, &self.queue.capacities(LinkCapacity::low)).finish_s;
        let slacks_s = ahead.iter().zip(finish_s).map(|(job, finish_s)| due_s(&jobs[*job]) - finish_s);
        Some(Contest {
            winner: self.entries[first].statement.as_ref()?,
            winner_left_s: self.queue.time_alone_s(&jobs[first]),
            progress: progress(&ahead),
            is_promise_behind: last_promise.is_some_and(|promise| progress(&ahead_of(*promise)) < 1.0),
            slack_s: slacks_s.fold(f64::INFINITY, f64::min),
            rates: Rates { own: rate_of(&flows), winners: others().map(|job| self.entries[job].rate).sum() },
            flows,
        })
    }

    fn outranks(&self, winner: usize, flow: usize) -> bool {
        let (theirs, ours) = (&self.queue.jobs[winner], &self.queue.jobs[flow]);
        if ours.is_promised() && self.are_promises_due {
            false
        } else if self.entries[flow].is_served {
            // A summary's transit makes its deadlines look later, so two nodes with equal ones never wait for each other.
            self.entries[winner].is_served && due_s(theirs) < due_s(ours)
        } else {
            // As on one node, only a promise takes the link from work of a higher priority without a deadline.
            theirs.is_promised() || ours.due_in_s().is_some() || theirs.priority >= ours.priority
        }
    }
}

/// The deadlines that their owners serve, and that might not be met with an equal share of the link. Any cap can waste
/// capacity, so none is set for a distant deadline.
fn pressing<K>(queue: &Queue, entries: &[Entry<K>], ending_s: f64) -> Vec<usize> {
    let is_claimed = |job: &usize| {
        let is_served = entries[*job].statement.as_ref().is_some_and(|it| it.deadline.is_served);
        is_served && queue.jobs[*job].due_in_s().is_some()
    };
    let mut claimed: Vec<usize> = (0..entries.len()).filter(is_claimed).collect();
    claimed.sort_by(|a, b| due_s(&queue.jobs[*a]).total_cmp(&due_s(&queue.jobs[*b])));
    let equal_share = queue.uplink.sustained() / queue.paths.len() as f64;
    let before_ending = |job: &Job| {
        let due_in_s = (due_s(job) - ending_s).max(f64::MIN_POSITIVE);
        Job { deadline: job.deadline.map(|deadline| Deadline { due_in_s, ..deadline }), ..*job }
    };
    // The earlier deadlines of a neighbour are in the way of a later one that is pressing, so they are pressing too.
    let is_pressing = |job: &usize| {
        let of_neighbour = claimed.iter().map(|other| &queue.jobs[*other]);
        let of_neighbour = of_neighbour.filter(|other| other.path == queue.jobs[*job].path);
        let of_neighbour: Vec<Job> = of_neighbour.map(before_ending).collect();
        COMFORT * required_rate(of_neighbour.iter()) > equal_share
    };
    claimed.iter().copied().filter(is_pressing).collect()
}

/// Whether this node's promises need the link now. A neighbour can overstate the site's capacity, so they are judged at
/// no more than the node's own forecast.
fn are_promises_due<K>(site: &Queue, sending: &Sending<K>) -> bool {
    let jobs: Vec<Job> = sending.flows.iter().map(|flow| flow.job).filter(Job::is_promised).collect();
    if jobs.is_empty() {
        return false;
    }
    let uplink = LinkCapacity::steady(site.uplink.sustained().min(sending.forecast.unwrap_or(f64::INFINITY)));
    let paths = vec![Path { link: uplink, contention: 0.0 }; sending.paths.len()];
    let own = Queue { uplink, paths, jobs };
    let order = promised_jobs(&own);
    let finish_s = Schedule::of(&own, &order, &own.reservable(LinkCapacity::low)).finish_s;
    let is_due = |(job, finish_s): (&usize, f64)| finish_s + RESUMPTION_S >= due_s(&own.jobs[*job]);
    // A promise that looks lost at this forecast is not in the order, but the forecast may be too low.
    order.len() < own.jobs.len() || order.iter().zip(finish_s).any(is_due)
}

/// A neighbour needs no help while an equal share is this multiple of the rate that its deadlines need.
const COMFORT: f64 = 2.0;
/// The time that a promise allows for getting the link back.
const RESUMPTION_S: f64 = 3.0;
