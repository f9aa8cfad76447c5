//! The receiver's side of deltas. A delta is decoded on an I/O thread, because it reads the file that it replaces and
//! its own partial file. Its lane pauses meanwhile. If those reads stall, the chunk is deferred to the sender; the lane
//! of a peer that cannot take it back stays paused.
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::time::Instant;

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::hello::FEATURE_DEFERRAL;
use dwcp_abi::wire::{BLOCK_HEADER_BYTES, BlockHeader, FLAG_OWNER, Names};
use dwcp_engine::{FileId, JobKey, LaneId, MissingInput, Owner};
use dwcp_hde::{DecodeError, Decoder, Limits};

use super::delta_encoding::UNUSED_MAX;
use super::delta_queue::{DeltaQueue, Request};
use super::io_threads::Operation;
use super::receive::IncomingChunk;
use super::{Worker, buffer_layout};
use crate::baselines::{FileBaseline, FilePrefix, SingleBaseline};

/// A worker's baselines for the files that it receives.
pub(super) struct DeltaDecoding {
    files: HashMap<FileId, Received>,
    pub(super) queue: DeltaQueue<IncomingChunk>,
    /// Reused between chunks.
    codec: Option<Codec>,
}

struct Received {
    job: JobKey,
    baseline: Option<Arc<FileBaseline>>,
    own: Option<Arc<OwnedFd>>,
    device: u64,
    /// A chunk was returned for lack of the pages that it repeats. Others must not wait: they might block the lane that
    /// brings it again.
    must_not_wait: bool,
    /// A failure to decode was logged.
    reported: bool,
    used: Instant,
}

struct Codec {
    limits: Limits,
    decoder: Decoder,
    block: Vec<u8>,
    plain: Vec<u8>,
}

/// The self-contained work of decoding one chunk.
pub(super) struct Decode {
    file: FileId,
    baseline: Option<Arc<FileBaseline>>,
    own: Option<Arc<OwnedFd>>,
    codec: Codec,
    offset: u64,
    result: Result<(), DecodeError>,
}

impl Decode {
    pub(super) fn run(&mut self) {
        let (baseline, own) = (self.baseline.take(), self.own.take());
        let known = SingleBaseline(
            baseline.as_deref(),
            own.as_deref().map(|file| FilePrefix { file, length: self.offset }),
        );
        let Codec { decoder, block, plain, .. } = &mut self.codec;
        self.result = decoder.decode_with(block, plain.len() as u32, &known, plain).map(drop);
    }
}

impl DeltaDecoding {
    pub(super) fn new() -> Self {
        Self { files: HashMap::new(), queue: DeltaQueue::new(), codec: None }
    }

    /// Jobs whose decoding waits for storage.
    pub(super) fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.queue.stalled_files().iter().filter_map(|file| Some(self.files.get(file)?.job))
    }
}

impl Worker {
    /// Queues a delta for decoding. Its lane resumes afterwards.
    pub(super) fn decode_delta(&mut self, lane: LaneId, file: FileId, chunk: IncomingChunk) {
        self.decoding.queue.push(Request { lane, file, chunk });
    }

    /// Starts the next decoding and defers the chunks of stalled files. It runs once per iteration, because it resumes
    /// lanes, which may queue further chunks. Returns whether the engine may have new outputs.
    pub(super) fn advance_decoding(&mut self) -> bool {
        let mut has_deferred = false;
        self.decoding.queue.abandon_overdue(self.now);
        while let Some(Request { lane, chunk, .. }) = self.decoding.queue.pop_stalled(|lane| {
            self.lanes.get(lane).is_some_and(|lane| lane.features & FEATURE_DEFERRAL != 0)
        }) {
            self.chunk_undecodable(lane, chunk, MissingInput::Stalled);
            has_deferred = true;
            self.resume_receiving(lane);
        }
        if let Some(request) = self.decoding.queue.pop_startable()
            && let Some(decode) = self.prepare_decode(&request)
        {
            self.decoding.queue.started(request, self.now);
            self.io.submit(Operation::Decode(Box::new(decode)), None, self.now);
        }
        has_deferred
    }

    fn prepare_decode(&mut self, &Request { lane, file, chunk }: &Request<IncomingChunk>) -> Option<Decode> {
        let (now, files, limits) = (self.now, &self.node.files, self.compressor.limits);
        let owner = if chunk.header.flags & FLAG_OWNER != 0 { Owner::Remote } else { Owner::Local };
        let job = JobKey { peer: self.lanes.get(lane)?.peer, owner, id: chunk.header.job };
        let received = self.decoding.files.entry(file).or_insert_with(|| Received {
            job,
            baseline: files.former(file),
            own: files.own(file),
            device: files.device(file).unwrap_or(0),
            must_not_wait: false,
            reported: false,
            used: now,
        });
        received.used = now;
        let mut codec =
            self.decoding.codec.take().filter(|codec| codec.limits == limits).unwrap_or_else(|| Codec {
                limits,
                decoder: Decoder::new(limits),
                block: Vec::new(),
                plain: Vec::new(),
            });
        codec.block.clear();
        codec.block.extend_from_slice(self.proactor.bytes(chunk.payload()));
        codec.plain.resize(chunk.head.length as usize, 0);
        let (baseline, own) = (received.baseline.clone(), received.own.clone());
        Some(Decode { file, baseline, own, codec, offset: chunk.head.offset, result: Ok(()) })
    }

    pub(super) fn delta_decoded(&mut self, decode: Box<Decode>) {
        let Decode { file, codec, result, .. } = *decode;
        if let Some(request @ Request { lane, chunk, .. }) = self.decoding.queue.finished(file) {
            match result {
                Ok(()) => {
                    self.checksums.invalidate(chunk.buffer);
                    let data = buffer_layout::data(chunk.buffer, codec.plain.len() as u32);
                    self.proactor.bytes_mut(data).copy_from_slice(&codec.plain);
                    self.chunk_decoded(lane, chunk);
                }
                Err(DecodeError::Early) if self.may_wait(request) => {}
                Err(DecodeError::Early) => self.chunk_undecodable(lane, chunk, MissingInput::Parts),
                Err(error) => {
                    self.log_undecodable(file, chunk.head.offset, &error);
                    self.delta_failed(lane, chunk, &error);
                }
            }
            self.resume_receiving(lane);
        }
        self.decoding.codec = Some(codec);
    }

    /// The baseline of a delta is missing or has changed.
    pub(super) fn delta_failed(&mut self, lane: LaneId, chunk: IncomingChunk, error: &DecodeError) {
        self.stats.add(Counter::DeltaChunksUnmade, 1);
        let is_missing = matches!(error, DecodeError::BaselineMissing(_));
        self.chunk_undecodable(
            lane,
            chunk,
            if is_missing { MissingInput::Baseline } else { MissingInput::Changed },
        );
    }

    fn log_undecodable(&mut self, file: FileId, offset: u64, error: &DecodeError) {
        let received = self.decoding.files.get_mut(&file);
        if received.is_some_and(|received| !std::mem::replace(&mut received.reported, true)) {
            let path = self.node.files.path(file);
            tracing::info!(%path, offset, %error, "cannot decode a delta; requesting the chunk without one");
        }
    }

    /// Lets a chunk wait for the pages of its file that it repeats, if it may.
    fn may_wait(&mut self, request: Request<IncomingChunk>) -> bool {
        let Some(received) = self.decoding.files.get_mut(&request.file) else { return false };
        received.must_not_wait = received.must_not_wait || !self.deferred.admit(request, self.now);
        self.stats.add(Counter::DeltaChunksUnmade, u64::from(received.must_not_wait));
        !received.must_not_wait
    }

    /// Releases the baselines of files that are idle or were removed from the table.
    pub(super) fn evict_received_baselines(&mut self) {
        let (now, table, DeltaDecoding { files, queue, .. }) =
            (self.now, &self.node.files, &mut self.decoding);
        let is_unused = |file: &FileId, received: &mut Received| {
            let is_idle = now.saturating_duration_since(received.used) > UNUSED_MAX;
            !queue.is_in_use(*file) && (is_idle || !table.knows(*file))
        };
        for (_, received) in files.extract_if(is_unused) {
            self.io.close(received.device, received, now);
        }
    }
}

/// Whether a block is a delta.
pub(super) fn names_baseline(block: &[u8]) -> bool {
    let head = block.first_chunk::<BLOCK_HEADER_BYTES>();
    head.and_then(|head| BlockHeader::from_bytes(head).ok()).is_some_and(|head| head.names == Names::Baseline)
}
