//! Keeps a slow path from holding up the end of a job. Once all work is assigned, idle lanes send second copies of the
//! tasks that another path has had for much longer than they would need. MPTCP calls this reinjection (RFC 8684, section
//! 3.3.6). It needs no estimate of a rate, so it also covers a new path, a dead one, and ssh.
use super::SendSide;
use super::multipath::PathLoad;
use crate::io::{AttemptId, LaneId, PathId, PathRole, PeerId, TaskId, Time};
use crate::transfer::context::Context;
use crate::transfer::peers::Peer;
use crate::transfer::task::Task;

impl SendSide {
    pub(crate) fn reinject(&mut self, cx: &mut Context, peer: PeerId) {
        while self.reinject_one(cx, peer).is_some() {}
    }

    fn reinject_one(&mut self, cx: &mut Context, id: PeerId) -> Option<()> {
        let peer = cx.peers.get(id).filter(|peer| peer.has_several_paths())?;
        if !self.is_all_assigned(id) || !self.has_buffer(cx, id) {
            return None;
        }
        let (latency, path) = quickest_idle_path(cx, peer)?;
        let (slow_lane, task) = self.overdue_task(cx, peer, path, latency)?;
        let lane = cx.next_idle_lane_on(path)?;
        match *cx.tasks.get_mut(task.0)? {
            Task::Chunk { job, attempt, slice, ref mut hedged, .. } => {
                *hedged = true;
                self.take_lane(cx, job, lane, slice.bytes());
                self.read_for(cx, AttemptId { job, attempt }, slice, true, lane);
                cx.mark_idle(lane.id);
            }
            Task::Pack { job, attempt, pack, .. } => {
                self.hedge_pack(cx, job, attempt, pack, lane).then_some(())?
            }
            Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. } => {
                unreachable!("only chunks and packs are sent")
            }
        }
        // The lane must not take its waiting tasks back.
        cx.lanes.get_mut(slow_lane)?.late = true;
        self.withdraw_ready(cx, slow_lane);
        Some(())
    }

    /// The newest of the overdue tasks on other paths. Their lanes deliver the oldest first, so this wastes the least.
    fn overdue_task(
        &self,
        cx: &Context,
        peer: &Peer,
        path: PathId,
        latency: Time,
    ) -> Option<(LaneId, TaskId)> {
        let lanes = peer.lanes.iter().filter_map(|&id| Some((id, cx.lanes.get(id)?)));
        let overdue = lanes.filter(|(_, lane)| lane.path != path).filter_map(|(id, lane)| {
            // A held path is usually ssh on the same link, whose tasks a copy would slow down.
            let age_min = (OVERDUE_TIMES * latency).max(if lane.held { HELD_AGE_MIN } else { AGE_MIN });
            let mut pending =
                lane.unacknowledged.iter().rev().filter(|unacked| unacked.since >= lane.arrived);
            let unacked = pending
                .find(|unacked| cx.now - unacked.since > age_min && self.needs_copy(cx, unacked.task))?;
            Some((unacked.since, id, unacked.task))
        });
        overdue.max().map(|(_, lane, task)| (lane, task))
    }

    /// Whether a task has only one copy, and its job still waits for it.
    fn needs_copy(&self, cx: &Context, task: TaskId) -> bool {
        let is_current = |job, attempt| {
            self.attempt_of(job).or_else(|| self.delegated.get(&job).map(|delegated| delegated.attempt))
                == Some(attempt)
        };
        match cx.tasks.get(task.0) {
            Some(&Task::Chunk { job, attempt, slice, hedged, .. }) => {
                let is_open = self.jobs.get(&job).is_none_or(|send| send.objects.contains_key(&slice.object));
                !hedged && is_open && is_current(job, attempt) && !self.reads.is_stalled(job)
            }
            Some(&Task::Pack { job, attempt, pack, .. }) => {
                !self.hedged_packs.contains_key(&pack.pack) && is_current(job, attempt)
            }
            Some(Task::Resumed { .. } | Task::Write { .. } | Task::Unpack { .. }) | None => false,
        }
    }
}

/// The path with an idle lane whose tasks take the least time, and that time.
fn quickest_idle_path(cx: &Context, peer: &Peer) -> Option<(Time, PathId)> {
    let idle = peer.paths.iter().filter_map(|path| {
        let load = PathLoad::of(cx, peer, path);
        // The latest task of a minor path may have been tiny.
        let least = if path.usage.role == PathRole::Minor { MINOR_LATENCY_MIN } else { 0 };
        let latency = path.latest_latency.max(load.oldest_age).max(path.usage.rtt_ns).max(least);
        (load.least_load == Some(0) && !load.is_full(path)).then_some((latency, path.id))
    });
    idle.min()
}

/// A task is overdue if it has taken this many times as long as those of the idle path.
const OVERDUE_TIMES: Time = 2;
/// The scheduling of threads alone can delay a task for this long.
const AGE_MIN: Time = 50_000_000;
const HELD_AGE_MIN: Time = 1_000_000_000;
const MINOR_LATENCY_MIN: Time = 1_000_000_000;
