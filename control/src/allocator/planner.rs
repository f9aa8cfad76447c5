//! One round of the allocator: the share of each running job, and fresh outlooks for the deadlines.
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use dwcp_api::{PathLimit, PeerPath};
use dwcp_learn::allocator::steering::{Sample, Share, Steering};
use dwcp_learn::allocator::{History, Job, Queue, Rule, Weights, allocate};

use super::links::{Links, NamedQueue, OrderLoad};
use super::outlook::{Question, judge};
use super::recorder::Recorder;
use crate::jobs::{Outgoing, Outlook};
use crate::util::Now;

/// The state that lasts from round to round.
#[derive(Default)]
pub(crate) struct Planner {
    steering: Steering,
    recorder: Recorder,
    /// The time of the last report of each path.
    reported_ms: BTreeMap<String, u64>,
    /// When each open deadline was last judged.
    judged_at: BTreeMap<u64, Duration>,
    /// The most that all jobs to a peer may send together, for each path that yields.
    path_caps: BTreeMap<String, f64>,
}

impl Planner {
    /// Takes the latest report of each configured peer's path.
    pub(crate) fn observe(&mut self, paths: &BTreeMap<String, PeerPath>, now: Now) {
        let before = std::mem::take(&mut self.reported_ms);
        for (peer, path) in paths {
            let at_ms = path.measured_at.unix_ms();
            self.reported_ms.insert(peer.clone(), at_ms);
            if before.get(peer) != Some(&at_ms) {
                let at_s = now.uptime.as_secs_f64() - now.unix_ms.saturating_sub(at_ms) as f64 / 1000.0;
                let (rate, is_starting) =
                    (path.delivered_bytes_per_s as f64, path.limit == PathLimit::Searching);
                self.steering.observe(peer, Sample { at_s, rate, is_starting });
            }
        }
        self.steering.retain(|peer| self.reported_ms.contains_key(peer));
    }

    /// Replaces the caps of the paths that yield.
    pub(crate) fn set_path_caps(&mut self, caps: BTreeMap<String, f64>) {
        self.path_caps = caps;
    }

    /// Returns the share of each running job.
    pub(crate) fn share<'a>(&mut self, jobs: &'a [Outgoing], links: &Links) -> Vec<(&'a Outgoing, Share)> {
        let running: Vec<&Outgoing> = jobs.iter().filter(|job| job.is_running).collect();
        let due = running.iter().filter_map(|job| links.due_in_s(job)).filter(|due_in_s| *due_in_s > 0.0);
        let first_due_s = due.reduce(f64::min);
        let horizon = first_due_s.map_or(HORIZON, Duration::from_secs_f64);
        let named = links.queue(&running, horizon, &self.steering);
        let NamedQueue { queue, peers } = &named;
        let expected = at_expected_rates(queue);
        let rule = Rule::Index(Weights::HEURISTIC);
        let mut shares = self.steering.step(links.now.uptime.as_secs_f64(), queue, peers, &rule);
        yield_to_orders(queue, &rule, links.orders, &mut shares);
        for (path, peer) in peers.iter().enumerate() {
            let Some(cap) = self.path_caps.get(peer) else { continue };
            cap_group(queue, &rule, *cap, |job| job.path == path, &mut shares);
        }
        self.recorder.record(links.now.uptime, &running, &expected, peers);
        running.into_iter().zip(shares).collect()
    }

    /// Judges new deadlines first, then those that were judged longest ago, until the round's time budget is used up.
    pub(crate) fn judge(&mut self, jobs: &mut [Outgoing], links: &Links) -> Vec<(u64, Outlook)> {
        let (start, now) = (Instant::now(), links.now.uptime);
        let due =
            |at: usize| links.due_in_s(&jobs[at]).filter(|due_in_s| *due_in_s > 0.0).map(|due| (at, due));
        let mut open: Vec<(usize, f64)> = (0..jobs.len()).filter_map(due).collect();
        let before = std::mem::take(&mut self.judged_at);
        self.judged_at.extend(open.iter().filter_map(|(at, _)| before.get_key_value(&jobs[*at].id)));
        open.sort_by_key(|(at, _)| before.get(&jobs[*at].id));
        let mut outlooks = Vec::new();
        for (at, due_in_s) in open {
            if !outlooks.is_empty() && start.elapsed() > JUDGING_TIME_MAX {
                break;
            }
            self.judged_at.insert(jobs[at].id, now);
            let outlook = judge(&Question { job: &jobs[at], jobs, due_in_s }, links, &self.steering);
            // The next deadline of this round must respect the promise.
            jobs[at].is_promised |= outlook.state == dwcp_api::DeadlineState::Feasible;
            outlooks.push((jobs[at].id, outlook));
        }
        outlooks
    }

    /// The jobs and capacities of the last hour, once an hour.
    pub(crate) fn poll_history(&mut self, now: Now) -> Option<History> {
        self.recorder.poll(now.uptime)
    }

    pub(crate) fn sharing_peers(&self) -> Vec<String> {
        self.steering.sharing_peers().map(str::to_owned).collect()
    }
}

/// Divides the cap of each group of jobs among its members.
fn yield_to_orders(queue: &Queue, rule: &Rule, orders: OrderLoad, shares: &mut [Share]) {
    for (is_promised, cap) in [(true, orders.promised_cap), (false, orders.other_cap)] {
        let Some(cap) = cap else { continue };
        let is_member = |job: &Job| job.deadline.is_some_and(|it| it.is_promised) == is_promised;
        cap_group(queue, rule, cap, is_member, shares);
    }
}

/// Divides `cap` among the jobs that are members of a group.
fn cap_group(queue: &Queue, rule: &Rule, cap: f64, is_member: impl Fn(&Job) -> bool, shares: &mut [Share]) {
    let members: Vec<usize> = (0..queue.jobs.len()).filter(|at| is_member(&queue.jobs[*at])).collect();
    let mut group = Queue { jobs: members.iter().map(|&at| queue.jobs[at]).collect(), ..queue.clone() };
    group.uplink.rate = group.uplink.rate.min(cap);
    for (at, rate) in members.into_iter().zip(allocate(&group, rule)) {
        shares[at].cap = Some(shares[at].cap.map_or(rate, |own| own.min(rate)));
    }
}

/// Returns the queue with each link's rate set to its median forecast instead of its limit.
fn at_expected_rates(queue: &Queue) -> Queue {
    let mut queue = queue.clone();
    for link in queue.paths.iter_mut().map(|path| &mut path.link).chain([&mut queue.uplink]) {
        link.rate = link.forecast.map_or(link.rate, |forecast| forecast.median);
    }
    queue
}

/// The horizon of the forecasts if no job has a deadline.
const HORIZON: Duration = Duration::from_secs(300);
const JUDGING_TIME_MAX: Duration = Duration::from_millis(20);
