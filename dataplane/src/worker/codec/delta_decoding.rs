//! The receiver's side of deltas. A delta is decoded on an I/O thread, because it reads the file that it replaces and
//! its own partial file. Its lane pauses meanwhile. If those reads stall, the chunk is returned to the sender. If the
//! peer does not support that, the lane stays paused.
use std::collections::HashMap;
use std::sync::{Arc, Weak};
use std::time::Instant;

use dwcp_abi::codec::Reader;
use dwcp_abi::wire::{BlockCodec, BlockHeader, CONTENT_ID_BYTES, DeltaHead, FLAG_OWNER, Stream};
use dwcp_compression::{DecodeError, Decoder, Limits, SingleBaseline};
use dwcp_engine::{FileId, JobKey, LaneId, MissingInput, Owner};
use dwcp_sys::payload_counters::{COPIED, copy_payload};

use super::deferred_chunks::DeferredChunks;
use super::delta_queue::{DeltaQueue, Request};
use super::{BASELINE_IDLE_MAX, missing_input};
use crate::baselines::{FileBaseline, FilePrefix};
use crate::files::open_file::OpenFile;
use crate::worker::buffer_layout;
use crate::worker::context::Context;
use crate::worker::frame::IncomingChunk;
use crate::worker::io_threads::Operation;

/// A worker's baselines for the files that it receives, and the deltas that wait to be decoded against them.
pub(super) struct DeltaDecoding {
    files: HashMap<FileId, TargetFile>,
    queue: DeltaQueue<IncomingChunk>,
    deferred: DeferredChunks,
    /// Reused between chunks.
    workspace: Option<Workspace>,
}

/// A delta that has left the queue, so that its lane can resume.
pub(in crate::worker) struct DecodedChunk {
    pub(in crate::worker) lane: LaneId,
    pub(in crate::worker) chunk: IncomingChunk,
    /// On success, the decoded bytes are in the chunk's buffer.
    pub(in crate::worker) result: Result<(), MissingInput>,
}

struct TargetFile {
    job: JobKey,
    baseline: Option<Weak<FileBaseline>>,
    partial_file: Option<Arc<OpenFile>>,
    device: u64,
    /// A chunk was returned to the sender because the pages that it copies from were missing. Other chunks must not
    /// wait, because they might block the lane that carries the retransmission.
    must_not_wait: bool,
    /// A failure to decode was logged.
    reported: bool,
    used: Instant,
}

struct Workspace {
    limits: Limits,
    decoder: Decoder,
    block: Vec<u8>,
    plain: Vec<u8>,
}

/// The self-contained work of decoding one chunk.
pub(in crate::worker) struct Decode {
    file: FileId,
    baseline: Option<Weak<FileBaseline>>,
    partial_file: Option<Arc<OpenFile>>,
    workspace: Workspace,
    offset: u64,
    result: Result<(), DecodeError>,
}

impl Decode {
    pub(in crate::worker) fn run(&mut self) {
        let baseline = self.baseline.as_ref().and_then(Weak::upgrade);
        let partial_file = self.partial_file.take();
        let target = partial_file.as_deref().and_then(OpenFile::target);
        let before = target.map(|file| FilePrefix { file, length: self.offset });
        let resolver = SingleBaseline(
            baseline.as_deref().map(|baseline| baseline as _),
            before.as_ref().map(|before| before as _),
        );
        let Workspace { decoder, block, plain, .. } = &mut self.workspace;
        self.result = decoder.decode_with(block, plain.len() as u32, &resolver, plain).map(drop);
        if self.result.is_ok()
            && let Some(baseline) = baseline.as_ref()
        {
            baseline.count_matched(matched_bytes(block).unwrap_or(0));
        }
    }
}

/// The bytes that a valid block copies from its baseline.
fn matched_bytes(block: &[u8]) -> Option<u32> {
    let (header, rest) = block.split_first_chunk()?;
    let header = BlockHeader::from_bytes(header).ok()?;
    let literal_bytes = match header.codec {
        BlockCodec::Same => 0,
        BlockCodec::Delta => {
            let head =
                DeltaHead::read(&mut Reader::new(rest.get(CONTENT_ID_BYTES..)?), header.plain_length).ok()?;
            head.lengths[Stream::Literals as usize] + head.lengths[Stream::Values as usize]
        }
        // These formats do not separate literals from copies, so their whole payload counts as literal.
        BlockCodec::Reference | BlockCodec::Archive => header.coded_length,
        BlockCodec::Raw | BlockCodec::Lz4 | BlockCodec::Snappy | BlockCodec::Zstd => header.plain_length,
    };
    header.plain_length.checked_sub(literal_bytes)
}

impl DeltaDecoding {
    pub(super) fn new(receive_buffers: usize) -> Self {
        let deferred = DeferredChunks::new(receive_buffers);
        Self { files: HashMap::new(), queue: DeltaQueue::new(), deferred, workspace: None }
    }

    pub(super) fn push(&mut self, request: Request<IncomingChunk>) {
        self.queue.push(request);
    }

    /// Starts the next decoding, or returns a chunk whose file is stalled .
    pub(super) fn advance(&mut self, cx: &mut Context, limits: Limits) -> Option<DecodedChunk> {
        self.queue.abandon_overdue(cx.now);
        if let Some(request) = self.queue.pop_stalled() {
            return Some(self.complete(request, Err(MissingInput::Stalled)));
        }
        let request = self.queue.pop_startable()?;
        let decode = self.prepare(cx, &request, limits);
        self.queue.started(request, cx.now);
        cx.io_threads.submit(Operation::Decode(Box::new(decode)), None, cx.now);
        None
    }

    fn prepare(&mut self, cx: &Context, request: &Request<IncomingChunk>, limits: Limits) -> Decode {
        let (id, chunk, table) = (request.file, &request.chunk, &cx.node.files);
        let owner = if chunk.header.flags & FLAG_OWNER != 0 { Owner::Remote } else { Owner::Local };
        let file = self.files.entry(id).or_insert_with(|| TargetFile {
            job: JobKey { peer: request.lane.peer, owner, id: chunk.header.job },
            baseline: table.weak_previous_version(id),
            partial_file: table.whole_file(id),
            device: table.device(id).unwrap_or(0),
            must_not_wait: false,
            reported: false,
            used: cx.now,
        });
        file.used = cx.now;
        let reused = self.workspace.take().filter(|workspace| workspace.limits == limits);
        let mut workspace = reused.unwrap_or_else(|| Workspace {
            limits,
            decoder: Decoder::new(limits),
            block: Vec::new(),
            plain: Vec::new(),
        });
        workspace.block.clear();
        workspace.block.extend_from_slice(cx.proactor.bytes(chunk.payload()));
        COPIED.add(workspace.block.len());
        workspace.plain.resize(chunk.head.length as usize, 0);
        let (baseline, partial_file) = (file.baseline.clone(), file.partial_file.clone());
        Decode { file: id, baseline, partial_file, workspace, offset: chunk.head.offset, result: Ok(()) }
    }

    pub(super) fn finish(&mut self, cx: &mut Context, decode: Decode) -> Option<DecodedChunk> {
        let Decode { file, workspace, result, .. } = decode;
        let plain = &self.workspace.insert(workspace).plain;
        let request = self.queue.finished(file)?;
        let result = match result {
            Ok(()) => {
                cx.checksums.invalidate(request.chunk.buffer);
                let data = buffer_layout::data(request.chunk.buffer, plain.len() as u32);
                copy_payload(cx.proactor.bytes_mut(data), plain);
                Ok(())
            }
            Err(DecodeError::Early) if self.defer(cx, request) => return None,
            Err(DecodeError::Early) => Err(MissingInput::Parts),
            Err(error) => {
                self.log_failure(cx, &request, &error);
                Err(missing_input(&error))
            }
        };
        Some(self.complete(request, result))
    }

    fn complete(
        &mut self,
        request: Request<IncomingChunk>,
        result: Result<(), MissingInput>,
    ) -> DecodedChunk {
        self.deferred.remove_lane(request.lane.id);
        DecodedChunk { lane: request.lane.id, chunk: request.chunk, result }
    }

    /// Logs the first failure of each file.
    fn log_failure(&mut self, cx: &Context, request: &Request<IncomingChunk>, error: &DecodeError) {
        let file = self.files.get_mut(&request.file);
        if file.is_some_and(|file| !std::mem::replace(&mut file.reported, true)) {
            let (path, offset) = (cx.node.files.path(request.file), request.chunk.head.offset);
            tracing::info!(%path, offset, %error, "cannot decode a delta; requesting the chunk without one");
        }
    }

    /// Lets a chunk wait for the pages of its own file that it copies from. Returns false if it must not wait.
    fn defer(&mut self, cx: &Context, request: Request<IncomingChunk>) -> bool {
        let Some(file) = self.files.get_mut(&request.file) else { return false };
        file.must_not_wait = file.must_not_wait || !self.deferred.admit(request, cx.now);
        !file.must_not_wait
    }

    pub(super) fn retry_deferred(&mut self, now: Instant) {
        self.deferred.take_due(now).for_each(|request| self.queue.push(request));
    }

    pub(super) fn next_retry(&self) -> Option<Instant> {
        self.deferred.next_retry()
    }

    pub(super) fn stalled_jobs(&self) -> impl Iterator<Item = JobKey> {
        self.queue.stalled_files().iter().filter_map(|id| Some(self.files.get(id)?.job))
    }

    pub(super) fn remove_lane(&mut self, lane: LaneId) {
        self.queue.remove_lane(lane);
        self.deferred.remove_lane(lane);
    }

    pub(super) fn evict_baselines(&mut self, cx: &mut Context) {
        let (now, table) = (cx.now, &cx.node.files);
        let is_unused = |id: &FileId, file: &mut TargetFile| {
            let is_idle = now.saturating_duration_since(file.used) > BASELINE_IDLE_MAX;
            !self.queue.is_in_use(*id) && (is_idle || !table.contains(*id))
        };
        for (_, file) in self.files.extract_if(is_unused) {
            cx.io_threads.close(file.device, file, now);
        }
    }
}
