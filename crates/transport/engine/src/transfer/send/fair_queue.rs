//! Shares a peer's lanes among its jobs in proportion to their weights, and enforces each job's rate limit.
//!
//! This is start-time fair queueing (P. Goyal, H. Vin, H. Cheng, SIGCOMM 1996). Virtual time counts wire bytes divided
//! by weight. A job's next task starts at the finish tag of its last one, and the earliest start tag goes first. An
//! idle job accumulates no credit. Each worker schedules its own lanes. A rate-limited job is sent only by its home
//! worker, if that worker has lanes, so that one token bucket enforces the limit.
use alloc::collections::{BTreeMap, VecDeque};

use dwcp_abi::wire::{CHUNK_BYTES, JobShare, SLICE_BYTES};

use crate::io::{JobKey, Owner, PeerId, Time, floor_power_of_two};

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

    /// Records the share that the owner of a job requests, and returns the one that should apply.
    pub(super) fn request_share(&mut self, job: JobKey, share: JobShare) -> JobShare {
        // A peer's weight is untrusted, and its fetches share the lanes with our own jobs.
        let weight_max = if job.owner == Owner::Local { u8::MAX } else { JobShare::WEIGHT_MAX };
        let entry = self.jobs.entry(job).or_default();
        entry.requested = JobShare { weight: share.weight.min(weight_max), ..share };
        entry.combined_share()
    }

    /// Records this node's lease for a peer's fetch, and returns the share that should apply.
    pub(super) fn lease_share(&mut self, job: JobKey, lease: JobShare) -> JobShare {
        let entry = self.jobs.entry(job).or_default();
        entry.lease = Some(lease);
        entry.combined_share()
    }

    pub(super) fn set_share(&mut self, job: JobKey, share: JobShare, now: Time) {
        let clock = self.peers.get(&job.peer).map_or(0, |queue| queue.clock);
        let entry = self.jobs.entry(job).or_default();
        if entry.share.bytes_per_s == 0 {
            entry.allowance = 0;
            entry.counted = now;
        } else {
            // The debt stays, or each change of a cap would let another task through.
            entry.ready_at(now);
        }
        let weight = share.weight.max(1);
        // The last task is charged again at the new weight, so that a job that becomes urgent need not wait for it.
        let lead = entry.finish.saturating_sub(clock);
        entry.finish = clock + lead * u64::from(entry.share.weight) / u64::from(weight);
        entry.share = JobShare { weight, ..share };
    }

    /// The longest slice for a job. A whole chunk of a tightly limited job would be a burst that delays the others.
    pub(super) fn slice_max(&self, job: JobKey) -> u64 {
        match self.jobs.get(&job).map_or(0, |entry| entry.share.bytes_per_s) {
            0 => u64::from(CHUNK_BYTES),
            rate => floor_power_of_two((rate / SLICES_PER_S).max(u64::from(SLICE_BYTES))),
        }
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

    /// The queued bytes of all jobs to the same peer whose weight is at least this job's, including its own, but
    /// without those that `is_exempt` selects.
    pub(super) fn competing_queued_bytes(&self, job: JobKey, is_exempt: impl Fn(JobKey) -> bool) -> u64 {
        let weight = self.weight(job);
        let of_peer = |owner, id| JobKey { peer: job.peer, owner, id };
        let entries = self.jobs.range(of_peer(Owner::Local, 0)..=of_peer(Owner::Remote, u64::MAX));
        let competing = entries.filter(|(other, entry)| entry.share.weight >= weight && !is_exempt(**other));
        competing.map(|(_, entry)| entry.queued_bytes).sum()
    }

    /// Whether a job has a task queued while the last tasks of a far heavier job to the same peer are on the lanes.
    /// A job for which `is_waiting` holds has nothing to send only for now.
    pub(super) fn delays_urgent_tail(&self, job: JobKey, is_waiting: impl Fn(JobKey) -> bool) -> bool {
        let Some(own) = self.jobs.get(&job).filter(|entry| entry.queued_bytes > 0) else { return false };
        let weight_min = u32::from(own.share.weight) * URGENT_WEIGHT_RATIO;
        let of_peer = |owner, id| JobKey { peer: job.peer, owner, id };
        let mut entries = self.jobs.range(of_peer(Owner::Local, 0)..=of_peer(Owner::Remote, u64::MAX));
        entries.any(|(other, entry)| {
            let is_urgent = u32::from(entry.share.weight) >= weight_min;
            let has_nothing_left = || self.runnable(job.peer).all(|it| it != *other) && !is_waiting(*other);
            is_urgent && entry.queued_bytes > 0 && has_nothing_left()
        })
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

    /// Charges a job for a task with `bytes` of payload. The task is not encoded yet, so its size on the wire is
    /// estimated from the job's recent tasks.
    pub(super) fn charge(&mut self, job: JobKey, bytes: u64, now: Time) {
        let start = self.start_tag(job);
        self.peers.entry(job.peer).or_default().clock = start;
        let entry = self.jobs.entry(job).or_default();
        if let Some(probe) = &mut entry.probe {
            probe.restart(now);
        }
        let weight = u64::from(entry.share.weight);
        // A hole costs at least its frame, so that a sparse file cannot starve the other jobs.
        entry.finish = start + entry.wire_ratio.apply(bytes).max(FRAME_COST) * WEIGHT_SCALE / weight;
        entry.allowance = entry.allowance.saturating_sub(bytes as i64);
    }

    /// Records the size on the wire of a task that was charged for `payload_bytes`, and refunds the tokens that it saved.
    pub(super) fn sent(&mut self, job: JobKey, payload_bytes: u64, wire_bytes: u64) {
        if let Some(entry) = self.jobs.get_mut(&job) {
            entry.wire_ratio.add(payload_bytes, wire_bytes);
            entry.allowance = entry.allowance.saturating_add(payload_bytes.saturating_sub(wire_bytes) as i64);
        }
    }
}

/// The ratio of wire bytes to payload, as two sums that decay with each task.
#[derive(Debug, Default)]
struct WireRatio {
    payload_bytes: u64,
    wire_bytes: u64,
}

impl WireRatio {
    fn add(&mut self, payload_bytes: u64, wire_bytes: u64) {
        self.payload_bytes = self.payload_bytes - self.payload_bytes / RATIO_TASKS + payload_bytes;
        self.wire_bytes = self.wire_bytes - self.wire_bytes / RATIO_TASKS + wire_bytes.min(payload_bytes);
    }

    fn apply(&self, payload_bytes: u64) -> u64 {
        payload_bytes.saturating_mul(self.wire_bytes).checked_div(self.payload_bytes).unwrap_or(payload_bytes)
    }
}

/// A job's fair-queueing and token bucket state.
#[derive(Debug, Default)]
pub(super) struct FairQueueEntry {
    /// The share that applies.
    share: JobShare,
    /// On the home worker: the share that the job's owner has requested, and this node's lease if a peer owns the job.
    requested: JobShare,
    lease: Option<JobShare>,
    wire_ratio: WireRatio,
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
    /// The leased weight if there is one, and the lower of the two rate limits.
    fn combined_share(&self) -> JobShare {
        let Some(lease) = self.lease else { return self.requested };
        let limits = [self.requested.bytes_per_s, lease.bytes_per_s];
        JobShare {
            weight: if lease.weight > 0 { lease.weight } else { self.requested.weight },
            bytes_per_s: limits.into_iter().filter(|limit| *limit > 0).min().unwrap_or(0),
        }
    }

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
/// It exceeds the ratio of any two priorities, so only the scheduler's weights for a deadline reach it.
const URGENT_WEIGHT_RATIO: u32 = 32;
/// The number of tasks over which a job's compression ratio is averaged.
const RATIO_TASKS: u64 = 4;
/// A limited job sends at least this many slices a second, unless they would be smaller than [`SLICE_BYTES`].
const SLICES_PER_S: u64 = 2;
const PROBE_INTERVAL_MIN: Time = 1_000_000_000;
const PROBE_INTERVAL_MAX: Time = 4_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    const JOBS: [JobKey; 2] = [
        JobKey { peer: PeerId(1), owner: Owner::Local, id: 1 },
        JobKey { peer: PeerId(1), owner: Owner::Remote, id: 1 },
    ];

    /// Sends `tasks` chunks, and returns the wire bytes of each of [`JOBS`], which compress by `ratios`.
    fn serve(queue: &mut FairQueue, ratios: [u64; 2], tasks: usize) -> [u64; 2] {
        let mut wire_bytes = [0; 2];
        for _ in 0..tasks {
            let next = usize::from(queue.start_tag(JOBS[1]) < queue.start_tag(JOBS[0]));
            let chunk = u64::from(CHUNK_BYTES);
            queue.charge(JOBS[next], chunk, 0);
            queue.sent(JOBS[next], chunk, chunk / ratios[next]);
            wire_bytes[next] += chunk / ratios[next];
        }
        wire_bytes
    }

    #[test]
    fn jobs_of_equal_weight_get_equal_wire_bytes_however_they_compress() {
        let [compressible, incompressible] = serve(&mut FairQueue::default(), [60, 1], 6000);
        assert!(
            compressible.abs_diff(incompressible) < incompressible / 20,
            "{compressible} {incompressible}"
        );
    }

    #[test]
    fn job_that_becomes_urgent_is_served_next() {
        let mut queue = FairQueue::default();
        queue.set_share(JOBS[0], JobShare { weight: 1, bytes_per_s: 0 }, 0);
        queue.set_share(JOBS[1], JobShare { weight: 16, bytes_per_s: 0 }, 0);
        serve(&mut queue, [1, 1], 2);
        queue.set_share(JOBS[0], JobShare { weight: 200, bytes_per_s: 0 }, 0);
        assert_eq!(serve(&mut queue, [1, 1], 8)[1], 0);
    }

    #[test]
    fn light_job_leaves_the_lanes_to_the_last_tasks_of_an_urgent_one() {
        let mut queue = FairQueue::default();
        for (job, weight) in JOBS.into_iter().zip([57, 1]) {
            queue.set_share(job, JobShare { weight, bytes_per_s: 0 }, 0);
            queue.enqueue(job);
            queue.update_queued_bytes(job, 0, 1000);
        }
        assert!(!queue.delays_urgent_tail(JOBS[1], |_| false));
        queue.dequeue(JOBS[0].peer, 0);
        assert!(queue.delays_urgent_tail(JOBS[1], |_| false));
        assert!(!queue.delays_urgent_tail(JOBS[1], |_| true));
        queue.update_queued_bytes(JOBS[0], 1000, 0);
        assert!(!queue.delays_urgent_tail(JOBS[1], |_| false));
    }

    #[test]
    fn peer_cannot_override_the_lease_of_its_fetch() {
        let share = |weight, bytes_per_s| JobShare { weight, bytes_per_s };
        let mut queue = FairQueue::default();
        assert_eq!(queue.request_share(JOBS[1], share(200, 500)), share(16, 500));
        assert_eq!(queue.lease_share(JOBS[1], share(1, 900)), share(1, 500));
        assert_eq!(queue.request_share(JOBS[1], share(16, 0)), share(1, 900));
        assert_eq!(queue.lease_share(JOBS[1], share(0, 0)), share(16, 0));
    }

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
