//! Incoming packs, and the replies to the offers of files in them.
use alloc::boxed::Box;
use alloc::vec::Vec;

use dwcp_abi::wire::{
    EARLY_PACKS_MAX, ErrorCode, FRAME_HEADER_BYTES, FrameHeader, FrameKind, OfferReply, PACK_HEAD_BYTES,
    PackHead,
};
use dwcp_outcome::Cause;

use super::ReceiveSide;
use super::job::Stage;
use crate::invariant::Invariant as _;
use crate::io::{AttemptId, BufferId, Files, JobKey, LaneId, Output, PackTotals, TaskId, WorkerMessage};
use crate::transfer::context::Context;
use crate::transfer::outcome::FRAGMENTS_MAX;
use crate::transfer::task::{Task, UnpackResult};

impl ReceiveSide {
    /// A pack is in its buffer.
    pub(crate) fn pack_received(
        &mut self,
        cx: &mut Context,
        lane: LaneId,
        header: FrameHeader,
        head: PackHead,
        buffer: BufferId,
    ) {
        let Some((from, job)) = self.take_incoming(cx, lane, &header, buffer) else { return };
        let length = match head.plain_length {
            0 => header.length - PACK_HEAD_BYTES as u32,
            plain => plain,
        };
        let wire = wire_bytes(&header);
        let task = TaskId(cx.tasks.insert(Task::Unpack { job, head, from, buffer, wire }));
        let (attempt, early) = (head.attempt, head.number < EARLY_PACKS_MAX);
        self.store(
            cx,
            job,
            task,
            Output::Unpack { task, job, attempt, number: head.number, early, buffer, length },
        );
    }

    pub(crate) fn unpacked(&mut self, cx: &mut Context, task: TaskId, result: UnpackResult) {
        let Some(Task::Unpack { job, head, from, buffer, wire }) = cx.tasks.remove(task.0).asserted() else {
            return;
        };
        self.stores.completed(job, cx.now);
        self.start_stores(cx);
        self.release_buffer(cx, job.peer, buffer);
        cx.acknowledge(from);
        cx.error_counters.refused +=
            u64::from(result.fatal.as_ref().is_some_and(|cause| cause.code() == ErrorCode::Integrity));
        if cx.config.is_home(job) {
            return self.pack_unpacked(cx, job, head, wire, result);
        }
        let UnpackResult { totals, opened, fatal } = result;
        let fatal = fatal.map(Box::new);
        let message = WorkerMessage::Unpacked { job, head, wire, totals, opened, fatal };
        cx.outputs.send_home(job, message);
    }

    /// The job of an early pack never arrived. Closing the lane makes the sender retransmit the pack.
    pub(crate) fn pack_unclaimed(&mut self, cx: &mut Context, task: TaskId) {
        let Some(Task::Unpack { job, from, buffer, .. }) = cx.tasks.remove(task.0).asserted() else { return };
        self.stores.completed(job, cx.now);
        self.start_stores(cx);
        self.release_buffer(cx, job.peer, buffer);
        if cx.lanes.resolve(from.lane).is_some_and(|lane| !lane.closing) {
            cx.close_lane(from.lane.id, ErrorCode::Again, "timed out waiting for the job of an early pack");
        }
    }

    pub(crate) fn pack_unpacked(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        head: PackHead,
        wire: u64,
        result: UnpackResult,
    ) {
        let UnpackResult { totals: PackTotals { entries, bytes, failures }, opened, fatal } = result;
        let Some(receive) = self.jobs.get_mut(&job) else {
            // An early pack may belong to a refused job, whose sender gets the reason separately.
            if head.number >= EARLY_PACKS_MAX {
                cx.reply_to_unknown(job, head.attempt);
            }
            return;
        };
        if receive.attempt != head.attempt || !matches!(receive.stage, Stage::Opening | Stage::Running) {
            return;
        }
        receive.last_seen = cx.now;
        receive.counts.bytes_wire = receive.counts.bytes_wire.saturating_add(wire);
        if receive.packs.insert(head.number, head.number.saturating_add(1)) > 0 {
            let counts = &mut receive.counts;
            counts.entries_total = counts.entries_total.saturating_add(entries);
            counts.bytes_done = counts.bytes_done.saturating_add(bytes);
            counts.bytes_total = counts.bytes_total.saturating_add(bytes);
            counts.failures = counts.failures.saturating_add(failures);
        }
        if receive.packs.fragments() > FRAGMENTS_MAX {
            return self.abort(
                cx,
                job,
                Cause::new(ErrorCode::Protocol, "the received packs of this job have too many gaps"),
            );
        }
        if let Some(cause) = fatal {
            return self.abort(cx, job, cause);
        }
        for object in opened {
            self.target_opened(cx, job, object);
        }
        self.resume_lanes(cx, job);
        self.maybe_finish(cx, job);
    }

    /// Handles the sender's repeated request for the reply to an offer.
    pub(crate) fn offer_queried(&mut self, cx: &mut Context, job: JobKey, offer_id: u64) {
        if let Some(receive) = self.jobs.get_mut(&job) {
            receive.last_seen = cx.now;
            self.send_offer_reply(cx, job, offer_id);
        }
    }

    /// The destination tree has checked a pack's offers.
    pub(crate) fn offers_checked(
        &mut self,
        cx: &mut Context,
        job: JobKey,
        offer_id: u64,
        missing: Vec<u8>,
        held: Files,
    ) {
        let Some(receive) = self.jobs.get_mut(&job) else { return };
        if receive.answered_offers.insert(offer_id, offer_id.saturating_add(1)) > 0 {
            let counts = &mut receive.counts;
            counts.entries_total = counts.entries_total.saturating_add(held.files);
            counts.bytes_total = counts.bytes_total.saturating_add(held.bytes);
            counts.bytes_done = counts.bytes_done.saturating_add(held.bytes);
            counts.bytes_resumed = counts.bytes_resumed.saturating_add(held.bytes);
        }
        if receive.answered_offers.fragments() > FRAGMENTS_MAX {
            return self.abort(
                cx,
                job,
                Cause::new(ErrorCode::Protocol, "the offer numbers of this job have too many gaps"),
            );
        }
        // A duplicate pack is answered twice, and the later reply is equally valid.
        receive.offer_replies.retain(|(answered_offers, _)| *answered_offers != offer_id);
        if receive.offer_replies.len() == OFFER_REPLIES_MAX {
            receive.offer_replies.pop_front();
        }
        receive.offer_replies.push_back((offer_id, missing));
        self.send_offer_reply(cx, job, offer_id);
    }

    fn send_offer_reply(&mut self, cx: &mut Context, job: JobKey, offer_id: u64) {
        let Some(receive) = self.jobs.get(&job).asserted() else { return };
        let reply = receive.offer_replies.iter().find(|(answered_offers, _)| *answered_offers == offer_id);
        // The pack has not arrived yet, and will be answered when it does.
        let Some((_, missing)) = reply.cloned() else { return };
        let attempt = receive.attempt;
        cx.send_frame(
            AttemptId { job, attempt },
            FrameKind::OfferReply,
            &OfferReply { offer_id, missing: &missing },
        );
    }
}

/// The size of a frame on the wire.
pub(super) fn wire_bytes(header: &FrameHeader) -> u64 {
    FRAME_HEADER_BYTES as u64 + u64::from(header.length)
}

/// Number of replies to remember. It exceeds the number of a scanner's open offers.
const OFFER_REPLIES_MAX: usize = 64;
