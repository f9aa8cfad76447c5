//! The scheduler, which assigns work to lanes. A lane that can send pulls the next slice of the next job, so a slow
//! lane delays nothing else. The tasks of a failed lane go first.
use alloc::vec::Vec;
use core::cmp::Reverse;

use dwcp_abi::wire::CHUNK_BYTES;

use super::SendSide;
use super::multipath::Placement;
use super::queue::{Next, SendQueue};
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, FullPack, JobKey, LaneId, PeerId};
use crate::transfer::context::Context;
use crate::transfer::lanes::LaneRef;
use crate::transfer::peers::inflight_limit::InflightLimit;
use crate::transfer::peers::{Path, Peer};

impl SendSide {
    /// Adds a job to the run queue, and hands its work to other workers if there is no lane here.
    pub(super) fn schedule(&mut self, cx: &mut Context, job: JobKey) {
        if !cx.has_lanes(job.peer) {
            self.pass_on(cx, job);
        }
        self.fair_queue.enqueue(job);
        self.pump(cx, job.peer);
    }

    /// Assigns a peer's work to its lanes until work, lanes or buffers run out.
    pub(crate) fn pump(&mut self, cx: &mut Context, peer: PeerId) {
        while self.pump_one(cx, peer) {}
    }

    /// Assigns work to all peers round-robin, one task each, so that no peer takes all buffers.
    pub(crate) fn pump_all(&mut self, cx: &mut Context) {
        let (mut last, mut refused) = (self.served, 0);
        while refused < cx.peers.len() {
            let Some(peer) = cx.peers.next_after(last).asserted() else { return };
            last = Some(peer);
            refused = if self.pump_one(cx, peer) { 0 } else { refused + 1 };
        }
    }

    fn pump_one(&mut self, cx: &mut Context, peer: PeerId) -> bool {
        if self.fair_queue.runnable(peer).next().is_none() {
            // Fast path: a receiver gets here for every frame, and need not scan its lanes.
            return false;
        }
        let Some(lane) = cx.next_idle_lane(peer) else { return false };
        let Some(job) = self.next_job_with_work(cx, peer) else { return false };
        let Some(Placement { lane, slice_bytes_max }) = self.place(cx, job, lane) else { return false };
        let no_buffer = !self.has_buffer(cx, peer);

        let (lanes, is_busy) =
            (cx.peers.lanes_that_share(peer), cx.lanes.resolve(lane).is_some_and(|lane| lane.load() > 0));
        let slice_max = self.fair_queue.slice_max(job);
        let Some((attempt, work)) = self.work_of(job).asserted() else { return false };
        if no_buffer && work.needs_buffer() {
            return false;
        }
        let share = work.share(lanes, cx.config.is_home(job));
        if share < u64::from(CHUNK_BYTES) && is_busy {
            // Near the end, a busy lane does not take work that another lane could start sooner.
            return false;
        }
        let slice = share.min(slice_bytes_max);
        let Some(next) = work.next(slice.min(slice_max)).asserted() else { return false };
        work.is_started = true;
        // A job that waited for its next part would idle the lanes, or lose its turns to other jobs.
        if work.needs_next_part() {
            self.request_work(cx, job);
        }
        self.take_lane(cx, job, lane, next.bytes());
        self.served = Some(peer);
        match next {
            Next::Slice { slice, hedged } => {
                self.read_for(cx, AttemptId { job, attempt }, slice, hedged, lane)
            }
            Next::Pack(pack) => self.pack_for(cx, job, attempt, pack, lane),
        }
        cx.mark_idle(lane.id);
        true
    }

    /// Whether a peer without a send buffer has work and an idle lane.
    pub(super) fn waits_for_send_buffer(&mut self, cx: &mut Context) -> bool {
        let peers: Vec<PeerId> = cx.peers.ids().filter(|&peer| self.buffers.held_by(peer) == 0).collect();
        let mut placement = |peer| {
            let lane = cx.next_idle_lane(peer)?;
            let job = self.next_job_with_work(cx, peer)?;
            self.place(cx, job, lane)
        };
        peers.into_iter().any(|peer| placement(peer).is_some())
    }

    /// Removes the first lane from the idle list, and charges the job for a task of `bytes`.
    pub(super) fn take_lane(&mut self, cx: &mut Context, job: JobKey, lane: LaneRef, bytes: u64) {
        let now = cx.now;
        if let Some(state) = cx.peers.get_mut(job.peer) {
            state.idle.pop_front();
        }
        self.fair_queue.charge(job, bytes, cx.now);
        if let Some(state) = cx.lanes.get_mut(lane.id) {
            state.listed = false;
            if state.assigned == 0 {
                state.last_progress = now;
            }
        }
    }

    /// Hedges a pack on the first lane of the idle list. Returns false if the pack is obsolete or already hedged.
    pub(super) fn hedge_pack(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        attempt: u32,
        pack: FullPack,
        lane: LaneRef,
    ) -> bool {
        let is_hedged = self.hedged_packs.contains_key(&pack.pack);
        if is_hedged || !self.is_wanted(job, attempt) || !self.has_buffer(cx, job.peer) {
            return false;
        }

        self.hedged_packs.insert(pack.pack, false);
        self.take_lane(cx, job, lane, pack.weight);
        self.pack_for(cx, job, attempt, pack, lane);
        cx.mark_idle(lane.id);
        true
    }

    /// Picks the eligible job with the earliest start tag. Jobs without work leave the run queue, and carriers request
    /// more.
    fn next_job_with_work(&mut self, cx: &mut Context, peer: PeerId) -> Option<JobKey> {
        let (mut position, mut first) = (0, None);
        while let Some(job) = self.fair_queue.runnable_at(peer, position) {
            if self.work_of(job).is_none_or(|(_, work)| work.is_empty()) {
                self.fair_queue.dequeue(peer, position);
                self.request_work(cx, job);
                continue;
            }
            position += 1;
            if self.may_send(cx, job) {
                let rank = (self.fair_queue.start_tag(job), Reverse(self.fair_queue.weight(job)));
                if first.is_none_or(|(earliest, _)| rank < earliest) {
                    first = Some((rank, job));
                }
            }
        }
        first.map(|(_, job)| job)
    }

    /// Finds a lane for a job's next task, if the in-flight limit admits it. `idle` is the least loaded lane. A job that
    /// waits for the limit must not be overtaken, because a low-weight job would otherwise starve.
    fn place(&mut self, cx: &mut Context, job: JobKey, idle: LaneRef) -> Option<Placement> {
        let is_hedged = self.is_hedged(job);
        if !is_hedged && cx.peers.get(job.peer).is_some_and(Peer::has_several_paths) {
            return self.place_on_paths(cx, job);
        }
        let path = cx.lanes.path_of(idle)?;
        let limit = self.inflight_limit_for(cx, job, cx.peers.path(path)?);
        if is_hedged || limit.is_none_or(|limit| self.may_commit(cx, job, limit)) {
            return Some(Placement {
                lane: idle,
                slice_bytes_max: limit.map_or(u64::MAX, |limit| limit.slice),
            });
        }
        cx.peers.path_mut(path).ack_window.on_limiting();
        None
    }

    /// The limit that applies to a job's next task. A configured node keeps the smaller one, because a more urgent job may follow.
    pub(super) fn inflight_limit_for(
        &mut self,
        cx: &Context,
        job: JobKey,
        path: &Path,
    ) -> Option<InflightLimit> {
        let is_pack = self.work_of(job).is_some_and(|(_, work)| work.is_pack_next());
        if is_pack && cx.config.is_temporary { path.limit_for_packs() } else { path.inflight_limit }
    }

    /// Whether a job's next task is a hedge for a late lane. The in-flight limit does not apply to it.
    fn is_hedged(&mut self, job: JobKey) -> bool {
        self.work_of(job).is_some_and(|(_, work)| !work.hedged.is_empty())
    }

    /// Whether a job may send a task now. If its rate or its probe timer forbids that, a tick is scheduled.
    pub(super) fn may_send(&mut self, cx: &Context, job: JobKey) -> bool {
        !self.reads.is_stalled(job) && self.fair_queue.is_ready(job, cx.now)
    }

    pub(super) fn work_of(&mut self, job: JobKey) -> Option<(u32, &mut SendQueue)> {
        if let Some(send) = self.jobs.get_mut(&job) {
            return Some((send.attempt, &mut send.work));
        }
        let delegated = self.delegated.get_mut(&job)?;
        Some((delegated.attempt, &mut delegated.work))
    }

    /// Whether an attempt is still being sent.
    pub(super) fn is_wanted(&mut self, job: JobKey, attempt: u32) -> bool {
        self.work_of(job).is_some_and(|(current, _)| current == attempt)
    }

    /// Whether the in-flight limit admits a job's next task. Bytes of lower-weight jobs do not count, so that they
    /// cannot block it.
    fn may_commit(&self, cx: &Context, job: JobKey, inflight_limit: InflightLimit) -> bool {
        let Some(state) = cx.peers.get(job.peer).asserted() else { return true };
        if self.delays_urgent_tail(job) {
            return false;
        }
        // Reads that hang occupy no part of the path.
        let queued = self.fair_queue.competing_queued_bytes(job, |other| self.reads.is_stalled(other));
        let Some(excess) = queued.checked_sub(inflight_limit.bytes_max) else { return true };
        // Only the overdue tasks are exempt. If one of them lifted the whole limit, the resulting queue would make
        // every later task overdue too.
        excess <= state.lanes.iter().map(|&id| overdue_bytes(cx, id, inflight_limit)).sum()
    }

    /// Whether a job with a higher weight is sending its last tasks. TCP shares a slow link among the lanes, so filling
    /// the idle ones would delay those tasks by seconds.
    pub(super) fn delays_urgent_tail(&self, job: JobKey) -> bool {
        let is_waiting =
            |other| self.reads.is_stalled(other) || self.jobs.get(&other).is_some_and(|send| !send.scanned);
        self.fair_queue.delays_urgent_tail(job, is_waiting)
    }

    /// Whether work for the peer is queued here, or may be queued on another worker.
    pub(crate) fn has_more_for(&self, peer: PeerId) -> bool {
        self.fair_queue.runnable(peer).next().is_some() || self.delegated.keys().any(|job| job.peer == peer)
    }
}

/// The queued bytes of a lane's tasks that something other than the path holds up: the lane is slow, or they have
/// arrived and wait for the peer's disk.
pub(super) fn overdue_bytes(cx: &Context, id: LaneId, inflight_limit: InflightLimit) -> u64 {
    let Some(lane) = cx.lanes.get(id).asserted() else { return 0 };
    // A stall makes the path's measured rate collapse, and that rate would explain any delay.
    let is_stalled = lane.late && lane.unresponsive;
    let overdue = lane.unacknowledged.iter().map_while(|unacked| {
        let task = cx.tasks.get(unacked.task.0)?;
        let is_overdue = cx.now.saturating_sub(unacked.since) > inflight_limit.overdue_after(task.bytes().1);
        (is_overdue || is_stalled).then(|| task.queued_bytes().1)
    });
    let bytes: u64 = overdue.sum();
    // The tasks that the lane has not started to send wait behind the overdue ones.
    let waiting = lane.ready.iter().filter_map(|task| cx.tasks.get(task.0)).map(|task| task.queued_bytes().1);
    if bytes > 0 { bytes + waiting.sum::<u64>() } else { 0 }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{BufferId, Input, LaneEnd, Output, Owner, PackId, PathId, Time, WorkerMessage};
    use crate::transfer::Engine;
    use crate::transfer::config::Config;
    use crate::transfer::peers::inflight_limit::{CHUNK, SLICE};
    use crate::transfer::send::delegation::DelegatedJob;

    const MS: Time = 1_000_000;
    const PEER: PeerId = PeerId(1);
    const JOB: JobKey = JobKey { peer: PEER, owner: Owner::Local, id: 5 };

    /// A worker with `lanes` lanes to the peer. Another worker is the home of [`JOB`].
    fn engine(lanes: u16) -> Engine {
        let send_buffers = (0..8).map(BufferId).collect();
        let mut engine = Engine::new(Config { send_buffers, workers: 2, ..Config::for_lanes(lanes) });
        for lane in (0..u32::from(lanes)).map(LaneId) {
            engine.handle(
                MS,
                Input::LaneUp { lane, path: PathId::first(PEER), instance: 7, end: LaneEnd::Dialled },
            );
            engine.outbox(lane, &mut [0; 4096]);
            engine.handle(MS, Input::Sent { lane, bytes: 1 });
        }
        while engine.poll_output().is_some() {}
        engine
    }

    /// This applies at any rate, because a high-priority job waits for all queued bytes.
    #[test]
    fn path_that_drains_full_lanes_slowly_is_limited() {
        let cases = [(32, 45, true), (32, 100, true), (16, 45, true), (16, 100, false), (32, 1000, false)];
        for (lanes, mbit, is_bounded) in cases {
            let mut engine = engine(lanes);
            let bytes_per_s = Some(mbit * 125_000);
            engine.handle(MS, Input::PathRate { path: PathId::first(PEER), bytes_per_s, rtt_ns: 80 * MS });
            assert_eq!(
                engine.cx.peers.get(PEER).unwrap().paths[0].inflight_limit.is_some(),
                is_bounded,
                "{lanes} lanes, {mbit} Mbit/s"
            );
        }
    }

    /// One lane is enough for the path, but each worker fills its own.
    #[test]
    fn single_lane_path_is_limited_if_it_is_slow_or_many_workers_use_it() {
        for (workers, rate, is_bounded) in
            [(1, 1_000_000, true), (1, 6_000_000, false), (16, 6_000_000, true)]
        {
            let mut engine = engine(1);
            for worker in 1..workers {
                let message =
                    WorkerMessage::Lanes { peer: PEER, instance: 7, lanes: 1, lost: false, has_left: false };
                engine.handle(MS, Input::FromWorker { worker, message });
            }
            let bytes_per_s = Some(rate);
            engine.handle(MS, Input::PathRate { path: PathId::first(PEER), bytes_per_s, rtt_ns: 80 * MS });
            assert_eq!(
                engine.cx.peers.get(PEER).unwrap().paths[0].inflight_limit.is_some(),
                is_bounded,
                "{workers} workers"
            );
        }
    }

    #[test]
    fn a_compressed_pack_leaves_the_rest_of_the_limit_to_other_lanes() {
        let mut engine = engine(8);
        engine.handle(MS, Input::PathRate { path: PathId::first(PEER), bytes_per_s: None, rtt_ns: 30 * MS });
        let pack =
            |number| FullPack { pack: PackId(number), number, entries: 1, bytes: CHUNK, weight: CHUNK };
        let work = SendQueue { packs: (0..8).map(pack).collect(), ..SendQueue::default() };
        engine.send.delegated.insert(JOB, DelegatedJob { attempt: 1, work, ..DelegatedJob::default() });
        engine.send.schedule(&mut engine.cx, JOB);
        let mut started = 0;
        while let Some(output) = engine.poll_output() {
            if let Output::SendPack { lane, .. } = output {
                started += 1;
                engine.handle(MS, Input::PackCompressed { lane, bytes: 100_000 });
            }
        }
        assert_eq!(started, 3);
    }

    /// A peer acknowledges a pack only when it has written its files.
    #[test]
    fn packs_flow_while_the_peer_stores_earlier_ones() {
        let mut engine = engine(4);
        engine.handle(
            MS,
            Input::PathRate { path: PathId::first(PEER), bytes_per_s: Some(1_000_000), rtt_ns: 50 * MS },
        );
        let (entries, bytes, weight) = (1, CHUNK, CHUNK);
        let packs = (0..6).map(|number| FullPack { pack: PackId(number), number, entries, bytes, weight });
        let work = SendQueue { packs: packs.collect(), ..SendQueue::default() };
        engine.send.delegated.insert(JOB, DelegatedJob { attempt: 1, work, ..DelegatedJob::default() });
        engine.send.schedule(&mut engine.cx, JOB);
        let (mut sent, mut most) = (0, 0);
        while let Some(output) = engine.poll_output() {
            most = most.max(engine.send.fair_queue.competing_queued_bytes(JOB, |_| false));
            if let Output::SendPack { lane, .. } = output {
                sent += 1;
                engine.handle(MS, Input::Sent { lane, bytes: CHUNK });
            }
        }
        assert_eq!((sent, engine.send.fair_queue.competing_queued_bytes(JOB, |_| false)), (6, 6 * SLICE));
        assert!(most <= 2 * CHUNK, "{most} bytes at once");
        (0..4).map(LaneId).for_each(|lane| engine.handle(MS, Input::LaneDown { lane }));
        assert_eq!(engine.send.fair_queue.competing_queued_bytes(JOB, |_| false), 0);
    }
}
