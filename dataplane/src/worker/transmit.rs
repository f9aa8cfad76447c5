//! Sends on a lane: small frames from the engine's outbox, chunks from the buffer that they were read into, and packs
//! and ciphertext from staging buffers. A lane has one send in progress at a time; the socket buffer keeps the link
//! busy meanwhile.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::shm::{Algorithm, AlgorithmStats, WorkerCounter as Counter};
use dwcp_abi::wire::{
    CHUNK_HEAD_BYTES, ChunkHead, Code, Codec, FRAME_HEADER_BYTES, FrameHeader, FrameKind, PACK_DIGEST_BYTES,
    PACK_HEAD_BYTES, PackHead, checksum, joined_checksum,
};
use dwcp_engine::{BufferId as Large, FileId, Input, LaneId, PackId};
use dwcp_hde::PathEstimate;
use dwcp_sys::checksum::crc32c;
use dwcp_sys::proactor::{BufferId, Errno, Span};

use super::Worker;
use super::buffer_layout::{self, DATA, LARGE_BYTES, SMALL_BYTES};
use super::compression::Compressed;
use super::lane_state::{Integrity, Sending};
use super::latency_trace::ChunkInfo;
use super::user_data::Token;
use crate::tls_record::sealed_length;
use crate::tree::DigestKind;

/// Where a chunk's data starts in its frame.
pub(super) const HEAD_BYTES: usize = FRAME_HEADER_BYTES + CHUNK_HEAD_BYTES;
/// Where a pack's entries start in its frame.
pub(super) const PACK_START: usize = FRAME_HEADER_BYTES + PACK_HEAD_BYTES;
/// The object number under which the compressibility of a job's packs is tracked.
const ALL_PACKS: u64 = u64::MAX;
/// Limit on the plaintext of small frames per send, so that it fits the outbound buffer when sealed.
const OUTBOX_BYTES: usize = 32 * 1024;

/// Sends up to this size are acknowledgements and replies, not data.
const REPLY_BYTES_MAX: u32 = 4096;

/// A chunk in its buffer that a lane is to send next.
#[derive(Clone, Copy)]
pub(super) struct OutgoingChunk {
    /// Job, flags and sequence number.
    about: (u64, u8, u64),
    pub(super) head: ChunkHead,
    pub(super) buffer: Large,
}

impl Worker {
    /// Sends the small frames that wait for a lane.
    pub(super) fn send_outbox(&mut self, id: LaneId) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if lane.closing || lane.sending.is_some() {
            return;
        }
        let span = Span { buffer: lane.outbound, start: 0, length: SMALL_BYTES };
        let out = self.proactor.bytes_mut(span);
        let length = match &mut lane.keys {
            None => self.engine.outbox(id, &mut out[..OUTBOX_BYTES]),
            Some(keys) => {
                let plain = &mut self.scratch[..OUTBOX_BYTES];
                let length = self.engine.outbox(id, plain);
                match keys.sealer.seal(&plain[..length], out) {
                    Ok(length) => length,
                    Err(error) => return self.lose_lane(id, Code::Protocol, &error.to_string()),
                }
            }
        };
        let span = Span { buffer: lane.outbound, start: 0, length: length as u32 };
        self.stats.add(Counter::FramesSent, 1);
        self.start_send(id, span, None);
    }

    /// Counts a task that is about to be sent. Returns false if the lane is closing.
    fn begin_task(&mut self, id: LaneId) -> bool {
        if self.lanes.get(id).is_none_or(|lane| lane.closing) {
            return false;
        }
        self.lane_woke(id);
        self.stats.add(Counter::FramesSent, 1);
        self.stats.add(Counter::ChunksSent, 1);
        true
    }

    pub(super) fn send_chunk(
        &mut self,
        id: LaneId,
        about: (u64, u8, u64),
        (buffer, file): (Large, FileId),
        head: ChunkHead,
    ) {
        if !self.begin_task(id) {
            return;
        }
        if head.codec == Codec::Hole {
            return self.send_hole(id, about, head);
        }
        if let Some(lane) = self.lanes.get(id) {
            let ((job, flags, sequence), peer_crc) = (about, lane.peer_crc);
            let about = ChunkInfo { lane: id, peer_crc, job, flags, sequence, bytes: head.length };
            self.tracer.start_encode(buffer, about);
        }
        let chunk = OutgoingChunk { about, head, buffer };
        if self.has_baseline(file) {
            self.encode_delta(id, file, chunk);
        } else {
            self.send_data(id, chunk, None, Duration::ZERO);
        }
    }

    /// Sends a chunk as the `delta` in the scratch buffer, or else compressed or raw. `took` is the time spent on the
    /// delta.
    pub(super) fn send_data(
        &mut self,
        id: LaneId,
        chunk: OutgoingChunk,
        delta: Option<dwcp_hde::Encoded>,
        took: Duration,
    ) {
        let OutgoingChunk { about, head, buffer } = chunk;
        let length = head.length as u32;
        if let Some(coded) = self.compress_chunk(id, &chunk, delta, took) {
            let head = ChunkHead { codec: Codec::Block, ..head };
            return self.send_compressed(id, (FrameKind::Chunk, about), &head, HEAD_BYTES + coded);
        }
        let start = buffer_layout::frame_start(FrameKind::Chunk);
        let span = Span { buffer: buffer_layout::large(buffer), start, length: (HEAD_BYTES as u32) + length };
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let of_data = match lane.integrity() {
            Integrity::Checksum => {
                let data = buffer_layout::data(buffer, length);
                Some(self.checksums.of(data, self.proactor.bytes(data)))
            }
            Integrity::Tags => None,
        };
        write_head(self.proactor.bytes_mut(span), FrameKind::Chunk, about, &head, |payload| {
            let of_head = || checksum(&payload[..CHUNK_HEAD_BYTES]);
            of_data.map_or(0, |of_data| joined_checksum(of_head(), of_data, u64::from(length)))
        });
        let Some(keys) = &mut lane.keys else {
            return self.start_send(id, span, None);
        };
        let Some(staging) = self.staging.pop() else { return };
        let out = Span { buffer: staging, start: 0, length: LARGE_BYTES };
        let (plain, out) = self.proactor.pair(span, out);
        match keys.sealer.seal(plain, out) {
            Ok(sealed) => {
                let span = Span { buffer: staging, start: 0, length: sealed as u32 };
                self.start_send(id, span, Some(staging));
            }
            Err(error) => {
                self.staging.push(staging);
                self.lose_lane(id, Code::Protocol, &error.to_string());
            }
        }
    }

    /// The length of a chunk's block in the scratch: its delta, else its compressed form; none if neither is worthwhile.
    fn compress_chunk(
        &mut self,
        lane: LaneId,
        chunk: &OutgoingChunk,
        delta: Option<dwcp_hde::Encoded>,
        took: Duration,
    ) -> Option<usize> {
        let (path, since, head) = (self.path_estimate(lane), Instant::now(), chunk.head);
        let coded = match delta {
            Some(encoded) => Compressed::of(encoded),
            None if self.compressor.is_enabled(path) => {
                let plain = self.proactor.bytes(buffer_layout::data(chunk.buffer, head.length as u32));
                self.compressor.encode(
                    path,
                    (chunk.about.0, head.object),
                    plain,
                    &mut self.scratch[HEAD_BYTES..],
                )
            }
            None => return None,
        };
        self.count_compressed(head.length, coded, took + since.elapsed())
    }

    /// Compresses a pack into the scratch buffer, after space for its headers. Returns `None` if that is not
    /// worthwhile.
    fn compress_pack(
        &mut self,
        lane: LaneId,
        job: u64,
        pack: &Arc<Vec<u8>>,
        was_sent: bool,
    ) -> Option<usize> {
        let path = self.path_estimate(lane);
        if !self.compressor.is_enabled(path) {
            return None;
        }
        let since = Instant::now();
        let coded = self.compressor.encode(path, (job, ALL_PACKS), pack, &mut self.scratch[PACK_START..]);
        let coded = self.use_dictionary(lane, (pack, was_sent), coded);
        self.count_compressed(pack.len() as u64, coded, since.elapsed())
    }

    /// Counts a chunk or pack that compression has worked on, and returns the length of its block if it has one.
    fn count_compressed(&mut self, plain: u64, coded: Option<Compressed>, took: Duration) -> Option<usize> {
        let (algorithm, bytes_out) =
            coded.map_or((Algorithm::Raw, plain), |coded| (coded.algorithm, coded.length as u64));
        let ns = took.as_nanos() as u64;
        self.stats.compressed(algorithm, AlgorithmStats { blocks: 1, bytes_in: plain, bytes_out, ns });
        coded.map(|coded| coded.length)
    }

    pub(super) fn path_estimate(&self, lane: LaneId) -> PathEstimate {
        let peer = self.lanes.get(lane).map(|lane| lane.peer);
        peer.and_then(|peer| self.path_estimates.get(&peer)).copied().unwrap_or_default()
    }

    /// Sends a frame whose compressed payload is in the scratch buffer.
    fn send_compressed<'a>(
        &mut self,
        id: LaneId,
        (kind, about): (FrameKind, (u64, u8, u64)),
        head: &impl Encoded<'a>,
        length: usize,
    ) {
        let Some(staging) = self.staging.pop() else { return };
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let frame = &mut self.scratch[..length];
        let integrity = lane.integrity();
        write_head(frame, kind, about, head, |payload| match integrity {
            Integrity::Checksum => crc32c(payload),
            Integrity::Tags => 0,
        });
        let out = self.proactor.bytes_mut(Span { buffer: staging, start: 0, length: LARGE_BYTES });
        let length = match &mut lane.keys {
            None => {
                out[..frame.len()].copy_from_slice(frame);
                Ok(frame.len())
            }
            Some(keys) => keys.sealer.seal(frame, out),
        };
        match length {
            Ok(length) => {
                self.start_send(id, Span { buffer: staging, start: 0, length: length as u32 }, Some(staging))
            }
            Err(error) => {
                self.staging.push(staging);
                self.lose_lane(id, Code::Protocol, &error.to_string());
            }
        }
    }

    fn send_hole(&mut self, id: LaneId, about: (u64, u8, u64), head: ChunkHead) {
        let mut frame = [0; HEAD_BYTES];
        write_head(&mut frame, FrameKind::Chunk, about, &head, checksum);
        self.send_small(id, &frame);
    }

    /// Sends a few bytes from the outbound buffer, which must not be in use.
    fn send_small(&mut self, id: LaneId, plain: &[u8]) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let whole = Span { buffer: lane.outbound, start: 0, length: SMALL_BYTES };
        let out = self.proactor.bytes_mut(whole);
        let length = match &mut lane.keys {
            None => {
                out[..plain.len()].copy_from_slice(plain);
                Ok(plain.len())
            }
            Some(keys) => keys.sealer.seal(plain, out),
        };
        match length {
            Ok(length) => self.start_send(id, Span { length: length as u32, ..whole }, None),
            Err(error) => self.lose_lane(id, Code::Protocol, &error.to_string()),
        }
    }

    pub(super) fn send_pack(&mut self, id: LaneId, about: (u64, u8, u64), pack: PackId, head: PackHead) {
        if !self.begin_task(id) {
            return;
        }
        let Some((bytes, was_sent)) = self.node.packs.to_send(pack) else {
            return self.lose_lane(id, Code::Io, "a pack was dropped before it was acknowledged");
        };
        if let Some(coded) = self.compress_pack(id, about.0, &bytes, was_sent) {
            let head = PackHead { plain_length: bytes.len() as u32, ..head };
            return self.send_compressed(id, (FrameKind::Pack, about), &head, PACK_START + coded);
        }
        let Some(staging) = self.staging.pop() else { return };
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let length = PACK_START + bytes.len();
        let sent = match &mut lane.keys {
            None => {
                let span = Span { buffer: staging, start: 0, length: length as u32 };
                let frame = self.proactor.bytes_mut(span);
                frame[PACK_START..].copy_from_slice(&bytes);
                // Recompute the checksum of a retransmitted pack. If it was corrupted in memory, its digest then
                // reveals that.
                let of_entries = if was_sent { None } else { DigestKind::checksum_in(&bytes) };
                write_head(frame, FrameKind::Pack, about, &head, |payload| {
                    let Some(of_entries) = of_entries else { return crc32c(payload) };
                    let (front, entries) = payload.split_at(PACK_HEAD_BYTES + PACK_DIGEST_BYTES);
                    joined_checksum(checksum(front), of_entries, entries.len() as u64)
                });
                Ok(length)
            }
            Some(keys) => {
                let frame = &mut self.scratch[..length];
                frame[PACK_START..].copy_from_slice(&bytes);
                write_head(frame, FrameKind::Pack, about, &head, |_| 0);
                let span = Span { buffer: staging, start: 0, length: LARGE_BYTES };
                keys.sealer.seal(frame, self.proactor.bytes_mut(span))
            }
        };
        match sent {
            Ok(length) => {
                let span = Span { buffer: staging, start: 0, length: length as u32 };
                self.start_send(id, span, Some(staging));
            }
            Err(error) => {
                self.staging.push(staging);
                self.lose_lane(id, Code::Protocol, &error.to_string());
            }
        }
    }

    fn start_send(&mut self, id: LaneId, span: Span, staging: Option<BufferId>) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.sending =
            Some(Sending { bytes: span.length, staging, since: self.now, last_progress: self.now });
        lane.last_used = self.now;
        self.tracer.start_send(id);
        self.proactor.send_all(lane.socket, span, Token::Send(id).pack());
    }

    pub(super) fn sent(&mut self, id: LaneId, result: Result<u32, Errno>) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let Some(sending) = lane.sending.take() else { return };
        if let Some(staging) = sending.staging {
            self.staging.push(staging);
        }
        let (lane_closing, rdma, peer) = (lane.closing, lane.rdma, lane.peer);
        let retire = lane
            .keys
            .as_ref()
            .is_some_and(|keys| keys.sealer.needs_retirement() || keys.opener.needs_retirement());
        let latency_ns = self.now.saturating_duration_since(sending.since).as_nanos() as u64;
        match result {
            Ok(count) if count == sending.bytes => {
                self.stats.add(Counter::BytesSent, u64::from(count));
                if rdma {
                    self.stats.add(Counter::RdmaBytesSent, u64::from(count));
                }
                self.stats.observe_send_latency_ns(latency_ns);
                self.tracer.sent(id);
                if lane_closing {
                    self.finish_closing(id);
                } else {
                    if retire {
                        self.engine_input(Input::RetireLane { lane: id });
                    }
                    self.engine_input(Input::Sent { lane: id, bytes: u64::from(count) });
                    if count > REPLY_BYTES_MAX {
                        self.lane_drained(peer);
                    }
                }
            }
            Ok(_) => self.lose_lane(id, Code::Io, "the connection accepted only part of a frame"),
            Err(errno @ (Errno::ECONNRESET | Errno::EPIPE)) => {
                self.peer_closed(id, Code::Io, &format!("sending failed: {errno}"));
            }
            Err(errno) => self.lose_lane(id, Code::Io, &format!("sending failed: {errno}")),
        }
    }
}

/// Writes the headers in front of the data that is already in `frame`.
fn write_head<'a>(
    frame: &mut [u8],
    kind: FrameKind,
    (job, flags, sequence): (u64, u8, u64),
    head: &impl Encoded<'a>,
    payload_crc: impl FnOnce(&[u8]) -> u32,
) {
    let (header, payload) = frame.split_at_mut(FRAME_HEADER_BYTES);
    let encoded = head.encode(payload);
    debug_assert!(encoded.is_ok(), "the head fits its reserved space");
    let (length, payload_crc) = (payload.len() as u32, payload_crc(payload));
    header.copy_from_slice(&FrameHeader { kind, flags, length, job, sequence, payload_crc }.to_bytes());
}

const _: () = assert!(sealed_length(OUTBOX_BYTES) <= SMALL_BYTES as usize);
const _: () =
    assert!(sealed_length(HEAD_BYTES + dwcp_abi::wire::CHUNK_BYTES as usize) <= LARGE_BYTES as usize);
const _: () = assert!(DATA as usize >= HEAD_BYTES);
