//! Regular source files. They are opened without blocking or following symlinks, and then either read into a pack or
//! handed out as objects.
use super::consistency::{Timestamps, needs_second_read, starts_with};
use super::old_version::OldVersion;
use crate::metadata::{self, kind_of};
use crate::storage::caches::{drop_pages, fresh_fstat};
use dwcp_abi::wire::{BaselineRef, EntryHeader, EntryKind, FLAG_CHANGED, PackWriter};
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode};
use nix::sys::uio::pread;
use nix::unistd::{Whence, lseek};
use std::os::fd::{AsFd, OwnedFd};

/// The file status that must not change while a file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct FileStamp {
    /// Device.
    pub device: u64,
    /// Inode.
    pub inode: u64,
    /// Size in bytes.
    pub size: i64,
    /// The mtime, in seconds and nanoseconds.
    pub mtime: (i64, i64),
    /// The ctime, in seconds and nanoseconds. No process can set it back.
    pub ctime: (i64, i64),
}

impl FileStamp {
    /// The current status of an open file.
    ///
    /// # Errors
    /// `fstat` fails, or the size of a block device cannot be read.
    pub fn of_file(file: impl AsFd) -> std::io::Result<Self> {
        Ok(Self::of(&stat_file(file)?))
    }

    pub(crate) fn of(stat: &FileStat) -> Self {
        Self {
            device: stat.st_dev,
            inode: stat.st_ino,
            size: stat.st_size,
            mtime: (stat.st_mtime, stat.st_mtime_nsec),
            ctime: (stat.st_ctime, stat.st_ctime_nsec),
        }
    }
}

/// A file that is too large for a pack, open for reading.
#[derive(Debug)]
pub struct FoundObject {
    /// Its number within the job, from 1.
    pub object: u64,
    /// The file.
    pub file: OwnedFd,
    /// Size in bytes.
    pub size: u64,
    /// Size and timestamps when the file was opened.
    pub fingerprint: FileStamp,
    /// The baseline that the receiver most likely has under this name. `None` if only the receiver knows.
    pub old_version: Option<BaselineRef>,
    /// The announcement offers a sparse digest.
    pub is_sparse: bool,
    /// Files that contain parts of this one. The receiver may have combined those that it has into one baseline.
    pub parts: Vec<BaselineRef>,
}

/// Whether a file is unchanged since the scanner found it. A file whose status cannot be read counts as changed.
#[must_use]
pub fn verify_unchanged(file: &OwnedFd, fingerprint: &FileStamp) -> bool {
    stat_file(file).is_ok_and(|stat| FileStamp::of(&stat) == *fingerprint)
}

/// As fstat(2), but bypasses the attribute cache and fills in the size of a block device. Moves a device's offset.
pub(crate) fn stat_file(file: impl AsFd) -> Result<FileStat, Errno> {
    let mut stat = fresh_fstat(&file)?;
    if kind_of(&stat) == Some(Type::BlockDevice) {
        stat.st_size = lseek(file, 0, Whence::SeekEnd)?;
    }
    Ok(stat)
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
    match openat(&parent, name, FLAGS.union(OFlag::O_NOATIME), Mode::empty()) {
        // Only the owner may use `O_NOATIME` (open(2)).
        Err(Errno::EPERM) => openat(parent, name, FLAGS, Mode::empty()),
        other => other,
    }
}

/// The result of reading a small file into a pack.
pub(crate) enum Read {
    /// It was packed, and has this many bytes.
    Packed(u64),
    /// It does not fit into the rest of the pack.
    PackFull,
    /// It is too large for any pack.
    Large,
    /// It was modified during both reads, and not only appended to.
    Changed,
    /// It is unchanged, but its content does not have the reported size, because the kernel generates it on read.
    Unsized,
}

/// The entry under which a small file is packed.
#[derive(Clone, Copy)]
pub(crate) struct SmallEntry<'a> {
    pub(crate) name: &'a [u8],
    /// Its extension records.
    pub(crate) extra: &'a [u8],
    pub(crate) flags: u8,
    /// The file has its status in the attribute of `--fake-super`.
    pub(crate) has_fake_status: bool,
    /// The receiver's version, against which the content may be encoded.
    pub(crate) old_version: Option<&'a OldVersion>,
    /// If the file changes during every read, the last read is packed and marked.
    pub(crate) allows_change: bool,
}

/// Reads a small file into the pack and appends its entry, as a delta against the previous version if that is much
/// smaller. A file that changes during the read is read again, and `before` is updated. If it grows or gets a new ctime
/// every time, the last read is accepted once a second read confirms it. `settle` is called before each attempt's read.
pub(crate) fn read_whole(
    pack: &mut PackWriter<'_>,
    file: &OwnedFd,
    before: &mut FileStat,
    entry: SmallEntry<'_>,
    bytes_max: u64,
    settle: &dyn Fn(),
) -> Result<Read, Errno> {
    let SmallEntry { name, extra, flags, has_fake_status, old_version, allows_change } = entry;
    let original =
        |real| if has_fake_status { metadata::fake_super::status_of(file, real) } else { Ok(real) };
    let (mut is_unsized, mut inconclusive) = (true, 0);
    for attempt in 1..=ATTEMPTS {
        let size = u64::try_from(before.st_size).unwrap_or(u64::MAX);
        if size > bytes_max {
            // A cached status would announce an old size, and make the final check see a change.
            *before = original(fresh_fstat(file)?)?;
            return Ok(Read::Large);
        }
        // A pack with one entry counts as empty, because every pack may start with the source directory's entry.
        let empty = pack.entries() <= 1;
        // Reading one extra byte reveals whether the file has grown.
        let buffer = pack.content_buffer(name, extra).and_then(|buffer| buffer.get_mut(..size as usize + 1));
        let Some(buffer) = buffer else {
            return Ok(if empty { Read::Large } else { Read::PackFull });
        };
        let found = FileStamp::of(before);
        let is_doubtful = needs_second_read(file, &found);
        settle();
        let length = read_from_start(file, buffer, size as usize)?;
        let after = fresh_fstat(file)?;
        let timestamps = Timestamps::between(&found, &FileStamp::of(&after));
        inconclusive += usize::from(timestamps == Timestamps::Inconclusive);
        let is_confirmed = || starts_with(file, &buffer[..size as usize]);
        let is_consistent = match timestamps {
            Timestamps::Same => length as u64 == size && (!is_doubtful || is_confirmed()),
            Timestamps::Inconclusive => inconclusive == ATTEMPTS && length as u64 >= size && is_confirmed(),
            Timestamps::Modified => false,
        };
        is_unsized &= timestamps == Timestamps::Same && length as u64 != size;
        let has_changed = !is_consistent || after.st_size != before.st_size;
        let is_marked = allows_change && attempt == ATTEMPTS && has_changed && !is_unsized;
        if is_consistent || is_marked {
            let length = length.min(size as usize);
            let flags = if is_marked { flags | FLAG_CHANGED } else { flags };
            let patch = old_version.and_then(|old| old.patch(&buffer[..length]));
            let kind = if patch.is_some() { EntryKind::Patched } else { EntryKind::InlineFile };
            let header = EntryHeader { flags, ..metadata::header(kind, before) };
            let appended = match patch {
                Some(patch) => pack.append_with(header, name, extra, &patch),
                None => pack.append_in_place(header, name, extra, length),
            };
            return appended.map(|()| Read::Packed(length as u64)).map_err(|_| Errno::EINVAL);
        }
        *before = original(after)?;
    }
    Ok(if is_unsized { Read::Unsized } else { Read::Changed })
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
const ATTEMPTS: usize = 2;
const FLAGS: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_NOFOLLOW).union(OFlag::O_NONBLOCK).union(OFlag::O_CLOEXEC);

#[cfg(test)]
mod tests {
    use super::*;
    use dwcp_abi::wire::{Pack, open_pack};

    #[test]
    fn a_small_file_that_keeps_shrinking_is_marked_if_the_job_allows_it() {
        let writer = tempfile::tempfile().unwrap();
        writer.set_len(1000).unwrap();
        let file = OwnedFd::from(writer.try_clone().unwrap());
        let shrink = || writer.set_len(writer.metadata().unwrap().len() - 100).unwrap();
        let mut bytes = vec![0; 4096];
        let mut pack = PackWriter::new(&mut bytes);
        let entry = SmallEntry {
            name: b"file",
            extra: &[],
            flags: 0,
            old_version: None,
            has_fake_status: false,
            allows_change: true,
        };
        let read = read_whole(&mut pack, &file, &mut stat_file(&file).unwrap(), entry, 2000, &shrink);
        assert!(matches!(read, Ok(Read::Packed(800))));
        let length = pack.finish(|entries| crate::DigestKind::Blake3.of_pack(entries));
        let packed = Pack::new(open_pack(&bytes[..length]).unwrap().1).next().unwrap().unwrap();
        assert_eq!((packed.header.flags, packed.content.len()), (FLAG_CHANGED, 800));
    }
}
