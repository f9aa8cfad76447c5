//! Shares a peer's lanes among its jobs in proportion to their weights, and enforces each job's rate limit.
//!
//! This is start-time fair queueing (P. Goyal, H. Vin, H. Cheng, SIGCOMM 1996). Virtual time counts bytes divided by
//! weight. A job's next task starts at the finish tag of its last one, and the earliest start tag goes first. An idle
//! job accumulates no credit. Each worker schedules its own lanes. A rate-limited job is sent only by its home worker,
//! if that has lanes, so that one token bucket enforces the limit.
use alloc::vec::Vec;

use dwcp_abi::wire::{CHUNK_BYTES, FrameKind, JobShare};

use super::backpressure::ProbeTimer;
use super::{Engine, receiver};
use crate::io::{JobKey, Owner, PeerId, Time, WorkerMessage};

/// A job's fair-queueing and token bucket state.
#[derive(Debug, Default)]
pub(super) struct FairQueueEntry {
    share: JobShare,
    /// The finish tag of the job's last task.
    finish: u64,
    /// The token bucket, in bytes. The job waits while it is negative.
    allowance: i64,
    /// When the bucket was last refilled.
    counted: Time,
    /// The job's bytes that are queued on the lanes.
    queued_bytes: u64,
    /// Set from the receiver's deferral of a task until the next acknowledgement.
    probe: Option<ProbeTimer>,
}

impl FairQueueEntry {
    /// The earliest time at which the job may send its next task.
    fn ready_at(&mut self, now: Time) -> Time {
        let rate = self.share.bytes_per_s;
        if rate == 0 {
            return now;
        }
        let earned = u128::from(now - self.counted) * u128::from(rate) / NS_PER_S;
        // The bucket holds only enough to compensate for a worker that runs late.
        let most = (rate / BURST_DIVISOR).max(1) as i64;
        if earned > 0 {
            self.allowance = self.allowance.saturating_add(i64::try_from(earned).unwrap_or(most)).min(most);
            // Advance only by the time of the whole bytes earned. Otherwise frequent calls would lose the fractions.
            self.counted += (earned * NS_PER_S / u128::from(rate)) as Time;
        }
        let missing = u128::from((-self.allowance).max(0).unsigned_abs());
        now.saturating_add(
            Time::try_from((missing * NS_PER_S).div_ceil(u128::from(rate))).unwrap_or(Time::MAX),
        )
    }
}

impl Engine {
    /// Sets a job's weight and rate limit. For a fetch, they are forwarded to the peer.
    pub(super) fn set_share(&mut self, job: JobKey, share: JobShare) {
        if let Some(receive) = self.receives.get_mut(&job) {
            receive.share = Some(share);
            return self.send_share(job);
        }
        if self.sends.contains_key(&job) {
            self.take_share(job, share);
            self.broadcast(&WorkerMessage::Share { job, share });
            self.has_work(job);
            self.announce_work(job);
        }
    }

    /// Wakes the rate-limited jobs. If a job's home has no lanes, the other workers may request work again.
    pub(super) fn wake_limited(&mut self) {
        if self.due.is_none_or(|due| due > self.now) {
            return;
        }
        self.due = None;
        self.pump_all();
        let limited: Vec<JobKey> = (self.sends.iter())
            .filter(|(job, send)| {
                !send.work.is_empty() && self.is_limited(**job) && !self.has_lanes(job.peer)
            })
            .map(|(&job, _)| job)
            .collect();
        for job in limited {
            self.announce_work(job);
        }
    }

    /// Sends a fetch's share to the peer, once the peer knows the job.
    pub(super) fn send_share(&mut self, job: JobKey) {
        let Some(receive) = self.receives.get(&job) else { return };
        let is_known = job.owner == Owner::Local && receive.stage != receiver::Stage::Requesting;
        if let (Some(share), true, attempt) = (receive.share, is_known, receive.attempt) {
            self.send_frame((job, attempt), FrameKind::JobShare, &share);
        }
    }

    /// Applies a share from the job's home worker. The work of a rate-limited job returns to the home, which enforces
    /// the limit.
    pub(super) fn apply_home_share(&mut self, job: JobKey, share: JobShare) {
        self.take_share(job, share);
        if share.bytes_per_s > 0 {
            self.send_home(job);
        }
    }

    fn take_share(&mut self, job: JobKey, share: JobShare) {
        let now = self.now;
        let entry = self.fair_queue.entry(job).or_default();
        if entry.share.bytes_per_s != share.bytes_per_s {
            (entry.allowance, entry.counted) = (0, now);
        }
        // A peer's weight is untrusted, and its fetches share the lanes with our own jobs.
        entry.share = JobShare { weight: share.weight.clamp(1, JobShare::WEIGHT_MAX), ..share };
    }

    /// A job's scheduling weight.
    pub(super) fn weight(&self, job: JobKey) -> u8 {
        self.fair_queue.get(&job).map_or_else(JobShare::default, |entry| entry.share).weight
    }

    /// Updates a job's queued bytes after a task's contribution has changed from `before` to `now`.
    pub(super) fn update_queued_bytes(&mut self, job: JobKey, before: u64, now: u64) {
        if let Some(entry) = self.fair_queue.get_mut(&job) {
            // Tasks of a previous attempt may remain, and were not counted for this one.
            entry.queued_bytes = (entry.queued_bytes + now).saturating_sub(before);
        }
    }

    /// The queued bytes of all jobs to the same peer whose weight is at least this job's, including its own.
    pub(super) fn competing_queued_bytes(&self, job: JobKey) -> u64 {
        let (weight, of_peer) = (self.weight(job), |owner, id| JobKey { peer: job.peer, owner, id });
        let turns = self.fair_queue.range(of_peer(Owner::Local, 0)..=of_peer(Owner::Remote, u64::MAX));
        turns.filter(|(_, entry)| entry.share.weight >= weight).map(|(_, entry)| entry.queued_bytes).sum()
    }

    /// Whether a job has its own rate limit, which keeps it on its home worker.
    pub(super) fn is_limited(&self, job: JobKey) -> bool {
        self.fair_queue.get(&job).is_some_and(|entry| entry.share.bytes_per_s > 0)
    }

    /// Whether all work for a peer is waiting for the jobs' own rate limits.
    #[must_use]
    pub fn waits_for_rates(&self, peer: PeerId) -> bool {
        let all = self.sends.keys().chain(self.delegated.keys());
        let mut jobs = all.filter(|job| job.peer == peer).peekable();
        self.due.is_some() && jobs.peek().is_some() && jobs.all(|&job| self.is_limited(job))
    }

    /// Whether work for the peer is queued here, or may be queued on another worker.
    #[must_use]
    pub fn has_more_for(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| !peer.run_queue.is_empty())
            || self.delegated.keys().any(|job| job.peer == peer)
    }

    /// The receiver has deferred a task of this job: only probes are sent from here on.
    pub(super) fn start_probing(&mut self, job: JobKey) {
        if let Some(entry) = self.fair_queue.get_mut(&job) {
            entry.probe.get_or_insert(ProbeTimer::new(self.now));
        }
    }

    pub(super) fn stop_probing(&mut self, job: JobKey) {
        if let Some(entry) = self.fair_queue.get_mut(&job) {
            entry.probe = None;
        }
    }

    /// Whether a job may send a task now. If its rate or its probe timer forbids that, a tick is scheduled.
    pub(super) fn may_send(&mut self, job: JobKey) -> bool {
        if self.reads.is_stalled(job) {
            return false;
        }
        let now = self.now;
        let ready_at =
            |entry: &mut FairQueueEntry| entry.ready_at(now).max(entry.probe.map_or(now, |probe| probe.due));
        let at = self.fair_queue.get_mut(&job).map_or(now, ready_at);
        if at > now {
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
        at <= now
    }

    /// The start tag of a job's next task.
    pub(super) fn start_of(&self, peer: PeerId, job: JobKey) -> u64 {
        let clock = self.peers.get(&peer).map_or(0, |peer| peer.clock);
        self.fair_queue.get(&job).map_or(clock, |entry| entry.finish.max(clock))
    }

    /// Charges a job for a task of `bytes`.
    pub(super) fn charge(&mut self, job: JobKey, bytes: u64) {
        let start = self.start_of(job.peer, job);
        if let Some(peer) = self.peers.get_mut(&job.peer) {
            peer.clock = start;
        }
        let entry = self.fair_queue.entry(job).or_default();
        if let Some(probe) = &mut entry.probe {
            probe.restart(self.now);
        }
        let weight = u64::from(entry.share.weight);
        // A hole costs at least its frame, so that a sparse file cannot starve the other jobs.
        entry.finish = start + bytes.max(FRAME_COST) * WEIGHT_SCALE / weight;
        entry.allowance = entry.allowance.saturating_sub(bytes as i64);
    }

    /// Refunds tokens for bytes that did not go over the wire.
    pub(super) fn refund(&mut self, job: JobKey, bytes: u64) {
        if let Some(entry) = self.fair_queue.get_mut(&job) {
            entry.allowance = entry.allowance.saturating_add(bytes as i64);
        }
    }
}

const NS_PER_S: u128 = 1_000_000_000;
/// The bucket holds a tenth of a second's bytes.
const BURST_DIVISOR: u64 = 10;
/// Scales virtual time, so that small tasks of high-weight jobs do not round to zero.
const WEIGHT_SCALE: u64 = 16;
const FRAME_COST: u64 = CHUNK_BYTES as u64 / 512;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn frequent_refills_lose_no_tokens() {
        let share = JobShare { bytes_per_s: 1_000_000, ..JobShare::default() };
        let mut entry = FairQueueEntry { share, ..FairQueueEntry::default() };
        entry.allowance = -900_000;
        for now in (0..900_000_000).step_by(1_700) {
            entry.ready_at(now);
        }
        assert_eq!(entry.ready_at(900_000_000), 900_000_000);
    }
}
