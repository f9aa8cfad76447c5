//! Reads and writes the chunks that the engine requests, without ever waiting for storage.
//!
//! | [`Medium`] | reads | writes |
//! |---|---|---|
//! | memory | on the worker | on the worker |
//! | local | io_uring; with epoll the page cache, then an I/O thread | an I/O thread |
//! | other | an I/O thread | an I/O thread |
//!
//! An I/O thread also reads the first chunk of each [region](crate::tree::DropBehind) of a local source. The
//! file's [content](crate::tree::Content) or [target](crate::tree::Target) chooses between direct and buffered I/O.
//!
//! The worker hashes every chunk, while its bytes are in the CPU's cache.
use std::collections::HashMap;
use std::iter::once;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::{
    BufferId, Digest, FileId, Hash, Input, ReadError, Source, SubtreeDigests, TaskId, ZERO_CHUNK, ZEROS,
};
use dwcp_outcome::Cause;
use dwcp_sys::payload_counters::DIRECT_READ;
use dwcp_sys::proactor::{Backend, Errno, Handle, Proactor, Span, read_cached};

use super::buffer_layout;
use super::context::Context;
use super::io_threads::{Operation, ThreadId, Write};
use super::latency_trace::Stage;
use super::user_data::Token;
use crate::files::file_table::split_id;
use crate::files::open_file::OpenFile;
use crate::tree::{ChunkPosition, DigestKind, Medium, ReadMethod, WriteError};

/// A worker's chunk reads and writes, and the files that it has used recently.
#[derive(Default)]
pub(super) struct FileIo {
    tasks: HashMap<TaskId, Task>,
    cached: HashMap<FileId, CachedFile>,
    /// Files that stay open until the proactor has closed its duplicate, so that the worker's close is never the last.
    evicted: Vec<Arc<OpenFile>>,
    /// The files that have entered the cache since it was last checked for unused ones.
    added: usize,
}

/// The engine's request to read or write one chunk.
#[derive(Clone, Copy)]
pub(super) struct ChunkRequest {
    pub(super) task: TaskId,
    /// A file, or a part of a stream.
    pub(super) file: FileId,
    /// Offset of the chunk in its object.
    pub(super) offset: u64,
    pub(super) length: u32,
    pub(super) source: Source,
    pub(super) buffer: BufferId,
    pub(super) digest: Digest,
}

struct CachedFile {
    file: Arc<OpenFile>,
    /// The duplicate that io_uring reads from.
    ring: Option<Handle>,
    /// The same for direct reads.
    direct_ring: Option<Handle>,
    /// The I/O thread that got the last write, or the last read of a file that is read in order.
    thread: Option<ThreadId>,
    in_flight: u32,
    used: Instant,
}

/// A read or write in progress.
struct Task {
    request: ChunkRequest,
    /// The open file, which all parts of a stream share.
    file: FileId,
    digest_kind: DigestKind,
    /// The hash of a chunk that is being written.
    hash: Hash,
    own_read: Option<OwnRead>,
}

/// A read of a local file that the worker makes without an I/O thread.
#[derive(Clone, Copy)]
struct OwnRead {
    started: Instant,
    is_direct: bool,
}

impl FileIo {
    pub(super) fn read(&mut self, cx: &mut Context, request: ChunkRequest) {
        let task = request.task;
        let id = split_id(request.file).0;
        let Some(file) = self.acquire(cx, id) else {
            return cx.input(Input::Read { task, result: Err(ErrorCode::Io) });
        };
        let digest_kind = file.digest_kind.of_object(request.digest.is_sparse);
        if request.source == Source::Hole {
            self.release(id);
            return cx.input(Input::Read { task, result: Ok(request.hash_of_zeros(digest_kind)) });
        }
        cx.tracer.start_read(request.buffer);
        let span = request.data();
        let offset = request.file_offset();
        let local = if file.medium == Medium::Local { file.content() } else { None };
        let method = local
            .map_or(ReadMethod::Blocking, |content| content.read_method(cx.proactor.bytes(span), offset));
        let handle = self.ring_handle(&mut cx.proactor, id, method);
        // Without io_uring, the worker can still read what is cached.
        let is_read = match method {
            ReadMethod::Buffered(fd) if handle.is_none() => {
                read_cached(fd, cx.proactor.bytes_mut(span), offset) == Ok(span.length as usize)
            }
            ReadMethod::Buffered(_) | ReadMethod::Direct(_) | ReadMethod::Blocking => false,
        };
        let is_direct = matches!(method, ReadMethod::Direct(_));
        let own_read = (handle.is_some() || is_read).then_some(OwnRead { started: cx.now, is_direct });
        self.tasks.insert(task, Task { request, file: id, digest_kind, hash: [0; 32], own_read });
        if let Some(handle) = handle {
            cx.proactor.read_at(handle, offset, span, Token::Read(task).pack());
        } else if is_read {
            self.on_read(cx, task, Ok(span.length));
        } else if file.medium == Medium::Memory {
            let result = file.read(cx.proactor.bytes_mut(span), offset);
            self.on_read(cx, task, result);
        } else if file.is_read_in_order
            && let Some(cached) = self.cached.get_mut(&id)
        {
            // One thread keeps the file's reads in order, and leaves the other threads to other files.
            let preferred = if cached.in_flight > 1 { cached.thread } else { None };
            cached.thread = Some(request.read_on_thread(cx, file, preferred));
        } else {
            request.read_on_thread(cx, file, None);
        }
    }

    pub(super) fn on_read(&mut self, cx: &mut Context, task: TaskId, result: Result<u32, Errno>) {
        if let Some(Task { request, file, own_read, .. }) = self.tasks.get_mut(&task)
            && let Some(OwnRead { started, is_direct }) = own_read.take()
            && let Some(CachedFile { file, .. }) = self.cached.get(file)
            && let Some(content) = file.content()
        {
            // The device needs a coarser alignment, so the reader must use the page cache.
            if is_direct && result == Err(Errno::EINVAL) {
                request.read_on_thread(cx, Arc::clone(file), None);
                return;
            }
            let count = result.unwrap_or(0) as usize;
            content.record_read(request.file_offset(), count, started, cx.now);
            if is_direct {
                DIRECT_READ.add(count);
            }
        }
        let Some(Task { request, file, digest_kind, .. }) = self.tasks.remove(&task) else { return };
        self.release(file);
        let result = match result {
            Ok(count) if count == request.length => {
                cx.tracer.end_stage(request.buffer, Stage::Read);
                cx.checksums.invalidate(request.buffer);
                let hash = request.hash_of_data(cx, digest_kind);
                cx.tracer.end_stage(request.buffer, Stage::HashRead);
                Ok(hash)
            }
            // The file is shorter than it was when it was scanned.
            Ok(_) => Err(ErrorCode::Changed),
            Err(errno) => {
                let error = ReadError {
                    code: ErrorCode::Io,
                    description: errno.desc(),
                    hint: dwcp_fstree::hint(errno, b""),
                };
                return cx.input(Input::ReadFailed { task, error });
            }
        };
        cx.input(Input::Read { task, result });
    }

    pub(super) fn write(&mut self, cx: &mut Context, request: ChunkRequest) {
        let ChunkRequest { task, offset, length, buffer, .. } = request;
        cx.stats.add(Counter::PlainBytesReceived, u64::from(length));
        let (id, object_start) = split_id(request.file);
        let Some(file) = self.acquire(cx, id) else {
            return cx.input(Input::Written { task, result: Err(Cause::new(ErrorCode::Io, CLOSED)) });
        };
        let digest_kind = file.digest_kind.of_object(request.digest.is_sparse);
        let data = (request.source == Source::File).then(|| request.data());
        cx.tracer.end_stage(buffer, Stage::Place);
        let hash = match data {
            Some(_) => request.hash_of_data(cx, digest_kind),
            None => request.hash_of_zeros(digest_kind),
        };
        cx.tracer.end_stage(buffer, Stage::HashWritten);
        self.tasks.insert(task, Task { request, file: id, digest_kind, hash, own_read: None });
        let position = ChunkPosition { object_start, offset, length };
        if file.medium == Medium::Memory {
            let result = file.write(once((position, data.map(|data| cx.proactor.bytes(data)))));
            return self.on_written(cx, task, result);
        }
        let write =
            Operation::Write(Write { task, file, position, bytes: data.map(|data| cx.proactor.share(data)) });
        if let Some(cached) = self.cached.get_mut(&id) {
            let preferred = if cached.in_flight > 1 { cached.thread } else { None };
            cached.thread = Some(cx.io_threads.submit(write, preferred, cx.now));
        }
    }

    pub(super) fn on_written(&mut self, cx: &mut Context, task: TaskId, result: Result<(), WriteError>) {
        let Some(Task { request, file, hash, .. }) = self.tasks.remove(&task) else { return };
        self.release(file);
        let result = match result {
            Ok(()) => {
                cx.tracer.end_stage(request.buffer, Stage::Write);
                Ok(hash)
            }
            Err(WriteError::Closed) => Err(Cause::new(ErrorCode::Io, CLOSED)),
            Err(WriteError::System(errno)) => Err(cx.node.files.write_failure(file, errno)),
        };
        cx.input(Input::Written { task, result });
    }

    /// Removes a file that the engine no longer needs. The thread of a stream's job removes the file of its parts.
    pub(super) fn close(&mut self, cx: &mut Context, id: FileId) {
        if split_id(id).0 != id {
            return;
        }
        if let Some(entry) = cx.node.files.take(id) {
            cx.io_threads.close(entry.file.device, entry, cx.now);
        }
        if self.cached.get(&id).is_some_and(|cached| cached.in_flight == 0)
            && let Some(cached) = self.cached.remove(&id)
        {
            self.evicted.push(cached.unregister(&mut cx.proactor));
        }
    }

    /// Evicts files that are idle or were removed from the table: a deleted file takes up space while it is open.
    pub(super) fn evict_unused(&mut self, cx: &mut Context) {
        self.added = 0;
        let (now, table) = (cx.now, &cx.node.files);
        let unused = self.cached.extract_if(|id, cached| {
            let is_idle = now.saturating_duration_since(cached.used) > UNUSED_MAX;
            cached.in_flight == 0 && (is_idle || !table.contains(*id))
        });
        self.evicted.extend(unused.map(|(_, cached)| cached.unregister(&mut cx.proactor)));
    }

    pub(super) fn has_evicted(&self) -> bool {
        !self.evicted.is_empty()
    }

    /// Closes evicted files. Call it after polling the proactor, which closes their duplicates.
    pub(super) fn close_evicted(&mut self, cx: &mut Context) {
        for file in self.evicted.drain(..) {
            cx.io_threads.close(file.device, file, cx.now);
        }
    }

    /// Keeps a file in the cache until [`Self::release`].
    fn acquire(&mut self, cx: &mut Context, id: FileId) -> Option<Arc<OpenFile>> {
        if let Some(cached) = self.cached.get_mut(&id) {
            (cached.in_flight, cached.used) = (cached.in_flight + 1, cx.now);
            return Some(Arc::clone(&cached.file));
        }
        let file = cx.node.files.get(id)?;
        // Between two ticks, fast storage can finish more files than the process may keep open.
        if self.added >= dwcp_sys::limits::descriptors(ADDED_MAX) {
            self.evict_unused(cx);
        }
        self.added += 1;
        let cached = CachedFile {
            file: Arc::clone(&file),
            ring: None,
            direct_ring: None,
            thread: None,
            in_flight: 1,
            used: cx.now,
        };
        self.cached.insert(id, cached);
        Some(file)
    }

    fn release(&mut self, id: FileId) {
        if let Some(cached) = self.cached.get_mut(&id) {
            cached.in_flight -= 1;
        }
    }

    /// The file's handle in io_uring; none with epoll, or if no descriptor or slot is free.
    fn ring_handle(&mut self, proactor: &mut Proactor, id: FileId, method: ReadMethod<'_>) -> Option<Handle> {
        let cached = self.cached.get_mut(&id)?;
        let (handle, fd) = match method {
            ReadMethod::Blocking => return None,
            ReadMethod::Buffered(fd) => (&mut cached.ring, fd),
            ReadMethod::Direct(fd) => (&mut cached.direct_ring, fd),
        };
        if handle.is_none() && proactor.features().backend() == Backend::IoUring {
            *handle = proactor.add(fd.try_clone().ok()?).ok();
        }
        *handle
    }
}

impl CachedFile {
    /// Removes the file's duplicate from the proactor.
    fn unregister(self, proactor: &mut Proactor) -> Arc<OpenFile> {
        for handle in [self.ring, self.direct_ring].into_iter().flatten() {
            proactor.remove(handle);
        }
        self.file
    }
}

impl ChunkRequest {
    fn file_offset(&self) -> u64 {
        split_id(self.file).1 + self.offset
    }

    fn read_on_thread(&self, cx: &mut Context, file: Arc<OpenFile>, preferred: Option<ThreadId>) -> ThreadId {
        let bytes = cx.proactor.lend(self.data());
        let read = Operation::Read { task: self.task, file, offset: self.file_offset(), bytes };
        cx.io_threads.submit(read, preferred, cx.now)
    }

    const fn data(&self) -> Span {
        buffer_layout::data(self.buffer, self.length)
    }

    /// Hashes the chunk in its buffer. Its checksum is computed at most once.
    fn hash_of_data(&self, cx: &mut Context, kind: DigestKind) -> Hash {
        let bytes = cx.proactor.bytes(self.data());
        match kind {
            DigestKind::Blake3 | DigestKind::SparseBlake3 | DigestKind::SparseCrc32c => {
                kind.of_chunk(bytes, self.offset, self.digest.object_size)
            }
            DigestKind::Crc32c => SubtreeDigests::leaf_of_checksum(cx.checksums.of(self.data(), bytes)),
        }
    }

    fn hash_of_zeros(&self, kind: DigestKind) -> Hash {
        if kind.is_sparse() {
            return ZEROS;
        }
        kind.of_chunk(&ZERO_CHUNK[..self.length as usize], self.offset, self.digest.object_size)
    }
}

/// A file that is still in the table is evicted after this much idle time.
const UNUSED_MAX: Duration = Duration::from_secs(5);
/// The cache is checked for unused files after this many new ones.
const ADDED_MAX: usize = 64;
const CLOSED: &str = "the receiver has closed the partial file";
