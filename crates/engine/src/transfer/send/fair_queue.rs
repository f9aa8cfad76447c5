//! Shares a peer's lanes among its jobs in proportion to their weights, and enforces each job's rate limit.
//!
//! This is start-time fair queueing (P. Goyal, H. Vin, H. Cheng, SIGCOMM 1996). Virtual time counts bytes divided by
//! weight. A job's next task starts at the finish tag of its last one, and the earliest start tag goes first. An idle
//! job accumulates no credit. Each worker schedules its own lanes. A rate-limited job is sent only by its home worker,
//! if that worker has lanes, so that one token bucket enforces the limit.
use alloc::collections::{BTreeMap, VecDeque};

use dwcp_abi::wire::{CHUNK_BYTES, JobShare};

use crate::io::{JobKey, Owner, PeerId, Time};

/// The run queues of all peers, and the scheduling state of the jobs in them.
#[derive(Debug, Default)]
pub(super) struct FairQueue {
    jobs: BTreeMap<JobKey, FairQueueEntry>,
    peers: BTreeMap<PeerId, RunQueue>,
    /// When the next rate-limited job may send.
    due: Option<Time>,
}

#[derive(Debug, Default)]
struct RunQueue {
    /// Jobs with chunks or packs to send.
    jobs: VecDeque<JobKey>,
    /// The virtual time: the start tag of the last task.
    clock: u64,
}

impl FairQueue {
    pub(super) fn is_empty(&self) -> bool {
        self.jobs.is_empty()
    }

    /// Adds a job to its peer's run queue, unless it is there already.
    pub(super) fn enqueue(&mut self, job: JobKey) {
        let queue = &mut self.peers.entry(job.peer).or_default().jobs;
        if !queue.contains(&job) {
            queue.push_back(job);
        }
    }

    pub(super) fn dequeue(&mut self, peer: PeerId, position: usize) {
        if let Some(queue) = self.peers.get_mut(&peer) {
            queue.jobs.remove(position);
        }
    }

    /// Forgets a job that has ended.
    pub(super) fn remove(&mut self, job: JobKey) {
        self.jobs.remove(&job);
        if let Some(queue) = self.peers.get_mut(&job.peer) {
            queue.jobs.retain(|&other| other != job);
        }
    }

    /// The jobs in a peer's run queue.
    pub(super) fn runnable(&self, peer: PeerId) -> impl Iterator<Item = JobKey> {
        self.peers.get(&peer).into_iter().flat_map(|queue| &queue.jobs).copied()
    }

    pub(super) fn runnable_at(&self, peer: PeerId, position: usize) -> Option<JobKey> {
        self.peers.get(&peer)?.jobs.get(position).copied()
    }

    pub(super) fn due(&self) -> Option<Time> {
        self.due
    }

    /// Whether the wait of a rate-limited job is over. If so, the deadline is cleared.
    pub(super) fn take_due(&mut self, now: Time) -> bool {
        self.due.take_if(|due| *due <= now).is_some()
    }

    pub(super) fn set_share(&mut self, job: JobKey, share: JobShare, now: Time) {
        let entry = self.jobs.entry(job).or_default();
        if entry.share.bytes_per_s != share.bytes_per_s {
            (entry.allowance, entry.counted) = (0, now);
        }
        // A peer's weight is untrusted, and its fetches share the lanes with our own jobs.
        let weight_max = if job.owner == Owner::Local { u8::MAX } else { JobShare::WEIGHT_MAX };
        entry.share = JobShare { weight: share.weight.clamp(1, weight_max), ..share };
    }

    /// A job's scheduling weight.
    pub(super) fn weight(&self, job: JobKey) -> u8 {
        self.jobs.get(&job).map_or_else(JobShare::default, |entry| entry.share).weight
    }

    /// Updates a job's queued bytes after a task's contribution has changed from `before` to `now`.
    pub(super) fn update_queued_bytes(&mut self, job: JobKey, before: u64, now: u64) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            // Tasks of a previous attempt may remain, and were not counted for this one.
            entry.queued_bytes = (entry.queued_bytes + now).saturating_sub(before);
        }
    }

    /// The queued bytes of all jobs to the same peer whose weight is at least this job's, including its own.
    pub(super) fn competing_queued_bytes(&self, job: JobKey) -> u64 {
        let (weight, of_peer) = (self.weight(job), |owner, id| JobKey { peer: job.peer, owner, id });
        let entries = self.jobs.range(of_peer(Owner::Local, 0)..=of_peer(Owner::Remote, u64::MAX));
        entries.filter(|(_, entry)| entry.share.weight >= weight).map(|(_, entry)| entry.queued_bytes).sum()
    }

    /// Whether a job has its own rate limit, which keeps it on its home worker.
    pub(super) fn is_limited(&self, job: JobKey) -> bool {
        self.jobs.get(&job).is_some_and(|entry| entry.share.bytes_per_s > 0)
    }

    /// Handles the receiver's deferral of a task. From now on, the job sends only single tasks as probes.
    pub(super) fn start_probing(&mut self, job: JobKey, now: Time) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.probe.get_or_insert(ProbeTimer::new(now));
        }
    }

    pub(super) fn stop_probing(&mut self, job: JobKey) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.probe = None;
        }
    }

    /// Whether a job may send a task now. If its rate or its probe timer forbids that, a tick is scheduled.
    pub(super) fn is_ready(&mut self, job: JobKey, now: Time) -> bool {
        let ready_at =
            |entry: &mut FairQueueEntry| entry.ready_at(now).max(entry.probe.map_or(now, |probe| probe.due));
        let at = self.jobs.get_mut(&job).map_or(now, ready_at);
        if at > now {
            self.due = Some(self.due.map_or(at, |due| due.min(at)));
        }
        at <= now
    }

    /// The start tag of a job's next task.
    pub(super) fn start_tag(&self, job: JobKey) -> u64 {
        let clock = self.peers.get(&job.peer).map_or(0, |queue| queue.clock);
        self.jobs.get(&job).map_or(clock, |entry| entry.finish.max(clock))
    }

    /// Charges a job for a task of `bytes`.
    pub(super) fn charge(&mut self, job: JobKey, bytes: u64, now: Time) {
        let start = self.start_tag(job);
        self.peers.entry(job.peer).or_default().clock = start;
        let entry = self.jobs.entry(job).or_default();
        if let Some(probe) = &mut entry.probe {
            probe.restart(now);
        }
        let weight = u64::from(entry.share.weight);
        // A hole costs at least its frame, so that a sparse file cannot starve the other jobs.
        entry.finish = start + bytes.max(FRAME_COST) * WEIGHT_SCALE / weight;
        entry.allowance = entry.allowance.saturating_sub(bytes as i64);
    }

    /// Refunds tokens for bytes that did not go over the wire.
    pub(super) fn refund(&mut self, job: JobKey, bytes: u64) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.allowance = entry.allowance.saturating_add(bytes as i64);
        }
    }
}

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
        // The bucket holds only enough tokens to compensate for a worker that wakes up late.
        let most = (rate / BURST_DIVISOR).max(1) as i64;
        if earned > 0 {
            self.allowance = self.allowance.saturating_add(i64::try_from(earned).unwrap_or(most)).min(most);
            // Advance the refill time only by the time that the earned whole bytes took. Otherwise frequent calls would
            // lose the fractional bytes.
            self.counted += (earned * NS_PER_S / u128::from(rate)) as Time;
        }
        let missing = u128::from((-self.allowance).max(0).unsigned_abs());
        now.saturating_add(
            Time::try_from((missing * NS_PER_S).div_ceil(u128::from(rate))).unwrap_or(Time::MAX),
        )
    }
}

/// The sender's timer for a job that the receiver has deferred.
#[derive(Debug, Clone, Copy)]
struct ProbeTimer {
    due: Time,
    interval: Time,
}

impl ProbeTimer {
    fn new(now: Time) -> Self {
        Self { due: now + PROBE_INTERVAL_MIN, interval: PROBE_INTERVAL_MIN }
    }

    /// A probe was sent: backs off exponentially.
    fn restart(&mut self, now: Time) {
        self.interval = (self.interval * 2).min(PROBE_INTERVAL_MAX);
        self.due = now + self.interval;
    }
}

const NS_PER_S: u128 = 1_000_000_000;
/// The bucket holds a tenth of a second's bytes.
const BURST_DIVISOR: u64 = 10;
/// Scales virtual time, so that small tasks of high-weight jobs do not round to zero.
const WEIGHT_SCALE: u64 = 16;
const FRAME_COST: u64 = CHUNK_BYTES as u64 / 512;
const PROBE_INTERVAL_MIN: Time = 1_000_000_000;
const PROBE_INTERVAL_MAX: Time = 4_000_000_000;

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
