//! A worker's lanes, from the connector's handover to the last completion.
//!
//! [`LaneIo`] opens and closes lanes and routes events to them. A [`Lane`] sends (`transmit`) and receives (`receive`)
//! frames; if it cannot continue, it returns a [`CloseReason`] and `LaneIo` closes it. The [`Pacer`] sets the rates.
//! A lane carries either the tasks of jobs or the `pieces` of orders.
mod attached;
mod decryption;
mod enforcement;
mod lane;
mod lifecycle;
mod local;
mod measurement;
mod pacing;
mod paths;
mod pieces;
mod receive;
mod socket;
mod transmit;

use std::time::Instant;

use dwcp_abi::shm::{WorkerCounter as Counter, WorkerStats};
use dwcp_abi::wire::{Codec as ChunkCodec, ErrorCode};
use dwcp_engine::paths::Backoff;
use dwcp_engine::{BufferId as Large, FileId, LaneId};
use dwcp_sys::proactor::{BufferId, Errno};

pub use socket::UNSENT_BYTES;

use super::codec::{Codec, CodecPolicy, Decode, DecodedChunk, Encode, EncodedChunk};
use super::context::Context;
use super::frame::{OutgoingChunk, OutgoingPack};
use lane::{CloseReason, Lane, LaneResult, LaneTable};
use pacing::Pacer;
use pieces::SendQueue;

/// A worker's lanes and their buffers.
pub(super) struct LaneIo {
    lanes: LaneTable,
    lanes_max: usize,
    free_ids: Vec<LaneId>,
    free_small: Vec<BufferId>,
    /// The large buffer into which the next pack, block or ciphertext is written.
    staging: BufferId,
    /// This worker belongs to a local copy.
    has_local_lanes: bool,
    pacer: Pacer,
    piece_sends: SendQueue,
    /// Spaces the warnings about the lane limit.
    limit_warnings: Backoff,
}

impl LaneIo {
    /// Each lane needs two of the proactor's small buffers.
    pub(super) fn new(cx: &Context, lanes_max: u16, staging: BufferId) -> Self {
        Self {
            lanes: LaneTable::default(),
            lanes_max: lanes_max.into(),
            free_ids: (0..u32::from(lanes_max)).rev().map(LaneId).collect(),
            free_small: cx.proactor.small().collect(),
            staging,
            has_local_lanes: false,
            pacer: Pacer::new(cx.now),
            piece_sends: SendQueue::default(),
            limit_warnings: Backoff::default(),
        }
    }

    /// The number of lanes, including those that are closing.
    pub(super) const fn count(&self) -> usize {
        self.lanes_max - self.free_ids.len()
    }

    /// Sends the small frames that wait for a lane.
    pub(super) fn send_outbox(&mut self, cx: &mut Context, codec: &mut Codec, id: LaneId) {
        let Some(lane) = self.lanes.get_open(id).filter(|lane| lane.sending.is_none()) else { return };
        let result = lane.send_outbox(cx);
        self.close_on_error(cx, codec, id, result);
    }

    pub(super) fn send_chunk(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        id: LaneId,
        file: FileId,
        chunk: OutgoingChunk,
    ) {
        cx.stats.add(Counter::PlainBytesSent, chunk.head.length);
        let Some(lane) = self.lanes.get_open(id) else { return };
        self.pacer.on_task(lane, cx.now);
        count_task(&mut cx.stats);
        let result = if chunk.head.codec == ChunkCodec::Hole {
            lane.send_hole(cx, &chunk)
        } else {
            cx.tracer.start_encode(chunk.buffer, lane.chunk_info(chunk.meta, chunk.head.length));
            if codec.queue_delta(cx, &lane.info, file, &chunk) {
                return self.advance_encoding(cx, codec);
            }
            let block_length = codec.compress_chunk(cx, lane.info.peer, &chunk);
            lane.send_chunk(cx, &mut self.staging, &chunk, block_length)
        };
        self.close_on_error(cx, codec, id, result);
    }

    pub(super) fn send_pack(&mut self, cx: &mut Context, codec: &mut Codec, id: LaneId, pack: OutgoingPack) {
        let Some(lane) = self.lanes.get_open(id) else { return };
        self.pacer.on_task(lane, cx.now);
        count_task(&mut cx.stats);
        let result = lane.send_pack(cx, codec, &mut self.staging, &pack);
        self.close_on_error(cx, codec, id, result);
    }

    pub(super) fn on_sent(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        id: LaneId,
        result: Result<u32, Errno>,
    ) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let Some(sending) = lane.sending.take() else { return };
        let path = lane.path();
        lane.socket.count_traffic(result.unwrap_or(0), 0);
        match lane.on_sent(cx, &sending, result) {
            Err(reason) => self.close(cx, codec, id, reason),
            Ok(()) if lane.is_closing => self.release_if_idle(cx, id),
            Ok(()) if lane.pieces.is_some() => self.on_pieces_sent(cx, id),
            Ok(()) if sending.bytes > REPLY_BYTES_MAX && !cx.engine.has_more_for(path.peer) => {
                self.pacer.on_last_task_sent(&self.lanes, path, cx.now);
            }
            Ok(()) => {}
        }
    }

    pub(super) fn on_delta_encoded(&mut self, cx: &mut Context, codec: &mut Codec, encode: Encode) {
        if let Some(encoded) = codec.finish_encoding(cx, encode) {
            self.send_encoded(cx, codec, &encoded);
        }
        self.advance_encoding(cx, codec);
    }

    /// Sends the chunks that wait for an overdue delta encoding without their deltas.
    pub(super) fn check_encoding_timeout(&mut self, cx: &mut Context, codec: &mut Codec) {
        if codec.abandon_overdue_encoding(cx.now) {
            self.advance_encoding(cx, codec);
        }
    }

    fn advance_encoding(&mut self, cx: &mut Context, codec: &mut Codec) {
        while let Some(encoded) = codec.advance_encoding(cx) {
            self.send_encoded(cx, codec, &encoded);
        }
    }

    fn send_encoded(&mut self, cx: &mut Context, codec: &mut Codec, encoded: &EncodedChunk) {
        let Some(lane) = self.lanes.get_mut(encoded.lane) else { return };
        let result = lane.send_chunk(cx, &mut self.staging, &encoded.chunk, encoded.block_length);
        self.close_on_error(cx, codec, encoded.lane, result);
    }

    /// Starts receiving an announced task into the buffer that the engine assigned.
    pub(super) fn receive_into(&mut self, cx: &mut Context, codec: &mut Codec, id: LaneId, buffer: Large) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let result = lane.receive_into(cx, codec, buffer);
        self.close_on_error(cx, codec, id, result);
    }

    pub(super) fn on_received(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        id: LaneId,
        result: Result<u32, Errno>,
    ) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        lane.is_receiving = false;
        lane.socket.count_traffic(0, result.unwrap_or(0));
        if lane.is_closing {
            return self.release_if_idle(cx, id);
        }
        let result = lane.on_received(cx, codec, result);
        self.close_on_error(cx, codec, id, result);
    }

    pub(super) fn on_delta_decoded(&mut self, cx: &mut Context, codec: &mut Codec, decode: Decode) {
        if let Some(decoded) = codec.finish_decoding(cx, decode) {
            self.deliver_decoded(cx, codec, &decoded);
        }
    }

    /// Starts the next delta decoding and defers the chunks of stalled files. It runs once per iteration, because it
    /// resumes lanes, which may queue further chunks. Returns whether the engine may have new outputs.
    pub(super) fn advance_decoding(&mut self, cx: &mut Context, codec: &mut Codec) -> bool {
        let mut has_deferred = false;
        while let Some(decoded) = codec.advance_decoding(cx) {
            self.deliver_decoded(cx, codec, &decoded);
            has_deferred = true;
        }
        has_deferred
    }

    fn deliver_decoded(&mut self, cx: &mut Context, codec: &mut Codec, decoded: &DecodedChunk) {
        let Some(lane) = self.lanes.get_mut(decoded.lane) else { return };
        lane.deliver_chunk(cx, &decoded.chunk, decoded.result);
        let result = lane.resume_receiving(cx, codec);
        self.close_on_error(cx, codec, decoded.lane, result);
    }

    /// Closes a lane at the engine's request.
    pub(super) fn close_for_engine(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        id: LaneId,
        code: ErrorCode,
        text: &'static str,
    ) {
        if code == ErrorCode::Protocol {
            cx.stats.add(Counter::ProtocolErrors, 1);
        }
        self.close(cx, codec, id, CloseReason::new(code, text));
    }

    fn close_on_error(&mut self, cx: &mut Context, codec: &mut Codec, id: LaneId, result: LaneResult) {
        if let Err(reason) = result {
            self.close(cx, codec, id, reason);
        }
    }

    /// When [`Self::pace`] is due.
    pub(super) const fn next_pacing(&self) -> Instant {
        self.pacer.next()
    }

    /// When [`Self::pace`] or [`Self::send_pieces`] is due.
    pub(super) fn next_timer(&self) -> Instant {
        self.piece_sends.due().map_or(self.pacer.next(), |due| due.min(self.pacer.next()))
    }

    /// Measures all lanes, sets their rates, and gives `policy` the new path estimates.
    pub(super) fn pace(&mut self, cx: &mut Context, policy: &mut CodecPolicy) {
        self.pacer.pace(cx, &mut self.lanes, policy);
        self.piece_sends.retry(cx.now);
    }

    pub(super) fn update_gauges(&self, stats: &mut WorkerStats) {
        stats.set(Counter::Lanes, self.lanes.open().count() as u64);
        let is_rdma = |lane: &&Lane| lane.socket.is_rdma();
        stats.set(Counter::RdmaLanes, self.lanes.open().filter(is_rdma).count() as u64);
    }
}

fn count_task(stats: &mut WorkerStats) {
    stats.add(Counter::FramesSent, 1);
    stats.add(Counter::ChunksSent, 1);
}

/// Sends up to this size are acknowledgements and replies, not data.
const REPLY_BYTES_MAX: u32 = 4096;
