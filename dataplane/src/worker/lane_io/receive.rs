//! Receives frames on a lane. A task goes directly into the buffer from which it is written.
//!
//! In plaintext, the header is received first, and then exactly the payload into its destination. With TLS, records are
//! received into the lane's small buffer and decrypted into the destination.
use std::time::Instant;

use dwcp_abi::codec::Encoded;
use dwcp_abi::shm::{WorkerCounter as Counter, WorkerStats};
use dwcp_abi::wire::{
    CHUNK_BYTES, ChunkHead, Codec as ChunkCodec, ErrorCode, FRAME_HEADER_BYTES, FrameHeader, FrameKind,
    PACK_HEAD_BYTES, PackHead, checksum, combine_checksums,
};
use dwcp_engine::{BufferId as Large, Input, MissingInput};
use dwcp_sys::payload_counters::COPIED;
use dwcp_sys::proactor::{BufferId, Delivery, Errno, Span};

use super::lane::{CloseReason, Lane, LaneResult};
use crate::worker::buffer_layout;
use crate::worker::codec::{Codec, Decoding, ReceivedBlock, receive_dictionary};
use crate::worker::context::Context;
use crate::worker::frame::{FrameMeta, IncomingChunk};
use crate::worker::latency_trace::Stage;
use crate::worker::user_data::Token;

/// What the lane's next plaintext bytes are.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReceiveState {
    /// A frame header, of which `have` bytes have arrived.
    Header { have: u32 },
    /// A small frame's payload.
    Small { header: FrameHeader, have: u32 },
    /// Paused until the task gets a buffer.
    AwaitingBuffer { header: FrameHeader },
    /// A task's payload.
    Task { header: FrameHeader, buffer: Large, have: u32 },
    /// Paused while a delta is decoded, or waits for the pages that it repeats.
    Decoding,
}

impl ReceiveState {
    pub(super) const START: Self = Self::Header { have: 0 };

    /// Whether the peer has started a frame and not sent all of it.
    pub(super) const fn is_mid_frame(&self) -> bool {
        match *self {
            Self::Header { have } => have > 0,
            Self::Small { .. } | Self::Task { .. } => true,
            // The lane is waiting for this side.
            Self::AwaitingBuffer { .. } | Self::Decoding => false,
        }
    }

    const fn is_task(&self) -> bool {
        matches!(self, Self::Task { .. })
    }

    /// Where the next plaintext bytes go; `None` while the lane is paused.
    const fn destination(&self, inbound: BufferId) -> Option<Span> {
        match *self {
            Self::Header { have } => Some(Span { buffer: inbound, start: have, length: HEADER - have }),
            Self::Small { header, have } => {
                Some(Span { buffer: inbound, start: HEADER + have, length: header.length - have })
            }
            Self::AwaitingBuffer { .. } | Self::Decoding => None,
            Self::Task { header, buffer, have } => Some(Span {
                buffer: buffer_layout::large(buffer),
                start: buffer_layout::payload_start(header.kind) + have,
                length: header.length - have,
            }),
        }
    }

    const fn advance(&mut self, count: u32) {
        match self {
            Self::Header { have } | Self::Small { have, .. } | Self::Task { have, .. } => *have += count,
            Self::AwaitingBuffer { .. } | Self::Decoding => {}
        }
    }
}

impl Lane {
    /// Starts a receive, unless one is in progress or the lane is paused.
    pub(super) fn receive_more(&mut self, cx: &mut Context) {
        if let Some(destination) = self.receive_state.destination(self.inbound) {
            self.start_receive(cx, destination);
        }
    }

    /// Starts a receive, unless one is in progress. Plaintext goes directly to `destination`.
    pub(super) fn start_receive(&mut self, cx: &mut Context, destination: Span) {
        if self.is_receiving || self.is_closing {
            return;
        }
        let (socket, token) = (self.socket.handle(), Token::Receive(self.info.id).pack());
        match &self.keys {
            // The frames of a swarm lane are too short to be received one by one.
            None if self.pieces.is_some() => cx.proactor.recv(socket, destination, token),
            None => cx.proactor.recv_all_discarding(socket, destination, token),
            Some(keys) => {
                // Each piece, and each part of a pack, has short records, so the boundaries cannot be predicted.
                let is_pack = matches!(self.receive_state, ReceiveState::Task { header, .. } if header.kind == FrameKind::Pack);
                let expected = if is_pack || self.pieces.is_some() { 0 } else { destination.length };
                let space = keys.decryption.free_space(&cx.proactor, self.inbound, expected);
                // A record must be contiguous, and a swarm lane reads only its inbound buffer.
                if keys.decryption.has_partial_record() || self.pieces.is_some() {
                    cx.proactor.recv(socket, space, token);
                } else {
                    cx.proactor.recv_or_borrow(socket, space, token);
                }
            }
        }
        self.is_receiving = true;
    }

    pub(super) fn on_received(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        result: Result<u32, Errno>,
    ) -> LaneResult {
        let count = match result {
            Ok(0) => return Err(closed_by_peer()),
            Ok(count) => count,
            Err(errno @ Errno::ECONNRESET) => {
                return Err(CloseReason::by_peer(ErrorCode::Io, format!("receiving failed: {errno}")));
            }
            Err(errno) => return Err(CloseReason::new(ErrorCode::Io, format!("receiving failed: {errno}"))),
        };
        (self.last_received, self.last_used) = (cx.now, cx.now);
        cx.stats.add(Counter::BytesReceived, u64::from(count));
        if self.socket.is_rdma() {
            cx.stats.add(Counter::RdmaBytesReceived, u64::from(count));
        }
        let delivery = cx.proactor.delivery(self.socket.handle());
        // `open_records` counts the tasks of an encrypted lane, because ciphertext does not show which bytes are payload.
        let is_payload = self.pieces.is_some() || (self.receive_state.is_task() && !self.is_encrypted());
        if delivery == Delivery::Copied && is_payload {
            COPIED.add(count as usize);
        }
        if self.pieces.is_some() {
            return self.on_piece_frames(cx, count);
        }
        if let Some(keys) = &mut self.keys {
            match delivery {
                Delivery::Borrowed(message) => keys.decryption.on_borrowed(message),
                Delivery::Direct | Delivery::Copied => keys.decryption.on_received(count),
            }
            return self.open_records(cx, codec);
        }
        let expected = self.receive_state.destination(self.inbound).map_or(0, |span| span.length);
        self.receive_state.advance(count);
        if count < expected {
            return Err(CloseReason::by_peer(ErrorCode::Io, "the connection ended in the middle of a frame"));
        }
        self.on_destination_full(cx, codec)?;
        self.receive_more(cx);
        Ok(())
    }

    /// Starts receiving an announced task into the buffer that the engine assigned.
    pub(super) fn receive_into(&mut self, cx: &mut Context, codec: &mut Codec, buffer: Large) -> LaneResult {
        let ReceiveState::AwaitingBuffer { header } = self.receive_state else { return Ok(()) };
        cx.tracer.received_into(self.info.id, buffer);
        self.receive_state = ReceiveState::Task { header, buffer, have: 0 };
        if !self.is_closing && self.was_handed_over(&header) {
            cx.stats.add(Counter::BytesReceived, u64::from(header.length));
            if header.kind == FrameKind::Pack {
                self.receive_state = ReceiveState::START;
                self.take_pack(cx, header, buffer)?;
            } else {
                self.take_chunk(cx, buffer)?;
                self.on_task(cx, codec, header, buffer)?;
            }
        }
        self.resume_receiving(cx, codec)
    }

    /// Resumes a paused lane. The read timeout restarts, because this side caused the wait.
    pub(super) fn resume_receiving(&mut self, cx: &mut Context, codec: &mut Codec) -> LaneResult {
        self.last_received = cx.now;
        if self.is_encrypted() && !self.is_closing {
            return self.open_records(cx, codec);
        }
        self.receive_more(cx);
        Ok(())
    }

    /// Gives the engine a chunk whose decoded bytes are in its buffer, or the reason why its delta cannot be decoded.
    pub(super) fn deliver_chunk(
        &mut self,
        cx: &mut Context,
        chunk: &IncomingChunk,
        result: Result<(), MissingInput>,
    ) {
        let (lane, IncomingChunk { header, head, buffer }) = (self.info.id, *chunk);
        self.receive_state = ReceiveState::START;
        if let Err(missing) = result {
            return cx.input(Input::DecodeFailed { lane, header, head, buffer, missing });
        }
        cx.tracer.end_stage(buffer, Stage::Decode);
        let FrameHeader { kind, job, flags, sequence, .. } = header;
        cx.tracer.identify(buffer, self.chunk_info(FrameMeta { kind, job, flags, sequence }, head.length));
        cx.input(Input::Chunk { lane, header, head, buffer });
    }

    /// Decrypts the buffered records, as long as they have a destination.
    fn open_records(&mut self, cx: &mut Context, codec: &mut Codec) -> LaneResult {
        while let Some(destination) = self.receive_state.destination(self.inbound)
            && let Some(keys) = &mut self.keys
        {
            let Some(count) = keys.decryption.read(cx, self.inbound, destination)? else {
                keys.decryption.compact(&mut cx.proactor, self.inbound);
                self.receive_more(cx);
                break;
            };
            if self.socket.is_rdma() && self.receive_state.is_task() && !keys.decryption.is_borrowing() {
                COPIED.add(count as usize);
            }
            self.receive_state.advance(count);
            if count == destination.length {
                self.on_destination_full(cx, codec)?;
            }
        }
        Ok(())
    }

    /// Handles a complete header or payload.
    fn on_destination_full(&mut self, cx: &mut Context, codec: &mut Codec) -> LaneResult {
        match self.receive_state {
            ReceiveState::Header { .. } => self.on_header(cx),
            ReceiveState::Small { header, .. } => self.on_small_frame(cx, header),
            ReceiveState::Task { header, buffer, .. } => self.on_task(cx, codec, header, buffer),
            ReceiveState::AwaitingBuffer { .. } | ReceiveState::Decoding => Ok(()),
        }
    }

    fn on_header(&mut self, cx: &mut Context) -> LaneResult {
        let span = Span { buffer: self.inbound, start: 0, length: HEADER };
        let Some(bytes) = cx.proactor.bytes(span).first_chunk() else { return Ok(()) };
        let header = FrameHeader::from_bytes(bytes).map_err(|error| protocol_error(cx, error))?;
        cx.stats.add(Counter::FramesReceived, 1);
        if !header.kind.is_task() {
            self.receive_state = ReceiveState::Small { header, have: 0 };
            return if header.length == 0 { self.on_small_frame(cx, header) } else { Ok(()) };
        }
        let head = buffer_layout::DATA - buffer_layout::payload_start(header.kind);
        if !(head..=buffer_layout::payload_max(header.kind)).contains(&header.length) {
            return Err(protocol_error(cx, "the peer sent a task with an invalid length"));
        }
        self.receive_state = ReceiveState::AwaitingBuffer { header };
        if header.kind == FrameKind::Chunk {
            cx.tracer.announced(self.info.id);
        }
        cx.input(Input::TaskHeader { lane: self.info.id, header });
        Ok(())
    }

    fn on_small_frame(&mut self, cx: &mut Context, header: FrameHeader) -> LaneResult {
        self.receive_state = ReceiveState::START;
        let (lane, span) =
            (self.info.id, Span { buffer: self.inbound, start: HEADER, length: header.length });
        let payload = cx.proactor.bytes(span);
        if checksum(payload) != header.payload_crc {
            return Err(integrity_error(&mut cx.stats, "a frame's checksum does not match"));
        }
        if header.kind == FrameKind::Ack {
            cx.tracer.acknowledged(lane, payload);
        }
        let (now, forwarded_before) = (cx.clock.nanoseconds(Instant::now()), cx.engine.forwarded_bytes());
        cx.engine.handle(now, Input::Frame { lane, header, payload });
        let forwarded = cx.engine.forwarded_bytes() - forwarded_before;
        let has_capacity = forwarded == 0 || cx.node.queue_frame(self.info.peer, forwarded);
        if header.kind == FrameKind::Dictionary {
            receive_dictionary(cx, &self.info, span).map_err(|error| protocol_error(cx, error))?;
        }
        // The frame is still delivered, but a peer that sends faster than other workers consume loses the lane.
        if !has_capacity {
            let text = "the peer sends frames faster than the workers can process them";
            return Err(CloseReason::new(ErrorCode::Busy, text));
        }
        Ok(())
    }

    fn on_task(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        header: FrameHeader,
        buffer: Large,
    ) -> LaneResult {
        self.receive_state = ReceiveState::START;
        cx.tracer.received(self.info.id);
        let start = buffer_layout::payload_start(header.kind);
        let payload =
            cx.proactor.bytes(Span { buffer: buffer_layout::large(buffer), start, length: header.length });
        let (head, data) = payload.split_at((buffer_layout::DATA - start) as usize);
        cx.checksums.invalidate(buffer);
        let span = buffer_layout::data(buffer, data.len() as u32);
        if self.was_handed_over(&header) {
            // This is the memory that the sender has just checksummed. CRC combination is an XOR, so combining with the
            // head's CRC again cancels the head.
            cx.checksums
                .adopt(span, combine_checksums(checksum(head), header.payload_crc, data.len() as u64));
        } else if !self.is_encrypted() {
            let of_data = cx.checksums.of(span, data);
            if combine_checksums(checksum(head), of_data, data.len() as u64) != header.payload_crc {
                return Err(integrity_error(
                    &mut cx.stats,
                    "a chunk's checksum does not match; it will be retransmitted",
                ));
            }
        }
        if header.kind == FrameKind::Pack {
            let head = PackHead::decode(head).map_err(|error| protocol_error(cx, error))?;
            return self.on_pack(cx, codec, header, head, buffer);
        }
        let head = ChunkHead::decode(head).map_err(|error| protocol_error(cx, error))?;
        self.on_chunk(cx, codec, &IncomingChunk { header, head, buffer })
    }

    fn on_chunk(&mut self, cx: &mut Context, codec: &mut Codec, chunk: &IncomingChunk) -> LaneResult {
        cx.stats.add(Counter::ChunksReceived, 1);
        cx.tracer.end_stage(chunk.buffer, Stage::Check);
        if chunk.head.codec != ChunkCodec::Block {
            self.deliver_chunk(cx, chunk, Ok(()));
            return Ok(());
        }
        match codec.decode_chunk(cx, &self.info, chunk).map_err(|error| protocol_error(cx, error))? {
            Decoding::Done(result) => self.deliver_chunk(cx, chunk, result),
            Decoding::Queued => self.receive_state = ReceiveState::Decoding,
        }
        Ok(())
    }

    fn on_pack(
        &self,
        cx: &mut Context,
        codec: &mut Codec,
        header: FrameHeader,
        head: PackHead,
        buffer: Large,
    ) -> LaneResult {
        let PackHead { plain_length, number, .. } = head;
        if plain_length > CHUNK_BYTES {
            return Err(protocol_error(
                cx,
                format!("a pack of {plain_length} bytes exceeds the maximum size"),
            ));
        }
        if plain_length != 0 {
            let block =
                ReceivedBlock { buffer, length: header.length - PACK_HEAD_BYTES as u32, plain_length };
            let decoded = codec.decode_pack(cx, &self.info, block);
            decoded.map_err(|error| protocol_error(cx, format!("pack {number}: {error}")))?;
        }
        cx.input(Input::Pack { lane: self.info.id, header, head, buffer });
        Ok(())
    }
}

pub(super) fn closed_by_peer() -> CloseReason {
    CloseReason::by_peer(ErrorCode::Ok, "the peer closed the connection")
}

/// Counts a protocol violation. After the lane has closed, the peer retransmits its unacknowledged tasks.
pub(super) fn protocol_error(cx: &mut Context, error: impl ToString) -> CloseReason {
    cx.stats.add(Counter::ProtocolErrors, 1);
    CloseReason::new(ErrorCode::Protocol, error.to_string())
}

/// Counts corrupted data.
pub(super) fn integrity_error(stats: &mut WorkerStats, error: impl ToString) -> CloseReason {
    stats.add(Counter::CrcFailures, 1);
    CloseReason::new(ErrorCode::Integrity, error.to_string())
}

const HEADER: u32 = FRAME_HEADER_BYTES as u32;
