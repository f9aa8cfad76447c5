//! Reads and writes the chunks that the engine asks for, without ever waiting for storage.
//!
//! | [`Medium`] | reads | writes |
//! |---|---|---|
//! | memory | on the worker | on the worker |
//! | local | io_uring; with epoll the page cache, then an I/O thread | an I/O thread |
//! | other | an I/O thread | an I/O thread |
//!
//! The worker hashes every chunk, while its bytes are in the CPU's cache.
use std::collections::HashMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::wire::Code;
use dwcp_engine::{BufferId, Digest, FileId, Input, Source, SubtreeDigests, TaskId, ZERO_CHUNK};
use dwcp_sys::proactor::{Backend, Errno, Handle, Span, read_cached};

use super::Worker;
use super::buffer_layout;
use super::io_threads::{Operation, Outcome, ThreadId};
use super::latency_trace::Stage;
use super::user_data::Token;
use crate::file_table::split_id;
use crate::open_file::{Extent, Medium, OpenFile, WriteError};
use crate::tree::DigestKind;

/// The files that a worker has used lately.
#[derive(Default)]
pub(super) struct Handles {
    cached: HashMap<FileId, Cached>,
    /// Files that stay open until the proactor has closed its duplicate, so that the worker's close is never the last.
    closing: Vec<Arc<OpenFile>>,
}

struct Cached {
    file: Arc<OpenFile>,
    /// The duplicate that io_uring reads from.
    ring: Option<Handle>,
    /// The I/O thread that got the last write.
    writer: Option<ThreadId>,
    in_flight: u32,
    used: Instant,
}

/// A chunk that is being read or written.
#[derive(Clone, Copy)]
pub(super) struct FileTask {
    file: FileId,
    length: u32,
    offset: u64,
    buffer: BufferId,
    object_size: u64,
    proof: DigestKind,
    hash: [u8; 32],
}

impl Worker {
    pub(super) fn read_chunk(
        &mut self,
        task: TaskId,
        chunk: (FileId, u64, u32),
        source: Source,
        buffer: BufferId,
        digest: Digest,
    ) {
        let (object, offset, length) = chunk;
        let (id, start) = split_id(object);
        let object_size = digest.object_size;
        let Some(file) = self.acquire_file(id) else {
            return self.engine_input(Input::Read { task, result: Err(Code::Io) });
        };
        let proof = file.proof;
        if source == Source::Hole {
            self.release_file(id);
            let hash = proof.of_chunk(&ZERO_CHUNK[..length as usize], offset, object_size);
            return self.engine_input(Input::Read { task, result: Ok(hash) });
        }
        self.file_tasks
            .insert(task, FileTask { file: id, length, offset, buffer, object_size, proof, hash: [0; 32] });
        self.tracer.reads(buffer);
        let (span, offset) = (buffer_layout::data(buffer, length), start + offset);
        match file.medium {
            Medium::Memory => {
                let result = file.read(self.proactor.bytes_mut(span), offset);
                return self.chunk_read(task, result);
            }
            Medium::Local => {
                if let Some(handle) = self.ring_handle(id) {
                    return self.proactor.read_at(handle, offset, span, Token::Read(task).pack());
                }
                if read_cached(&*file.fd, self.proactor.bytes_mut(span), offset) == Ok(length as usize) {
                    return self.chunk_read(task, Ok(length));
                }
            }
            Medium::Other => {}
        }
        let bytes = self.proactor.lend(span);
        self.io.submit(Operation::Read { task, file, offset, bytes }, None, self.now);
    }

    /// The file's handle in io_uring; none with epoll, or if no descriptor or slot is free.
    fn ring_handle(&mut self, id: FileId) -> Option<Handle> {
        let cached = self.handles.cached.get_mut(&id)?;
        if cached.ring.is_none() && self.proactor.features().backend() == Backend::IoUring {
            cached.ring = self.proactor.add(cached.file.fd.try_clone().ok()?).ok();
        }
        cached.ring
    }

    pub(super) fn chunk_read(&mut self, task: TaskId, result: Result<u32, Errno>) {
        let Some(chunk) = self.file_tasks.remove(&task) else { return };
        self.release_file(chunk.file);
        let result = match result {
            Ok(count) if count == chunk.length => {
                self.tracer.end_stage(chunk.buffer, Stage::Read);
                let data = buffer_layout::data(chunk.buffer, chunk.length);
                self.checksums.invalidate(chunk.buffer);
                let hash = self.hash_chunk(chunk.proof, data, (chunk.offset, chunk.object_size));
                self.tracer.end_stage(chunk.buffer, Stage::HashRead);
                Ok(hash)
            }
            // The file is shorter than it was when it was scanned.
            Ok(_) => Err(Code::Changed),
            Err(_) => Err(Code::Io),
        };
        self.engine_input(Input::Read { task, result });
    }

    pub(super) fn write_chunk(
        &mut self,
        task: TaskId,
        chunk: (FileId, u64, u32),
        source: Source,
        buffer: BufferId,
        digest: Digest,
    ) {
        let (object, offset, length) = chunk;
        let (id, object_start) = split_id(object);
        let object_size = digest.object_size;
        let Some(file) = self.acquire_file(id) else {
            return self.engine_input(Input::Written { task, result: Err(Code::Io), text: CLOSED });
        };
        let (proof, data) =
            (file.proof, (source == Source::File).then(|| buffer_layout::data(buffer, length)));
        self.tracer.end_stage(buffer, Stage::Place);
        let hash = match data {
            Some(data) => self.hash_chunk(proof, data, (offset, object_size)),
            None => proof.of_chunk(&ZERO_CHUNK[..length as usize], offset, object_size),
        };
        self.tracer.end_stage(buffer, Stage::HashWritten);
        self.file_tasks.insert(task, FileTask { file: id, length, offset, buffer, object_size, proof, hash });
        let extent = Extent { object_start, offset, length };
        if file.medium == Medium::Memory {
            let result = file.write(extent, data.map(|data| self.proactor.bytes(data)));
            return self.chunk_written(task, result);
        }
        let write =
            Operation::Write { task, file, extent, bytes: data.map(|data| self.proactor.share(data)) };
        if let Some(cached) = self.handles.cached.get_mut(&id) {
            let preferred = cached.writer.filter(|_| cached.in_flight > 1);
            cached.writer = Some(self.io.submit(write, preferred, self.now));
        }
    }

    fn chunk_written(&mut self, task: TaskId, result: Result<(), WriteError>) {
        let Some(chunk) = self.file_tasks.remove(&task) else { return };
        self.release_file(chunk.file);
        let (code, text) = match result {
            Ok(()) => {
                self.tracer.end_stage(chunk.buffer, Stage::Write);
                return self.engine_input(Input::Written { task, result: Ok(chunk.hash), text: "" });
            }
            Err(WriteError::Closed) => (Code::Io, CLOSED.to_owned()),
            Err(WriteError::System(errno @ (Errno::ENOSPC | Errno::EDQUOT))) => {
                let path = self.node.files.path(chunk.file);
                let text = format!("{path}: {}: free up space at the receiver", errno.desc());
                self.node.files.set_no_space_error(chunk.file, &text);
                (Code::NoSpace, text)
            }
            Err(WriteError::System(errno)) => (Code::Io, format!("writing at the receiver failed: {errno}")),
        };
        self.engine_input(Input::Written { task, result: Err(code), text: &text });
    }

    /// Handles what the I/O threads have finished, as long as the engine takes more input.
    pub(super) fn take_io_outcomes(&mut self) {
        while self.engine.takes_more()
            && let Some(outcome) = self.io.poll_outcome()
        {
            match outcome {
                Outcome::Read { task, result } => self.chunk_read(task, result),
                Outcome::Written { task, result } => self.chunk_written(task, result),
                Outcome::Encoded(encode) => self.delta_encoded(encode),
                Outcome::Decoded(decode) => self.delta_decoded(decode),
                Outcome::Closed => {}
            }
        }
    }

    /// The digest of a chunk in its buffer. Its checksum is computed at most once.
    fn hash_chunk(&mut self, proof: DigestKind, data: Span, (offset, object_size): (u64, u64)) -> [u8; 32] {
        match proof {
            DigestKind::Blake3 => proof.of_chunk(self.proactor.bytes(data), offset, object_size),
            DigestKind::Crc32c => {
                SubtreeDigests::leaf_of_checksum(self.checksums.of(data, self.proactor.bytes(data)))
            }
        }
    }

    /// Keeps a file in the cache until [`Self::release_file`].
    fn acquire_file(&mut self, id: FileId) -> Option<Arc<OpenFile>> {
        if let Some(cached) = self.handles.cached.get_mut(&id) {
            (cached.in_flight, cached.used) = (cached.in_flight + 1, self.now);
            return Some(Arc::clone(&cached.file));
        }
        let file = self.node.files.get(id)?;
        let cached =
            Cached { file: Arc::clone(&file), ring: None, writer: None, in_flight: 1, used: self.now };
        self.handles.cached.insert(id, cached);
        Some(file)
    }

    fn release_file(&mut self, id: FileId) {
        if let Some(cached) = self.handles.cached.get_mut(&id) {
            cached.in_flight -= 1;
        }
    }

    /// Removes a file that the engine is done with. The thread of a stream's job removes the file of its parts.
    pub(super) fn close_file(&mut self, id: FileId) {
        if split_id(id).0 != id {
            return;
        }
        if let Some(entry) = self.node.files.take(id) {
            self.io.close(entry.file.device, entry, self.now);
        }
        if self.handles.cached.get(&id).is_some_and(|cached| cached.in_flight == 0)
            && let Some(cached) = self.handles.cached.remove(&id)
        {
            cached.ring.into_iter().for_each(|handle| self.proactor.remove(handle));
            self.handles.closing.push(cached.file);
        }
    }

    /// Evicts files that are idle or were removed from the table: a deleted file takes up space while it is open.
    pub(super) fn close_unused_files(&mut self) {
        let (now, files) = (self.now, &self.node.files);
        let unused = self.handles.cached.extract_if(|id, cached| {
            let is_idle = now.saturating_duration_since(cached.used) > UNUSED_MAX;
            cached.in_flight == 0 && (is_idle || !files.knows(*id))
        });
        for (_, cached) in unused {
            cached.ring.into_iter().for_each(|handle| self.proactor.remove(handle));
            self.handles.closing.push(cached.file);
        }
    }

    /// Closes evicted files. Call it after polling the proactor, which closes their duplicates.
    pub(super) fn close_evicted_files(&mut self) {
        for file in self.handles.closing.drain(..) {
            self.io.close(file.device, file, self.now);
        }
    }
}

impl Handles {
    pub(super) fn has_evicted(&self) -> bool {
        !self.closing.is_empty()
    }
}

/// A file that is still in the table is evicted after this much idle time.
const UNUSED_MAX: Duration = Duration::from_secs(5);
const CLOSED: &str = "the receiver has closed the partial file";
