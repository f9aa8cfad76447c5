//! Reaches many directories of the destination concurrently, for the passes at the end of a job. These bypass the cache of
//! open directories, which belongs to one thread, and use it only for the paths that need its special cases.
use std::os::fd::OwnedFd;
use std::sync::Arc;

use nix::errno::Errno;
use nix::fcntl::{OFlag, OpenHow, ResolveFlag, openat, openat2};
use nix::sys::stat::{FileStat, Mode};

use crate::destination::descriptors::Permit;
use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::destination::listing::directory_status;
use crate::error::EntryError;
use crate::paths::beneath::open_inside;
use crate::paths::temp_name::split;
use crate::window::Operation;

/// The number of descriptors that a pass may hold.
pub(super) struct Allowance {
    pub(super) descriptors: usize,
    _permits: Vec<Permit>,
}

impl Allowance {
    pub(super) fn take() -> Self {
        let permits: Vec<_> = std::iter::from_fn(Permit::take).take(PERMITS_MAX).collect();
        Self {
            descriptors: dwcp_sys::limits::descriptors(DESCRIPTORS_MIN) + permits.len(),
            _permits: permits,
        }
    }

    /// The number of directories to open together. The rest of the allowance stays for the work in them.
    pub(super) fn group(&self) -> usize {
        self.descriptors.div_ceil(4)
    }
}

/// A result of [`open_all`].
pub(super) struct Opened {
    pub(super) directory: Arc<Directory>,
    pub(super) status: FileStat,
    /// The descriptor is readable, and its file offset is neither moved nor shared.
    pub(super) is_private: bool,
}

/// Opens existing directories concurrently.
pub(super) fn open_all(
    root: &Arc<Directory>,
    directories: &mut Directories,
    paths: &[&[u8]],
) -> Vec<Result<Opened, EntryError>> {
    let opened = root.window.map(Operation::Examine, paths.to_vec(), |path| {
        let descriptor = open_beneath(root, path, OFlag::O_RDONLY)?;
        Some((directory_status(&descriptor).ok()?, descriptor))
    });
    paths
        .iter()
        .zip(opened)
        .map(|(path, opened)| {
            if let Some((status, descriptor)) = opened
                && let Ok(directory) = directories.volumes.adopt_with(&status, descriptor)
            {
                return Ok(Opened { directory, status, is_private: true });
            }
            // The cache handles kept links, drop boxes and mounts, and describes errors.
            let directory = directories.open(root, path, MkdirPolicy::Refuse)?;
            let status = directory_status(&directory)
                .map_err(|errno| EntryError::system(errno, "examine the directory", path))?;
            Ok(Opened { directory, status, is_private: false })
        })
        .collect()
}

/// Opens a directory without following symlinks. `access` is `O_RDONLY`, or `O_PATH`, which costs no request on NFS.
pub(super) fn open_beneath(root: &Directory, path: &[u8], access: OFlag) -> Option<OwnedFd> {
    let path = if path.is_empty() { b"." } else { path };
    let flags = access | OFlag::O_DIRECTORY | OFlag::O_NOFOLLOW | OFlag::O_CLOEXEC;
    // A stalled mount below the destination must not occupy the window of the destination's own file system.
    let resolve =
        ResolveFlag::RESOLVE_BENEATH | ResolveFlag::RESOLVE_NO_SYMLINKS | ResolveFlag::RESOLVE_NO_XDEV;
    match openat2(root, path, OpenHow::new().flags(flags).resolve(resolve)) {
        // The kernel is older than Linux 5.6, or a seccomp filter forbids the call.
        Err(Errno::ENOSYS | Errno::EPERM) => {
            let (parent, leaf) = split(path);
            openat(open_inside(root, parent).ok()?, leaf, flags, Mode::empty()).ok()
        }
        opened => opened.ok(),
    }
}

/// A pass may hold this many descriptors without permits.
const DESCRIPTORS_MIN: usize = 256;
const PERMITS_MAX: usize = 768;
