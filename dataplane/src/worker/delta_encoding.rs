//! The sender's side of deltas: which files have a baseline, and the encoding of their chunks on an I/O thread. If
//! reading a baseline stalls, the chunks of its file are sent without it.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::{BlockCodec, CHUNK_BYTES};
use dwcp_engine::{FileId, LaneId};
use dwcp_hde::{Encoded, Encoder, Limits, WINDOW_BYTES};

use super::delta_queue::{DeltaQueue, Request};
use super::io_threads::Operation;
use super::transmit::{HEAD_BYTES, OutgoingChunk};
use super::{SCRATCH_BYTES, Worker, buffer_layout};
use crate::baselines::{DeltaOptions, PreparedBaseline, Search};

/// A worker's baselines for the files that it sends.
pub(super) struct DeltaEncoding {
    files: HashMap<FileId, Sent>,
    pub(super) queue: DeltaQueue<OutgoingChunk>,
    /// Reused between chunks.
    codec: Option<Codec>,
    /// Bytes of a large baseline that are searched at once.
    window_bytes: u64,
    /// Memory limit for all windows.
    windows_bytes_max: usize,
}

struct Sent {
    baseline: Option<Arc<PreparedBaseline>>,
    /// None while a thread has it.
    search: Option<Search>,
    device: u64,
    /// When the file table was last consulted.
    looked_up: Instant,
    used: Instant,
}

struct Codec {
    limits: Limits,
    encoder: Encoder,
    plain: Vec<u8>,
    block: Vec<u8>,
}

/// The self-contained work of encoding one chunk.
pub(super) struct Encode {
    file: FileId,
    baseline: Arc<PreparedBaseline>,
    search: Search,
    codec: Codec,
    offset: u64,
    options: DeltaOptions,
    result: Option<Encoded>,
    took: Duration,
}

impl Encode {
    pub(super) fn run(&mut self) {
        let (since, Codec { encoder, plain, block, .. }) = (Instant::now(), &mut self.codec);
        self.result =
            self.search.encode((&self.baseline, encoder), (self.offset, plain), self.options, block);
        self.took = since.elapsed();
    }
}

impl DeltaEncoding {
    pub(super) fn new(workers: u16) -> Self {
        let share = WINDOWS_BYTES_MAX / u64::from(workers.max(1));
        // An index takes an eighth more.
        let window_bytes = WINDOW_BYTES.min(share / 9 * 8);
        let (files, queue) = (HashMap::new(), DeltaQueue::new());
        Self { files, queue, codec: None, window_bytes, windows_bytes_max: share as usize }
    }

    /// Frees the least recently used windows until that of `file` fits.
    fn evict_windows(&mut self, file: FileId) {
        let needed = self.window_bytes as usize / 8 * 9;
        let window = |sent: &Sent| sent.search.as_ref().map_or(0, |search| search.cursor.memory_bytes());
        loop {
            let others = self.files.iter().filter(|(other, _)| **other != file);
            if others.map(|(_, sent)| window(sent)).sum::<usize>() + needed <= self.windows_bytes_max {
                return;
            }
            let others = self.files.iter_mut().filter(|(other, sent)| **other != file && window(sent) > 0);
            let oldest = others.map(|(_, sent)| sent).min_by_key(|sent| sent.used);
            let Some(search) = oldest.and_then(|sent| sent.search.as_mut()) else { return };
            search.cursor.release_window(self.window_bytes);
        }
    }
}

impl Sent {
    fn has_baseline(&self) -> bool {
        self.baseline.as_ref().is_some_and(|baseline| baseline.is_enabled())
    }
}

impl Worker {
    /// Whether a chunk of this file may become a delta.
    pub(super) fn has_baseline(&mut self, file: FileId) -> bool {
        let (now, files) = (self.now, &self.node.files);
        let is_outdated = |sent: &Sent| {
            !sent.has_baseline()
                && sent.search.is_some()
                && now.saturating_duration_since(sent.looked_up) > LOOKUP_INTERVAL
        };
        if let Some(sent) = self.encoding.files.get_mut(&file).filter(|sent| !is_outdated(sent)) {
            sent.used = now;
            return sent.has_baseline();
        }
        let baseline = files.against(file);
        let source = baseline.as_ref().and_then(|_| files.own(file));
        // The search starts afresh: its position is meaningless in another baseline.
        let search = Some(Search::new(self.encoding.window_bytes, source));
        let sent =
            Sent { baseline, search, device: files.device(file).unwrap_or(0), looked_up: now, used: now };
        let has_baseline = sent.has_baseline();
        if let Some(old) = self.encoding.files.insert(file, sent).filter(|old| old.baseline.is_some()) {
            self.io.close(old.device, old, now);
        }
        has_baseline
    }

    /// Queues a chunk to be encoded and then sent.
    pub(super) fn encode_delta(&mut self, lane: LaneId, file: FileId, chunk: OutgoingChunk) {
        self.encoding.queue.push(Request { lane, file, chunk });
        self.advance_encoding();
    }

    fn advance_encoding(&mut self) {
        while let Some(request) = self.encoding.queue.pop_stalled(|_| true) {
            self.send_data(request.lane, request.chunk, None, Duration::ZERO);
        }
        while let Some(request) = self.encoding.queue.pop_startable() {
            match self.prepare_encode(&request) {
                Some(encode) => {
                    self.encoding.queue.started(request, self.now);
                    self.io.submit(Operation::Encode(Box::new(encode)), None, self.now);
                }
                None => self.send_data(request.lane, request.chunk, None, Duration::ZERO),
            }
        }
    }

    fn prepare_encode(&mut self, &Request { lane, file, chunk }: &Request<OutgoingChunk>) -> Option<Encode> {
        let mut options =
            self.compressor.delta_options(self.path_estimate(lane), self.lanes.get(lane)?.features);
        let encoding = &mut self.encoding;
        if encoding.files.get(&file).filter(|sent| sent.has_baseline())?.baseline.as_ref()?.needs_window() {
            encoding.evict_windows(file);
        }
        let searches = encoding.files.values().filter_map(|sent| sent.search.as_ref());
        let repeating = searches.filter(|search| search.has_repeats()).count();
        let sent = encoding.files.get_mut(&file)?;
        let (baseline, search) = (sent.baseline.clone()?, sent.search.take()?);
        options.repeats &= search.has_repeats() || repeating < REPEATING_MAX;
        let limits = self.compressor.limits;
        let mut codec =
            encoding.codec.take().filter(|codec| codec.limits == limits).unwrap_or_else(|| Codec {
                limits,
                encoder: Encoder::new(limits),
                plain: Vec::with_capacity(CHUNK_BYTES as usize),
                block: vec![0; SCRATCH_BYTES - HEAD_BYTES],
            });
        codec.plain.clear();
        codec.plain.extend_from_slice(
            self.proactor.bytes(buffer_layout::data(chunk.buffer, chunk.head.length as u32)),
        );
        Some(Encode {
            file,
            baseline,
            search,
            codec,
            offset: chunk.head.offset,
            options,
            result: None,
            took: Duration::ZERO,
        })
    }

    pub(super) fn delta_encoded(&mut self, encode: Box<Encode>) {
        let Encode { file, search, codec, result, took, .. } = *encode;
        // A file is not evicted while it is in use, so nothing that is dropped here is a last reference.
        if let Some(sent) = self.encoding.files.get_mut(&file) {
            sent.search = Some(search);
        }
        if let Some(request) = self.encoding.queue.finished(file) {
            if let Some(encoded) = result {
                self.scratch[HEAD_BYTES..][..encoded.length].copy_from_slice(&codec.block[..encoded.length]);
                if encoded.codec == BlockCodec::Archive {
                    self.compressor.unpacked_bytes =
                        self.compressor.unpacked_bytes.saturating_add(codec.plain.len());
                }
            }
            self.send_data(request.lane, request.chunk, result, took);
        }
        self.encoding.codec = Some(codec);
        self.advance_encoding();
    }

    /// Stops waiting for an encoding that is overdue.
    pub(super) fn watch_encoding(&mut self) {
        if self.encoding.queue.abandon_overdue(self.now).is_some() {
            tracing::warn!(
                "reading a baseline is stalled; its file is sent without deltas until the read returns"
            );
            self.advance_encoding();
        }
    }

    /// Sends no more deltas of a file, because the receiver cannot decode them.
    pub(super) fn stop_deltas(&mut self, file: FileId) {
        let Some(baseline) = self.node.files.against(file) else { return };
        baseline.disable();
        self.node.sender_cache.distrust(&baseline);
        self.io.close(self.node.files.device(file).unwrap_or(0), baseline, self.now);
    }

    /// Releases the baselines of files that are idle or were removed from the table.
    pub(super) fn evict_sent_baselines(&mut self) {
        let (now, files) = (self.now, &self.node.files);
        let is_unused = |file: &FileId, sent: &mut Sent| {
            sent.search.is_some()
                && (now.saturating_duration_since(sent.used) > UNUSED_MAX || !files.knows(*file))
        };
        for (_, sent) in self.encoding.files.extract_if(is_unused).filter(|(_, sent)| sent.baseline.is_some())
        {
            self.io.close(sent.device, sent, now);
        }
    }
}

/// A baseline takes memory and a descriptor, so it is released after this much idle time.
pub(super) const UNUSED_MAX: Duration = Duration::from_secs(5);
/// A file may get a baseline after its first chunks were sent.
const LOOKUP_INTERVAL: Duration = Duration::from_millis(20);
/// Memory of all workers together for windows into large baselines.
const WINDOWS_BYTES_MAX: u64 = 48 << 20;
/// Files for which a worker indexes sent chunks at the same time, so that later chunks can repeat them.
const REPEATING_MAX: usize = 4;
