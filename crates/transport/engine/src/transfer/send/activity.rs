//! Reports what a lane and a peer's jobs are waiting for. The driver samples this to tell an app-limited sender from a
//! full path, and to name the bottleneck.
use alloc::vec::Vec;

use super::SendSide;
use crate::io::{JobKey, LaneId, PeerId};
use crate::transfer::context::Context;
use crate::transfer::lanes::Sending;
use crate::transfer::task::Task;

/// What a lane is waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum LaneWait {
    /// The driver has been asked to encode and send a task.
    Driver,
    /// Its next chunk is being read.
    Storage,
    /// There is work, but no send buffer is free.
    Buffer,
    /// No job has queued work.
    Work,
    /// There is work, but the path's in-flight limit holds it back.
    InflightLimit,
    /// The lane is idle on purpose: it is on standby, or flow control or a job's rate limit holds its work back.
    Nothing,
}

/// Why a peer's jobs do not queue more work.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum JobWait {
    /// The jobs are starting, or have queued all of their work.
    #[default]
    Nothing,
    /// A job has reached its limit of packs or objects that the receiver has not confirmed.
    Confirmations,
    /// A job waits for its scanner, or for the writer of its stream.
    Source,
}

impl SendSide {
    pub(crate) fn lane_wait(&self, cx: &Context, id: LaneId) -> LaneWait {
        let Some(lane) = cx.lanes.get(id) else { return LaneWait::Nothing };
        if matches!(lane.sending, Sending::Task(_)) || !lane.ready.is_empty() {
            LaneWait::Driver
        } else if lane.assigned > 0 {
            LaneWait::Storage
        } else if !lane.can_take() {
            LaneWait::Nothing
        } else if self.fair_queue.runnable(lane.peer).next().is_none() {
            LaneWait::Work
        } else if !self.has_buffer(cx, lane.peer) {
            LaneWait::Buffer
        } else if cx.peers.path(lane.path).is_some_and(|path| path.ack_window.was_limiting()) {
            LaneWait::InflightLimit
        } else {
            LaneWait::Nothing
        }
    }

    /// A job counts while it has a task on a lane or may start one. One that waits for its source or for its own rate
    /// limit does not, or the other jobs would get its share.
    pub(crate) fn sending_weight(&mut self, cx: &Context, peer: PeerId) -> u32 {
        let mut jobs: Vec<JobKey> = self.fair_queue.runnable(peer).collect();
        jobs.retain(|&job| self.may_send(cx, job));
        let on_lanes = cx.tasks.iter().filter_map(|task| match *task {
            Task::Chunk { job, wire: 0, .. } | Task::Pack { job, wire: 0, .. } => Some(job),
            Task::Chunk { .. }
            | Task::Pack { .. }
            | Task::Resumed { .. }
            | Task::Write { .. }
            | Task::Unpack { .. } => None,
        });
        jobs.extend(on_lanes.filter(|job| job.peer == peer));
        jobs.sort_unstable();
        jobs.dedup();
        jobs.into_iter().map(|job| u32::from(self.fair_queue.weight(job))).sum()
    }

    pub(crate) fn job_wait(&self, peer: PeerId) -> JobWait {
        let scanning =
            self.jobs.iter().filter(|(job, send)| job.peer == peer && send.accepted && !send.scanned);
        let waits =
            scanning.map(|(_, send)| if send.filling { JobWait::Source } else { JobWait::Confirmations });
        waits.max().unwrap_or_default()
    }
}
