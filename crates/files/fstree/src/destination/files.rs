//! Creates and removes single files in a destination directory.
use super::dir_cache::Directory;
use crate::metadata::{Policy, atime, open_up};
use crate::storage::durable::Times;
use crate::timestamps::{ATIME, mtime};
use dwcp_abi::wire::EntryHeader;
use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::write;
use nix::unistd::{UnlinkatFlags, unlinkat};
use std::os::fd::{AsFd, OwnedFd};

/// How a new file will be used.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Access {
    Write,
    ReadWrite,
}

/// Creates a file with `O_EXCL`. A file of the same name, left by a killed run, is removed first.
pub(crate) fn create_exclusive(
    directory: &Directory,
    name: &[u8],
    mode: Mode,
    access: Access,
) -> Result<OwnedFd, Errno> {
    let access = match access {
        Access::Write => OFlag::O_WRONLY,
        Access::ReadWrite => OFlag::O_RDWR,
    };
    let flags = access | OFlag::O_CREAT | OFlag::O_EXCL | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    match openat(directory, name, flags, mode) {
        Err(Errno::EEXIST) => unlink(directory, name, UnlinkatFlags::NoRemoveDir)?,
        Err(Errno::EACCES) => open_up(directory)?,
        other => return other,
    }
    openat(directory, name, flags, mode)
}

/// The times that a new file gets from its entry, if the job preserves them.
pub(crate) fn times_of(policy: Policy, header: &EntryHeader, extra: &[u8]) -> Option<Times> {
    policy.sets_time(header).then(|| Times { atime: atime::of(extra).unwrap_or(ATIME), mtime: mtime(header) })
}

/// Removes a name without following it. A name that is already gone counts as success.
pub(crate) fn unlink(parent: impl AsFd, name: &[u8], flags: UnlinkatFlags) -> Result<(), Errno> {
    match unlinkat(&parent, name, flags) {
        Err(Errno::EACCES) => open_up(&parent).and_then(|()| unlinkat(&parent, name, flags)),
        Err(Errno::ENOENT) => Ok(()),
        other => other,
    }
}

/// Removes a temporary file. A failure is harmless and is only logged.
pub(crate) fn remove(directory: &Directory, temporary: &[u8]) {
    if let Err(errno) = unlinkat(directory, temporary, UnlinkatFlags::NoRemoveDir) {
        tracing::debug!(%errno, "cannot remove a temporary file");
    }
}

/// Writes at the file offset.
pub(crate) fn write_all(file: &OwnedFd, mut bytes: &[u8]) -> Result<(), Errno> {
    while !bytes.is_empty() {
        match write(file, bytes) {
            Ok(0) => return Err(Errno::EIO),
            Ok(written) => bytes = &bytes[written..],
            Err(Errno::EINTR) => {}
            Err(errno) => return Err(errno),
        }
    }
    Ok(())
}
