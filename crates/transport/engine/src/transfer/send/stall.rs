//! Detects stalled lanes and hedges their tasks. One connection can stall while the others continue: one of several
//! network paths is broken, one of the peer's workers is busy, or several consecutive segments were lost. The kernel
//! gives up on it only after half a minute.
//!
//! A lane gets no more tasks if its oldest one is overdue and a later task to the same peer has been acknowledged. If
//! nothing else remains to be sent, its chunks and packs are also sent on another lane (a hedged send), and the first
//! copy to arrive counts. A lane that is far behind is closed, and its work moves to the others. If a later pong shows
//! that a task has arrived, the task does not count against its lane even while it is unacknowledged, because the
//! peer's disk may take minutes to store it.
//!
//! If all active lanes stall, no later task is sent. A lane is therefore also late if its ping stays unanswered while
//! another lane of its path answers much later ones. The lanes on standby then take over.
use alloc::vec::Vec;

use dwcp_abi::wire::{CHUNK_BYTES, ErrorCode, SLICE_BYTES};

use super::SendSide;
use super::queue::SendQueue;
use crate::invariant::Invariant as _;
use crate::io::{LaneId, PathId, PeerId, TaskId, Time};
use crate::transfer::context::Context;
use crate::transfer::lanes::{Lane, Sending, UnackedTask};
use crate::transfer::peers::latency::LatencyEstimator;
use crate::transfer::peers::{Path, Peer};
use crate::transfer::task::Task;

/// A path's lateness thresholds; `None` if there are too few samples.
#[derive(Debug, Clone, Copy)]
struct Limits {
    chunk: Option<Time>,
    pack: Option<Time>,
}

impl Limits {
    fn of(path: &Path) -> Self {
        let after = |latency: &LatencyEstimator| {
            latency.late_after().map(|after| after.max(path.pacing_delay.longest))
        };
        let chunk = after(&path.latency);
        Self { chunk, pack: after(&path.pack_latency).max(chunk) }
    }
}

impl SendSide {
    /// Takes a latency sample from an acknowledged task. Small tasks are not representative. Hedged tasks are skipped,
    /// because it is unknown which copy arrived (Karn's algorithm, RFC 6298, section 3).
    pub(super) fn sample_latency(&mut self, cx: &mut Context, path: PathId, task: TaskId, since: Time) {
        let (took, chunk) = (cx.now.saturating_sub(since), u64::from(CHUNK_BYTES));
        let state = cx.peers.path_mut(path);
        state.latest_latency = took;
        match cx.tasks.get(task.0) {
            Some(Task::Chunk { hedged: false, slice, .. }) if slice.length * 2 > u64::from(SLICE_BYTES) => {
                // Treat half of the latency as independent of the length, and scale the other half to a whole chunk.
                let half = took / 2;
                state.latency.add(half.saturating_add(half.saturating_mul(chunk) / slice.length));
            }
            Some(Task::Pack { pack, .. })
                if pack.weight * 2 > chunk && !self.hedged_packs.contains_key(&pack.pack) =>
            {
                state.pack_latency.add(took);
            }
            _ => return,
        }
        let peer = cx.peers.get_or_insert(path.peer);
        peer.newest_acked_at = peer.newest_acked_at.max(since);
    }

    /// Clears a lane's late flag after an acknowledgement.
    pub(super) fn caught_up(&mut self, cx: &mut Context, id: LaneId) {
        let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
        let peer = lane.peer;
        if core::mem::take(&mut lane.late) {
            self.update_standby_lanes(cx, peer);
            self.requeue_delegated(peer);
        }
    }

    /// Detects a peer's stalled lanes, and hedges their tasks.
    pub(crate) fn detect_stalls(&mut self, cx: &mut Context, peer: PeerId) {
        let tail = self.is_all_assigned(peer);
        self.check_lanes(cx, peer, tail);
        if tail {
            self.hedge(cx, peer);
        }
    }

    /// Sends pings after the last frame on a long path. TCP detects the loss of a final segment from the segments that
    /// follow it. If none follow, it waits two RTTs plus 200 ms (Linux, `tcp_schedule_loss_probe`).
    pub(crate) fn send_tail_pings(&mut self, cx: &mut Context) {
        let is_long = |(peer, state): (PeerId, &Peer)| state.is_far().then_some(peer);
        for peer in cx.peers.iter().filter_map(is_long).collect::<Vec<_>>() {
            if !self.is_all_assigned(peer) {
                continue;
            }
            let sends = self.jobs.keys().any(|job| job.peer == peer);
            for id in cx.peers.get(peer).map_or_else(Vec::new, |peer| peer.lanes.clone()) {
                let Some(lane) = cx.lanes.get_mut(id).filter(|lane| lane.tail_pings > 0) else { continue };
                let is_quiet = lane.outbox.is_empty() && lane.sending == Sending::Nothing;
                let is_awaited = sends || !lane.unacknowledged.is_empty();
                if is_quiet && is_awaited && !lane.silent && !lane.closing {
                    lane.tail_pings -= 1;
                    cx.ping(id);
                }
            }
        }
    }

    /// Whether all work for a peer has been assigned to lanes.
    pub(super) fn is_all_assigned(&self, peer: PeerId) -> bool {
        self.fair_queue.runnable(peer).all(|job| {
            let work = self.jobs.get(&job).map(|send| &send.work);
            work.or_else(|| self.delegated.get(&job).map(|delegated| &delegated.work))
                .is_none_or(SendQueue::is_empty)
        })
    }

    fn check_lanes(&mut self, cx: &mut Context, peer: PeerId, tail: bool) {
        let Some(state) = cx.peers.get(peer).asserted() else { return };
        let newest_acked_at = state.newest_acked_at;
        let lanes = state.lanes.clone();
        let mut changed = false;
        // If one lane carries all tasks, no later task can be acknowledged first, so the timeout alone decides. This
        // applies only to short paths, because a lane on a long path may just be slow.
        let is_short = !state.is_far();
        let carrying = lanes.iter().filter(|&&id| cx.lanes.is_active(id)).count();
        let timeout_decides = tail || lanes.len() == 1 || (is_short && carrying == 1);
        for id in lanes {
            let late = awaited(cx, id).filter(|&(since, limit)| {
                let is_overdue = limit.is_some_and(|limit| cx.now.saturating_sub(since) > limit);
                let is_overtaken = newest_acked_at > since || is_ping_overtaken(cx, id, since);
                let is_behind = is_overdue && (timeout_decides || is_overtaken);
                is_behind || has_stopped(cx, id, since)
            });
            let Some(lane) = cx.lanes.get_mut(id).filter(|lane| !lane.unacknowledged.is_empty()) else {
                continue;
            };
            changed |= core::mem::replace(&mut lane.late, late.is_some()) != late.is_some();
            let Some((since, limit)) = late else { continue };
            self.withdraw_ready(cx, id);
            // A held lane is kept for a failover, and is slow because the lanes in use crowd it out.
            let is_held = cx.lanes.get(id).is_some_and(|lane| lane.held);
            let behind = newest_acked_at.saturating_sub(since);
            let is_far_behind = limit.is_some_and(|limit| behind > (limit * BEHIND_TIMES).max(BEHIND_MIN));
            if is_far_behind && !is_held {
                cx.close_lane(id, ErrorCode::Timeout, "the lane stalled while other lanes made progress");
            }
        }
        // The lanes that replace a late one may have become unresponsive since the last check.
        if changed || cx.any_lane(peer, |lane| lane.late) {
            self.update_standby_lanes(cx, peer);
        }
        if changed && !cx.has_lanes(peer) {
            self.return_delegated(cx, peer);
            self.announce_all_work(cx, peer);
        }
    }

    /// Moves a lane's unstarted tasks to the other lanes.
    pub(super) fn withdraw_ready(&mut self, cx: &mut Context, id: LaneId) {
        let Some(lane) = cx.lanes.get_mut(id).asserted() else { return };
        let ready = core::mem::take(&mut lane.ready);
        lane.assigned -= ready.len() as u8;
        for task in ready {
            self.return_task(cx, task);
        }
    }

    /// Hedges the tasks of late lanes on idle lanes, or on other workers if all lanes here are late.
    fn hedge(&mut self, cx: &mut Context, peer: PeerId) {
        let Some(state) = cx.peers.get(peer).asserted() else { return };
        let lanes = state.lanes.clone();
        let is_usable = |lane: &Lane| lane.can_take() && !lane.unresponsive;
        let mut idle = lanes.iter().filter(|&&id| cx.lanes.get(id).is_some_and(is_usable)).count();
        // Without another worker's lanes, the copies would only follow their originals on the late lanes.
        let has_lanes_elsewhere = state.elsewhere.values().any(|&lanes| lanes > 0);
        if has_lanes_elsewhere && !cx.has_lanes(peer) {
            idle = usize::MAX;
        }
        for id in lanes {
            let Some(lane) = cx.lanes.get_mut(id).filter(|lane| lane.late) else { continue };
            let (arrived, unresponsive) = (lane.arrived, lane.unresponsive);
            for UnackedTask { task, since, .. } in lane.unacknowledged.clone() {
                let took = cx.now.saturating_sub(since);
                let is_late =
                    limit_of(cx, task).is_some_and(|limit| took > limit) || has_stopped(cx, id, since);
                // A pack may be waiting for the peer's disk, so it is hedged only if the lane is unresponsive.
                let is_due = since >= arrived && is_late && (unresponsive || !is_pack(cx, task));
                if idle > 0 && is_due && self.hedge_task(cx, task) {
                    idle -= 1;
                }
            }
        }
    }

    /// Schedules a second copy of a task. Returns false if it is obsolete or already hedged.
    fn hedge_task(&mut self, cx: &mut Context, task: TaskId) -> bool {
        let (job, attempt, slice) = match cx.tasks.get(task.0) {
            Some(&Task::Chunk { job, attempt, slice, hedged: false, .. }) => (job, attempt, slice),
            Some(&Task::Pack { job, attempt, pack, .. }) => {
                let lane = cx.next_idle_lane(job.peer);
                return lane.is_some_and(|lane| self.hedge_pack(cx, job, attempt, pack, lane));
            }
            _ => return false,
        };
        if !self.is_wanted(job, attempt) {
            return false;
        }
        if let Some(Task::Chunk { hedged, .. }) = cx.tasks.get_mut(task.0) {
            *hedged = true;
        }
        if let Some((_, work)) = self.work_of(job) {
            work.hedged.push_back(slice);
        }
        self.schedule(cx, job);
        true
    }
}

/// The send time and lateness threshold of a lane's oldest task that may not have arrived.
fn awaited(cx: &Context, id: LaneId) -> Option<(Time, Option<Time>)> {
    let lane = cx.lanes.get(id)?;
    let unacked = lane.unacknowledged.iter().find(|unacked| unacked.since >= lane.arrived)?;
    Some((unacked.since, limit_of(cx, unacked.task)))
}

/// Whether a lane has stalled, judged without the normal time of its tasks. On a slow link, a ping waits for many seconds
/// behind the lane's tasks, so only the time in which no data has moved counts.
fn has_stopped(cx: &Context, id: LaneId, task_sent: Time) -> bool {
    let Some(lane) = cx.lanes.get(id) else { return false };
    // Once the lane is late, the data that moves belongs to the lanes that have taken over.
    let quiet_since = if lane.late { 0 } else { cx.peers.last_activity(lane.peer) };
    is_ping_overtaken(cx, id, quiet_since.max(task_sent))
}

/// Whether a lane is unresponsive, although another lane of its path has answered a ping that was sent long after the
/// lane's own, and long after `not_before`. An outage or a frozen peer delays all pings, and so does not count.
fn is_ping_overtaken(cx: &Context, id: LaneId, not_before: Time) -> bool {
    let Some(lane) = cx.lanes.get(id).filter(|lane| lane.unresponsive) else { return false };
    let Some(ping_sent) = lane.ping_sent else { return false };
    let threshold = ping_sent.max(not_before) + PING_BEHIND;
    cx.any_lane(lane.peer, |other| other.path == lane.path && other.arrived > threshold)
}

fn limit_of(cx: &Context, task: TaskId) -> Option<Time> {
    let path = cx.lanes.path_of(cx.tasks.get(task.0)?.lane()?)?;
    let limits = Limits::of(cx.peers.path(path)?);
    if is_pack(cx, task) { limits.pack } else { limits.chunk }
}

fn is_pack(cx: &Context, task: TaskId) -> bool {
    matches!(cx.tasks.get(task.0), Some(Task::Pack { .. }))
}

/// A lane is closed if other lanes have delivered tasks that were sent much later than its own. The gap must be this
/// multiple of the lateness threshold, and at least `BEHIND_MIN`.
const BEHIND_TIMES: Time = 4;
const BEHIND_MIN: Time = 3_000_000_000;
/// A ping is overtaken if one that was sent this much later has been answered.
const PING_BEHIND: Time = 5_000_000_000;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::io::{BufferId, FullPack, Input, JobKey, LaneEnd, Output, Owner, PackId};
    use crate::transfer::Engine;
    use crate::transfer::config::Config;
    use crate::transfer::peers::latency::SEEN_MIN;
    use crate::transfer::send::delegation::DelegatedJob;

    const MS: Time = 1_000_000;
    const PEER: PeerId = PeerId(1);
    const JOB: JobKey = JobKey { peer: PEER, owner: Owner::Local, id: 5 };

    /// Two lanes to a peer that acknowledges packs in 1 ms, with one pack unacknowledged on the first lane for ten
    /// seconds.
    fn with_unacked_pack() -> (Engine, TaskId) {
        let send_buffers = Vec::from([BufferId(0)]);
        let mut engine = Engine::new(Config { send_buffers, ..Config::for_lanes(2) });
        for lane in [LaneId(0), LaneId(1)] {
            let up = Input::LaneUp { lane, path: PathId::first(PEER), instance: 7, end: LaneEnd::Dialled };
            engine.handle(MS, up);
            engine.outbox(lane, &mut [0; 4096]);
            engine.handle(MS, Input::Sent { lane, bytes: 1 });
        }
        engine.send.delegated.insert(JOB, DelegatedJob { attempt: 1, ..DelegatedJob::default() });
        let bytes = u64::from(CHUNK_BYTES);
        let pack = FullPack { pack: PackId(3), number: 0, entries: 1, bytes, weight: bytes };
        let (attempt, buffer) = (1, None);
        let lane = engine.cx.lanes.reference(LaneId(0)).unwrap();
        let task = TaskId(engine.cx.tasks.insert(Task::Pack {
            job: JOB,
            attempt,
            pack,
            lane,
            buffer,
            compressed: None,
            wire: 9,
        }));
        let lane = engine.cx.lanes.get_mut(LaneId(0)).unwrap();
        lane.unacknowledged.push_back(UnackedTask { sequence: 0, task, since: MS });
        let peer = engine.cx.peers.get_mut(PEER).unwrap();
        (0..SEEN_MIN).for_each(|_| peer.paths[0].pack_latency.add(MS));
        peer.newest_acked_at = 10_000 * MS;
        engine.cx.now = 10_000 * MS;
        while engine.poll_output().is_some() {}
        (engine, task)
    }

    #[test]
    fn waiting_for_the_peers_disk_does_not_close_a_lane() {
        for has_arrived in [false, true] {
            let (mut engine, _) = with_unacked_pack();
            if has_arrived {
                engine.cx.handle_pong(LaneId(0), &(2 * MS).to_le_bytes());
            }
            engine.watch_lanes();
            let lane = engine.cx.lanes.get_mut(LaneId(0)).unwrap();
            assert_eq!((lane.late, lane.closing), (!has_arrived, !has_arrived));
        }
    }

    /// Lets twenty seconds pass, in which the first lane answers no ping. Returns whether that lane is then late.
    fn is_late_after_silence(mut engine: Engine, standby_answers: bool, data_moves: bool) -> bool {
        engine.handle(10_000 * MS, Input::PathLanes { path: PathId::first(PEER), lanes: 1, window_bytes: 0 });
        engine.cx.peers.get_mut(PEER).unwrap().newest_acked_at = 0;
        engine.cx.lanes.get_mut(LaneId(0)).unwrap().used = true;
        for second in 10..30 {
            engine.cx.now = second * 1000 * MS;
            if data_moves {
                engine.handle(engine.cx.now, Input::Alive { peer: PEER });
            }
            engine.cx.ping_lanes(PEER);
            if standby_answers && let Some(sent) = engine.cx.lanes.get(LaneId(1)).unwrap().ping_sent {
                engine.cx.handle_pong(LaneId(1), &sent.to_le_bytes());
            }
            engine.send.check_lanes(&mut engine.cx, PEER, false);
        }
        let is_late = engine.cx.lanes.get(LaneId(0)).unwrap().late;
        assert_eq!(engine.cx.lanes.is_active(LaneId(1)), is_late, "the second lane replaces a late one");
        is_late
    }

    #[test]
    fn the_only_active_lane_is_late_if_it_stalls_but_not_in_an_outage() {
        for standby_answers in [false, true] {
            let (engine, _) = with_unacked_pack();
            assert_eq!(is_late_after_silence(engine, standby_answers, false), standby_answers);
        }
    }

    #[test]
    fn without_samples_a_stalled_lane_is_late_but_a_slow_one_is_not() {
        for data_moves in [false, true] {
            let (mut engine, _) = with_unacked_pack();
            engine.cx.peers.path_mut(PathId::first(PEER)).pack_latency = LatencyEstimator::default();
            assert_eq!(is_late_after_silence(engine, true, data_moves), !data_moves);
        }
    }

    #[test]
    fn rate_limited_lane_is_neither_late_nor_unresponsive() {
        for (bytes_per_s, expected) in [(None, true), (Some(1_000_000), true), (Some(50_000), false)] {
            let (mut engine, _) = with_unacked_pack();
            engine.cx.lanes.get_mut(LaneId(0)).unwrap().ping_sent = Some(MS);
            engine.handle(10_000 * MS, Input::LaneRate { path: PathId::first(PEER), bytes_per_s });
            engine.watch_lanes();
            let lane = engine.cx.lanes.get_mut(LaneId(0)).unwrap();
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
            engine.cx.lanes.get_mut(LaneId(0)).unwrap().unresponsive = true;
            engine.watch_lanes();
            let Sending::Task(second) = engine.cx.lanes.get_mut(LaneId(1)).unwrap().sending else {
                panic!("the other lane has nothing to do")
            };
            if first_dies {
                engine.send.return_task(&mut engine.cx, first)
            } else {
                engine.send.task_acknowledged(&mut engine.cx, first)
            }
            assert_eq!(dropped(&mut engine), 0, "the other lane still needs it");
            engine.send.task_acknowledged(&mut engine.cx, second);
            assert_eq!(dropped(&mut engine), 1);
            assert!(engine.send.hedged_packs.is_empty());
        }
    }
}
