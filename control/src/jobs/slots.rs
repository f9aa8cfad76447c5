//! The queue for job slots. A local worker and a peer each run a limited number of jobs, and refuse any further job
//! before it starts. A refused job retries after a backoff, or immediately when a job that held a slot ends. Slots are
//! assigned by priority, then by age.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::Priority;

use super::active_job::{ActiveJob, Phase};
use super::{JobRecord, Jobs};
use crate::util::Now;

/// Which side had no slot for an attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FullSide {
    /// The worker of our own dataplane.
    Worker,
    /// The peer, which may also be draining.
    Peer,
}

/// The best rank among the jobs that wait for a slot, by peer and worker.
pub(super) struct SlotQueue {
    workers: u64,
    best: BTreeMap<String, BTreeMap<u64, u8>>,
}

impl SlotQueue {
    /// Whether a job of higher priority waits for the slot that this job would take.
    pub(super) fn outranks(&self, record: &JobRecord) -> bool {
        let best = self.best.get(&record.request.peer).and_then(|best| best.get(&(record.id % self.workers)));
        best.is_some_and(|&best| best < rank(record))
    }
}

impl Jobs {
    pub(super) fn queue(&self, now: Now) -> SlotQueue {
        let mut queue = SlotQueue { workers: self.workers().max(1) as u64, best: BTreeMap::new() };
        for job in self.active.values().filter(|job| job.wants_slot(now)) {
            let of_peer = queue.best.entry(job.record.request.peer.clone()).or_default();
            let best = of_peer.entry(job.record.id % queue.workers).or_insert(u8::MAX);
            *best = rank(&job.record).min(*best);
        }
        queue
    }

    /// The jobs whose backoff is over. Thousands of jobs may be waiting for a draining peer, so the jobs that a peer
    /// has refused retry one at a time for each priority. The job whose backoff ended first is chosen, but only if no
    /// other job of that group is retrying or still backing off.
    pub(super) fn due(&self, now: Now) -> Vec<u64> {
        let over = |job: &ActiveJob| match job.phase {
            Phase::Backoff(until) if until <= now.uptime => Some(until),
            _ => None,
        };
        let mut due = Vec::new();
        let mut probes: BTreeMap<(&str, u8), (Option<Duration>, u64)> = BTreeMap::new();
        for (id, job) in &self.active {
            if job.refused_by == Some(FullSide::Peer) && !job.is_unanswered(now) {
                // `None` sorts before any time.
                let (class, next) = ((job.record.request.peer.as_str(), rank(&job.record)), (over(job), *id));
                probes.entry(class).and_modify(|first| *first = next.min(*first)).or_insert(next);
            } else if over(job).is_some() {
                due.push(*id);
            }
        }
        due.extend(probes.into_values().filter(|(over, _)| over.is_some()).map(|(_, id)| id));
        due
    }

    /// Handles a job that has got a slot, so that lower-priority jobs may now try. If the peer had refused this job
    /// before, it may have more free slots. Two more of its refused jobs then retry immediately, and each one that is
    /// accepted triggers two more.
    pub(super) fn handle_taken(&mut self, id: u64, now: Now) {
        let Some(job) = self.active.get_mut(&id) else { return };
        let Some(full) = job.refused_by.take() else { return };
        if full == FullSide::Peer {
            let request = Arc::clone(&job.record.request);
            for id in self.refused(&request.peer, FullSide::Peer).into_iter().take(2) {
                self.set_phase(id, Phase::Waiting);
            }
        }
        self.submit_waiting(now);
    }

    /// Retries the jobs for `peer` that the local worker refused. It is called when the peer has a lane again, because
    /// the worker admits only a few jobs for a peer without lanes.
    pub(super) fn retry_refused(&mut self, peer: &str) {
        for id in self.refused(peer, FullSide::Worker) {
            self.set_phase(id, Phase::Waiting);
        }
    }

    /// The jobs for `peer` that are backing off after a refusal by the side `by`, in queue order.
    fn refused(&self, peer: &str, by: FullSide) -> Vec<u64> {
        let refused = self.active.values().filter(|job| {
            job.refused_by == Some(by)
                && matches!(job.phase, Phase::Backoff(_))
                && job.record.request.peer == peer
        });
        let mut positions: Vec<_> = refused.map(ActiveJob::queue_position).collect();
        positions.sort_unstable();
        positions.into_iter().map(|(_, id)| id).collect()
    }

    /// Retries the next job after an attempt that held a slot has ended. A refusal wakes no other job, so this causes
    /// at most one round of retries for each job that ends.
    pub(super) fn hand_over_slot(&mut self, id: u64, now: Now) {
        if self.is_drain_requested {
            return;
        }
        let next = self.next_for_slot_of(id);
        for &id in &next {
            self.set_phase(id, Phase::Waiting);
        }
        if !next.is_empty() {
            self.submit_waiting(now);
        }
    }

    /// The jobs to retry when `ended` frees its slot. The last is the highest-ranking job that is certain to fit. That
    /// is either a job for the same peer, or a job that only the local worker refused and whose peer has no more jobs
    /// running than this peer. Higher-priority jobs for other peers may fit too, so they come first.
    fn next_for_slot_of(&self, ended: u64) -> Vec<u64> {
        let Some(peer) = self.active.get(&ended).map(|job| job.record.request.peer.as_str()) else {
            return Vec::new();
        };
        let home = self.home_of(ended);
        let mut running: BTreeMap<&str, usize> = BTreeMap::new();
        // The head of each peer's queue.
        let mut heads: BTreeMap<&str, (u8, u64)> = BTreeMap::new();
        for (_, job) in self.active.iter().filter(|(id, _)| self.home_of(**id) == home) {
            let of = job.record.request.peer.as_str();
            match (job.phase, job.refused_by) {
                (Phase::Storing | Phase::Submitted, _) => *running.entry(of).or_default() += 1,
                (Phase::Backoff(_), Some(full)) if of == peer || full == FullSide::Worker => {
                    let head = heads.entry(of).or_insert((u8::MAX, 0));
                    *head = job.queue_position().min(*head);
                }
                _ => {}
            }
        }
        let count = |of: &str| running.get(of).copied().unwrap_or(0);
        let fitting = heads.iter().filter(|(of, _)| count(of) <= count(peer));
        let Some((_, &(best, id))) = fitting.min_by_key(|&(of, &(rank, id))| (rank, *of != peer, id)) else {
            return Vec::new();
        };
        heads.values().filter(|&&(rank, _)| rank < best).map(|&(_, id)| id).chain([id]).collect()
    }
}

impl ActiveJob {
    /// Sorts jobs by priority, then by age.
    pub(super) fn queue_position(&self) -> (u8, u64) {
        (rank(&self.record), self.record.id)
    }

    fn wants_slot(&self, now: Now) -> bool {
        let is_trying =
            matches!(self.phase, Phase::Waiting | Phase::Storing | Phase::Submitted | Phase::Backoff(_));
        self.refused_by.is_some() && is_trying && !self.is_unanswered(now)
    }

    /// Whether the peer has not responded to this job in time, perhaps because the destination hangs. Such a job must
    /// not hold up others forever.
    fn is_unanswered(&self, now: Now) -> bool {
        self.phase == Phase::Submitted && now.uptime.saturating_sub(self.started_at) > RESPONSE_TIMEOUT
    }
}

/// Lower ranks go first.
fn rank(record: &JobRecord) -> u8 {
    match record.request.options.priority {
        Priority::High => 0,
        Priority::Normal => 1,
        Priority::Low => 2,
    }
}

/// This is longer than the time that a job waits for an unresponsive peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
