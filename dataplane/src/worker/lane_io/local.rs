//! The tasks of a local copy. Chunks and packs go through a [`Handover`], and only their frame headers through the
//! lane's socket, which keeps them in order with the small frames.
use std::sync::Arc;

use dwcp_abi::wire::{ErrorCode, FRAME_HEADER_BYTES, FrameHeader, FrameKind, PACK_HEAD_BYTES};
use dwcp_engine::{BufferId as Large, Input};
use dwcp_sys::payload_counters::COPIED;
use dwcp_sys::proactor::{BufferId, Span};

use super::LaneIo;
use super::lane::{CloseReason, Lane, LaneResult};
use crate::network::handover::{HandedPack, Handover};
use crate::tree::ScatteredPack;
use crate::worker::buffer_layout::{self, LARGE_BYTES};
use crate::worker::context::Context;
use crate::worker::frame::OutgoingPack;

/// The additional state of a lane within one process.
pub(super) struct LocalLane {
    handover: Handover,
    /// The task that waits until the other end has taken earlier ones.
    waiting: Option<(FrameHeader, Payload)>,
    /// The payload whose header is being sent.
    given_bytes: u32,
}

enum Payload {
    Buffer(BufferId),
    Pack(HandedPack),
}

impl LocalLane {
    pub(super) const fn new(handover: Handover) -> Self {
        Self { handover, waiting: None, given_bytes: 0 }
    }

    /// The bytes of the completed send that have bypassed the socket.
    pub(super) fn take_given_bytes(&mut self) -> u32 {
        std::mem::take(&mut self.given_bytes)
    }
}

impl LaneIo {
    /// Hands over the tasks that have waited for the other end.
    pub(in crate::worker) fn resume_handovers(&mut self, cx: &mut Context) {
        if self.has_local_lanes {
            self.lanes.open_mut().for_each(|lane| lane.give_waiting(cx));
        }
    }
}

impl Lane {
    /// Starts handing over a chunk's frame. Returns false if the frame must go through the socket.
    pub(super) fn hand_over(&mut self, cx: &mut Context, frame: Span) -> bool {
        let Some(local) = &mut self.local else { return false };
        let header =
            cx.proactor.bytes(frame).first_chunk().and_then(|bytes| FrameHeader::from_bytes(bytes).ok());
        let Some(header) = header.filter(is_handed_over) else { return false };
        let start = buffer_layout::frame_start(header.kind);
        // The receiver expects the data at a page boundary, but an encoded frame may start anywhere.
        if frame.start != start {
            let bytes = cx.proactor.bytes_mut(Span { start: 0, length: LARGE_BYTES, ..frame });
            bytes.copy_within(frame.start as usize..(frame.start + frame.length) as usize, start as usize);
            COPIED.add(header.length as usize);
        }
        local.waiting = Some((header, Payload::Buffer(frame.buffer)));
        self.give_waiting(cx);
        true
    }

    /// Starts handing over a pack. Returns false if this is no local lane.
    pub(super) fn hand_over_pack(
        &mut self,
        cx: &mut Context,
        pack: &OutgoingPack,
        entries: &Arc<ScatteredPack>,
    ) -> bool {
        let Some(local) = &mut self.local else { return false };
        let header = pack.meta.header((PACK_HEAD_BYTES + entries.length()) as u32, 0);
        let handed = HandedPack { head: pack.head, entries: Arc::clone(entries) };
        local.waiting = Some((header, Payload::Pack(handed)));
        self.give_waiting(cx);
        true
    }

    /// Whether the payload of an announced task has bypassed the socket.
    pub(super) const fn was_handed_over(&self, header: &FrameHeader) -> bool {
        self.local.is_some() && is_handed_over(header)
    }

    /// Puts the payload of such a chunk into a buffer.
    pub(super) fn take_chunk(&self, cx: &mut Context, buffer: Large) -> LaneResult {
        let take = |local: &LocalLane| local.handover.take(&mut cx.proactor, buffer_layout::large(buffer));
        self.local.as_ref().is_some_and(take).then_some(()).ok_or_else(missing_payload)
    }

    /// Gives the engine such a pack.
    pub(super) fn take_pack(&self, cx: &mut Context, header: FrameHeader, buffer: Large) -> LaneResult {
        let pack = self.local.as_ref().and_then(|local| local.handover.take_pack());
        let HandedPack { head, entries } = pack.ok_or_else(missing_payload)?;
        cx.handed_packs.put(buffer_layout::large(buffer), entries);
        cx.input(Input::Pack { lane: self.info.id, header, head, buffer });
        Ok(())
    }

    fn give_waiting(&mut self, cx: &mut Context) {
        let span = Span { length: FRAME_HEADER_BYTES as u32, ..self.outbound_span() };
        let Some(local) = &mut self.local else { return };
        let given = local.waiting.take_if(|(_, payload)| match payload {
            Payload::Buffer(buffer) => local.handover.give(&mut cx.proactor, *buffer),
            Payload::Pack(pack) => local.handover.give_pack(&cx.proactor, pack),
        });
        let Some((header, _)) = given else { return };
        local.given_bytes = header.length;
        cx.proactor.bytes_mut(span).copy_from_slice(&header.to_bytes());
        self.start_send(cx, span);
    }
}

/// A small chunk is not worth one of the few buffers in transit, and a hole has no buffer.
const fn is_handed_over(header: &FrameHeader) -> bool {
    matches!(header.kind, FrameKind::Pack) || header.length > 4096
}

fn missing_payload() -> CloseReason {
    CloseReason::new(ErrorCode::Protocol, "a task was announced without its payload")
}
