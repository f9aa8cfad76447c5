//! Opens directories one component at a time. The scanner and the receiver use this for every untrusted path.
use nix::errno::Errno;
use nix::fcntl::{AT_FDCWD, AtFlags, OFlag, openat};
use nix::sys::stat::Mode;
use nix::unistd::{AccessFlags, faccessat};
use std::os::fd::{AsFd, OwnedFd};

/// How symlinks in a path are treated.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Links {
    /// The path comes from the local operator, so symlinks are followed.
    Follow,
    /// The path comes from a peer, so a symlink is an error.
    Refuse,
}

impl Links {
    fn flag(self) -> OFlag {
        match self {
            Self::Follow => OFlag::empty(),
            Self::Refuse => OFlag::O_NOFOLLOW,
        }
    }
}

/// Opens the child directory `name` for listing.
pub(crate) fn open_directory(parent: impl AsFd, name: &[u8], links: Links) -> Result<OwnedFd, Errno> {
    openat(parent, name, DIRECTORY.union(OFlag::O_RDONLY).union(links.flag()), Mode::empty())
}

/// Opens a directory that the process may write to and search, but not read. A symlink is not followed.
pub(crate) fn open_drop_box(parent: impl AsFd, name: &[u8]) -> Result<OwnedFd, Errno> {
    let directory = openat(parent, name, DIRECTORY | OFlag::O_PATH | OFlag::O_NOFOLLOW, Mode::empty())?;
    faccessat(&directory, c".", AccessFlags::W_OK | AccessFlags::X_OK, AtFlags::AT_EACCESS)?;
    Ok(directory)
}

/// Opens the directory at the end of `components` with `O_PATH`. No read permission is needed on any of them.
pub(crate) fn walk(from: impl AsFd, components: &[&[u8]], links: Links) -> Result<OwnedFd, Errno> {
    let flags = DIRECTORY.union(OFlag::O_PATH).union(links.flag());
    let mut directory = openat(from, c".", flags, Mode::empty())?;
    for component in components {
        directory = openat(&directory, *component, flags, Mode::empty())?;
    }
    Ok(directory)
}

/// Opens the directory at `path` below `directory` without following symlinks, which a peer may have created.
pub fn open_inside(directory: impl AsFd, path: &[u8]) -> Result<OwnedFd, Errno> {
    let components = components(path, Links::Refuse).ok_or(Errno::EINVAL)?;
    walk(directory, &components, Links::Refuse)
}

/// The root directory of the local file system.
pub(crate) fn slash() -> Result<OwnedFd, Errno> {
    openat(AT_FDCWD, c"/", DIRECTORY.union(OFlag::O_PATH), Mode::empty())
}

/// Splits a path into components, omitting empty ones and `.`. Returns `None` if the path contains a NUL, or if it
/// contains `..` and symlinks are refused.
pub(crate) fn components(path: &[u8], links: Links) -> Option<Vec<&[u8]>> {
    let mut found = Vec::new();
    for component in path.split(|byte| *byte == b'/') {
        match component {
            b"" | b"." => {}
            b".." if links == Links::Refuse => return None,
            other if other.contains(&0) => return None,
            other => found.push(other),
        }
    }
    Some(found)
}

/// Whether the path can only refer to a directory, because it ends in `/`, `.` or `..`.
pub(crate) fn names_directory(path: &[u8]) -> bool {
    let last = path.rsplit(|byte| *byte == b'/').next().unwrap_or_default();
    matches!(last, b"" | b"." | b"..")
}

const DIRECTORY: OFlag = OFlag::O_DIRECTORY.union(OFlag::O_CLOEXEC);
