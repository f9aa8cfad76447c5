//! Finds out whether a directory treats two names as one. File systems differ in what they ignore: ASCII case, Unicode
//! case, Unicode normalisation, or trailing dots and spaces. The type of a FUSE or network mount reveals none of that.
//! [`crate::fold`] therefore only selects candidates, and [`are_aliases`] asks the file system about each pair.
use super::dir_cache::Directory;
use crate::folded_names::is_exact_on;
use crate::metadata::mode;
use crate::paths::beneath::{Links, open_directory};
use crate::paths::temp_name::{NameBuffer, TemporaryNames};
use nix::dir::Dir;
use nix::errno::Errno;
use nix::fcntl::{AtFlags, OFlag};
use nix::sys::stat::{Mode, fstatat, mkdirat};
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::{AsFd, BorrowedFd};

impl Directory {
    /// As [`crate::folded_names::is_exact`], without a request to a server.
    pub(crate) fn is_exact(&self) -> bool {
        *self.is_exact.get_or_init(|| is_exact_on(self.capabilities.kind, self))
    }
}

/// Creates `one` in a temporary subdirectory, which inherits the rules of `directory`, and looks up `other` there.
/// Inode numbers cannot decide this: FUSE may give each spelling its own number, and hard links share one.
pub(crate) fn are_aliases(directory: BorrowedFd<'_>, one: &[u8], other: &[u8]) -> Result<bool, Errno> {
    let mut space = NameBuffer::new();
    let name = TemporaryNames::new(RandomState::new().hash_one(()).to_be_bytes()).inline(0, &mut space);
    mkdirat(directory, name, mode(0o700))?;
    let result = open_directory(directory, name, Links::Refuse).and_then(|probe| {
        mkdirat(&probe, one, mode(0o700))?;
        let is_found = exists(probe.as_fd(), other);
        unlinkat(&probe, one, UnlinkatFlags::RemoveDir)?;
        is_found
    });
    unlinkat(directory, name, UnlinkatFlags::RemoveDir)?;
    result
}

/// Probes whether a directory ignores ASCII case.
pub(crate) fn ignores_case(directory: BorrowedFd<'_>) -> Result<bool, Errno> {
    are_aliases(directory, b"case", b"CASE")
}

/// As [`are_aliases`], but without writing: two names that both resolve are one entry unless the directory lists both.
/// Returns `None` if neither name exists.
pub(crate) fn are_listed_as_one(
    directory: BorrowedFd<'_>,
    one: &[u8],
    other: &[u8],
) -> Result<Option<bool>, Errno> {
    match (exists(directory, one)?, exists(directory, other)?) {
        (false, false) => return Ok(None),
        (true, false) | (false, true) => return Ok(Some(false)),
        (true, true) => {}
    }
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    let mut listing = Dir::openat(directory, c".", flags, Mode::empty())?;
    let mut listed = 0;
    for entry in listing.iter() {
        listed += u8::from([one, other].contains(&entry?.file_name().to_bytes()));
        if listed == 2 {
            return Ok(Some(false));
        }
    }
    Ok(Some(true))
}

pub(super) fn exists(directory: BorrowedFd<'_>, name: &[u8]) -> Result<bool, Errno> {
    match fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Ok(_) => Ok(true),
        Err(Errno::ENOENT) => Ok(false),
        Err(errno) => Err(errno),
    }
}
