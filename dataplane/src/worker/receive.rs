//! Receives frames on a lane. A task goes directly into the buffer from which it is written.
//!
//! In plaintext, the header is received first, and then exactly the payload into its destination. With TLS, records are
//! received into the lane's small buffer and decrypted into the destination. Only records that straddle frames are
//! copied.
use dwcp_abi::codec::Encoded;
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{
    CHUNK_BYTES, CHUNK_HEAD_BYTES, ChunkHead, Code, Codec, FRAME_HEADER_BYTES, FrameHeader, FrameKind,
    PACK_HEAD_BYTES, PackHead, checksum, joined_checksum,
};
use dwcp_engine::{BufferId as Large, Input, LaneId, MissingInput};
use dwcp_hde::{DecodeError, Resolver};
use dwcp_sys::proactor::{BufferId, Errno, Span};
use std::time::Instant;

use super::Worker;
use super::buffer_layout::{self, SMALL_BYTES};
use super::delta_decoding::names_baseline;
use super::lane_state::{Integrity, Keys, Lane, ReceiveState};
use super::latency_trace::{ChunkInfo, Stage};
use super::user_data::Token;
use crate::baselines::SingleBaseline;
use crate::tls_record::{HEADER_LENGTH, Opened, Opener};

const HEADER: u32 = FRAME_HEADER_BYTES as u32;

/// A received chunk in its buffer.
#[derive(Clone, Copy)]
pub(super) struct IncomingChunk {
    pub(super) header: FrameHeader,
    pub(super) head: ChunkHead,
    pub(super) buffer: Large,
}

impl IncomingChunk {
    /// The bytes after its head, as they were received.
    pub(super) fn payload(&self) -> Span {
        buffer_layout::data(self.buffer, self.header.length - CHUNK_HEAD_BYTES as u32)
    }
}

/// The destination of the next plaintext bytes.
struct Destination {
    buffer: BufferId,
    start: u32,
    length: u32,
}

impl Worker {
    /// Starts a receive, unless one is in progress or the lane is paused.
    pub(super) fn receive_more(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if lane.receiving || lane.closing {
            return;
        }
        let Some(destination) = destination(lane) else { return };
        match &lane.keys {
            None => {
                let span =
                    Span { buffer: destination.buffer, start: destination.start, length: destination.length };
                self.proactor.recv_all(lane.socket, span, Token::Receive(id).pack());
            }
            Some(keys) => {
                let span = Span { buffer: lane.inbound, start: keys.end, length: SMALL_BYTES - keys.end };
                self.proactor.recv(lane.socket, span, Token::Receive(id).pack());
            }
        }
        lane.receiving = true;
    }

    pub(super) fn received(&mut self, id: LaneId, result: Result<u32, Errno>) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.receiving = false;
        if lane.closing {
            return self.finish_closing(id);
        }
        let count = match result {
            Ok(0) => return self.peer_closed(id, Code::Ok, "the peer closed the connection"),
            Err(errno @ Errno::ECONNRESET) => {
                return self.peer_closed(id, Code::Io, &format!("receiving failed: {errno}"));
            }
            Ok(count) => count,
            Err(errno) => return self.lose_lane(id, Code::Io, &format!("receiving failed: {errno}")),
        };
        lane.last_received = self.now;
        lane.last_used = self.now;
        self.stats.add(Counter::BytesReceived, u64::from(count));
        if lane.rdma {
            self.stats.add(Counter::RdmaBytesReceived, u64::from(count));
        }
        let lane = match &mut lane.keys {
            Some(keys) => {
                keys.end += count;
                return self.open_records(id);
            }
            None => lane,
        };
        let expected = destination(lane).map_or(0, |destination| destination.length);
        advance(lane, count);
        if count < expected {
            return self.peer_closed(id, Code::Io, "the connection ended in the middle of a frame");
        }
        self.complete(id);
        self.receive_more(id);
    }

    /// Decrypts the buffered records, as long as they have a destination.
    fn open_records(&mut self, id: LaneId) {
        loop {
            self.use_spill(id);
            let Some(lane) = self.lanes.get_mut(id) else { return };
            let Some(destination) = destination(lane).filter(|_| !lane.closing) else { return };
            let inbound = lane.inbound;
            let Some(keys) = &mut lane.keys else { return };
            if keys.taken < keys.spill.len() {
                continue;
            }
            let held = Span { buffer: inbound, start: keys.start, length: keys.end - keys.start };
            let Some(header) = self.proactor.bytes(held).first_chunk::<HEADER_LENGTH>() else { break };
            let length = match Opener::record_length(header) {
                Ok(length) if length <= held.length as usize => length,
                Ok(_) => break,
                Err(error) => return self.lose_lane(id, Code::Protocol, &error.to_string()),
            };
            let record = Span { length: length as u32, ..held };
            keys.start += length as u32;
            let opened = if Opener::output_length(length) <= destination.length as usize {
                let out =
                    Span { buffer: destination.buffer, start: destination.start, length: destination.length };
                if destination.buffer == inbound {
                    open_into_spill(keys, self.proactor.bytes_mut(record))
                } else {
                    let (record, out) = self.proactor.pair_mut(record, out);
                    keys.opener.open(record, out).map(|opened| match opened {
                        Opened::Data(count) => Some(count as u32),
                        Opened::CloseNotify => None,
                    })
                }
            } else {
                open_into_spill(keys, self.proactor.bytes_mut(record))
            };
            match opened {
                Ok(Some(count)) => {
                    let filled = destination.length == count;
                    advance(lane, count);
                    if filled {
                        self.complete(id);
                    }
                }
                Ok(None) => return self.peer_closed(id, Code::Ok, "the peer closed the connection"),
                Err(error) => {
                    self.stats.add(Counter::CrcFailures, 1);
                    return self.lose_lane(id, Code::Integrity, &error.to_string());
                }
            }
        }
        self.compact_inbound(id);
        self.receive_more(id);
    }

    /// Copies spilled plaintext to its destinations, frame by frame.
    fn use_spill(&mut self, id: LaneId) {
        loop {
            let Some(lane) = self.lanes.get_mut(id) else { return };
            if lane.closing {
                return;
            }
            let Some(destination) = destination(lane) else { return };
            let Some(keys) = &mut lane.keys else { return };
            let rest = &keys.spill[keys.taken..];
            if rest.is_empty() {
                return;
            }
            let count = rest.len().min(destination.length as usize);
            let span = Span { buffer: destination.buffer, start: destination.start, length: count as u32 };
            self.proactor.bytes_mut(span).copy_from_slice(&rest[..count]);
            keys.taken += count;
            let filled = count == destination.length as usize;
            advance(lane, count as u32);
            if filled {
                self.complete(id);
            }
        }
    }

    /// Moves a partial record to the front of the inbound buffer, so that the rest fits after it.
    fn compact_inbound(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let inbound = lane.inbound;
        let Some(keys) = &mut lane.keys else { return };
        let (start, end) = (keys.start, keys.end);
        (keys.start, keys.end) = (CIPHER, CIPHER + end - start);
        if start != CIPHER && start != end {
            let whole = Span { buffer: inbound, start: 0, length: SMALL_BYTES };
            self.proactor.bytes_mut(whole).copy_within(start as usize..end as usize, CIPHER as usize);
        }
    }

    /// Handles a complete header or payload.
    fn complete(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        match lane.reception {
            ReceiveState::Header { .. } => {
                let span = Span { buffer: lane.inbound, start: 0, length: HEADER };
                let Some(bytes) = self.proactor.bytes(span).first_chunk() else { return };
                match FrameHeader::from_bytes(bytes) {
                    Ok(header) => self.header_complete(id, header),
                    Err(error) => {
                        self.stats.add(Counter::ProtocolErrors, 1);
                        self.lose_lane(id, Code::Protocol, &error.to_string());
                    }
                }
            }
            ReceiveState::Small { header, .. } => self.small_complete(id, header),
            ReceiveState::Task { header, buffer, .. } => self.task_complete(id, header, buffer),
            ReceiveState::AwaitingBuffer { .. } | ReceiveState::Decoding => {}
        }
    }

    fn header_complete(&mut self, id: LaneId, header: FrameHeader) {
        self.stats.add(Counter::FramesReceived, 1);
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if !header.kind.is_task() {
            lane.reception = ReceiveState::Small { header, have: 0 };
            if header.length == 0 {
                self.small_complete(id, header);
            }
            return;
        }
        let head = buffer_layout::DATA - buffer_layout::payload_start(header.kind);
        if !(head..=buffer_layout::payload_max(header.kind)).contains(&header.length) {
            self.stats.add(Counter::ProtocolErrors, 1);
            return self.lose_lane(id, Code::Protocol, "the peer sent a task with an invalid length");
        }
        lane.reception = ReceiveState::AwaitingBuffer { header };
        if header.kind == FrameKind::Chunk {
            self.tracer.announced(id);
        }
        self.engine_input(Input::TaskHeader { lane: id, header });
    }

    fn small_complete(&mut self, id: LaneId, header: FrameHeader) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.reception = ReceiveState::Header { have: 0 };
        let peer = lane.peer;
        let span = Span { buffer: lane.inbound, start: HEADER, length: header.length };
        let payload = self.proactor.bytes(span);
        if checksum(payload) != header.payload_crc {
            self.stats.add(Counter::CrcFailures, 1);
            return self.lose_lane(id, Code::Integrity, "a frame's checksum does not match");
        }
        if header.kind == FrameKind::Ack {
            self.tracer.acknowledged(id, payload);
        }
        let (now, passed_on) = (self.clock.nanoseconds(Instant::now()), self.engine.forwarded_bytes());
        self.engine.handle(now, Input::Frame { lane: id, header, payload });
        if header.kind == FrameKind::Dictionary {
            self.handle_dictionary(id, span);
        }
        let passed_on = self.engine.forwarded_bytes() - passed_on;
        // The frame is still delivered, but a peer that sends faster than other workers consume loses the lane.
        if passed_on > 0 && !self.node.queue_frame(peer, passed_on) {
            self.lose_lane(id, Code::Busy, "the peer sends frames faster than the workers can process them");
        }
    }

    fn task_complete(&mut self, id: LaneId, header: FrameHeader, buffer: Large) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.reception = ReceiveState::Header { have: 0 };
        self.tracer.received(id);
        let start = buffer_layout::payload_start(header.kind);
        let payload =
            self.proactor.bytes(Span { buffer: buffer_layout::large(buffer), start, length: header.length });
        let (head, data) = payload.split_at((buffer_layout::DATA - start) as usize);
        self.checksums.invalidate(buffer);
        let mut checksum_of_all = || {
            let length = data.len() as u32;
            let of_data = self.checksums.of(buffer_layout::data(buffer, length), data);
            joined_checksum(checksum(head), of_data, u64::from(length))
        };
        if lane.integrity() == Integrity::Checksum && checksum_of_all() != header.payload_crc {
            self.stats.add(Counter::CrcFailures, 1);
            return self.lose_lane(
                id,
                Code::Integrity,
                "a chunk's checksum does not match; it will be retransmitted",
            );
        }
        if header.kind == FrameKind::Pack {
            return match PackHead::decode(head) {
                Ok(head) => self.pack_complete(id, header, head, buffer),
                Err(error) => self.refuse_task(id, &error.to_string()),
            };
        }
        let head = match ChunkHead::decode(head) {
            Ok(head) => head,
            Err(error) => return self.refuse_task(id, &error.to_string()),
        };
        self.stats.add(Counter::ChunksReceived, 1);
        self.tracer.end_stage(buffer, Stage::Check);
        self.chunk_complete(id, IncomingChunk { header, head, buffer });
    }

    /// Decodes a chunk if necessary and gives it to the engine.
    fn chunk_complete(&mut self, id: LaneId, chunk: IncomingChunk) {
        let IncomingChunk { header, head, .. } = chunk;
        if head.codec != Codec::Block {
            return self.chunk_decoded(id, chunk);
        }
        if head.length > u64::from(CHUNK_BYTES) {
            return self
                .refuse_task(id, &format!("a chunk of {} bytes exceeds the maximum size", head.length));
        }
        let file = self.engine.target_file(id, &header, head.object);
        let is_delta = names_baseline(self.proactor.bytes(chunk.payload()));
        if let (true, Some(file), Some(lane)) = (is_delta, file, self.lanes.get_mut(id)) {
            lane.reception = ReceiveState::Decoding;
            return self.decode_delta(id, file, chunk);
        }
        match self.decode_in_place(
            chunk.buffer,
            chunk.payload().length,
            head.length as u32,
            &SingleBaseline(None, None),
        ) {
            Ok(()) => self.chunk_decoded(id, chunk),
            Err(error) if is_delta => self.delta_failed(id, chunk, &error),
            Err(error) => {
                let path = file.map_or_else(|| "nothing open".to_owned(), |file| self.node.files.path(file));
                self.refuse_task(id, &format!("{path}: the chunk at {}: {error}", head.offset));
            }
        }
    }

    /// Passes a decoded chunk to the engine.
    pub(super) fn chunk_decoded(
        &mut self,
        id: LaneId,
        IncomingChunk { header, head, buffer }: IncomingChunk,
    ) {
        let Some(peer_crc) = self.end_chunk(id) else { return };
        self.tracer.end_stage(buffer, Stage::Decode);
        let FrameHeader { job, flags, sequence, .. } = header;
        self.tracer
            .identify(buffer, ChunkInfo { lane: id, peer_crc, job, flags, sequence, bytes: head.length });
        self.engine_input(Input::Chunk { lane: id, header, head, buffer });
    }

    /// Tells the engine that a delta cannot be decoded.
    pub(super) fn chunk_undecodable(
        &mut self,
        id: LaneId,
        IncomingChunk { header, head, buffer }: IncomingChunk,
        lack: MissingInput,
    ) {
        if self.end_chunk(id).is_some() {
            self.engine_input(Input::DecodeFailed { lane: id, header, head, buffer, lack });
        }
    }

    /// Prepares a lane for its next frame, and returns the checksum of its peer's name.
    fn end_chunk(&mut self, id: LaneId) -> Option<u32> {
        self.deferred.forget_lane(id);
        let lane = self.lanes.get_mut(id)?;
        lane.reception = ReceiveState::Header { have: 0 };
        Some(lane.peer_crc)
    }

    fn pack_complete(&mut self, id: LaneId, header: FrameHeader, head: PackHead, buffer: Large) {
        if head.plain_length > CHUNK_BYTES {
            return self
                .refuse_task(id, &format!("a pack of {} bytes exceeds the maximum size", head.plain_length));
        }
        let coded = header.length - PACK_HEAD_BYTES as u32;
        if head.plain_length != 0
            && let Err(error) =
                self.decode_in_place(buffer, coded, head.plain_length, &self.peer_dictionaries(id))
        {
            return self.refuse_task(id, &format!("pack {}: {error}", head.number));
        }
        self.engine_input(Input::Pack { lane: id, header, head, buffer });
    }

    /// Decodes a block in its buffer. `known` must not read files.
    fn decode_in_place(
        &mut self,
        buffer: Large,
        coded: u32,
        length: u32,
        known: &dyn Resolver,
    ) -> Result<(), DecodeError> {
        self.checksums.invalidate(buffer);
        let block = &mut self.scratch[..coded as usize];
        block.copy_from_slice(self.proactor.bytes(buffer_layout::data(buffer, coded)));
        let plain = self.proactor.bytes_mut(buffer_layout::data(buffer, length));
        self.compressor.decode(block, length, known, plain).map(drop)
    }

    /// Closes the lane for a protocol error. The peer retransmits its unacknowledged tasks.
    pub(super) fn refuse_task(&mut self, id: LaneId, why: &str) {
        self.stats.add(Counter::ProtocolErrors, 1);
        self.lose_lane(id, Code::Protocol, why);
    }

    /// Starts receiving an announced task into the buffer that the engine assigned.
    pub(super) fn receive_into(&mut self, id: LaneId, buffer: Large) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let ReceiveState::AwaitingBuffer { header } = lane.reception else { return };
        self.tracer.received_into(id, buffer);
        lane.reception = ReceiveState::Task { header, buffer, have: 0 };
        self.resume_receiving(id);
    }

    /// Resumes a paused lane. The read timeout restarts, because this side caused the wait.
    pub(super) fn resume_receiving(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.last_received = self.now;
        if lane.keys.is_some() {
            self.open_records(id);
        } else {
            self.receive_more(id);
        }
    }
}

/// Offset of ciphertext in the inbound buffer. The space before it holds decrypted small frames.
pub(super) const CIPHER: u32 = HEADER + dwcp_abi::wire::CONTROL_PAYLOAD_MAX as u32;

fn destination(lane: &Lane) -> Option<Destination> {
    match lane.reception {
        ReceiveState::Header { have } => {
            Some(Destination { buffer: lane.inbound, start: have, length: HEADER - have })
        }
        ReceiveState::Small { header, have } => {
            Some(Destination { buffer: lane.inbound, start: HEADER + have, length: header.length - have })
        }
        ReceiveState::AwaitingBuffer { .. } | ReceiveState::Decoding => None,
        ReceiveState::Task { header, buffer, have } => Some(Destination {
            buffer: buffer_layout::large(buffer),
            start: buffer_layout::payload_start(header.kind) + have,
            length: header.length - have,
        }),
    }
}

fn advance(lane: &mut Lane, count: u32) {
    match &mut lane.reception {
        ReceiveState::Header { have }
        | ReceiveState::Small { have, .. }
        | ReceiveState::Task { have, .. } => *have += count,
        ReceiveState::AwaitingBuffer { .. } | ReceiveState::Decoding => {}
    }
}

/// Decrypts a record into the spill buffer. Returns `None` at the end of the stream, otherwise the bytes delivered,
/// which is 0.
fn open_into_spill(
    keys: &mut Keys,
    record: &mut [u8],
) -> Result<Option<u32>, crate::tls_record::RecordError> {
    keys.spill.resize(Opener::output_length(record.len()), 0);
    keys.taken = 0;
    match keys.opener.open(record, &mut keys.spill)? {
        Opened::Data(count) => {
            keys.spill.truncate(count);
            Ok(Some(0))
        }
        Opened::CloseNotify => Ok(None),
    }
}
