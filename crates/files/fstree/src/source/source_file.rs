//! Regular source files. They are opened without blocking or following symlinks, and then either read whole or
//! handed out as objects.
use super::reread::{READS_MAX, Reread};
use super::similar::SimilarFiles;
use crate::metadata;
use crate::policies::OnChange;
use crate::storage::caches::{drop_pages, may_cache_status, refreshed};
use crate::storage::clock_tick::await_next_tick;
use crate::storage::cold_pages::ColdPages;
use crate::storage::consistency::{Timestamps, needs_second_read, starts_with};
use crate::storage::content::Content;
use crate::storage::file_system::FileSystem;
use crate::storage::read_at::ReadAt as _;
use crate::storage::stamp::FileStamp;
use crate::tree_reader::TreeReader;
use dwcp_abi::wire::{BaselineRef, FLAG_CHANGED};
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode};
use nix::sys::uio::pread;
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::Duration;

/// A file that is too large for a pack, open for reading.
#[derive(Debug)]
pub struct FoundObject {
    /// Its number within the job, from 1.
    pub object: u64,
    /// The version that the pack announces.
    pub content: Arc<Content>,
    /// Size in bytes.
    pub size: u64,
    /// The baseline that the receiver most likely has under this name. `None` if only the receiver knows.
    pub old_version: Option<BaselineRef>,
    /// The announcement offers a sparse digest.
    pub is_sparse: bool,
    /// Files that contain parts of this one. The receiver may have combined those that it has into one baseline.
    pub parts: Vec<BaselineRef>,
    /// Present if the file may be [announced again](crate::Scanner::reannounce).
    pub reread: Option<Box<Reread>>,
}

impl FoundObject {
    pub(super) fn new(object: u64, content: &Arc<Content>, similar: SimilarFiles, is_sparse: bool) -> Self {
        Self {
            object,
            content: Arc::clone(content),
            size: content.size(),
            // The receiver's reply selects the digest, so no chunk of a sparse file can be hashed before it.
            old_version: similar.previous_version.filter(|_| !is_sparse),
            is_sparse,
            parts: similar.parts,
            reread: None,
        }
    }
}

/// Opens a block device for reading. Follows symlinks, such as those in `/dev/disk`.
pub(crate) fn open_device(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    let device = openat(parent, name, OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC, Mode::empty())?;
    // The cache of a device lasts while any process has it open, even if another host or a stacked device writes to it.
    drop_pages(&device);
    Ok(device)
}

/// Opens a file for reading without following a symlink or blocking on a FIFO. It keeps the file's access time if
/// that is permitted.
pub(crate) fn open(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    open_with(parent, name, FLAGS)
}

/// As [`open`], but only for a directory.
pub(super) fn open_directory(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    open_with(parent, name, FLAGS | OFlag::O_DIRECTORY)
}

fn open_with(parent: impl AsFd, name: &[u8], flags: OFlag) -> Result<OwnedFd, Errno> {
    match openat(&parent, name, flags.union(OFlag::O_NOATIME), Mode::empty()) {
        // Only the owner may use `O_NOATIME` (open(2)).
        Err(Errno::EPERM) => openat(parent, name, flags, Mode::empty()),
        other => other,
    }
}

/// The result of reading a small file.
pub(crate) enum Read {
    /// The length of its content in the latest buffer, and the flags for its entry.
    Whole { length: usize, flags: u8 },
    /// It is too large for any pack.
    Large,
    /// It was modified during every read, and not only appended to.
    Changed,
    /// It is unchanged, but its content does not have the reported size, because the kernel generates it on read.
    Unsized,
}

/// Provides the memory that a small file is read into.
pub(crate) trait ReadTarget {
    /// Returns `length` bytes for an attempt to read the version with this status.
    fn buffer(&mut self, stat: &FileStat, length: usize) -> &mut [u8];
}

impl ReadTarget for Vec<u8> {
    fn buffer(&mut self, _: &FileStat, length: usize) -> &mut [u8] {
        *self = vec![0; length];
        self
    }
}

/// The options of [`read_whole`].
#[derive(Clone, Copy)]
pub(crate) struct ReadOptions<'a> {
    pub(crate) system: &'a FileSystem,
    pub(crate) bytes_max: u64,
    /// The file has its status in the attribute of `--fake-super`.
    pub(crate) has_fake_status: bool,
    /// Unless it is [`OnChange::Fail`], the last read of a file that keeps changing is packed and marked.
    pub(crate) on_change: OnChange,
}

/// Reads a small file. A file that changes during the read is read again, and `before` is updated. If it grows or gets
/// a new ctime repeatedly, a read is accepted once a second read confirms it. `settle` is called before each
/// attempt's read.
pub(crate) fn read_whole(
    file: &OwnedFd,
    before: &mut FileStat,
    options: ReadOptions<'_>,
    target: &mut impl ReadTarget,
    settle: &dyn Fn(),
) -> Result<Read, Errno> {
    let ReadOptions { system, bytes_max, has_fake_status, on_change } = options;
    let attempts = if on_change == OnChange::Deliver { QUICK_ATTEMPTS } else { READS_MAX };
    let original =
        |real| if has_fake_status { metadata::fake_super::status_of(file, real) } else { Ok(real) };
    let (mut is_unsized, mut inconclusive) = (true, 0);
    for attempt in 1..=attempts {
        if attempt > QUICK_ATTEMPTS {
            // The file is stable and merely has the wrong size, so further reads would not help.
            if is_unsized {
                break;
            }
            // A writer is at work. The pause lets it finish, and the status is then out of date.
            std::thread::sleep(PAUSE * 4u32.pow((attempt - QUICK_ATTEMPTS - 1) as u32));
            *before = original(refreshed(file, before)?)?;
        }
        let size = u64::try_from(before.st_size).unwrap_or(u64::MAX);
        if size > bytes_max {
            // A cached status would announce an old size, and make the final check see a change.
            if may_cache_status(before.st_dev) {
                *before = original(refreshed(file, before)?)?;
            }
            return Ok(Read::Large);
        }
        // Reading one extra byte reveals whether the file has grown.
        let buffer = target.buffer(before, size as usize + 1);
        let found = FileStamp::of(before);
        let is_doubtful = needs_second_read(file, system, &found);
        settle();
        let length = read_from_start(file, buffer, size as usize)?;
        let after = refreshed(file, before)?;
        let timestamps = Timestamps::between(&found, &FileStamp::of(&after));
        inconclusive += usize::from(timestamps == Timestamps::Inconclusive);
        let is_confirmed = || starts_with(file, &buffer[..size as usize]);
        // A later write with a new timestamp does no harm, because the next run sees it.
        let is_rewritten_unseen = || {
            await_next_tick(&found)
                && !is_confirmed()
                && refreshed(file, before).is_ok_and(|now| FileStamp::of(&now) == found)
        };
        let is_consistent = match timestamps {
            Timestamps::Same => {
                length as u64 == size && (!is_doubtful || is_confirmed()) && !is_rewritten_unseen()
            }
            Timestamps::Inconclusive => {
                inconclusive >= QUICK_ATTEMPTS && length as u64 >= size && is_confirmed()
            }
            Timestamps::Modified => false,
        };
        is_unsized &= timestamps == Timestamps::Same && length as u64 != size;
        let is_delivered_as_changed = match on_change {
            OnChange::Fail => false,
            OnChange::DeliverIfNew => !is_consistent,
            OnChange::Deliver => !is_consistent || after.st_size != before.st_size,
        };
        let is_marked = is_delivered_as_changed && attempt == attempts && !is_unsized;
        if is_consistent || is_marked {
            let length = length.min(size as usize);
            return Ok(Read::Whole { length, flags: if is_marked { FLAG_CHANGED } else { 0 } });
        }
        *before = original(after)?;
    }
    Ok(if is_unsized { Read::Unsized } else { Read::Changed })
}

/// The result of [`read_if_small`].
#[derive(Debug)]
pub enum SmallRead {
    /// One version's content and status.
    Whole(Vec<u8>, FileStamp),
    /// The file exceeds the limit.
    Large,
    /// No read gave a consistent version.
    Changed,
}

/// Opens a file of a source, and reads one version of it if it has at most `bytes_max` bytes.
///
/// # Errors
/// The file cannot be opened or read.
pub fn read_if_small(
    tree: &mut TreeReader,
    name: &[u8],
    bytes_max: u64,
) -> Result<(Content, SmallRead), Errno> {
    if tree.has_provider() {
        let content = tree.open_content(name)?;
        return read_provided(&content, bytes_max).map(|read| (content, read));
    }
    let (file, status) = tree.open_with_status(name, 0)?;
    let is_small = status.st_size.unsigned_abs() <= bytes_max;
    let read = if is_small { read_small_file(&file, status, bytes_max)? } else { SmallRead::Large };
    let content = match read {
        SmallRead::Whole(_, stamp) => Content::with_stamp(file, stamp),
        // The status may come from an attribute cache, and would then make the final check see a change.
        SmallRead::Large | SmallRead::Changed => Content::of_file(file)?,
    };
    Ok((content, read))
}

fn read_provided(content: &Content, bytes_max: u64) -> Result<SmallRead, Errno> {
    if content.size() > bytes_max {
        return Ok(SmallRead::Large);
    }
    let mut bytes = vec![0; content.size() as usize];
    let is_consistent = content.read_at(&mut bytes, 0)? == bytes.len() && content.has_same_stamp();
    Ok(if is_consistent { SmallRead::Whole(bytes, content.stamp()) } else { SmallRead::Changed })
}

/// Reads a file of at most `bytes_max` bytes with the checks of a transfer. `status` may come from an attribute cache.
/// Pages that were not cached are evicted afterwards.
///
/// # Errors
/// A read fails.
pub(crate) fn read_small_file(
    file: &OwnedFd,
    mut status: FileStat,
    bytes_max: u64,
) -> Result<SmallRead, Errno> {
    let system = FileSystem::with_device(file, status.st_dev);
    let options =
        ReadOptions { system: &system, bytes_max, has_fake_status: false, on_change: OnChange::Fail };
    let mut bytes = Vec::new();
    let cold = ColdPages::find(file, &system, 0..status.st_size.unsigned_abs());
    let read = read_whole(file, &mut status, options, &mut bytes, &|| ());
    cold.evict(file);
    Ok(match read? {
        Read::Whole { length, .. } => {
            bytes.truncate(length);
            SmallRead::Whole(bytes, FileStamp::of(&status))
        }
        Read::Large => SmallRead::Large,
        Read::Changed | Read::Unsized => SmallRead::Changed,
    })
}

/// Reads until it has `wanted` bytes or the file ends. A file of that size takes one call. May return up to
/// `buffer.len()`.
pub(crate) fn read_from_start(file: &OwnedFd, buffer: &mut [u8], wanted: usize) -> Result<usize, Errno> {
    let mut length = 0;
    loop {
        match pread(file, &mut buffer[length..], length as i64) {
            Ok(0) => return Ok(length),
            Ok(more) => length += more,
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
        if length >= wanted {
            return Ok(length);
        }
    }
}

/// The message for [`Read::Unsized`].
pub(crate) const SIZELESS: &str = "its reported size does not match its content, as with files in /proc; send it as \
    a stream: `dwcp send - PEER:PATH < FILE`";
/// This many reads follow each other without a pause.
const QUICK_ATTEMPTS: usize = 2;
/// The first pause. Each further one is four times as long.
const PAUSE: Duration = Duration::from_millis(5);
const FLAGS: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_NOFOLLOW).union(OFlag::O_NONBLOCK).union(OFlag::O_CLOEXEC);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::stamp::stat_file;

    #[test]
    fn a_small_file_that_keeps_shrinking_is_marked_if_the_job_allows_it() {
        let writer = tempfile::tempfile().unwrap();
        writer.set_len(1000).unwrap();
        let file = OwnedFd::from(writer.try_clone().unwrap());
        let shrink = || writer.set_len(writer.metadata().unwrap().len() - 100).unwrap();
        let system = &FileSystem::of(&file);
        let options =
            ReadOptions { system, bytes_max: 2000, has_fake_status: false, on_change: OnChange::Deliver };
        let read = read_whole(&file, &mut stat_file(&file).unwrap(), options, &mut Vec::new(), &shrink);
        assert!(matches!(read, Ok(Read::Whole { length: 800, flags: FLAG_CHANGED })));
    }
}
