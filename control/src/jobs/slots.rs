//! The queue for slots. A worker runs a limited number of jobs, and so does a peer; both refuse further ones before
//! they start. A refused job retries after a pause, and immediately when a job that held a slot has ended. Slots go by
//! priority, then by age.
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::Priority;

use super::active_job::{ActiveJob, Phase};
use super::{JobRecord, Jobs};
use crate::util::Now;

/// Which end had no slot for an attempt.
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

    /// Jobs whose pause is over. Thousands may wait for a peer that drains, so of the jobs that one peer has refused,
    /// only one per priority retries at a time: the one whose pause ended first, and none while another retries or
    /// pauses.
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

    /// The job has its slot, so the jobs that it outranked may try. If its peer had refused it before, there may be
    /// more slots: two other jobs retry immediately, and two for each of those that is accepted.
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

    /// A peer has a lane again. The worker admits few jobs for a peer without one, so those that it refused retry.
    pub(super) fn retry_refused(&mut self, peer: &str) {
        for id in self.refused(peer, FullSide::Worker) {
            self.set_phase(id, Phase::Waiting);
        }
    }

    /// The jobs for `peer` that are backing off after a refusal by that side, in queue order.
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

    /// An attempt that held a slot has ended, and the next job retries. A refusal wakes no other job, so a full worker
    /// or peer is asked no more often than jobs end.
    pub(super) fn hand_over_slot(&mut self, id: u64, now: Now) {
        if self.is_draining {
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

    /// The best job that is certain to fit the freed slot: one for the same peer, or one that only our worker refused
    /// and whose peer has fewer jobs running. Another peer's job of still higher priority may fit too, and is submitted
    /// first.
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

    /// The peer does not answer this job, perhaps because its destination hangs. It must not hold up others for ever.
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

/// Longer than a job waits for a silent peer.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(120);
