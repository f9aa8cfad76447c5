//! Speculative sends: the part of a job that is sent before the receiver has replied. The job's `JobOpen`, its first
//! packs, the first parts of its objects and its `JobEnd` leave together, so that the job costs only one RTT in
//! addition to its transfer time.
//!
//! Until a job is accepted, the sender puts all its small frames on the lane that carried `JobOpen`, so that none
//! overtakes it.
use alloc::collections::VecDeque;
use alloc::vec::Vec;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{CHUNK_BYTES, FrameKind};

use super::SendSide;
use super::job::Stage;
use super::object::with_holes;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, Extent, JobKey, Owner, PeerId};
use crate::transfer::context::Context;
use crate::transfer::peers::{Peer, SPECULATIVE_BYTES_MAX};

impl SendSide {
    /// Queues the first parts of an object, if the driver has guessed the receiver's baseline. Full content may turn
    /// out to be unnecessary, so it is limited to what the path carries in one RTT. On a short path, waiting for the
    /// reply costs nothing.
    pub(super) fn speculate(&mut self, cx: &mut Context, job: JobKey, number: u64) {
        let is_long_path = cx.peers.get(job.peer).is_some_and(Peer::is_far);
        let window = cx.peers.speculative_window(job.peer);
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        if !is_long_path || window == 0 || send.attempt > 1 || job.owner == Owner::Remote || send.accepted {
            return;
        }
        let Some(object) = send.objects.get_mut(&number).filter(|object| object.speculated_to == 0) else {
            return;
        };
        let Some(guess) = object.expected_baseline else { return };
        let allowed = match guess.length {
            0 => window,
            // The driver expects a very small delta.
            _ if object.whole => SPECULATIVE_DELTA_BYTES_MAX,
            _ => SPECULATIVE_BYTES_MAX,
        };
        let left = allowed.saturating_sub(send.speculative_bytes);
        let size = object.size;
        let chunk = u64::from(CHUNK_BYTES);
        let most = if size <= left { size } else { left / chunk * chunk };
        (object.speculated_to, send.speculative_bytes) = (most, send.speculative_bytes + most);
        for (start, end, source) in with_holes(&object.extents, size) {
            let end = end.min(most);
            if start < end {
                let extent = object.extent(number, start..end, source);
                send.work.extents.push_back(Extent { speculative: true, sparse: false, ..extent });
            }
        }
        if most > 0 {
            self.schedule(cx, job);
            self.announce_work(cx, job);
        }
    }

    /// Starts speculative sends for the objects that were found before the path to the peer was known.
    pub(super) fn speculate_for_peer(&mut self, cx: &mut Context, peer: PeerId) {
        let to_peer = self.jobs.iter().filter(|(job, send)| job.peer == peer && !send.accepted);
        let found = to_peer.flat_map(|(&job, send)| send.objects.keys().map(move |&number| (job, number)));
        let found: Vec<(JobKey, u64)> = found.collect();
        for (job, number) in found {
            self.speculate(cx, job, number);
        }
    }

    /// Sends a small frame of a job. If the job is not accepted yet, the frame is sent on the lane of `JobOpen` or is
    /// dropped. It is repeated when the receiver replies.
    pub(super) fn send_after_open<'a>(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        kind: FrameKind,
        payload: &impl Encoded<'a>,
    ) {
        let Some(send) = self.jobs.get(&job).asserted() else { return };
        let attempt = send.attempt;
        if send.accepted {
            return cx.send_frame(AttemptId { job, attempt }, kind, payload);
        }
        let Some(lane) = send.opening else { return };
        if cx.lanes.resolve(lane).is_some_and(|lane| !lane.closing) {
            cx.frame_bytes(AttemptId { job, attempt }, kind, payload, |cx, bytes| cx.append(lane.id, bytes));
        }
    }

    /// Marks a job as accepted on the receiver's first frame. A speculative `JobEnd` may have been lost, and is
    /// repeated.
    pub(super) fn mark_accepted(&mut self, cx: &mut Context, job: JobKey) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        if !core::mem::replace(&mut send.accepted, true) && send.stage == Stage::Ending {
            self.send_job_end(cx, job);
        }
    }

    /// Holds back an object whose guessed baseline was wrong, while the actual baseline is looked up. This applies to
    /// its queued parts and to those that the receiver returns.
    pub(super) fn hold_object(&mut self, job: JobKey, number: u64) {
        let Some(send) = self.jobs.get_mut(&job).asserted() else { return };
        let Some(object) = send.objects.get_mut(&number).asserted() else { return };
        object.preparing = true;
        let extents = core::mem::take(&mut send.work.extents).into_iter();
        let (taken, rest): (VecDeque<_>, _) = extents.partition(|extent| extent.object == number);
        send.work.extents = rest;
        object.waiting.extend(taken);
    }
}

/// The speculative limit for objects whose delta is at most a sixteenth of their size. At most `SPECULATIVE_BYTES_MAX`
/// is then wasted on the wire if the receiver has a different baseline or no target yet.
const SPECULATIVE_DELTA_BYTES_MAX: u64 = 16 * SPECULATIVE_BYTES_MAX;
