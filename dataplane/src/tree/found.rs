//! Regular files at the sender: opened so that nothing can hang or be followed, read whole into a pack or handed
//! out as objects.
use super::answers::Former;
use super::consistency::{Timestamps, needs_second_read, starts_with};
use super::metadata::{self, kind_of};
use dwcp_abi::wire::{EntryHeader, EntryKind, Held, PackWriter};
use nix::dir::Type;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode, fstat};
use nix::sys::uio::pread;
use nix::unistd::{Whence, lseek};
use std::os::fd::{AsFd, OwnedFd};

/// What must stay the same while a file is read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct Fingerprint {
    /// Device.
    pub device: u64,
    /// Inode.
    pub inode: u64,
    /// Bytes.
    pub size: i64,
    /// Seconds and nanoseconds of the last change of the content.
    pub mtime: (i64, i64),
    /// Seconds and nanoseconds of the last change of anything; nobody can set it back.
    pub ctime: (i64, i64),
}

impl Fingerprint {
    /// Of an open file.
    ///
    /// # Errors
    /// Nothing can be told of it.
    pub fn of_file(file: impl AsFd) -> std::io::Result<Self> {
        Ok(Self::of(&look_at(file)?))
    }

    pub(super) fn of(stat: &FileStat) -> Self {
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
    /// Bytes.
    pub size: u64,
    /// Size and timestamps when the file was opened.
    pub fingerprint: Fingerprint,
    /// What the receiver most likely has under its name; none where only the receiver can tell.
    pub former: Option<Held>,
    /// Files that have parts of it: the receiver may have made one baseline of those that it has.
    pub parts: Vec<Held>,
}

/// Whether a file still is what it was when the scanner found it. A file of which not even that can be told has
/// changed.
#[must_use]
pub fn verify_unchanged(file: &OwnedFd, fingerprint: &Fingerprint) -> bool {
    look_at(file).is_ok_and(|stat| Fingerprint::of(&stat) == *fingerprint)
}

/// What the system tells of an open file, with the size of a block device, which fstat(2) leaves at 0. Moves a device's
/// offset.
pub(super) fn look_at(file: impl AsFd) -> Result<FileStat, Errno> {
    let mut stat = fstat(&file)?;
    if kind_of(&stat) == Some(Type::BlockDevice) {
        stat.st_size = lseek(file, 0, Whence::SeekEnd)?;
    }
    Ok(stat)
}

/// Opens a block device to read it, by its name or by a link such as those in `/dev/disk`.
pub(super) fn open_device(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    openat(parent, name, OFlag::O_RDONLY | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC, Mode::empty())
}

/// Opens a name for reading: does not follow a link, does not wait for the other end of a fifo, leaves the time of
/// access alone where `quiet` still says that this is allowed.
pub(super) fn open(parent: impl AsFd, name: &[u8], quiet: &mut Quiet) -> Result<OwnedFd, Errno> {
    if *quiet == Quiet::Allowed {
        match openat(&parent, name, FLAGS.union(OFlag::O_NOATIME), Mode::empty()) {
            // Only for the file's owner (open(2)); with the first foreign file the attempt is not worth a call.
            Err(Errno::EPERM) => *quiet = Quiet::Refused,
            other => return other,
        }
    }
    openat(parent, name, FLAGS, Mode::empty())
}

/// Whether `O_NOATIME` is worth trying.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Quiet {
    Allowed,
    Refused,
}

/// What became of a small file.
pub(super) enum Read {
    /// It is in the pack: its bytes.
    Packed(u64),
    /// It does not fit into what is left of the pack.
    NoRoom,
    /// It is too large for any pack.
    Large,
    /// It was written to while it was read, twice, and not only behind its end.
    Changed,
    /// Nobody writes to it, and it has not as many bytes as the system says: the kernel makes them when it is read.
    Unsized,
}

/// Name, attributes and flags of an entry.
type Named<'a> = (&'a [u8], &'a [u8], u8);

/// Reads a small file into the pack and appends its entry, as a delta against the previous version if that is much
/// smaller. A file that changes during the read is read again, and `before` is updated. If it grows or gets a new ctime
/// every time, the last read is accepted once a second read confirms it. `settle` is called before each attempt's read.
pub(super) fn read_whole(
    pack: &mut PackWriter<'_>,
    file: &OwnedFd,
    before: &mut FileStat,
    ((name, extra, flags), former): (Named<'_>, Option<&Former>),
    (bytes_max, settle): (u64, &dyn Fn()),
) -> Result<Read, Errno> {
    let (mut is_unsized, mut inconclusive) = (true, 0);
    for _ in 0..ATTEMPTS {
        let size = u64::try_from(before.st_size).unwrap_or(u64::MAX);
        if size > bytes_max {
            return Ok(Read::Large);
        }
        // As good as empty: every pack may begin with what the destination is.
        let empty = pack.entries() <= 1;
        // One byte more than the file has shows that it grew.
        let room = pack.content_room(name, extra).and_then(|room| room.get_mut(..size as usize + 1));
        let Some(room) = room else {
            return Ok(if empty { Read::Large } else { Read::NoRoom });
        };
        let found = Fingerprint::of(before);
        let is_doubtful = needs_second_read(file, &found);
        settle();
        let length = read_from_start(file, room, size as usize)?;
        let after = fstat(file)?;
        let timestamps = Timestamps::between(&found, &Fingerprint::of(&after));
        inconclusive += usize::from(timestamps == Timestamps::Inconclusive);
        let is_confirmed = || starts_with(file, &room[..size as usize]);
        let is_consistent = match timestamps {
            Timestamps::Same => length as u64 == size && (!is_doubtful || is_confirmed()),
            Timestamps::Inconclusive => inconclusive == ATTEMPTS && length as u64 >= size && is_confirmed(),
            Timestamps::Modified => false,
        };
        if is_consistent {
            let length = size as usize;
            let patch = former.and_then(|former| former.patch(&room[..length]));
            let kind = if patch.is_some() { EntryKind::Patched } else { EntryKind::InlineFile };
            let header = EntryHeader { flags, ..metadata::header(kind, before) };
            let appended = match patch {
                Some(patch) => pack.append_with(header, (name, extra), &patch),
                None => pack.append_placed(header, (name, extra), length),
            };
            return appended.map(|()| Read::Packed(size)).map_err(|_| Errno::EINVAL);
        }
        is_unsized &= timestamps == Timestamps::Same && length as u64 != size;
        *before = after;
    }
    Ok(if is_unsized { Read::Unsized } else { Read::Changed })
}

/// Reads until `wanted` bytes are there, which takes one call for a file of that size, or the file ends. May
/// return up to `room.len()`.
pub(super) fn read_from_start(file: &OwnedFd, room: &mut [u8], wanted: usize) -> Result<usize, Errno> {
    let mut length = 0;
    loop {
        match pread(file, &mut room[length..], length as i64) {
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

/// Said of a file as [`Read::Unsized`] means it.
pub(super) const SIZELESS: &str = "its size says nothing of its content, as with files in /proc; send it as a stream: \
    `dwcp send - PEER:PATH < FILE`";
const ATTEMPTS: usize = 2;
const FLAGS: OFlag =
    OFlag::O_RDONLY.union(OFlag::O_NOFOLLOW).union(OFlag::O_NONBLOCK).union(OFlag::O_CLOEXEC);
