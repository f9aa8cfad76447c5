//! Compresses and decodes the chunks and packs of a worker's lanes. [`CodecPolicy`] decides which methods are allowed, and
//! [`Selection`] picks the codec of each block.
//!
//! Compression runs on the worker. Deltas read baselines, so they run on I/O threads, and their results return to the
//! lanes later. An encoded block is left in the scratch buffer, after space for its frame's headers.
mod deferred_chunks;
mod delta_decoding;
mod delta_encoding;
mod delta_queue;
mod dictionaries;
mod pieces;
mod policy;
mod selection;

use std::time::{Duration, Instant};

use dwcp_abi::ipc::Transport;
use dwcp_abi::shm::{Algorithm, AlgorithmStats};
use dwcp_abi::wire::{BLOCK_HEADER_BYTES, BlockCodec, BlockHeader, BlockReference, CHUNK_BYTES};
use dwcp_compression::{DecodeError, Decoder, EmptyResolver, Encoded, Encoder, Limits, Resolver};
use dwcp_engine::{BufferId, FileId, Input, JobKey, LaneId, MissingInput, PeerId, UnchangedPages};
use dwcp_sys::payload_counters::copy_payload;

pub(super) use delta_decoding::{Decode, DecodedChunk};
pub(super) use delta_encoding::Encode;
pub(super) use dictionaries::receive_dictionary;
pub(super) use policy::CodecPolicy;

use super::buffer_layout;
use super::context::Context;
use super::frame::{CHUNK_START, IncomingChunk, OutgoingChunk, PACK_START, PackContents};
use crate::dictionaries::Holder;
use crate::runtime_config::RuntimeConfig;
use delta_decoding::DeltaDecoding;
use delta_encoding::DeltaEncoding;
use delta_queue::Request;
use dictionaries::PeerDictionaries;
use pieces::PieceEncoder;
use selection::{ObjectKey, Selection};

/// A worker's codecs.
pub(super) struct Codec {
    policy: CodecPolicy,
    selection: Selection,
    limits: Limits,
    encoder: Encoder,
    piece_encoder: PieceEncoder,
    decoder: Decoder,
    delta_encoding: DeltaEncoding,
    delta_decoding: DeltaDecoding,
}

/// The properties of a lane that affect how its data is encoded.
#[derive(Clone, Copy)]
pub(super) struct LaneInfo {
    pub(super) id: LaneId,
    pub(super) peer: PeerId,
    /// The negotiated feature bits.
    pub(super) features: u64,
    /// The peer process that holds dictionaries.
    pub(super) holder: Holder,
    /// Whether the peer has a loopback address.
    pub(super) is_loopback: bool,
}

/// A chunk that was queued for delta encoding and can now be sent.
pub(super) struct EncodedChunk {
    pub(super) lane: LaneId,
    pub(super) chunk: OutgoingChunk,
    /// The length of its block in the scratch buffer; `None` if it is sent uncompressed.
    pub(super) block_length: Option<usize>,
}

/// The state of a received chunk after [`Codec::decode_chunk`].
pub(super) enum Decoding {
    /// The decoded bytes are in its buffer, or an input of its delta is missing.
    Done(Result<(), MissingInput>),
    /// It is a delta and has been queued. Its lane must pause until it comes back as a [`DecodedChunk`].
    Queued,
}

impl Codec {
    pub(super) fn new(transport: &Transport, workers: u16, receive_buffers: usize) -> Self {
        let limits = limits(transport);
        Self {
            policy: CodecPolicy::new(transport, workers),
            selection: Selection::new(),
            limits,
            encoder: Encoder::new(limits),
            piece_encoder: PieceEncoder::new(transport),
            decoder: Decoder::new(limits),
            delta_encoding: DeltaEncoding::new(workers),
            delta_decoding: DeltaDecoding::new(receive_buffers),
        }
    }

    pub(super) fn configure(&mut self, config: &RuntimeConfig, workers: u16) {
        let transport = &config.transport;
        self.selection.set_model(&config.selector);
        self.policy.configure(transport, workers);
        self.limits = limits(transport);
        self.piece_encoder = PieceEncoder::new(transport);
        (self.encoder, self.decoder) = (Encoder::new(self.limits), Decoder::new(self.limits));
    }

    pub(super) const fn policy(&self) -> &CodecPolicy {
        &self.policy
    }

    pub(super) const fn policy_mut(&mut self) -> &mut CodecPolicy {
        &mut self.policy
    }

    /// Tells control about the selector's new decisions.
    pub(super) fn report_decisions(&mut self, cx: &mut Context) {
        self.selection.report_counts(|event| cx.control.try_send(event));
    }

    /// Compresses a chunk and returns the length of its block, or `None` if it is better sent uncompressed.
    pub(super) fn compress_chunk(
        &mut self,
        cx: &mut Context,
        peer: PeerId,
        chunk: &OutgoingChunk,
    ) -> Option<usize> {
        let block_length = self.compress_after(cx, peer, chunk, Duration::ZERO);
        self.policy.record_chunk(peer, block_length.unwrap_or(chunk.head.length as usize), cx.now);
        block_length
    }

    /// Like [`Self::compress_chunk`], after `wasted` time was spent looking for a delta.
    fn compress_after(
        &mut self,
        cx: &mut Context,
        peer: PeerId,
        chunk: &OutgoingChunk,
        wasted: Duration,
    ) -> Option<usize> {
        let path = self.policy.path(peer);
        if !self.policy.compresses(path) {
            return None;
        }
        let conditions = self.policy.conditions(path)?;
        let (since, object) = (Instant::now(), ObjectKey { job: chunk.meta.job, object: chunk.head.object });
        let (plain, out) = (cx.proactor.bytes(chunk.data()), &mut cx.scratch[CHUNK_START..]);
        let block =
            self.selection.encode(&mut self.encoder, &conditions, object, plain, out).and_then(Block::of);
        self.selection.report_trial(|event| cx.control.try_send(event));
        count_block(cx, chunk.head.length, block, wasted + since.elapsed())
    }

    /// Whether to try compressing the data for a peer.
    pub(super) fn compresses(&self, peer: PeerId) -> bool {
        self.policy.compresses(self.policy.path(peer))
    }

    /// Compresses a pack and returns the length of its block, or `None` if it is better sent uncompressed.
    pub(super) fn compress_pack(
        &mut self,
        cx: &mut Context,
        lane: &LaneInfo,
        job: u64,
        pack: PackContents,
    ) -> Option<usize> {
        let path = self.policy.path(lane.peer);
        if !self.policy.compresses(path) {
            return None;
        }
        let conditions = self.policy.conditions(path)?;
        let (since, object, out) = (Instant::now(), ObjectKey::packs_of(job), &mut cx.scratch[PACK_START..]);
        let mut block = self
            .selection
            .encode(&mut self.encoder, &conditions, object, cx.proactor.bytes(pack.bytes), out)
            .and_then(Block::of);
        self.selection.report_trial(|event| cx.control.try_send(event));
        if let Some(interval) = self.policy.dictionary_interval() {
            let length = block.map_or(pack.bytes.length as usize, |block| block.length);
            block = dictionaries::compress(cx, &mut self.encoder, lane, pack, length, interval).or(block);
        }
        let length = count_block(cx, pack.bytes.length.into(), block, since.elapsed())?;
        cx.input(Input::PackCompressed { lane: lane.id, bytes: length as u64 });
        Some(length)
    }

    /// Queues a chunk for delta encoding if its file has a baseline, and returns whether it did. Call
    /// [`Self::advance_encoding`] afterwards.
    pub(super) fn queue_delta(
        &mut self,
        cx: &mut Context,
        lane: &LaneInfo,
        file: FileId,
        chunk: &OutgoingChunk,
    ) -> bool {
        let has_baseline = self.delta_encoding.has_baseline(cx, file);
        if has_baseline {
            self.delta_encoding.push(Request { lane: *lane, file, chunk: *chunk });
        }
        has_baseline
    }

    /// Starts the next delta encoding, or returns a queued chunk that must be sent without a delta. Call it until it
    /// returns `None`.
    pub(super) fn advance_encoding(&mut self, cx: &mut Context) -> Option<EncodedChunk> {
        let Request { lane, chunk, .. } = self.delta_encoding.advance(cx, &self.policy, self.limits)?;
        Some(EncodedChunk { lane: lane.id, chunk, block_length: self.compress_chunk(cx, lane.peer, &chunk) })
    }

    /// Takes an encoding back from its I/O thread. Returns `None` if no lane waits for it any more.
    pub(super) fn finish_encoding(&mut self, cx: &mut Context, encode: Encode) -> Option<EncodedChunk> {
        let (delta, took) = (encode.result(), encode.took());
        let Request { lane, chunk, .. } =
            self.delta_encoding.finish(encode, &mut cx.scratch[CHUNK_START..])?;
        let block_length = match delta {
            Some(delta) => {
                self.policy.record_delta(delta, chunk.head.length as usize);
                count_block(cx, chunk.head.length, Block::of(delta), took)
            }
            None => self.compress_after(cx, lane.peer, &chunk, took),
        };
        self.policy.record_chunk(lane.peer, block_length.unwrap_or(chunk.head.length as usize), cx.now);
        Some(EncodedChunk { lane: lane.id, chunk, block_length })
    }

    /// Stops waiting for a delta encoding that is overdue. Returns whether there was one.
    pub(super) fn abandon_overdue_encoding(&mut self, now: Instant) -> bool {
        self.delta_encoding.abandon_overdue(now)
    }

    /// Lets the deltas of a compared file copy these pages from the receiver's baseline.
    pub(super) fn copy_pages(cx: &Context, file: FileId, pages: &[UnchangedPages]) {
        if let Some(ranges) = cx.node.files.against(file).as_ref().and_then(|baseline| baseline.compared()) {
            ranges.add_pages(pages);
        }
    }

    /// Sends no more deltas of a file, because the receiver cannot decode them.
    pub(super) fn disable_deltas(cx: &mut Context, file: FileId) {
        let Some(baseline) = cx.node.files.against(file) else { return };
        baseline.disable();
        cx.node.sender_cache.distrust(&baseline);
        cx.io_threads.close(cx.node.files.device(file).unwrap_or(0), baseline, cx.now);
    }

    /// Decodes a chunk that holds a block. An error describes the peer's protocol violation.
    pub(super) fn decode_chunk(
        &mut self,
        cx: &mut Context,
        lane: &LaneInfo,
        chunk: &IncomingChunk,
    ) -> Result<Decoding, String> {
        let IncomingChunk { header, head, buffer } = *chunk;
        if head.length > u64::from(CHUNK_BYTES) {
            return Err(format!("a chunk of {} bytes exceeds the maximum size", head.length));
        }
        let file = cx.engine.target_file(lane.id, &header, head.object);
        let is_delta = is_delta(cx.proactor.bytes(chunk.payload()));
        if is_delta && let Some(file) = file {
            self.delta_decoding.push(Request { lane: *lane, file, chunk: *chunk });
            return Ok(Decoding::Queued);
        }
        let block =
            ReceivedBlock { buffer, length: chunk.payload().length, plain_length: head.length as u32 };
        match self.decode_in_place(cx, block, &EmptyResolver) {
            Ok(()) => Ok(Decoding::Done(Ok(()))),
            Err(error) if is_delta => Ok(Decoding::Done(Err(missing_input(&error)))),
            Err(error) => {
                let path = file.map_or_else(|| "nothing open".to_owned(), |file| cx.node.files.path(file));
                Err(format!("{path}: the chunk at {}: {error}", head.offset))
            }
        }
    }

    pub(super) fn decode_pack(
        &mut self,
        cx: &mut Context,
        lane: &LaneInfo,
        block: ReceivedBlock,
    ) -> Result<(), DecodeError> {
        let dictionaries = PeerDictionaries::new(&cx.node, lane.holder);
        self.decode_in_place(cx, block, &dictionaries)
    }

    /// Replaces a block with its decoded bytes. `resolver` must not read files.
    fn decode_in_place(
        &mut self,
        cx: &mut Context,
        block: ReceivedBlock,
        resolver: &dyn Resolver,
    ) -> Result<(), DecodeError> {
        let ReceivedBlock { buffer, length, plain_length } = block;
        cx.checksums.invalidate(buffer);
        let copy = &mut cx.scratch[..length as usize];
        copy_payload(copy, cx.proactor.bytes(buffer_layout::data(buffer, length)));
        let plain = cx.proactor.bytes_mut(buffer_layout::data(buffer, plain_length));
        self.decoder.decode_with(copy, plain_length, resolver, plain).map(drop)
    }

    /// Starts the next delta decoding, or returns a queued chunk whose file is stalled. Call it until it returns
    /// `None`.
    pub(super) fn advance_decoding(&mut self, cx: &mut Context) -> Option<DecodedChunk> {
        self.delta_decoding.advance(cx, self.limits)
    }

    /// Takes a decoding back from its I/O thread. Returns `None` if it will be retried, or if no lane waits for it.
    pub(super) fn finish_decoding(&mut self, cx: &mut Context, decode: Decode) -> Option<DecodedChunk> {
        self.delta_decoding.finish(cx, decode)
    }

    /// Queues the deferred deltas whose retry is due.
    pub(super) fn retry_deferred(&mut self, now: Instant) {
        self.delta_decoding.retry_deferred(now);
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.delta_decoding.next_retry()
    }

    /// Jobs whose decoding waits for storage.
    pub(super) fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.delta_decoding.stalled_jobs()
    }

    /// Drops the queued chunks of a lane that is closing.
    pub(super) fn remove_lane(&mut self, lane: LaneId) {
        self.delta_encoding.remove_lane(lane);
        self.delta_decoding.remove_lane(lane);
    }

    /// Releases the baselines of files that are idle or were removed from the file table.
    pub(super) fn evict_baselines(&mut self, cx: &mut Context) {
        self.delta_encoding.evict_baselines(cx);
        self.delta_decoding.evict_baselines(cx);
    }
}

/// An encoded block in its receive buffer.
#[derive(Clone, Copy)]
pub(super) struct ReceivedBlock {
    pub(super) buffer: BufferId,
    pub(super) length: u32,
    pub(super) plain_length: u32,
}

/// An encoded chunk or pack in the scratch buffer.
#[derive(Debug, Clone, Copy)]
struct Block {
    algorithm: Algorithm,
    /// Length including the block header.
    length: usize,
}

impl Block {
    /// Returns `None` if the data is better sent uncompressed.
    fn of(encoded: Encoded) -> Option<Self> {
        let Encoded { codec, length } = encoded;
        (codec != BlockCodec::Raw).then_some(Self { algorithm: Algorithm::of(codec), length })
    }
}

fn limits(transport: &Transport) -> Limits {
    limits_for(CHUNK_BYTES, transport)
}

fn limits_for(plain_bytes_max: u32, transport: &Transport) -> Limits {
    let ratio = u32::from(transport.codec_ratio_min_thousandths).max(1000);
    let Ok(limits) = Limits::new(plain_bytes_max, ratio) else {
        unreachable!(
            "chunks and pieces are shorter than the longest block, and the ratio is within its bounds"
        );
    };
    limits
}

/// Counts an attempt to encode a chunk or pack, and returns the length of the resulting block.
fn count_block(cx: &mut Context, bytes_in: u64, block: Option<Block>, took: Duration) -> Option<usize> {
    let (algorithm, bytes_out) =
        block.map_or((Algorithm::Raw, bytes_in), |block| (block.algorithm, block.length as u64));
    let ns = took.as_nanos() as u64;
    cx.stats.compressed(algorithm, AlgorithmStats { blocks: 1, bytes_in, bytes_out, ns });
    block.map(|block| block.length)
}

/// Whether the baseline of an undecodable delta is missing or has changed.
fn missing_input(error: &DecodeError) -> MissingInput {
    if matches!(error, DecodeError::BaselineMissing(_)) {
        MissingInput::Baseline
    } else {
        MissingInput::Changed
    }
}

fn is_delta(block: &[u8]) -> bool {
    let head = block.first_chunk::<BLOCK_HEADER_BYTES>();
    head.and_then(|head| BlockHeader::from_bytes(head).ok())
        .is_some_and(|head| head.names == BlockReference::Baseline)
}

/// A baseline takes memory and a descriptor, so it is released after this much idle time.
const BASELINE_IDLE_MAX: Duration = Duration::from_secs(5);
