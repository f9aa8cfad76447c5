//! The tasks of a local copy. Their buffers go through a [`Handover`], and only their frame headers through the lane's
//! socket, which keeps them in order with the small frames.
use dwcp_abi::wire::{ErrorCode, FRAME_HEADER_BYTES, FrameHeader};
use dwcp_sys::payload_counters::COPIED;
use dwcp_sys::proactor::{BufferId, Span};

use super::LaneIo;
use super::lane::{CloseReason, Lane};
use crate::network::handover::Handover;
use crate::worker::buffer_layout::{self, LARGE_BYTES};
use crate::worker::context::Context;

/// The additional state of a lane within one process.
pub(super) struct LocalLane {
    handover: Handover,
    /// The frame that waits for an empty buffer.
    waiting: Option<Span>,
    /// The payload whose header is being sent.
    given_bytes: u32,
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
    /// Hands over the frames that have waited for an empty buffer.
    pub(in crate::worker) fn resume_handovers(&mut self, cx: &mut Context) {
        if self.has_local_lanes {
            self.lanes.open_mut().for_each(|lane| lane.give_waiting(cx));
        }
    }
}

impl Lane {
    /// Starts handing over a task's frame. Returns false if the frame must go through the socket.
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
        local.waiting = Some(Span { start, ..frame });
        self.give_waiting(cx);
        true
    }

    /// Puts an announced task's payload into a buffer. Returns false if the payload follows on the socket.
    pub(super) fn take_over(
        &self,
        cx: &mut Context,
        header: &FrameHeader,
        buffer: BufferId,
    ) -> Result<bool, CloseReason> {
        let Some(local) = self.local.as_ref().filter(|_| is_handed_over(header)) else { return Ok(false) };
        if !local.handover.take(&mut cx.proactor, buffer) {
            return Err(CloseReason::new(ErrorCode::Protocol, "a task was announced without its buffer"));
        }
        Ok(true)
    }

    fn give_waiting(&mut self, cx: &mut Context) {
        let header = Span { length: FRAME_HEADER_BYTES as u32, ..self.outbound_span() };
        let Some(local) = &mut self.local else { return };
        let Some(frame) = local.waiting else { return };
        let (from, to) = cx.proactor.pair(Span { length: header.length, ..frame }, header);
        to.copy_from_slice(from);
        if local.handover.give(&mut cx.proactor, frame.buffer) {
            local.waiting = None;
            local.given_bytes = frame.length - header.length;
            self.start_send(cx, header);
        }
    }
}

/// A small task is not worth one of the few buffers in transit, and a hole has no buffer.
const fn is_handed_over(header: &FrameHeader) -> bool {
    header.length > 4096
}
