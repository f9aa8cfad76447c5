//! `--append`: extends a file strictly in order, so that it is a prefix of its source even if the process is killed.
//!
//! Chunks arrive in any order. One that would leave a gap waits in a scratch file until the gap is filled. The file's
//! last byte waits until all other writes are durable, because `--append` skips a file that has its source's size.
use std::collections::BTreeMap;
use std::fs::File;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::SLICE_BYTES;
use dwcp_sys::fs::write_full;
use nix::errno::Errno;
use nix::sys::stat::{FileStat, futimens};
use nix::sys::time::TimeSpec;
use nix::unistd::ftruncate;

use super::changed_pages::changed_pages;
use super::copy::errno_of;
use super::durable::sync_shared;

/// Orders the writes to one file. Every method may block on storage.
#[derive(Debug)]
pub struct Appender {
    file: Arc<OwnedFd>,
    /// The file's status before the first write.
    old: FileStat,
    /// A write that would change the old content fails.
    keeps_prefix: bool,
    has_other_prefix: AtomicBool,
    /// `None` once no more writes are accepted.
    state: Mutex<Option<State>>,
}

#[derive(Debug)]
struct State {
    /// The size of the complete file.
    size: u64,
    /// The file's current size.
    end: u64,
    last_byte: Option<u8>,
    /// It is divided into slots of [`SLICE_BYTES`].
    scratch: File,
    /// The slots that are in use, by their offsets in the file.
    waiting: BTreeMap<u64, Slot>,
    /// The positions of the slots that can be used again.
    free: Vec<u64>,
}

#[derive(Debug, Clone, Copy)]
struct Slot {
    position: u64,
    length: usize,
}

impl Appender {
    /// Prepares to extend `file`, which has the status `old`, to `size` bytes.
    pub(crate) fn new(file: Arc<OwnedFd>, old: FileStat, size: u64, scratch: OwnedFd) -> Self {
        let state = State {
            size,
            end: old.st_size.unsigned_abs(),
            last_byte: None,
            scratch: scratch.into(),
            waiting: BTreeMap::new(),
            free: Vec::new(),
        };
        let state = Mutex::new(Some(state));
        Self { file, old, keeps_prefix: false, has_other_prefix: AtomicBool::new(false), state }
    }

    /// Compares the old content with the source's, instead of overwriting it.
    pub(crate) fn keeping_prefix(self) -> Self {
        Self { keeps_prefix: true, ..self }
    }

    /// Whether a write has failed because it differed from the old content.
    pub(crate) fn has_other_prefix(&self) -> bool {
        self.has_other_prefix.load(Ordering::Relaxed)
    }

    /// Writes `bytes` at `offset`, now or when all earlier bytes have arrived.
    ///
    /// # Errors
    /// A write fails or would change a prefix that is kept, or the attempt has ended.
    pub fn write(&self, mut bytes: &[u8], mut offset: u64) -> Result<(), Errno> {
        let old_size = self.old.st_size.unsigned_abs();
        if self.keeps_prefix && offset < old_size {
            let (prefix, rest) = bytes.split_at((old_size - offset).min(bytes.len() as u64) as usize);
            if changed_pages(&self.file, old_size, prefix, offset).next().is_some() {
                self.has_other_prefix.store(true, Ordering::Relaxed);
                return Err(Errno::EILSEQ);
            }
            (bytes, offset) = (rest, offset + prefix.len() as u64);
        }
        let mut state = self.lock();
        let state = state.as_mut().ok_or(Errno::EBADF)?;
        if offset + bytes.len() as u64 == state.size {
            state.last_byte = bytes.split_off_last().copied().or(state.last_byte);
        }
        if offset > state.end {
            let offsets = (offset..).step_by(SLICE_BYTES as usize);
            return bytes
                .chunks(SLICE_BYTES as usize)
                .zip(offsets)
                .try_for_each(|(slice, at)| state.postpone(slice, at));
        }
        state.write(&self.file, bytes, offset)?;
        let mut buffer = Vec::new();
        while let Some(first) = state.waiting.first_entry().filter(|first| *first.key() <= state.end) {
            let (at, slot) = first.remove_entry();
            state.free.push(slot.position);
            buffer.resize(slot.length, 0);
            state.scratch.read_exact_at(&mut buffer, slot.position).map_err(errno_of)?;
            state.write(&self.file, &buffer, at)?;
        }
        Ok(())
    }

    /// Writes the last byte, after all chunks have arrived.
    pub(crate) fn complete(&self) -> Result<(), Errno> {
        let Some(mut state) = self.lock().take() else { return Ok(()) };
        if state.end + 1 >= state.size
            && let Some(byte) = state.last_byte
        {
            sync_shared(&self.file, None)?;
            state.write(&self.file, &[byte], state.size - 1)?;
        }
        if state.end == state.size { Ok(()) } else { Err(Errno::EIO) }
    }

    /// Ends the writes of an incomplete file. It gets its old mtime back, so that `--update` does not skip it.
    pub(crate) fn interrupt(&self) {
        if self.lock().take().is_some() {
            self.restore_times();
        }
    }

    /// Removes the appended bytes of a file that has failed, because they may come from another version of its source.
    pub(crate) fn roll_back(&self) {
        self.lock().take();
        self.remove_appended();
    }

    /// As [`Appender::roll_back`], but accepts the writes of another version of the source.
    pub(crate) fn rewind(&self) {
        if let Some(state) = self.lock().as_mut() {
            state.end = self.old.st_size.unsigned_abs();
            state.last_byte = None;
            state.waiting.clear();
            state.free.clear();
        }
        self.remove_appended();
    }

    /// Sets the size of that version. Returns false unless it is longer than the old content.
    pub(crate) fn resize(&self, size: u64) -> bool {
        self.lock().iter_mut().for_each(|state| state.size = size);
        size > self.old.st_size.unsigned_abs()
    }

    fn remove_appended(&self) {
        if let Err(errno) = ftruncate(&self.file, self.old.st_size) {
            tracing::warn!(%errno, "cannot remove the appended bytes of a file that has failed");
        }
        self.restore_times();
    }

    fn restore_times(&self) {
        let atime = TimeSpec::new(self.old.st_atime, self.old.st_atime_nsec);
        let mtime = TimeSpec::new(self.old.st_mtime, self.old.st_mtime_nsec);
        if let Err(errno) = futimens(&self.file, &atime, &mtime) {
            tracing::debug!(%errno, "cannot restore the mtime of an incomplete file");
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<State>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl State {
    fn write(&mut self, file: &OwnedFd, bytes: &[u8], offset: u64) -> Result<(), Errno> {
        write_full(file, bytes, offset)?;
        self.end = self.end.max(offset + bytes.len() as u64);
        Ok(())
    }

    fn postpone(&mut self, slice: &[u8], offset: u64) -> Result<(), Errno> {
        if self.waiting.len() >= SLOTS_MAX {
            return Err(Errno::ENOBUFS);
        }
        // If no slot is free, the slots in use are contiguous.
        let position =
            self.free.last().copied().unwrap_or(self.waiting.len() as u64 * u64::from(SLICE_BYTES));
        write_full(&self.scratch, slice, position)?;
        self.free.pop();
        let duplicate = self.waiting.insert(offset, Slot { position, length: slice.len() });
        self.free.extend(duplicate.map(|slot| slot.position));
        Ok(())
    }
}

/// This bounds the memory that a peer can occupy, and is far more than a sender has in flight.
const SLOTS_MAX: usize = 1 << 18;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_file_is_a_shorter_prefix_until_it_is_complete() {
        const SLICE: usize = SLICE_BYTES as usize;
        let source: Vec<u8> = (0..7 * SLICE + 5).map(|at| (at % 251) as u8).collect();
        let target = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&target, &source[..10]).unwrap();
        let file = Arc::new(OwnedFd::from(target.reopen().unwrap()));
        let old = nix::sys::stat::fstat(&file).unwrap();
        let appender = Appender::new(file, old, source.len() as u64, tempfile::tempfile().unwrap().into());
        for index in [7, 1, 2, 2, 5, 0, 6, 4, 1, 3] {
            appender.write(source.chunks(SLICE).nth(index).unwrap(), (index * SLICE) as u64).unwrap();
            let content = std::fs::read(&target).unwrap();
            assert!(content.len() < source.len() && source.starts_with(&content), "after slice {index}");
        }
        appender.complete().unwrap();
        assert!(std::fs::read(&target).unwrap() == source);
        appender.roll_back();
        assert_eq!(std::fs::read(&target).unwrap(), source[..10]);
    }
}
