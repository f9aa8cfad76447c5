//! The open files of the process, by the numbers that engines use. Job threads insert them; a worker looks a file up
//! once and then caches it. Nothing is closed while the table is locked, because close(2) can wait for storage.
use std::collections::HashMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::time::{Duration, Instant};

use dwcp_abi::wire::{PARTS_MAX, StreamPart};
use dwcp_engine::FileId;
use dwcp_outcome::{Cause, CauseKind};
use nix::errno::Errno;

use crate::baselines::{FileBaseline, PreparedBaseline};
use crate::files::open_file::OpenFile;

/// The table.
#[derive(Default)]
pub struct FileTable {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    entries: HashMap<u64, Entry>,
}

/// A file with everything that is kept open for it.
pub(crate) struct Entry {
    pub(crate) file: Arc<OpenFile>,
    path: Box<[u8]>,
    previous_version: Option<Arc<FileBaseline>>,
    against: Option<Arc<PreparedBaseline>>,
    /// The message of a write that failed for lack of space.
    no_space_error: Option<Box<Cause>>,
}

impl Entry {
    fn new(file: Arc<OpenFile>) -> Self {
        Self { file, path: Box::default(), previous_version: None, against: None, no_space_error: None }
    }
}

impl FileTable {
    /// Adds a file that the caller has set up. `path` is for messages, and `previous_version` is the file that it will
    /// replace.
    pub(crate) fn insert_opened(
        &self,
        file: OpenFile,
        path: &[u8],
        previous_version: Option<Arc<FileBaseline>>,
    ) -> FileId {
        let entry = Entry { path: path.into(), previous_version, ..Entry::new(Arc::new(file)) };
        let mut state = self.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.entries.insert(id, entry);
        FileId(id)
    }

    /// Sets the baseline for the deltas of a file. For a part of a stream this adds an entry, which stays until it is
    /// [removed](Self::remove).
    pub fn set_baseline(&self, id: FileId, against: Arc<PreparedBaseline>) {
        let mut state = self.lock();
        let Some(file) = state.entries.get(&split_id(id).0.0).map(|entry| Arc::clone(&entry.file)) else {
            return;
        };
        let replaced = state.entries.insert(id.0, Entry { against: Some(against), ..Entry::new(file) });
        drop(state);
        drop(replaced);
    }

    /// The baseline for the deltas of a file that is sent.
    pub fn against(&self, id: FileId) -> Option<Arc<PreparedBaseline>> {
        self.lock().entries.get(&id.0)?.against.clone()
    }

    /// The file that a received file or stream will replace, and that its deltas refer to.
    pub fn previous_version(&self, id: FileId) -> Option<Arc<FileBaseline>> {
        self.lock().entries.get(&split_id(id).0.0)?.previous_version.clone()
    }

    /// Replaces the baseline of a file that has received no delta yet. A worker must not call this.
    pub(crate) fn set_previous_version(&self, id: FileId, baseline: Option<FileBaseline>) {
        let replaced = self
            .lock()
            .entries
            .get_mut(&id.0)
            .map(|entry| std::mem::replace(&mut entry.previous_version, baseline.map(Arc::new)));
        // Closing a file can block, so it follows the unlocking.
        drop(replaced);
    }

    /// As [`Self::previous_version`], for a worker. The reference does not keep the file open.
    pub(crate) fn weak_previous_version(&self, id: FileId) -> Option<Weak<FileBaseline>> {
        self.lock().entries.get(&split_id(id).0.0)?.previous_version.as_ref().map(Arc::downgrade)
    }

    /// Closes the file that a complete file is about to replace. A worker must not call this.
    pub(crate) fn close_previous_version(&self, id: FileId) {
        let previous = self.lock().entries.get_mut(&id.0).and_then(|entry| entry.previous_version.take());
        let Some(mut previous) = previous else { return };
        let deadline = Instant::now() + DECODE_WAIT_MAX;
        // An I/O thread may still be decoding a duplicate chunk.
        while let Err(shared) = Arc::try_unwrap(previous)
            && Instant::now() < deadline
        {
            previous = shared;
            std::thread::sleep(Duration::from_millis(1));
        }
    }

    /// The file itself, from which its deltas may copy earlier pages. `None` for a part of a stream.
    pub(crate) fn whole_file(&self, id: FileId) -> Option<Arc<OpenFile>> {
        if split_id(id).0 == id { self.get(id) } else { None }
    }

    /// The name of the file for messages.
    pub fn path(&self, id: FileId) -> String {
        let state = self.lock();
        state
            .entries
            .get(&id.0)
            .map_or_else(String::new, |entry| String::from_utf8_lossy(&entry.path).into_owned())
    }

    /// The cause of a write to the file that failed for lack of space.
    pub fn no_space_error(&self, id: FileId) -> Option<Box<Cause>> {
        self.lock().entries.get(&id.0)?.no_space_error.clone()
    }

    /// The cause of a failed write. A lack of space is also recorded for the job's thread.
    pub(crate) fn write_failure(&self, id: FileId, errno: Errno) -> Cause {
        if !matches!(errno, Errno::ENOSPC | Errno::EDQUOT) {
            let reason = format!("writing at the receiver failed: {errno}");
            return Cause::new(CauseKind::Io, reason).with_errno(errno as i32);
        }
        let reason = format!("{}: free up space at the receiver", errno.desc());
        let mut cause = Cause::new(CauseKind::NoSpace, reason).with_errno(errno as i32);
        if let Some(entry) = self.lock().entries.get_mut(&id.0) {
            cause = cause.with_entry(&entry.path);
            entry.no_space_error = Some(Box::new(cause.clone()));
        }
        cause
    }

    pub(crate) fn get(&self, id: FileId) -> Option<Arc<OpenFile>> {
        self.lock().entries.get(&id.0).map(|entry| Arc::clone(&entry.file))
    }

    /// The device number of the file's file system, while the file or its stream is in the table.
    pub(crate) fn device(&self, id: FileId) -> Option<u64> {
        self.lock().entries.get(&split_id(id).0.0).map(|entry| entry.file.device)
    }

    /// Whether the file, or the stream that it is a part of, is still in the table.
    pub(crate) fn contains(&self, id: FileId) -> bool {
        self.device(id).is_some()
    }

    /// Removes the file and may close it, so a worker must not call this. Workers release their references soon, and
    /// immediately after [`crate::shared::SharedState::close_files`].
    pub fn remove(&self, id: FileId) {
        drop(self.take(id));
    }

    /// Removes the file and leaves closing it to the caller.
    pub(crate) fn take(&self, id: FileId) -> Option<Entry> {
        self.lock().entries.remove(&id.0)
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Decoding a chunk takes milliseconds unless its storage is stalled.
const DECODE_WAIT_MAX: Duration = Duration::from_secs(10);

/// File numbers have 39 bits. The bits above hold the part number of a stream, or 0 for an ordinary file, so all parts
/// of a stream share one open file.
const FILE_BITS: u32 = 39;
const _: () = assert!(PARTS_MAX >> (u64::BITS - FILE_BITS) == 0, "every part has its number");

/// The ID of one part of a stream's file.
#[must_use]
pub fn part_of(file: FileId, part: StreamPart) -> FileId {
    FileId(file.0 | part.number() << FILE_BITS)
}

/// Splits an ID into the open file and the object's offset in it.
pub(crate) fn split_id(file: FileId) -> (FileId, u64) {
    let start = StreamPart::new(file.0 >> FILE_BITS).map_or(0, StreamPart::start);
    (FileId(file.0 & ((1 << FILE_BITS) - 1)), start)
}
