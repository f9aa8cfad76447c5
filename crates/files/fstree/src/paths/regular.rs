//! Opens regular files by name, without blocking or following a symlink.
use std::os::fd::{AsFd, OwnedFd};

use dwcp_abi::wire::EntryHeader;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{FileStat, Mode, SFlag, fstat, fstatat};

/// Opens `leaf` if it is a regular file. Other types are not opened, because opening a FIFO or device has side effects.
pub(crate) fn open_regular(parent: impl AsFd, leaf: &[u8]) -> Option<(OwnedFd, FileStat)> {
    fstatat(&parent, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).ok().filter(is_regular)?;
    let file = open_leaf(parent, leaf).ok()?;
    let stat = fstat(&file).ok().filter(is_regular)?;
    Some((file, stat))
}

/// Opens `leaf` if it is a readable regular file that is not empty.
pub(crate) fn regular_file(directory: impl AsFd, leaf: &[u8]) -> Option<OwnedFd> {
    open_regular(directory, leaf).filter(|(_, stat)| stat.st_size > 0).map(|(file, _)| file)
}

pub(crate) fn is_regular(stat: &FileStat) -> bool {
    stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFREG.bits()
}

/// Whether two names are those of one file.
pub(crate) fn is_same(one: &FileStat, other: &FileStat) -> bool {
    number(one) == number(other)
}

/// The device and inode of a file.
pub(crate) const fn number(stat: &FileStat) -> (u64, u64) {
    (stat.st_dev, stat.st_ino)
}

/// Opens a name only for its extended attributes. It may be a symbolic link or a special file.
pub(crate) fn open_node(parent: impl AsFd, leaf: &[u8]) -> Result<OwnedFd, Errno> {
    openat(parent, leaf, OFlag::O_PATH | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC, Mode::empty())
}

/// Opens `leaf` for reading.
pub(crate) fn open_leaf(parent: impl AsFd, leaf: &[u8]) -> Result<OwnedFd, Errno> {
    let flags = OFlag::O_RDONLY | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    openat(parent, leaf, flags, Mode::empty())
}

/// Whether an existing file has the header's size and mtime.
pub(crate) fn is_unchanged(stat: &FileStat, header: &EntryHeader) -> bool {
    u64::try_from(stat.st_size) == Ok(header.size)
        && stat.st_mtime == header.mtime_s
        && stat.st_mtime_nsec == i64::from(header.mtime_ns)
}
