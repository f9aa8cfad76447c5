//! Detects stalled lanes and hedges their tasks. One connection can stall while the others continue: one of several
//! network paths is broken, one of the peer's workers is busy, or several consecutive segments were lost. The kernel
//! gives up on it only after half a minute.
//!
//! A lane gets no more tasks if its oldest one is overdue and a later task to the same peer has been acknowledged. If
//! nothing else remains to be sent, its chunks and packs are also sent on another lane (a hedged send), and the first
//! copy to arrive counts. A lane that is far behind is closed, and its work moves to the others. A task that has
//! arrived, as later pongs show, but is not stored yet does not count against its lane, because a disk may take
//! minutes.
use alloc::vec::Vec;

use dwcp_abi::wire::{CHUNK_BYTES, Code, PIECE_BYTES};

use super::Engine;
use super::lanes::{Lane, Sending, UnackedTask};
use super::peers::Peer;
use super::task::Task;
use crate::io::{LaneId, PeerId, TaskId, Time};

/// A latency estimator: smoothed mean and mean deviation (RFC 6298, section 2).
#[derive(Debug, Default, Clone, Copy)]
pub(super) struct LatencyEstimator {
    mean: Time,
    deviation: Time,
    seen: u32,
}

/// Samples required before a task can count as late.
const SEEN_MIN: u32 = 8;
/// The minimum lateness threshold. A flush at the receiver can take this long.
const LATE_MIN: Time = 400_000_000;
/// The interval between a pong and the next ping.
const PING_INTERVAL: Time = 1_000_000_000;
/// Number of pings that follow the last frame, a tenth of a second apart. The first may share a segment with that
/// frame.
pub(super) const TAIL_PINGS: u8 = 3;
/// A lane whose ping is unanswered for this long is avoided for small frames until it answers.
const PING_TIMEOUT_MIN: Time = 2_000_000_000;
/// A lane is closed if other lanes have delivered tasks sent this many lateness thresholds later, and at least
/// `BEHIND_MIN` later.
const BEHIND_TIMES: Time = 4;
const BEHIND_MIN: Time = 3_000_000_000;

impl LatencyEstimator {
    fn add(&mut self, took: Time) {
        if self.seen == 0 {
            (self.mean, self.deviation) = (took, took / 2);
        } else {
            self.deviation = self.deviation - self.deviation / 4 + self.mean.abs_diff(took) / 4;
            self.mean = self.mean - self.mean / 8 + took / 8;
        }
        self.seen = self.seen.saturating_add(1);
    }

    /// The lateness threshold, or `None` if there are too few samples.
    fn late_after(&self) -> Option<Time> {
        let twice = self.mean.saturating_add(self.deviation.saturating_mul(4)).saturating_mul(2);
        (self.seen >= SEEN_MIN).then(|| twice.max(LATE_MIN))
    }
}

/// A peer's lateness thresholds; `None` if there are too few samples.
#[derive(Debug, Clone, Copy)]
struct Limits {
    chunk: Option<Time>,
    pack: Option<Time>,
}

impl Limits {
    fn of(peer: &Peer) -> Self {
        let after = |latency: &LatencyEstimator| {
            latency.late_after().map(|after| after.max(peer.pacing_delay.longest))
        };
        let chunk = after(&peer.latency);
        Self { chunk, pack: after(&peer.pack_latency).max(chunk) }
    }
}

impl Engine {
    /// Takes a latency sample from an acknowledged task. Small tasks are not representative. Hedged tasks are skipped,
    /// because it is unknown which copy arrived (Karn's algorithm, RFC 6298, section 3).
    pub(super) fn sample_latency(&mut self, peer: PeerId, task: TaskId, since: Time) {
        let (took, chunk) = (self.now.saturating_sub(since), u64::from(CHUNK_BYTES));
        let state = self.peers.entry(peer).or_default();
        match self.tasks.get(task.0) {
            Some(Task::Chunk { hedged: false, piece, .. }) if piece.length * 2 > u64::from(PIECE_BYTES) => {
                // Treat half of the latency as independent of the length, and scale the other half to a whole chunk.
                let half = took / 2;
                state.latency.add(half.saturating_add(half.saturating_mul(chunk) / piece.length));
            }
            Some(Task::Pack { pack, .. })
                if pack.weight * 2 > chunk && !self.hedged_packs.contains_key(&pack.pack) =>
            {
                state.pack_latency.add(took);
            }
            _ => return,
        }
        state.youngest = state.youngest.max(since);
    }

    /// Clears a lane's late flag after an acknowledgement.
    pub(super) fn caught_up(&mut self, id: LaneId) {
        let Some(lane) = self.lane_mut(id) else { return };
        let peer = lane.peer;
        if core::mem::take(&mut lane.late) {
            self.update_standby_lanes(peer);
            self.requeue_delegated(peer);
        }
    }

    /// Detects stalled lanes.
    pub(super) fn watch_lanes(&mut self) {
        let peers: Vec<PeerId> = self.peers.keys().copied().collect();
        for peer in peers {
            self.ping_lanes(peer);
            let Some(limits) = self.peers.get(&peer).map(Limits::of) else { continue };
            let tail = self.has_all_out(peer);
            self.check_lanes(peer, limits, tail);
            if tail {
                self.hedge(peer, limits);
            }
        }
    }

    /// Small frames are not acknowledged, so lanes that were used are pinged while a job is active. If no pong arrives,
    /// the frames that may be lost are retransmitted on other lanes.
    fn ping_lanes(&mut self, peer: PeerId) {
        let needed = self.jobs_here().any(|job| job.peer == peer);
        let Some(state) = self.peers.get(&peer).filter(|_| needed) else { return };
        let timeout =
            state.latency.late_after().unwrap_or(0).max(state.pacing_delay.longest).max(PING_TIMEOUT_MIN);
        let (now, mut lost) = (self.now, false);
        for id in state.lanes.clone() {
            let Some(lane) = self.lane_mut(id).filter(|lane| !lane.silent && !lane.closing) else { continue };
            match lane.ping_sent {
                Some(sent_at) => {
                    let unresponsive = now.saturating_sub(sent_at) > timeout;
                    lost |= unresponsive && !core::mem::replace(&mut lane.unresponsive, unresponsive);
                }
                None if !lane.used || now.saturating_sub(lane.last_pong) < PING_INTERVAL => {}
                None => {
                    (lane.ping_sent, lane.used) = (Some(now), false);
                    self.ping(id);
                }
            }
        }
        if let Some(state) = self.peers.get_mut(&peer) {
            state.resync |= lost;
        }
    }

    /// Sends pings after the last frame on a long path. TCP detects the loss of a final segment from the segments that
    /// follow it. Without any, it waits two RTTs plus 200 ms (Linux, `tcp_schedule_loss_probe`).
    pub(super) fn send_tail_pings(&mut self) {
        let is_long = |(&peer, state): (&PeerId, &Peer)| state.target_lanes.is_some().then_some(peer);
        for peer in self.peers.iter().filter_map(is_long).collect::<Vec<_>>() {
            if !self.has_all_out(peer) {
                continue;
            }
            let sends = self.sends.keys().any(|job| job.peer == peer);
            for id in self.peers.get(&peer).map_or_else(Vec::new, |peer| peer.lanes.clone()) {
                let Some(lane) = self.lane_mut(id).filter(|lane| lane.tail_pings > 0) else { continue };
                let is_quiet = lane.outbox.is_empty() && lane.sending == Sending::Nothing;
                let is_awaited = sends || !lane.unacknowledged.is_empty();
                if is_quiet && is_awaited && !lane.silent && !lane.closing {
                    lane.tail_pings -= 1;
                    self.ping(id);
                }
            }
        }
    }

    /// Handles a pong, which echoes the ping's send time.
    pub(super) fn handle_pong(&mut self, id: LaneId, sent_at: &[u8]) {
        let now = self.now;
        let sent_at = sent_at.first_chunk().map_or(0, |bytes| Time::from_le_bytes(*bytes));
        if let Some(lane) = self.lane_mut(id) {
            // The pong of an older ping proves nothing about later frames.
            lane.ping_sent = lane.ping_sent.filter(|&latest| latest > sent_at);
            (lane.unresponsive, lane.last_pong) = (false, now);
            lane.arrived = lane.arrived.max(sent_at.min(now));
        }
    }

    /// Whether all work for a peer has been assigned to lanes.
    fn has_all_out(&mut self, peer: PeerId) -> bool {
        let turns = self.peers.get(&peer).map_or_else(Default::default, |state| state.run_queue.clone());
        turns.into_iter().all(|job| self.work_of(job).is_none_or(|(_, work)| work.is_empty()))
    }

    /// The send time and lateness threshold of a lane's oldest task that may not have arrived.
    fn awaited(&self, id: LaneId, limits: Limits) -> Option<(Time, Time)> {
        let lane = self.lanes.get(id.0 as usize)?.as_ref()?;
        let unacked = lane.unacknowledged.iter().find(|unacked| unacked.since >= lane.arrived)?;
        Some((unacked.since, self.limit_of(unacked.task, limits)?))
    }

    fn limit_of(&self, task: TaskId, limits: Limits) -> Option<Time> {
        if self.is_pack(task) { limits.pack } else { limits.chunk }
    }

    fn is_pack(&self, task: TaskId) -> bool {
        matches!(self.tasks.get(task.0), Some(Task::Pack { .. }))
    }

    fn check_lanes(&mut self, peer: PeerId, limits: Limits, tail: bool) {
        let Some(state) = self.peers.get(&peer) else { return };
        let (now, youngest, lanes, mut changed) = (self.now, state.youngest, state.lanes.clone(), false);
        // If one lane carries everything, no later task can overtake it. On a long path it may just be slow.
        let is_short = state.target_lanes.is_none();
        let carrying = lanes.iter().filter(|&&id| self.is_used(id)).count();
        let tail = tail || lanes.len() == 1 || (is_short && carrying == 1);
        for id in lanes {
            let late = self
                .awaited(id, limits)
                .filter(|&(since, limit)| now.saturating_sub(since) > limit && (tail || youngest > since));
            let Some(lane) = self.lane_mut(id).filter(|lane| !lane.unacknowledged.is_empty()) else {
                continue;
            };
            changed |= core::mem::replace(&mut lane.late, late.is_some()) != late.is_some();
            let Some((since, limit)) = late else { continue };
            self.take_back(id);
            if youngest.saturating_sub(since) > (limit * BEHIND_TIMES).max(BEHIND_MIN) {
                self.close_lane(id, Code::Timeout, "the lane stalled while other lanes made progress");
            }
        }
        if changed {
            self.update_standby_lanes(peer);
            if !self.has_lanes(peer) {
                self.return_delegated(peer);
                self.announce_all_work(peer);
            }
        }
    }

    /// Moves a lane's unstarted tasks to the other lanes.
    pub(super) fn take_back(&mut self, id: LaneId) {
        let Some(lane) = self.lane_mut(id) else { return };
        let ready = core::mem::take(&mut lane.ready);
        lane.assigned -= ready.len() as u8;
        for task in ready {
            self.return_task(task);
        }
    }

    /// Hedges the tasks of late lanes on idle lanes, or on other workers if all lanes here are late.
    fn hedge(&mut self, peer: PeerId, limits: Limits) {
        let Some(state) = self.peers.get(&peer) else { return };
        let lanes = state.lanes.clone();
        let able = |engine: &Self, id: LaneId| {
            engine.lanes.get(id.0 as usize).and_then(Option::as_ref).is_some_and(Lane::can_take)
        };
        let mut idle = lanes.iter().filter(|&&id| able(self, id)).count();
        if !self.has_lanes(peer) {
            idle = usize::MAX;
        }
        for id in lanes {
            let Some(lane) = self.lane_mut(id).filter(|lane| lane.late) else { continue };
            let (arrived, unresponsive) = (lane.arrived, lane.unresponsive);
            for UnackedTask { task, since, .. } in lane.unacknowledged.clone() {
                let took = self.now.saturating_sub(since);
                let is_late = self.limit_of(task, limits).is_some_and(|limit| took > limit);
                // A pack may be waiting for the peer's disk, so it is hedged only if the lane is unresponsive.
                let is_due = since >= arrived && is_late && (unresponsive || !self.is_pack(task));
                if idle > 0 && is_due && self.hedge_task(task) {
                    idle -= 1;
                }
            }
        }
    }

    /// Schedules a second copy of a task. Returns false if it is obsolete or already hedged.
    fn hedge_task(&mut self, task: TaskId) -> bool {
        let (job, attempt, piece) = match self.tasks.get(task.0) {
            Some(&Task::Chunk { job, attempt, piece, hedged: false, .. }) => (job, attempt, piece),
            Some(&Task::Pack { job, attempt, pack, .. }) => return self.hedge_pack(job, attempt, pack),
            _ => return false,
        };
        if !self.is_wanted(job, attempt) {
            return false;
        }
        if let Some(Task::Chunk { hedged, .. }) = self.tasks.get_mut(task.0) {
            *hedged = true;
        }
        if let Some((_, work)) = self.work_of(job) {
            work.hedged.push_back(piece);
        }
        self.has_work(job);
        true
    }
}

#[cfg(test)]
mod tests {
    use super::super::Config;
    use super::super::delegation::DelegatedJob;
    use super::super::lanes::Sending;
    use super::super::send_queue::FullPack;
    use super::*;
    use crate::io::{BufferId, Input, JobKey, LaneEnd, Output, Owner, PackId};

    const MS: Time = 1_000_000;
    const PEER: PeerId = PeerId(1);
    const JOB: JobKey = JobKey { peer: PEER, owner: Owner::Local, id: 5 };

    /// Two lanes to a peer that acknowledges packs in 1 ms, with one pack unacknowledged on the first lane for ten
    /// seconds.
    fn with_unacked_pack() -> (Engine, TaskId) {
        let send_buffers = Vec::from([BufferId(0)]);
        let mut engine = Engine::new(Config { send_buffers, ..Config::for_lanes(2) });
        for lane in [LaneId(0), LaneId(1)] {
            let up = Input::LaneUp { lane, peer: PEER, instance: 7, end: LaneEnd::Dialled };
            engine.handle(MS, up);
            engine.outbox(lane, &mut [0; 4096]);
            engine.handle(MS, Input::Sent { lane, bytes: 1 });
        }
        engine.delegated.insert(JOB, DelegatedJob { attempt: 1, ..DelegatedJob::default() });
        let bytes = u64::from(CHUNK_BYTES);
        let pack = FullPack { pack: PackId(3), number: 0, entries: 1, bytes, weight: bytes };
        let (attempt, buffer) = (1, None);
        let task = TaskId(engine.tasks.insert(Task::Pack { job: JOB, attempt, pack, buffer, wire: 9 }));
        let lane = engine.lane_mut(LaneId(0)).unwrap();
        lane.unacknowledged.push_back(UnackedTask { sequence: 0, task, since: MS });
        let peer = engine.peers.get_mut(&PEER).unwrap();
        (0..SEEN_MIN).for_each(|_| peer.pack_latency.add(MS));
        peer.youngest = 10_000 * MS;
        engine.now = 10_000 * MS;
        while engine.poll_output().is_some() {}
        (engine, task)
    }

    #[test]
    fn waiting_for_the_peers_disk_does_not_close_a_lane() {
        for has_arrived in [false, true] {
            let (mut engine, _) = with_unacked_pack();
            if has_arrived {
                engine.handle_pong(LaneId(0), &(2 * MS).to_le_bytes());
            }
            engine.watch_lanes();
            let lane = engine.lane_mut(LaneId(0)).unwrap();
            assert_eq!((lane.late, lane.closing), (!has_arrived, !has_arrived));
        }
    }

    #[test]
    fn rate_limited_lane_is_neither_late_nor_unresponsive() {
        for (bytes_per_s, expected) in [(None, true), (Some(1_000_000), true), (Some(50_000), false)] {
            let (mut engine, _) = with_unacked_pack();
            engine.lane_mut(LaneId(0)).unwrap().ping_sent = Some(MS);
            engine.handle(10_000 * MS, Input::LaneRate { peer: PEER, bytes_per_s });
            engine.watch_lanes();
            let lane = engine.lane_mut(LaneId(0)).unwrap();
            assert_eq!(
                (lane.late, lane.unresponsive),
                (expected, expected),
                "{bytes_per_s:?} bytes a second"
            );
        }
    }

    #[test]
    fn last_pack_is_hedged_and_dropped_once() {
        let dropped = |engine: &mut Engine| {
            let outputs = core::iter::from_fn(|| engine.poll_output());
            outputs.filter(|output| matches!(output, Output::DropPack { .. })).count()
        };
        for first_dies in [false, true] {
            let (mut engine, first) = with_unacked_pack();
            engine.lane_mut(LaneId(0)).unwrap().unresponsive = true;
            engine.watch_lanes();
            let Sending::Task(second) = engine.lane_mut(LaneId(1)).unwrap().sending else {
                panic!("the other lane has nothing to do")
            };
            if first_dies {
                engine.return_task(first)
            } else {
                engine.task_acknowledged(first)
            }
            assert_eq!(dropped(&mut engine), 0, "the other lane still needs it");
            engine.task_acknowledged(second);
            assert_eq!(dropped(&mut engine), 1);
            assert!(engine.hedged_packs.is_empty());
        }
    }

    #[test]
    fn lateness_threshold_follows_the_latency_estimate() {
        let mut latency = LatencyEstimator::default();
        for _ in 0..SEEN_MIN {
            assert_eq!(latency.late_after(), None);
            latency.add(300 * MS);
        }
        let steady = latency.late_after().unwrap();
        assert!((600 * MS..1000 * MS).contains(&steady), "{steady}");
        for took in [100, 900, 100, 900, 100, 900] {
            latency.add(took * MS);
        }
        assert!(latency.late_after().unwrap() > 2 * steady, "variance raises the threshold");
        let mut quick = LatencyEstimator::default();
        (0..100).for_each(|_| quick.add(MS));
        assert_eq!(quick.late_after(), Some(LATE_MIN));
    }
}
