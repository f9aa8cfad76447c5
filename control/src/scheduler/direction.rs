//! Schedules the claims on one direction of the node's connection: measures them, and runs the steering loop.
use std::collections::BTreeMap;

use dwcp_scheduler::steering::{Meter, Share, Steering};
use dwcp_scheduler::{Feasibility, Job, LinkCapacity, Path, Queue, SCHEDULER, check_deadline, finish_times};

use super::claims::{Claim, Key};

/// The state of the uplink or the downlink.
#[derive(Default)]
pub(super) struct Direction {
    pub(super) steering: Steering,
    counters: BTreeMap<Key, Counter>,
    /// The claims in the queue of the last round, in its order.
    queued: Vec<Key>,
}

/// What is known about a claim's progress.
struct Counter {
    moved_bytes: u64,
    /// The wire bytes of the last round.
    recent_bytes: f64,
    /// When the claim last moved data or was held back.
    active_s: f64,
    meter: Meter,
}

impl Direction {
    /// Returns the share of each claim. `link` and `path` give the configured limits and the forecasts. The claims
    /// must have been [measured](Self::measure) in this round.
    pub(super) fn schedule(
        &mut self,
        now_s: f64,
        claims: &[Claim],
        link: LinkCapacity,
        path: impl Fn(&Claim) -> LinkCapacity,
    ) -> Vec<Share> {
        let active: Vec<usize> = (0..claims.len()).filter(|at| self.is_moving(now_s, &claims[*at])).collect();
        let mut queue = Queue { uplink: link, ..Queue::default() };
        let mut paths: Vec<String> = Vec::new();
        for claim in active.iter().map(|at| &claims[*at]) {
            let name = claim.path();
            let index = paths.iter().position(|other| *other == name).unwrap_or(paths.len());
            if index == paths.len() {
                paths.push(name);
                queue.paths.push(Path { link: path(claim), contention: 0.0 });
            }
            queue.jobs.push(Job { path: index, ..claim.job });
        }
        self.queued = active.iter().map(|at| claims[*at].key).collect();
        let steered = self.steering.step(now_s, &queue, &paths, &SCHEDULER);
        let weight_max = steered.iter().filter_map(|share| share.weight).max().unwrap_or(0);
        let mut shares = vec![Share::default(); claims.len()];
        for (at, share) in active.into_iter().zip(steered) {
            let is_held_back = share.cap.is_some()
                || share.weight.is_some_and(|weight| weight < weight_max)
                || claims[at].job.rate_max.is_finite();
            // A claim that is held back may move nothing for seconds. If that counted as idle, it would leave the queue
            // and lose its cap.
            if is_held_back && let Some(counter) = self.counters.get_mut(&claims[at].key) {
                counter.active_s = now_s;
            }
            shares[at] = share;
        }
        shares
    }

    /// Whether a claim uses the link. One that waits for its peer, its source or its disk must not keep the link from the
    /// others.
    pub(super) fn is_moving(&self, now_s: f64, claim: &Claim) -> bool {
        let is_flushing =
            claim.job.deadline.is_some() && claim.job.bytes_left == 0.0 && claim.moved_bytes > 0;
        !is_flushing && self.counters.get(&claim.key).is_some_and(|counter| now_s - counter.active_s < IDLE_S)
    }

    /// The rate of a claim in the last two seconds.
    pub(super) fn rate(&self, key: Key) -> f64 {
        self.counters.get(&key).map_or(0.0, |counter| counter.meter.rate())
    }

    /// Begins a round.
    pub(super) fn measure(&mut self, now_s: f64, claims: &[Claim]) {
        let mut before = std::mem::take(&mut self.counters);
        for claim in claims {
            let last = before.remove(&claim.key);
            // A claim may have run before this process, and a new attempt counts from zero again.
            let recent_bytes =
                last.as_ref().map_or(0, |last| claim.moved_bytes.saturating_sub(last.moved_bytes)) as f64;
            let active_s = match &last {
                Some(last) if recent_bytes == 0.0 => last.active_s,
                _ => now_s,
            };
            self.steering.record(&claim.path(), recent_bytes);
            let mut meter = last.map(|last| last.meter).unwrap_or_default();
            meter.add(recent_bytes);
            meter.sample(now_s);
            self.counters
                .insert(claim.key, Counter { moved_bytes: claim.moved_bytes, recent_bytes, active_s, meter });
        }
    }

    /// The wire bytes that a claim has moved in the last round.
    pub(super) fn recent_bytes(&self, key: Key) -> f64 {
        self.counters.get(&key).map_or(0.0, |counter| counter.recent_bytes)
    }

    /// Whether a claim was in the queue of the last round.
    pub(super) fn is_active(&self, key: Key) -> bool {
        self.queued.contains(&key)
    }

    pub(super) fn capacity(&self) -> Option<f64> {
        self.steering.measured_queue().map(|queue| queue.uplink.rate)
    }

    /// Whether the deadline of a claim fits beside the promises and the claims in `kept`, or `None` if the link or
    /// the claim is not measured.
    pub(super) fn admits(&self, key: Key, kept: &[Key]) -> Option<bool> {
        let mut queue = self.steering.measured_queue()?.clone();
        for (job, _) in queue.jobs.iter_mut().zip(&self.queued).filter(|(_, key)| kept.contains(key)) {
            job.deadline.iter_mut().for_each(|deadline| deadline.is_promised = true);
        }
        let job = queue.jobs.remove(self.queued.iter().position(|other| *other == key)?);
        Some(check_deadline(&queue, &job, job.deadline?.due_in_s).feasibility == Feasibility::Promised)
    }

    /// The wire bytes that the link carries until each local job ends in the schedule, if the link is measured.
    pub(super) fn backlogs(&self) -> Vec<(u64, f64)> {
        let Some(queue) = self.steering.measured_queue() else { return Vec::new() };
        let backlog = |(key, finish_s): (&Key, f64)| match key {
            Key::Job(id) => Some((*id, finish_s * queue.uplink.rate)),
            Key::Incoming(_) | Key::Part(_) => None,
        };
        self.queued.iter().zip(finish_times(queue, &SCHEDULER)).filter_map(backlog).collect()
    }
}

/// A claim that could have sent for this long and has not is left out until it does.
const IDLE_S: f64 = 3.0;
