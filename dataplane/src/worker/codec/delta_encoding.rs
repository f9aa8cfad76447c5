//! The sender's side of deltas: which files have a baseline, and the encoding of their chunks on an I/O thread. If
//! reading a baseline stalls, the chunks of its file are sent without it.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_compression::{Encoded, Encoder, Limits, WINDOW_BYTES};
use dwcp_engine::{FileId, LaneId};
use dwcp_sys::payload_counters::{COPIED, copy_payload};

use super::delta_queue::{DeltaQueue, Request};
use super::{BASELINE_IDLE_MAX, CodecPolicy};
use crate::baselines::{DeltaOptions, PreparedBaseline, Search};
use crate::files::open_file::OpenFile;
use crate::worker::buffer_layout::SCRATCH_BYTES;
use crate::worker::context::Context;
use crate::worker::frame::{CHUNK_START, OutgoingChunk};
use crate::worker::io_threads::Operation;

/// A worker's baselines for the files that it sends, and the chunks that wait to be encoded against them.
pub(super) struct DeltaEncoding {
    files: HashMap<FileId, SourceFile>,
    queue: DeltaQueue<OutgoingChunk>,
    /// Reused between chunks.
    workspace: Option<Workspace>,
    /// Bytes of a large baseline that are searched at once.
    window_bytes: u64,
    /// Memory limit for all windows.
    windows_bytes_max: usize,
}

struct SourceFile {
    baseline: Option<Arc<PreparedBaseline>>,
    /// None while a thread has it.
    search: Option<Search>,
    /// It follows `search`, so that its job ends only after the search has closed the descriptor.
    _source: Option<Arc<OpenFile>>,
    device: u64,
    /// When the file table was last consulted.
    looked_up: Instant,
    used: Instant,
}

struct Workspace {
    limits: Limits,
    encoder: Encoder,
    plain: Vec<u8>,
    block: Vec<u8>,
}

/// The self-contained work of encoding one chunk.
pub(in crate::worker) struct Encode {
    file: FileId,
    baseline: Arc<PreparedBaseline>,
    search: Search,
    workspace: Workspace,
    offset: u64,
    options: DeltaOptions,
    result: Option<Encoded>,
    took: Duration,
}

impl Encode {
    pub(in crate::worker) fn run(&mut self) {
        let (since, Workspace { encoder, plain, block, .. }) = (Instant::now(), &mut self.workspace);
        self.result = self.search.encode(&self.baseline, encoder, self.offset, plain, self.options, block);
        self.took = since.elapsed();
    }

    /// The delta, if one was found.
    pub(super) const fn result(&self) -> Option<Encoded> {
        self.result
    }

    pub(super) const fn took(&self) -> Duration {
        self.took
    }
}

impl DeltaEncoding {
    pub(super) fn new(workers: u16) -> Self {
        let share = WINDOWS_BYTES_MAX / u64::from(workers.max(1));
        // A window's index adds an eighth to its memory use.
        let window_bytes = WINDOW_BYTES.min(share / 9 * 8);
        let (files, queue) = (HashMap::new(), DeltaQueue::new());
        Self { files, queue, workspace: None, window_bytes, windows_bytes_max: share as usize }
    }

    /// Whether a chunk of this file may become a delta.
    pub(super) fn has_baseline(&mut self, cx: &mut Context, id: FileId) -> bool {
        let (now, table) = (cx.now, &cx.node.files);
        let is_outdated = |file: &SourceFile| {
            !file.has_baseline()
                && file.search.is_some()
                && now.saturating_duration_since(file.looked_up) > LOOKUP_INTERVAL
        };
        if let Some(file) = self.files.get_mut(&id).filter(|file| !is_outdated(file)) {
            file.used = now;
            return file.has_baseline();
        }
        let baseline = table.against(id);
        let source = baseline.as_ref().and_then(|_| table.whole_file(id));
        // The search starts again, because its position is meaningless in another baseline.
        let search =
            Some(Search::new(self.window_bytes, source.as_deref().and_then(OpenFile::content).cloned()));
        let file = SourceFile {
            baseline,
            search,
            _source: source,
            device: table.device(id).unwrap_or(0),
            looked_up: now,
            used: now,
        };
        let has_baseline = file.has_baseline();
        if let Some(old) = self.files.insert(id, file).filter(|old| old.baseline.is_some()) {
            cx.io_threads.close(old.device, old, now);
        }
        has_baseline
    }

    pub(super) fn push(&mut self, request: Request<OutgoingChunk>) {
        self.queue.push(request);
    }

    /// Starts the next encoding, or returns a request whose baseline is stalled or gone.
    pub(super) fn advance(
        &mut self,
        cx: &mut Context,
        policy: &CodecPolicy,
        limits: Limits,
    ) -> Option<Request<OutgoingChunk>> {
        if let Some(request) = self.queue.pop_stalled() {
            return Some(request);
        }
        let request = self.queue.pop_startable()?;
        let peer = request.lane.peer;
        let options = if self.queue.is_behind() {
            policy.quick_delta_options(policy.path(peer))
        } else {
            policy.delta_options(policy.path(peer), policy.backlog(peer, cx.now))
        };
        let Some(mut encode) = self.prepare(&request, options, limits) else { return Some(request) };
        encode.workspace.plain.clear();
        encode.workspace.plain.extend_from_slice(cx.proactor.bytes(request.chunk.data()));
        COPIED.add(encode.workspace.plain.len());
        self.queue.started(request, cx.now);
        cx.io_threads.submit(Operation::Encode(Box::new(encode)), None, cx.now);
        None
    }

    fn prepare(
        &mut self,
        request: &Request<OutgoingChunk>,
        mut options: DeltaOptions,
        limits: Limits,
    ) -> Option<Encode> {
        let id = request.file;
        if self.files.get(&id).filter(|file| file.has_baseline())?.baseline.as_ref()?.needs_window() {
            self.evict_windows(id);
        }
        let searches = self.files.values().filter_map(|file| file.search.as_ref());
        let repeating = searches.filter(|search| search.has_repeats()).count();
        let file = self.files.get_mut(&id)?;
        let (baseline, search) = (file.baseline.clone()?, file.search.take()?);
        options.repeats &= search.has_repeats() || repeating < REPEATING_MAX;
        let reused = self.workspace.take().filter(|workspace| workspace.limits == limits);
        let workspace = reused.unwrap_or_else(|| Workspace {
            limits,
            encoder: Encoder::new(limits),
            plain: Vec::with_capacity(CHUNK_BYTES as usize),
            block: vec![0; SCRATCH_BYTES - CHUNK_START],
        });
        let offset = request.chunk.head.offset;
        Some(Encode {
            file: id,
            baseline,
            search,
            workspace,
            offset,
            options,
            result: None,
            took: Duration::ZERO,
        })
    }

    /// Returns the request of a finished encoding and copies its delta to `out`, unless no lane waits for it.
    pub(super) fn finish(&mut self, encode: Encode, out: &mut [u8]) -> Option<Request<OutgoingChunk>> {
        let Encode { file: id, search, workspace, result, .. } = encode;
        // A file is not evicted while it is in use, so nothing that is dropped here is a last reference.
        if let Some(file) = self.files.get_mut(&id) {
            file.search = Some(search);
        }
        let workspace = self.workspace.insert(workspace);
        let request = self.queue.finished(id)?;
        if let Some(Encoded { length, .. }) = result {
            copy_payload(&mut out[..length], &workspace.block[..length]);
        }
        Some(request)
    }

    pub(super) fn abandon_overdue(&mut self, now: Instant) -> bool {
        let is_overdue = self.queue.abandon_overdue(now).is_some();
        if is_overdue {
            tracing::warn!(
                "reading a baseline is stalled; its file is sent without deltas until the read returns"
            );
        }
        is_overdue
    }

    pub(super) fn remove_lane(&mut self, lane: LaneId) {
        self.queue.remove_lane(lane);
    }

    pub(super) fn evict_baselines(&mut self, cx: &mut Context) {
        let (now, table) = (cx.now, &cx.node.files);
        let is_unused = |id: &FileId, file: &mut SourceFile| {
            file.search.is_some()
                && (now.saturating_duration_since(file.used) > BASELINE_IDLE_MAX || !table.contains(*id))
        };
        for (_, file) in self.files.extract_if(is_unused).filter(|(_, file)| file.baseline.is_some()) {
            cx.io_threads.close(file.device, file, now);
        }
    }

    /// Frees the least recently used windows until the window of the file `id` fits.
    fn evict_windows(&mut self, id: FileId) {
        let needed = self.window_bytes as usize / 8 * 9;
        let window =
            |file: &SourceFile| file.search.as_ref().map_or(0, |search| search.cursor.memory_bytes());
        loop {
            let others = self.files.iter().filter(|(other, _)| **other != id);
            if others.map(|(_, file)| window(file)).sum::<usize>() + needed <= self.windows_bytes_max {
                return;
            }
            let others = self.files.iter_mut().filter(|(other, file)| **other != id && window(file) > 0);
            let oldest = others.map(|(_, file)| file).min_by_key(|file| file.used);
            let Some(search) = oldest.and_then(|file| file.search.as_mut()) else { return };
            search.cursor.release_window(self.window_bytes);
        }
    }
}

impl SourceFile {
    fn has_baseline(&self) -> bool {
        self.baseline.as_ref().is_some_and(|baseline| baseline.is_enabled())
    }
}

/// A file may get a baseline after its first chunks were sent.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(20);
/// Memory of all workers together for windows into large baselines.
const WINDOWS_BYTES_MAX: u64 = 48 << 20;
/// Files for which a worker indexes sent chunks at the same time, so that later chunks can repeat them.
const REPEATING_MAX: usize = 4;
