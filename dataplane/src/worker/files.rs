//! Chunks from and to files: the engine names a file, this finds its handle here, hashes where the bytes are hot and
//! lets the proactor do the rest.
use std::collections::HashMap;
use std::os::fd::OwnedFd;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::wire::{CHUNK_BYTES, Code, PARTS_MAX, StreamPart};
use dwcp_engine::{BufferId, Digest, FileId, Input, Source, SubtreeDigests, TaskId, ZERO_CHUNK};
use dwcp_sys::proactor::{Errno, Handle, Span};

use super::Worker;
use super::layout;
use super::memory::{lives_in_memory, read_all, write_all};
use super::timing::Over;
use super::token::Token;
use crate::baselines::{Against, FileBaseline};
use crate::tree::{Partial, Proof, Zeros, next_data};

/// Open files of the process, by the number that engines know. Workers look here once per file, then keep a handle.
#[derive(Default)]
pub struct FileTable {
    files: Mutex<(u64, HashMap<u64, Named>)>,
}

struct Named {
    file: Arc<OwnedFd>,
    proof: Proof,
    zeros: Zeros,
    path: Box<[u8]>,
    partial: Option<Arc<Partial>>,
    former: Option<Arc<FileBaseline>>,
    against: Option<Arc<Against>>,
    /// That there was no room for a part of it, in words.
    lack: Option<Box<str>>,
}

/// What a worker needs of a file.
struct Open {
    file: Arc<OwnedFd>,
    partial: Option<Arc<Partial>>,
    proof: Proof,
    zeros: Zeros,
}

impl FileTable {
    /// Takes a file in that is read.
    pub fn insert_source(&self, file: Arc<OwnedFd>, proof: Proof) -> FileId {
        self.insert(Named::source(file, proof, None))
    }

    /// Takes a file in that is written. `path` is for messages, `partial` is where to note what is written, `former` what
    /// the file will replace.
    pub fn insert_target(
        &self,
        (file, proof, zeros): (Arc<OwnedFd>, Proof, Zeros),
        path: &[u8],
        partial: Option<Arc<Partial>>,
        former: Option<Arc<FileBaseline>>,
    ) -> FileId {
        let path = path.into();
        self.insert(Named { file, proof, zeros, path, partial, former, against: None, lack: None })
    }

    fn insert(&self, named: Named) -> FileId {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.0 += 1;
        let id = files.0;
        files.1.insert(id, named);
        FileId(id)
    }

    /// What the chunks of a file are sent as differences to, from now on; or those of one part of a stream, which the
    /// table has then beside the whole until it is [removed](Self::remove).
    pub fn set_against(&self, id: FileId, against: Arc<Against>) {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(Named { file, proof, .. }) = files.1.get(&whole(id).0.0) else { return };
        let named = Named::source(Arc::clone(file), *proof, Some(against));
        files.1.insert(id.0, named);
    }

    /// That, if there is something.
    pub fn against(&self, id: FileId) -> Option<Arc<Against>> {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.1.get(&id.0)?.against.clone()
    }

    /// What the file will replace, and its chunks may be made of; for a part of a stream what the whole will replace.
    pub fn former(&self, id: FileId) -> Option<Arc<FileBaseline>> {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.1.get(&whole(id).0.0)?.former.clone()
    }

    /// The file itself, which its chunks may repeat; none for a part of a stream.
    pub fn own(&self, id: FileId) -> Option<Arc<OwnedFd>> {
        self.get(id).filter(|_| whole(id).0 == id).map(|open| open.file)
    }

    /// What to call the file in a message.
    pub fn path(&self, id: FileId) -> String {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.1.get(&id.0).map_or_else(String::new, |named| String::from_utf8_lossy(&named.path).into_owned())
    }

    /// What was said when there was no room for a part of the file.
    pub fn lacks_room(&self, id: FileId) -> Option<Box<str>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner).1.get(&id.0)?.lack.clone()
    }

    fn note_lack(&self, id: FileId, text: &str) {
        let mut files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(named) = files.1.get_mut(&id.0) {
            named.lack = Some(text.into());
        }
    }

    /// The file, while nobody removed it.
    fn get(&self, id: FileId) -> Option<Open> {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        let Named { file, partial, proof, zeros, .. } = files.1.get(&id.0)?;
        Some(Open { file: Arc::clone(file), partial: partial.clone(), proof: *proof, zeros: *zeros })
    }

    /// Whether nobody removed the file yet, or that which it is a part of.
    pub(super) fn knows(&self, id: FileId) -> bool {
        let files = self.files.lock().unwrap_or_else(PoisonError::into_inner);
        files.1.contains_key(&whole(id).0.0)
    }

    /// Forgets the file. Workers close their handles soon, and at once after [`crate::node::Node::close_files`].
    pub fn remove(&self, id: FileId) {
        self.files.lock().unwrap_or_else(PoisonError::into_inner).1.remove(&id.0);
    }
}

impl Named {
    fn source(file: Arc<OwnedFd>, proof: Proof, against: Option<Arc<Against>>) -> Self {
        let (zeros, path) = (Zeros::Written, Box::default());
        Self { file, proof, zeros, path, partial: None, former: None, against, lack: None }
    }
}

/// A worker's handles of files.
#[derive(Default)]
pub(super) struct Handles {
    handles: HashMap<FileId, Cached>,
    /// Chunks that were written in this turn and are not noted yet.
    written: Vec<(Arc<Partial>, u32)>,
}

struct Cached {
    path: Path,
    proof: Proof,
    zeros: Zeros,
    partial: Option<Arc<Partial>>,
    in_flight: u32,
    used: Instant,
}

/// How a file's bytes are moved.
#[derive(Clone)]
enum Path {
    /// By the proactor: the file may have to wait for a disk.
    Ring(Handle),
    /// At once: the file lives in memory. io_uring would hand each operation to a thread of its own, on another core,
    /// for such file systems have no way to say that they would not block.
    Now(Arc<OwnedFd>),
}

/// A chunk on its way from or to a file.
#[derive(Clone, Copy)]
pub(super) struct FileTask {
    file: FileId,
    length: u32,
    offset: u64,
    buffer: BufferId,
    object_size: u64,
    proof: Proof,
    hash: [u8; 32],
    /// What of it is being written, where that is not all of it.
    run: Option<Run>,
}

/// Pages of a chunk that are not all zeros, on their way to a sparse file.
#[derive(Clone, Copy)]
struct Run {
    handle: Handle,
    /// Where in the file the chunk begins.
    chunk_at: u64,
    /// First byte in the chunk, and the one behind the last.
    part: (u32, u32),
}

/// Numbers of files have 39 bits. Above them stands which part of a stream is meant, and 0 for a file that is an object as a
/// whole: so all parts of a stream are one open file.
const FILE_BITS: u32 = 39;
const _: () = assert!(PARTS_MAX >> (u64::BITS - FILE_BITS) == 0, "every part has its number");

/// One part of the file that a stream goes through.
#[must_use]
pub fn part_of(file: FileId, part: StreamPart) -> FileId {
    FileId(file.0 | part.number() << FILE_BITS)
}

/// The open file, and where in it the object begins.
fn whole(file: FileId) -> (FileId, u64) {
    let start = StreamPart::new(file.0 >> FILE_BITS).map_or(0, StreamPart::start);
    (FileId(file.0 & ((1 << FILE_BITS) - 1)), start)
}

/// Unused handles of files that are still open are closed after so long.
const UNUSED_MAX: Duration = Duration::from_secs(5);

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
        let (file, start) = whole(object);
        let object_size = digest.object_size;
        let Some((path, proof)) = self.path_of(file) else {
            return self.engine_input(Input::Read { task, result: Err(Code::Io) });
        };
        if source == Source::Hole {
            self.release_handle(file);
            let hash = proof.of_chunk(&ZERO_CHUNK[..length as usize], offset, object_size);
            return self.engine_input(Input::Read { task, result: Ok(hash) });
        }
        let (hash, run) = ([0; 32], None);
        let chunk = FileTask { file, length, offset, buffer, object_size, proof, hash, run };
        self.file_tasks.insert(task, chunk);
        self.timing.reads(buffer);
        let span = layout::data(buffer, length);
        match path {
            Path::Ring(handle) => {
                self.proactor.read_at(handle, start + offset, span, Token::Read(task).pack())
            }
            Path::Now(file) => {
                let result = read_all(&file, self.proactor.bytes_mut(span), start + offset);
                self.chunk_read(task, result.map(|count| count as u32));
            }
        }
    }

    pub(super) fn chunk_read(&mut self, task: TaskId, result: Result<u32, Errno>) {
        let Some(chunk) = self.file_tasks.remove(&task) else { return };
        self.release_handle(chunk.file);
        let result = match result {
            Ok(count) if count == chunk.length => {
                self.timing.over(chunk.buffer, Over::Read);
                let data = layout::data(chunk.buffer, chunk.length);
                self.checksums.forget(chunk.buffer);
                let hash = self.hash_chunk(chunk.proof, data, (chunk.offset, chunk.object_size));
                self.timing.over(chunk.buffer, Over::HashRead);
                Ok(hash)
            }
            // Shorter than it was when it was found.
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
        let (file, start) = whole(object);
        let object_size = digest.object_size;
        let Some((path, proof, zeros)) = self.path_to_write(file) else {
            let text =
                "the partial file is gone, or too many files are open here: run fewer transfers at once";
            return self.engine_input(Input::Written { task, result: Err(Code::Io), text });
        };
        if source == Source::Hole {
            self.note_written(file, (offset, u64::from(length)));
            self.release_handle(file);
            let hash = proof.of_chunk(&ZERO_CHUNK[..length as usize], offset, object_size);
            return self.engine_input(Input::Written { task, result: Ok(hash), text: "" });
        }
        self.timing.over(buffer, Over::Place);
        let span = layout::data(buffer, length);
        let hash = self.hash_chunk(proof, span, (offset, object_size));
        self.timing.over(buffer, Over::HashWritten);
        let chunk = FileTask { file, length, offset, buffer, object_size, proof, hash, run: None };
        if zeros == Zeros::LeftOut {
            return self.write_data(task, chunk, (path, start + offset), 0);
        }
        self.file_tasks.insert(task, chunk);
        match path {
            Path::Ring(handle) => {
                self.proactor.write_at(handle, start + offset, span, Token::Write(task).pack())
            }
            Path::Now(file) => {
                let result = write_all(&file, self.proactor.bytes(span), start + offset);
                self.chunk_written(task, result.map(|count| count as u32));
            }
        }
    }

    /// Writes what a chunk of a sparse file has behind its first bytes, but for pages of zeros: one run of pages after
    /// the other, so that a chunk needs no list of them.
    fn write_data(
        &mut self,
        task: TaskId,
        mut chunk: FileTask,
        (path, chunk_at): (Path, u64),
        mut behind: u32,
    ) {
        let data = layout::data(chunk.buffer, chunk.length);
        let result = loop {
            let (from, to) = next_data(self.proactor.bytes(data), behind);
            if from == to {
                break Ok(chunk.length);
            }
            let span = Span { start: data.start + from, length: to - from, ..data };
            let at = chunk_at + u64::from(from);
            match &path {
                Path::Ring(handle) => {
                    chunk.run = Some(Run { handle: *handle, chunk_at, part: (from, to) });
                    self.file_tasks.insert(task, chunk);
                    return self.proactor.write_at(*handle, at, span, Token::Write(task).pack());
                }
                Path::Now(file) => match write_all(file, self.proactor.bytes(span), at) {
                    Ok(count) if count == span.length as usize => behind = to,
                    other => break other.map(|count| count as u32),
                },
            }
        };
        self.file_tasks.insert(task, chunk);
        self.chunk_written(task, result);
    }

    pub(super) fn chunk_written(&mut self, task: TaskId, result: Result<u32, Errno>) {
        let Some(mut chunk) = self.file_tasks.remove(&task) else { return };
        if let Some(Run { handle, chunk_at, part: (from, to) }) = chunk.run.take()
            && result == Ok(to - from)
        {
            return self.write_data(task, chunk, (Path::Ring(handle), chunk_at), to);
        }
        match result {
            Ok(count) if count == chunk.length => {
                self.timing.over(chunk.buffer, Over::Write);
                self.note_written(chunk.file, (chunk.offset, u64::from(chunk.length)));
            }
            Ok(_) | Err(_) => self.write_failed(chunk.file),
        }
        self.release_handle(chunk.file);
        match result {
            Ok(count) if count == chunk.length => {
                self.engine_input(Input::Written { task, result: Ok(chunk.hash), text: "" });
            }
            Ok(_) => {
                let text = "a write was cut short";
                self.engine_input(Input::Written { task, result: Err(Code::Io), text });
            }
            Err(errno @ (Errno::ENOSPC | Errno::EDQUOT)) => {
                let path = self.node.files.path(chunk.file);
                let text = format!("{path}: {}: make room at the receiver", errno.desc());
                self.node.files.note_lack(chunk.file, &text);
                self.engine_input(Input::Written { task, result: Err(Code::NoSpace), text: &text });
            }
            Err(errno) => {
                let text = format!("writing at the receiver failed: {errno}");
                self.engine_input(Input::Written { task, result: Err(Code::Io), text: &text });
            }
        }
    }

    /// The digest of a chunk in its buffer. A checksum is made once, whoever needs it first.
    fn hash_chunk(&mut self, proof: Proof, data: Span, (offset, object_size): (u64, u64)) -> [u8; 32] {
        match proof {
            Proof::Blake3 => proof.of_chunk(self.proactor.bytes(data), offset, object_size),
            Proof::Crc32c => {
                SubtreeDigests::leaf_of_checksum(self.checksums.of(data, self.proactor.bytes(data)))
            }
        }
    }

    fn path_of(&mut self, file: FileId) -> Option<(Path, Proof)> {
        if let Some(cached) = self.handles.handles.get_mut(&file) {
            cached.in_flight += 1;
            cached.used = self.now;
            return Some((cached.path.clone(), cached.proof));
        }
        let Open { file: descriptor, partial, proof, zeros } = self.node.files.get(file)?;
        let path = if lives_in_memory(&descriptor) {
            Path::Now(descriptor)
        } else {
            Path::Ring(self.proactor.add(descriptor.try_clone().ok()?).ok()?)
        };
        let cached = Cached { path: path.clone(), proof, zeros, partial, in_flight: 1, used: self.now };
        self.handles.handles.insert(file, cached);
        Some((path, proof))
    }

    /// The way to a file that may still be written to; its partial file knows of the write then.
    fn path_to_write(&mut self, file: FileId) -> Option<(Path, Proof, Zeros)> {
        let (path, proof) = self.path_of(file)?;
        let Cached { partial, zeros, .. } = self.handles.handles.get(&file)?;
        let zeros = *zeros;
        if partial.as_ref().is_some_and(|partial| !partial.begin()) {
            self.release_handle(file);
            return None;
        }
        Some((path, proof, zeros))
    }

    fn partial_of(&self, file: FileId) -> Option<&Arc<Partial>> {
        self.handles.handles.get(&file)?.partial.as_ref()
    }

    /// Part of a chunk is written. The last part ends with a mark, and the others at once.
    fn note_written(&mut self, file: FileId, (offset, length): (u64, u64)) {
        let Some(partial) = self.partial_of(file).cloned() else { return };
        if partial.completes(offset, length) {
            self.handles.written.push((partial, (offset / u64::from(CHUNK_BYTES)) as u32));
        } else {
            partial.end(1);
        }
    }

    fn write_failed(&self, file: FileId) {
        if let Some(partial) = self.partial_of(file) {
            partial.end(1);
        }
    }

    /// Notes in the partial files what was written in this turn, a call for each run of chunks. Before the engine
    /// acknowledges it: what a sender knows to be written is not asked for again.
    pub(super) fn note_all_written(&mut self) {
        let mut run: Option<(Arc<Partial>, u32, u32)> = None;
        for (partial, chunk) in self.handles.written.drain(..) {
            match &mut run {
                Some((last, first, count)) if Arc::ptr_eq(last, &partial) && *first + *count == chunk => {
                    *count += 1
                }
                _ => {
                    if let Some((last, first, count)) = run.replace((partial, chunk, 1)) {
                        last.mark(first, count);
                    }
                }
            }
        }
        if let Some((last, first, count)) = run {
            last.mark(first, count);
        }
    }

    fn release_handle(&mut self, file: FileId) {
        if let Some(cached) = self.handles.handles.get_mut(&file) {
            cached.in_flight -= 1;
        }
    }

    /// The engine is done with a file.
    pub(super) fn close_file(&mut self, file: FileId) {
        if whole(file).0 != file {
            // The other parts need it. The thread of the stream's job removes it.
            return;
        }
        self.node.files.remove(file);
        if self.handles.handles.get(&file).is_some_and(|cached| cached.in_flight == 0)
            && let Some(Cached { path: Path::Ring(handle), .. }) = self.handles.handles.remove(&file)
        {
            self.proactor.remove(handle);
        }
    }

    /// Closes handles that jobs left behind, here or at other workers: a deleted file takes room until then.
    pub(super) fn close_unused_files(&mut self) {
        let (now, files) = (self.now, &self.node.files);
        let unused = self.handles.handles.extract_if(|file, cached| {
            let rests = now.saturating_duration_since(cached.used) > UNUSED_MAX;
            cached.in_flight == 0 && (rests || !files.knows(*file))
        });
        for (_, cached) in unused {
            if let Path::Ring(handle) = cached.path {
                self.proactor.remove(handle);
            }
        }
    }
}
