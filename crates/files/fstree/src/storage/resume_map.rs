//! The resume map at the end of a partial file (`dwcp_abi::disk`). It records which chunks are written, so that the
//! next attempt can resume after a crash of the process or the host. The receiver creates it, workers mark the chunks
//! that they write, and a separate thread flushes ([`crate::Flusher`]). A map from an earlier attempt is trusted as far
//! as its header allows; the object's digest is the final check.
//!
//! On a file system without holes, a map at the end would make the kernel fill the whole file with zeros first. There
//! the map has a file of its own, and the partial file grows with its data.
use std::collections::BTreeMap;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::atomic::{AtomicBool, AtomicI32, AtomicU32, AtomicU64, Ordering};
use std::sync::{Arc, Condvar, Mutex, OnceLock, PoisonError, RwLock};
use std::time::{Duration, Instant};

use dwcp_abi::disk::{CHUNK_WRITTEN, PARTIAL_HEADER_BYTES, PartialHeader, PartialLayout, written_runs};
use dwcp_abi::wire::{CHUNK_BYTES, EntryHeader, SLICE_BYTES};
use dwcp_sys::fs::{read_full, write_full};
use nix::errno::Errno;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use nix::sys::stat::{SFlag, fstat, futimens};

use nix::unistd::{fdatasync, ftruncate};

use crate::paths::regular::is_unchanged;
use crate::timestamps::{ATIME, mtime};

/// A partial file with its map.
#[derive(Debug)]
pub struct Partial {
    file: Arc<OwnedFd>,
    map_file: MapFile,
    /// The offsets in `map_file`.
    layout: PartialLayout,
    /// The number of writes in progress, and the [`CLOSED`] bit.
    writers: AtomicU32,
    /// The range of chunks marked since the last flush: its start in the upper 32 bits, its exclusive end in the lower.
    dirty: AtomicU64,
    /// The number of chunks marked since the last flush.
    unflushed: AtomicU32,
    /// The errno of a failed flush, or 0. The kernel reports a writeback error only once, so it must be stored.
    failure: AtomicI32,
    /// The file has resumed or marked chunks.
    used: AtomicBool,
    /// Incomplete chunks that arrive in slices, each with a bitmap of its written eighths.
    parts: Mutex<BTreeMap<u64, u8>>,
    /// Written chunks whose marks [`Partial::mark_soon`] has not written yet.
    unmarked: Mutex<Unmarked>,
    size: u64,
    flushing: Mutex<Flushing>,
    /// Held only while waiting for the last write. It is separate from `flushing`, because a worker must not wait for a
    /// flush.
    closing: Mutex<()>,
    quiet: Condvar,
}

/// The file that holds a map.
#[derive(Debug)]
pub(crate) enum MapFile {
    /// The partial file, after its data.
    Trailer,
    /// A second file, until it is closed.
    Separate(RwLock<Option<OwnedFd>>),
}

impl MapFile {
    pub(crate) fn separate(file: OwnedFd) -> Self {
        Self::Separate(RwLock::new(Some(file)))
    }

    fn layout(&self, size: u64) -> Option<PartialLayout> {
        let layout = PartialLayout::of(size)?;
        let start = match self {
            Self::Trailer => 0,
            Self::Separate(_) => layout.header_at,
        };
        Some(PartialLayout {
            chunks: layout.chunks,
            header_at: layout.header_at - start,
            written_at: layout.written_at - start,
            synced_at: layout.synced_at - start,
            end: layout.end - start,
        })
    }

    /// Calls `call` with the descriptor of the map of the partial file `data`.
    fn with<T>(&self, data: &OwnedFd, call: impl FnOnce(&OwnedFd) -> Result<T, Errno>) -> Result<T, Errno> {
        match self {
            Self::Trailer => call(data),
            Self::Separate(file) => {
                call(file.read().unwrap_or_else(PoisonError::into_inner).as_ref().ok_or(Errno::EBADF)?)
            }
        }
    }
}

#[derive(Debug, Default)]
struct Unmarked {
    chunks: Vec<u32>,
    last_written: Option<Instant>,
}

#[derive(Debug, Default)]
struct Flushing {
    /// The `synced` map has marks that are not yet durable themselves.
    unsettled: bool,
    /// No more flushes: the map is being truncated, or a flush has failed.
    over: bool,
}

/// A resumable partial file and the byte ranges that it holds.
pub(crate) struct Resumed {
    pub(crate) partial: Partial,
    pub(crate) held: Vec<(u64, u64)>,
}

/// Why a partial file cannot be resumed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum ResumeRejected {
    /// The source's size or mtime has changed.
    Changed,
    /// The file is not ours, is damaged, or was written by an incompatible version.
    Unreadable,
    /// Its disk has no space for the map. A later attempt may succeed.
    NoSpace(Errno),
}

/// No write may start any more.
const CLOSED: u32 = 1 << 31;
/// The empty range: its start is after its end.
const CLEAN: u64 = (u32::MAX as u64) << 32;
/// How long to wait for writes in progress. A worker that takes longer is considered stuck.
const QUIET_MAX: Duration = Duration::from_secs(60);
const CHUNK: u64 = CHUNK_BYTES as u64;
const SLICE: u64 = SLICE_BYTES as u64;
const _: () = assert!(CHUNK / SLICE == u8::BITS as u64, "a bit for each part of a chunk");

impl Partial {
    /// Writes an empty map for a new file. Returns `None` if an object of this size has no map.
    ///
    /// # Errors
    /// Resizing or writing fails.
    pub(crate) fn create(
        file: &Arc<OwnedFd>,
        map_file: MapFile,
        header: &EntryHeader,
        path: [u8; 32],
        boot: [u8; 16],
    ) -> Result<Option<Self>, Errno> {
        let Some(layout) = map_file.layout(header.size) else { return Ok(None) };
        let length = i64::try_from(layout.end).map_err(|_| Errno::EFBIG)?;
        map_file.with(file, |map| {
            ftruncate(map, length)?;
            write_full(map, &expected(header, path, boot).to_bytes(), layout.header_at)
        })?;
        Ok(Some(Self::new(Arc::clone(file), map_file, layout, header.size)))
    }

    /// Resumes a file that an earlier attempt left. `boot` is the current boot ID.
    ///
    /// # Errors
    /// The reason why it cannot be resumed.
    pub(crate) fn find(
        file: OwnedFd,
        map_file: MapFile,
        header: &EntryHeader,
        path: [u8; 32],
        boot: [u8; 16],
    ) -> Result<Resumed, ResumeRejected> {
        let layout = map_file.layout(header.size).ok_or(ResumeRejected::Unreadable)?;
        let stat = fstat(&file).map_err(|_| ResumeRejected::Unreadable)?;
        let is_file = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits();
        if !is_file || stat.st_nlink != 1 {
            return Err(ResumeRejected::Unreadable);
        }
        // Data that failed to be written can still be read from the page cache, and the kernel reports the error only
        // once, possibly to a process that has exited. Drop the cache, so that the verification before the rename reads
        // the disk.
        posix_fadvise(&file, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED)
            .map_err(|_| ResumeRejected::Unreadable)?;
        let expected = expected(header, path, boot);
        let is_whole = is_unchanged(&stat, header);
        let map = if is_whole {
            // The file was complete and about to be renamed.
            vec![CHUNK_WRITTEN; layout.chunks as usize]
        } else {
            let known = map_file.with(&file, |map| Ok(known_chunks(map, &layout, &expected)));
            known.map_err(|_| ResumeRejected::Unreadable)??
        };
        map_file.with(&file, |holder| renew(holder, &layout, &expected, &map)).map_err(
            |errno| match errno {
                Errno::ENOSPC | Errno::EDQUOT => {
                    if is_whole {
                        mark_complete(&file, header);
                    }
                    ResumeRejected::NoSpace(errno)
                }
                _ => ResumeRejected::Unreadable,
            },
        )?;
        let held = ranges(&map, header.size);
        let partial =
            Self { used: AtomicBool::new(true), ..Self::new(Arc::new(file), map_file, layout, header.size) };
        Ok(Resumed { partial, held })
    }

    /// The ranges that a file's map records, if it is one of this version. It changes nothing, so another process may be
    /// writing the file.
    pub(crate) fn peek(
        file: &OwnedFd,
        map_file: &MapFile,
        header: &EntryHeader,
        path: [u8; 32],
    ) -> Option<Vec<(u64, u64)>> {
        let layout = map_file.layout(header.size)?;
        let known =
            map_file.with(file, |map| Ok(known_chunks(map, &layout, &expected(header, path, boot()))));
        Some(ranges(&known.ok()?.ok()?, header.size))
    }

    fn new(file: Arc<OwnedFd>, map_file: MapFile, layout: PartialLayout, size: u64) -> Self {
        Self {
            file,
            map_file,
            layout,
            writers: AtomicU32::new(0),
            dirty: AtomicU64::new(CLEAN),
            unflushed: AtomicU32::new(0),
            failure: AtomicI32::new(0),
            used: AtomicBool::new(false),
            parts: Mutex::default(),
            unmarked: Mutex::default(),
            size,
            flushing: Mutex::new(Flushing::default()),
            closing: Mutex::new(()),
            quiet: Condvar::new(),
        }
    }

    /// The file.
    pub(crate) fn file(&self) -> &Arc<OwnedFd> {
        &self.file
    }

    /// Whether the file grows with its data. Its holes must then be written too.
    pub(crate) fn has_separate_map(&self) -> bool {
        matches!(self.map_file, MapFile::Separate(_))
    }

    /// Closes a separate map before it is removed, because FUSE keeps an open file under another name.
    pub(crate) fn close_separate_map(&self) {
        if let MapFile::Separate(file) = &self.map_file {
            file.write().unwrap_or_else(PoisonError::into_inner).take();
        }
    }

    fn read_map(&self, bytes: &mut [u8], at: u64) -> Result<(), Errno> {
        self.map_file.with(&self.file, |map| read_all(map, bytes, at))
    }

    fn write_map(&self, bytes: &[u8], at: u64) -> Result<(), Errno> {
        self.map_file.with(&self.file, |map| write_full(map, bytes, at))
    }

    /// Closes the map for this attempt. Returns whether the file has anything that another attempt can use.
    pub(crate) fn leave(&self) -> bool {
        self.used.load(Ordering::Relaxed)
            && self.close()
            && (!self.has_failed_flush() || self.revert_to_synced().is_ok())
    }

    /// Whether a flush has failed, so that readable data may be missing on disk.
    pub(crate) fn has_failed_flush(&self) -> bool {
        self.failure.load(Ordering::Relaxed) != 0
    }

    /// Resets the map to the chunks that were durable before the failure.
    fn revert_to_synced(&self) -> Result<(), Errno> {
        let mut map = vec![0; self.layout.chunks as usize];
        self.read_map(&mut map, self.layout.synced_at)?;
        self.write_map(&map, self.layout.written_at)
    }

    /// Starts a write, or returns false if the map is closed. [`Partial::end`] or [`Partial::mark`] ends the write.
    #[must_use]
    pub fn begin(&self) -> bool {
        // AcqRel: a writer that sees CLOSED leaves the file alone, and `close` sees the writes that ended before it.
        if self.writers.fetch_add(1, Ordering::AcqRel) & CLOSED == 0 {
            return true;
        }
        self.end(1);
        false
    }

    /// Ends this many writes.
    pub fn end(&self, writes: u32) {
        let before = self.writers.fetch_sub(writes, Ordering::AcqRel);
        if before == CLOSED | writes {
            // `close` checks the count and waits under this lock, so the notification cannot be lost.
            drop(self.closing.lock().unwrap_or_else(PoisonError::into_inner));
            self.quiet.notify_all();
        }
    }

    /// Records that a range of a chunk is written, and returns whether the chunk is complete.
    #[must_use]
    pub fn completes(&self, offset: u64, length: u64) -> bool {
        let (chunk, first) = (offset / CHUNK, offset % CHUNK);
        let whole = CHUNK.min(self.size.saturating_sub(chunk * CHUNK));
        if length >= whole {
            return true;
        }
        let eighths =
            |start: u64, end: u64| (start / SLICE..end.div_ceil(SLICE)).fold(0, |set, at| set | 1 << at);
        let mut parts = self.parts.lock().unwrap_or_else(PoisonError::into_inner);
        let written = parts.entry(chunk).or_default();
        *written |= eighths(first, first + length);
        let is_complete = *written == eighths(0, whole);
        if is_complete {
            parts.remove(&chunk);
        }
        is_complete
    }

    /// Marks `count` chunks from `first` as written and ends their writes. If marking fails, they are merely sent
    /// again.
    pub fn mark(&self, first: u32, count: u32) {
        self.unflushed.fetch_add(count, Ordering::Relaxed);
        self.record(first, count);
        self.end(count);
    }

    /// Marks the chunks of a hole that was one write, and ends that write.
    pub fn mark_hole(&self, offset: u64, length: u64) {
        self.record((offset / CHUNK) as u32, length.div_ceil(CHUNK) as u32);
        self.end(1);
    }

    /// As [`Partial::mark`] for one chunk, but the mark may wait for further ones, the next flush or the end of the
    /// attempt. A mark takes the inode's lock exclusively, so it holds up the direct writes of all workers.
    pub fn mark_soon(&self, chunk: u32) {
        self.used.store(true, Ordering::Relaxed);
        self.unflushed.fetch_add(1, Ordering::Relaxed);
        let mut unmarked = self.unmarked.lock().unwrap_or_else(PoisonError::into_inner);
        unmarked.chunks.push(chunk);
        // At a low rate, a mark delays nothing, and a chunk is expensive to send again.
        let is_slow = unmarked.last_written.is_none_or(|time| time.elapsed() > MARK_INTERVAL);
        let is_due = is_slow || unmarked.chunks.len() >= UNMARKED_MAX;
        drop(unmarked);
        if is_due {
            self.write_unmarked();
        }
        self.end(1);
    }

    fn write_unmarked(&self) {
        let mut unmarked = self.unmarked.lock().unwrap_or_else(PoisonError::into_inner);
        unmarked.chunks.sort_unstable();
        for run in unmarked.chunks.chunk_by(|chunk, next| chunk + 1 == *next) {
            self.record(run[0], run.len() as u32);
        }
        unmarked.chunks.clear();
        unmarked.last_written = Some(Instant::now());
    }

    fn record(&self, first: u32, count: u32) {
        static ONES: [u8; MARKS_MAX as usize] = [CHUNK_WRITTEN; MARKS_MAX as usize];
        let mut at = first;
        while at < first + count {
            let now = (first + count - at).min(MARKS_MAX);
            if let Err(errno) = self.write_map(&ONES[..now as usize], self.layout.written_at + u64::from(at))
            {
                tracing::debug!(%errno, "cannot mark a written chunk in the resume map");
            }
            at += now;
        }
        self.used.store(true, Ordering::Relaxed);
        let widen = |dirty: u64| {
            let (known, end) = ((dirty >> 32) as u32, dirty as u32);
            Some(u64::from(known.min(first)) << 32 | u64::from(end.max(first + count)))
        };
        // Release pairs with the swap in `flush`, which then sees the marks and flushes their chunks.
        let widened = self.dirty.fetch_update(Ordering::AcqRel, Ordering::Relaxed, widen);
        debug_assert!(widened.is_ok(), "the update never declines");
    }

    /// About how many bytes were written since the last flush began.
    pub(crate) fn unflushed_bytes(&self) -> u64 {
        u64::from(self.unflushed.load(Ordering::Relaxed)) * CHUNK
    }

    /// Makes the marked chunks durable and records them in the `synced` map.
    pub fn flush(&self) {
        let mut flushing = self.flushing.lock().unwrap_or_else(PoisonError::into_inner);
        if !flushing.over {
            self.write_unmarked();
        }
        self.unflushed.store(0, Ordering::Relaxed);
        let dirty = self.dirty.swap(CLEAN, Ordering::AcqRel);
        let (first, end) = (dirty >> 32, dirty & u64::from(u32::MAX));
        if flushing.over || first >= end && !flushing.unsettled {
            return;
        }
        flushing.unsettled = false;
        let mut map = vec![0; end.saturating_sub(first) as usize];
        let result =
            self.read_map(&mut map, self.layout.written_at + first).and_then(|()| fdatasync(&self.file));
        if let Err(errno) = result {
            // A later flush could succeed without reporting the lost data.
            flushing.over = true;
            return self.failure.store(errno as i32, Ordering::Relaxed);
        }
        match self.write_map(&map, self.layout.synced_at + first) {
            // The next flush of the data does not cover a separate map.
            Ok(()) if self.has_separate_map() => {
                if let Err(errno) = self.map_file.with(&self.file, |map| fdatasync(map)) {
                    tracing::debug!(%errno, "cannot flush the resume map");
                }
            }
            Ok(()) => flushing.unsettled = !map.is_empty(),
            // This can fail on a full disk, as can a mark. The object can be completed without its map.
            Err(errno) => tracing::debug!(%errno, "cannot mark synced chunks in the resume map"),
        }
    }

    /// Blocks new writes and waits for those in progress. Returns false on timeout.
    fn close(&self) -> bool {
        self.writers.fetch_or(CLOSED, Ordering::AcqRel);
        let closing = self.closing.lock().unwrap_or_else(PoisonError::into_inner);
        let busy = |(): &mut ()| self.writers.load(Ordering::Acquire) & !CLOSED != 0;
        let waited = self.quiet.wait_timeout_while(closing, QUIET_MAX, busy);
        let (closing, timeout) = waited.unwrap_or_else(PoisonError::into_inner);
        drop(closing);
        if !std::mem::replace(&mut self.flushing.lock().unwrap_or_else(PoisonError::into_inner).over, true) {
            self.write_unmarked();
        }
        !timeout.timed_out()
    }

    /// Truncates the map, leaving only the object.
    ///
    /// # Errors
    /// A write does not finish, truncation fails, or an earlier flush has failed.
    pub(crate) fn cut(&self, size: u64) -> Result<(), Errno> {
        if !self.close() {
            return Err(Errno::EBUSY);
        }
        match self.failure.load(Ordering::Relaxed) {
            0 => ftruncate(&self.file, i64::try_from(size).map_err(|_| Errno::EFBIG)?),
            errno => Err(Errno::from_raw(errno)),
        }
    }
}

/// A killed process loses the marks of fewer chunks than this, per file.
const UNMARKED_MAX: usize = 32;
const MARK_INTERVAL: Duration = Duration::from_millis(10);
/// The number of marks per system call.
const MARKS_MAX: u32 = 4096;

fn ranges(map: &[u8], size: u64) -> Vec<(u64, u64)> {
    written_runs(map).map(|(first, end)| (first * CHUNK, (end * CHUNK).min(size))).collect()
}

fn expected(header: &EntryHeader, path: [u8; 32], boot: [u8; 16]) -> PartialHeader {
    let EntryHeader { size, mtime_s, mtime_ns, .. } = *header;
    PartialHeader { boot, path, size, mtime_s, mtime_ns }
}

/// Reads the map that can be trusted: the written chunks within the same boot, otherwise only the synced ones.
fn known_chunks(
    file: &OwnedFd,
    layout: &PartialLayout,
    expected: &PartialHeader,
) -> Result<Vec<u8>, ResumeRejected> {
    if !fstat(file).is_ok_and(|stat| u64::try_from(stat.st_size) == Ok(layout.end)) {
        return Err(ResumeRejected::Unreadable);
    }
    let mut bytes = [0; PARTIAL_HEADER_BYTES];
    read_all(file, &mut bytes, layout.header_at).map_err(|_| ResumeRejected::Unreadable)?;
    let found = PartialHeader::from_bytes(&bytes).map_err(|_| ResumeRejected::Unreadable)?;
    // The second half still matches after a directory above the file has been renamed.
    if found.path[..16] != expected.path[..16] && found.path[16..] != expected.path[16..] {
        return Err(ResumeRejected::Unreadable);
    }
    if (PartialHeader { boot: expected.boot, path: expected.path, ..found }) != *expected {
        return Err(ResumeRejected::Changed);
    }
    let same_boot = found.boot == expected.boot && found.boot != [0; 16];
    let at = if same_boot { layout.written_at } else { layout.synced_at };
    let mut map = vec![0; layout.chunks as usize];
    read_all(file, &mut map, at).map_err(|_| ResumeRejected::Unreadable)?;
    Ok(map)
}

/// Writes the trusted map, then the header with the current boot ID. If the process dies in between, the header still
/// has the old boot ID, so only synced chunks count.
fn renew(file: &OwnedFd, layout: &PartialLayout, header: &PartialHeader, map: &[u8]) -> Result<(), Errno> {
    ftruncate(file, i64::try_from(layout.end).map_err(|_| Errno::EFBIG)?)?;
    write_full(file, map, layout.written_at)?;
    write_full(file, &header.to_bytes(), layout.header_at)
}

/// Marks a complete file as ready to be renamed: it gets the size and mtime of its source and has no map.
pub(crate) fn mark_complete(file: &OwnedFd, header: &EntryHeader) {
    let size = i64::try_from(header.size).map_err(|_| Errno::EFBIG);
    let result = size.and_then(|size| ftruncate(file, size));
    let result = result.and_then(|()| futimens(file, &ATIME, &mtime(header)));
    if let Err(errno) = result {
        tracing::debug!(%errno, "a complete file may have to be sent again");
    }
}

/// The kernel's boot ID, or all zeros if it is unavailable.
pub(crate) fn boot() -> [u8; 16] {
    static BOOT: OnceLock<[u8; 16]> = OnceLock::new();
    *BOOT.get_or_init(|| {
        let text = std::fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let digits = text.trim().replace('-', "");
        u128::from_str_radix(&digits, 16).map_or([0; 16], u128::to_be_bytes)
    })
}

fn read_all(file: impl AsFd, bytes: &mut [u8], at: u64) -> Result<(), Errno> {
    if read_full(file, bytes, at)? == bytes.len() { Ok(()) } else { Err(Errno::EIO) }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIZE: u64 = 3 * CHUNK + 5;

    fn entry(mtime_s: i64) -> EntryHeader {
        EntryHeader { size: SIZE, mtime_s, ..EntryHeader::bare(dwcp_abi::wire::EntryKind::Object) }
    }

    fn file() -> (tempfile::NamedTempFile, Arc<OwnedFd>) {
        let file = tempfile::NamedTempFile::new().unwrap();
        let handle = Arc::new(OwnedFd::from(file.reopen().unwrap()));
        (file, handle)
    }

    fn find(file: &tempfile::NamedTempFile, boot: u8) -> Vec<(u64, u64)> {
        let file = file.reopen().unwrap().into();
        Partial::find(file, MapFile::Trailer, &entry(7), [1; 32], [boot; 16])
            .map_err(|rejected| format!("{rejected:?}"))
            .unwrap()
            .held
    }

    fn write(partial: &Partial, chunk: u32) {
        assert!(partial.begin());
        partial.mark(chunk, 1);
    }

    #[test]
    fn kill_keeps_marked_chunks_and_power_loss_keeps_synced_ones() {
        let (file, handle) = file();
        let partial =
            Partial::create(&handle, MapFile::Trailer, &entry(7), [1; 32], [1; 16]).unwrap().unwrap();
        write(&partial, 0);
        partial.flush();
        write(&partial, 2);
        assert_eq!(find(&file, 1), [(0, CHUNK), (2 * CHUNK, 3 * CHUNK)]);
        assert_eq!(find(&file, 2), [(0, CHUNK)]);
        // The file now belongs to boot 2, and the unsynced marks of boot 1 do not return.
        assert_eq!(find(&file, 2), [(0, CHUNK)]);
        // Without a boot ID, only synced chunks count.
        assert_eq!(find(&file, 0), [(0, CHUNK)]);
        write(&partial, 3);
        partial.flush();
        assert_eq!(find(&file, 0), [(0, CHUNK), (3 * CHUNK, SIZE)]);
    }

    #[test]
    fn delayed_marks_are_written_by_a_flush_and_at_the_end_of_the_attempt() {
        let (file, handle) = file();
        let partial =
            Partial::create(&handle, MapFile::Trailer, &entry(7), [1; 32], [1; 16]).unwrap().unwrap();
        let write = |chunk| {
            assert!(partial.begin());
            partial.mark_soon(chunk);
        };
        [1, 0, 1].into_iter().for_each(write);
        partial.flush();
        write(3);
        assert!(partial.leave());
        assert_eq!(find(&file, 1), [(0, 2 * CHUNK), (3 * CHUNK, SIZE)]);
        assert_eq!(find(&file, 2), [(0, 2 * CHUNK)]);
    }

    #[test]
    fn chunks_of_a_failed_flush_are_not_resumed() {
        let (file, handle) = file();
        let partial =
            Partial::create(&handle, MapFile::Trailer, &entry(7), [1; 32], [1; 16]).unwrap().unwrap();
        write(&partial, 0);
        partial.flush();
        write(&partial, 2);
        partial.failure.store(Errno::ENOSPC as i32, Ordering::Relaxed);
        assert!(partial.leave());
        assert_eq!(find(&file, 1), [(0, CHUNK)]);
    }

    #[test]
    fn a_chunk_is_complete_with_its_last_part() {
        let (_file, handle) = file();
        let partial =
            Partial::create(&handle, MapFile::Trailer, &entry(7), [1; 32], [1; 16]).unwrap().unwrap();
        assert!(!partial.completes(0, CHUNK / 2));
        assert!(!partial.completes(0, CHUNK / 2), "a duplicate slice");
        assert!(!partial.completes(CHUNK / 2, SLICE) && !partial.completes(CHUNK / 4 * 3, CHUNK / 4));
        assert!(partial.completes(CHUNK / 2 + SLICE, SLICE));
        assert!(partial.completes(CHUNK, CHUNK) && partial.completes(3 * CHUNK, 5), "whole chunks");
    }

    #[test]
    fn file_with_another_path_or_mtime_is_not_resumed() {
        let (file, handle) = file();
        drop(Partial::create(&handle, MapFile::Trailer, &entry(7), [1; 32], [1; 16]).unwrap());
        let find = |mtime, path| {
            Partial::find(file.reopen().unwrap().into(), MapFile::Trailer, &entry(mtime), [path; 32], [1; 16])
                .map(|_| ())
                .err()
        };
        assert_eq!(find(8, 1), Some(ResumeRejected::Changed));
        assert_eq!(find(7, 2), Some(ResumeRejected::Unreadable));
        assert_eq!(find(7, 1), None);
    }

    #[test]
    fn close_waits_for_writes_and_blocks_new_ones() {
        let (_file, handle) = file();
        let partial =
            Partial::create(&handle, MapFile::Trailer, &entry(7), [1; 32], [1; 16]).unwrap().unwrap();
        assert!(partial.begin());
        std::thread::scope(|scope| {
            let closing = scope.spawn(|| partial.close());
            while partial.begin() {
                partial.end(1);
                std::thread::yield_now();
            }
            assert!(!closing.is_finished());
            partial.mark(1, 1);
            assert!(closing.join().unwrap());
        });
        assert!(!partial.begin());
        partial.flush();
        partial.cut(SIZE).unwrap();
        assert_eq!(fstat(&handle).unwrap().st_size as u64, SIZE);
    }
}
