//! Sends on a lane: small frames from the engine's outbox, chunks from the buffer that they were read into, and packs
//! and ciphertext from the staging buffer. A lane has one send in progress at a time; the socket buffer keeps the link
//! busy meanwhile.
use dwcp_abi::codec::Encoded;
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::{
    CHUNK_BYTES, CHUNK_HEAD_BYTES, ChunkHead, Codec as ChunkCodec, ErrorCode, FRAME_HEADER_BYTES, FrameKind,
    PACK_DIGEST_BYTES, PACK_HEAD_BYTES, PackHead, checksum, combine_checksums,
};
use dwcp_engine::{BufferId as Large, Input};
use dwcp_sys::checksum::crc32c;
use dwcp_sys::payload_counters::copy_payload;
use dwcp_sys::proactor::{BufferId, Errno, Span};

use super::lane::{CloseReason, Lane, LaneResult, Sending};
use super::local::LocalLane;
use crate::files::pack_table::Pack;
use crate::tls_record::{RecordError, Sealer, sealed_length};
use crate::tree::{DigestKind, ScatteredPack};
use crate::worker::buffer_layout::{self, DATA, LARGE_BYTES, SMALL_BYTES};
use crate::worker::codec::Codec;
use crate::worker::context::Context;
use crate::worker::frame::{CHUNK_START, FrameMeta, OutgoingChunk, OutgoingPack, PACK_START, PackContents};
use crate::worker::user_data::Token;

impl Lane {
    pub(super) fn send_outbox(&mut self, cx: &mut Context) -> LaneResult {
        let (id, span) = (self.info.id, self.outbound_span());
        let out = cx.proactor.bytes_mut(span);
        let length = match &mut self.keys {
            None => cx.engine.outbox(id, &mut out[..OUTBOX_BYTES]),
            Some(keys) => {
                let plain = &mut cx.scratch[..OUTBOX_BYTES];
                let length = cx.engine.outbox(id, plain);
                keys.sealer.seal(&plain[..length], out)?
            }
        };
        cx.stats.add(Counter::FramesSent, 1);
        self.start_send(cx, Span { length: length as u32, ..span });
        Ok(())
    }

    /// Sends a chunk without data from the outbound buffer, which must not be in use.
    pub(super) fn send_hole(&mut self, cx: &mut Context, chunk: &OutgoingChunk) -> LaneResult {
        let (mut frame, span) = ([0; CHUNK_START], self.outbound_span());
        chunk.meta.write(&mut frame, &chunk.head, checksum);
        let length = seal_or_copy(self.sealer(), &frame, cx.proactor.bytes_mut(span))?;
        self.start_send(cx, Span { length: length as u32, ..span });
        Ok(())
    }

    /// Sends a chunk as the block of this length in the scratch buffer, or else uncompressed from its own buffer.
    pub(super) fn send_chunk(
        &mut self,
        cx: &mut Context,
        staging: &mut BufferId,
        chunk: &OutgoingChunk,
        block_length: Option<usize>,
    ) -> LaneResult {
        if let Some(length) = block_length {
            let head = ChunkHead { codec: ChunkCodec::Block, ..chunk.head };
            return self.send_from_scratch(cx, staging, chunk.meta, &head, CHUNK_START + length);
        }
        let data = chunk.data();
        let start = buffer_layout::frame_start(FrameKind::Chunk);
        let frame = Span { start, length: CHUNK_START as u32 + data.length, ..data };
        let Some(keys) = &mut self.keys else {
            let of_data = cx.checksums.of(data, cx.proactor.bytes(data));
            chunk.meta.write(cx.proactor.bytes_mut(frame), &chunk.head, |payload| {
                combine_checksums(checksum(&payload[..CHUNK_HEAD_BYTES]), of_data, u64::from(data.length))
            });
            self.start_task_send(cx, frame);
            return Ok(());
        };
        chunk.meta.write(cx.proactor.bytes_mut(frame), &chunk.head, |_| 0);
        let out = whole(*staging);
        let (plain, sealed) = cx.proactor.pair(frame, out);
        let length = seal_task(&mut keys.sealer, plain, sealed)?;
        self.send_staged(cx, staging, 0, length)
    }

    pub(super) fn send_pack(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        staging: &mut BufferId,
        pack: &OutgoingPack,
    ) -> LaneResult {
        let Some(Pack { bytes, content_bytes, is_sent: is_retransmission }) = cx.node.packs.to_send(pack.id)
        else {
            return Err(CloseReason::new(ErrorCode::Io, "a pack was dropped before it was acknowledged"));
        };
        cx.stats.add(Counter::PlainBytesSent, content_bytes);
        if self.hand_over_pack(cx, pack, &bytes) {
            return Ok(());
        }
        let length = PACK_START + bytes.length();
        let start = buffer_layout::frame_start(FrameKind::Pack);
        let span = Span { buffer: *staging, start, length: length as u32 };
        let gathered = Span { start: DATA, length: bytes.length() as u32, ..span };
        let mut block_length = None;
        // A codec needs its input in one piece, and a socket is written from one of the worker's buffers.
        if codec.compresses(self.info.peer) || !self.is_encrypted() {
            bytes.gather(cx.proactor.bytes_mut(gathered));
            let contents = PackContents { bytes: gathered, is_retransmission };
            block_length = codec.compress_pack(cx, &self.info, pack.meta.job, contents);
        }
        codec.policy_mut().record_chunk(self.info.peer, block_length.unwrap_or(length), cx.now);
        if let Some(length) = block_length {
            let head = PackHead { plain_length: gathered.length, ..pack.head };
            return self.send_from_scratch(cx, staging, pack.meta, &head, PACK_START + length);
        }
        if let Some(sealer) = self.sealer() {
            let frame = &mut cx.scratch[..length];
            pack.meta.write(frame, &pack.head, |_| 0);
            let length = seal_pack(sealer, &bytes, frame, cx.proactor.bytes_mut(whole(*staging)))?;
            return self.send_staged(cx, staging, 0, length);
        }
        let frame = cx.proactor.bytes_mut(span);
        // Recompute the checksum of a retransmitted pack. If it was corrupted in memory, its digest then reveals that.
        let of_entries = if is_retransmission { None } else { DigestKind::checksum_in(bytes.digest()) };
        pack.meta.write(frame, &pack.head, |payload| {
            let Some(of_entries) = of_entries else { return crc32c(payload) };
            let (front, entries) = payload.split_at(PACK_HEAD_BYTES + PACK_DIGEST_BYTES);
            combine_checksums(checksum(front), of_entries, entries.len() as u64)
        });
        self.send_staged(cx, staging, start, length)
    }

    /// Handles the completion of `sending`. The engine is notified only of its own lanes that are not closing.
    pub(super) fn on_sent(
        &mut self,
        cx: &mut Context,
        sending: &Sending,
        result: Result<u32, Errno>,
    ) -> LaneResult {
        let given_bytes = self.local.as_mut().map_or(0, LocalLane::take_given_bytes);
        let bytes = match result {
            Ok(count) if count == sending.bytes => u64::from(count + given_bytes),
            Ok(_) => {
                return Err(CloseReason::new(ErrorCode::Io, "the connection accepted only part of a frame"));
            }
            Err(errno @ (Errno::ECONNRESET | Errno::EPIPE)) => {
                return Err(CloseReason::by_peer(ErrorCode::Io, format!("sending failed: {errno}")));
            }
            Err(errno) => return Err(CloseReason::new(ErrorCode::Io, format!("sending failed: {errno}"))),
        };
        let lane = self.info.id;
        cx.stats.add(Counter::BytesSent, bytes);
        if self.socket.is_rdma() {
            cx.stats.add(Counter::RdmaBytesSent, bytes);
            self.socket.count_rdma_sent(bytes);
        }
        cx.stats.observe_send_latency_ns(cx.now.saturating_duration_since(sending.since).as_nanos() as u64);
        cx.tracer.sent(lane);
        if !self.is_closing && self.pieces.is_none() {
            if self.keys.as_ref().is_some_and(|keys| keys.need_retirement()) {
                cx.input(Input::RetireLane { lane });
            }
            cx.input(Input::Sent { lane, bytes });
        }
        Ok(())
    }

    /// Sends a frame of `length` bytes whose data is already in the scratch buffer.
    fn send_from_scratch<'a>(
        &mut self,
        cx: &mut Context,
        staging: &mut BufferId,
        meta: FrameMeta,
        head: &impl Encoded<'a>,
        length: usize,
    ) -> LaneResult {
        let out = whole(*staging);
        let frame = &mut cx.scratch[..length];
        meta.write(frame, head, |payload| if self.is_encrypted() { 0 } else { crc32c(payload) });
        let out = cx.proactor.bytes_mut(out);
        let length = match self.sealer() {
            Some(sealer) => seal_task(sealer, frame, out)?,
            None => {
                copy_payload(&mut out[..length], frame);
                length
            }
        };
        self.send_staged(cx, staging, 0, length)
    }

    fn sealer(&mut self) -> Option<&mut Sealer> {
        self.keys.as_mut().map(|keys| &mut keys.sealer)
    }

    /// Sends a range of the staging buffer. That buffer now belongs to the task, and the task's own
    /// buffer, whose content is no longer needed, becomes the staging buffer.
    fn send_staged(
        &mut self,
        cx: &mut Context,
        staging: &mut BufferId,
        start: u32,
        length: usize,
    ) -> LaneResult {
        let span = Span { buffer: *staging, start, length: length as u32 };
        let Some(freed) = cx.engine.exchange_buffer(self.info.id, Large(staging.0)) else {
            return Err(CloseReason::new(ErrorCode::Io, "a task was withdrawn while it was being encoded"));
        };
        *staging = buffer_layout::large(freed);
        self.start_task_send(cx, span);
        Ok(())
    }

    pub(super) fn start_send(&mut self, cx: &mut Context, span: Span) {
        self.record_send(cx, span);
        cx.proactor.send_all(self.socket.handle(), span, Token::Send(self.info.id).pack());
    }

    /// Sends from a task's buffer. A retransmission fills the buffer again, so its contents are not needed afterwards.
    fn start_task_send(&mut self, cx: &mut Context, span: Span) {
        if self.hand_over(cx, span) {
            return;
        }
        self.record_send(cx, span);
        cx.proactor.send_discarding(self.socket.handle(), span, Token::Send(self.info.id).pack());
    }

    fn record_send(&mut self, cx: &mut Context, span: Span) {
        self.sending = Some(Sending { bytes: span.length, since: cx.now, last_progress: cx.now });
        self.last_used = cx.now;
        cx.tracer.start_send(self.info.id);
    }

    pub(super) const fn outbound_span(&self) -> Span {
        Span { buffer: self.outbound, start: 0, length: SMALL_BYTES }
    }
}

/// Seals a task's frame header as a separate record. The receiver chooses the task's buffer after reading the header,
/// so it would have to copy any payload in the same record.
fn seal_task(sealer: &mut Sealer, frame: &[u8], out: &mut [u8]) -> Result<usize, RecordError> {
    let (header, payload) = frame.split_at(FRAME_HEADER_BYTES);
    let header_length = sealer.seal(header, out)?;
    Ok(header_length + sealer.seal(payload, &mut out[header_length..])?)
}

/// Writes frames to `out` as they go on the wire, and returns that length.
pub(super) fn seal_or_copy(
    sealer: Option<&mut Sealer>,
    frames: &[u8],
    out: &mut [u8],
) -> Result<usize, RecordError> {
    let Some(sealer) = sealer else {
        out[..frames.len()].copy_from_slice(frames);
        return Ok(frames.len());
    };
    sealer.seal(frames, out)
}

/// Seals a pack from the buffers that its files were read into, and returns the length in `out`. `scratch` starts with the
/// headers of the frame, and has the frame's length.
fn seal_pack(
    sealer: &mut Sealer,
    pack: &ScatteredPack,
    scratch: &mut [u8],
    out: &mut [u8],
) -> Result<usize, RecordError> {
    let (header, scratch) = scratch.split_at_mut(FRAME_HEADER_BYTES);
    let mut collected = PACK_HEAD_BYTES + PACK_DIGEST_BYTES;
    scratch[PACK_HEAD_BYTES..collected].copy_from_slice(pack.digest());
    let mut length = 0;
    let mut seal = |plain: &[u8]| -> Result<(), RecordError> {
        if !plain.is_empty() {
            length += sealer.seal(plain, &mut out[length..])?;
        }
        Ok(())
    };
    // The receiver needs the header to choose the buffer into which it decrypts the next record.
    seal(header)?;
    let copy = if pack.has_content() { copy_payload } else { <[u8]>::copy_from_slice };
    for part in pack.parts() {
        if part.len() < SEALED_PART_BYTES_MIN {
            copy(&mut scratch[collected..][..part.len()], part);
            collected += part.len();
        } else {
            seal(&scratch[..collected])?;
            collected = 0;
            seal(part)?;
        }
    }
    seal(&scratch[..collected])?;
    Ok(length)
}

const fn whole(buffer: BufferId) -> Span {
    Span { buffer, start: 0, length: LARGE_BYTES }
}

/// Limit on the plaintext of small frames per send, so that it fits the outbound buffer when sealed.
const OUTBOX_BYTES: usize = 32 * 1024;
/// Shorter parts of a pack share a record, because a record of their own would cost more than their copy.
const SEALED_PART_BYTES_MIN: usize = 8 * 1024;
/// The header has a record, and each longer part ends two records early: its last one, and the one before it.
const SHORT_RECORDS_MAX: usize = 1 + 2 * CHUNK_BYTES as usize / SEALED_PART_BYTES_MIN;

const _: () = assert!(
    sealed_length(PACK_START + CHUNK_BYTES as usize) + SHORT_RECORDS_MAX * sealed_length(0)
        <= LARGE_BYTES as usize
);
const _: () = assert!(sealed_length(OUTBOX_BYTES) <= SMALL_BYTES as usize);
const _: () =
    assert!(sealed_length(0) + sealed_length(CHUNK_START + CHUNK_BYTES as usize) <= LARGE_BYTES as usize);
const _: () = assert!(DATA as usize >= CHUNK_START);
