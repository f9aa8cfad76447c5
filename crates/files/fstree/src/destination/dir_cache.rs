//! An LRU cache of a receiver's open directories, keyed by path.
mod ahead;

pub(crate) use ahead::{Ahead, Purpose, WantedDirectories};

use super::files::unlink;
use super::filesystems::Volumes;
use super::kept_links::KeptLinks;
use super::listed_names::ListedNames;
use super::probe::Capabilities;
use crate::error::EntryError;
use crate::metadata::{mode, open_up};
use crate::own_files::{OWN_FILE, Reserved};
use crate::paths::beneath::{Links, open_directory, open_drop_box};
use crate::volume_index::VolumeIndex;
use crate::window::Window;
use dwcp_abi::wire::ErrorCode;
use nix::errno::Errno;
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, fstat, mkdirat};
use nix::unistd::{UnlinkatFlags, geteuid};
use std::collections::HashMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::{Arc, OnceLock};

/// An open directory of the destination.
#[derive(Debug)]
pub(crate) struct Directory {
    /// Opened with `O_PATH` if the process may not read the directory.
    pub(crate) descriptor: OwnedFd,
    /// The file system that contains it.
    pub(crate) volume: VolumeIndex,
    /// The window of that file system.
    pub(crate) window: Window,
    /// Distinguishes the directories that one receiver has opened.
    pub(crate) serial: u64,
    /// Its device and inode number.
    pub(crate) inode: (u64, u64),
    /// Shared by all directories on the same file system.
    pub(crate) capabilities: Arc<Capabilities>,
    /// The owner that a new file gets here, once it has been probed.
    pub(crate) new_owner: OnceLock<u32>,
    /// The result of [`Directory::is_exact`].
    pub(super) is_exact: OnceLock<bool>,
    /// Set once it has been listed; to `None` if it is too large for that.
    pub(super) listed: OnceLock<Option<ListedNames>>,
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// What to do if a directory is missing.
#[derive(Debug, Clone, Copy)]
pub(crate) enum MkdirPolicy {
    /// Create it with this mode, and missing ancestors with mode 0700.
    Create(Mode),
    /// Return an error.
    Refuse,
}

/// The open directories below one root.
#[derive(Debug)]
pub(crate) struct Directories {
    slots: Vec<Slot>,
    slots_max: usize,
    clock: u64,
    /// The directories of the current group of entries. They stay open in addition to `slots`.
    ahead: HashMap<Vec<u8>, Ahead>,
    pub(crate) volumes: Volumes,
    /// Set if symbolic links to directories are followed.
    pub(crate) kept_links: Option<KeptLinks>,
}

/// A directory and its parent.
const SLOTS_MIN: usize = 2;

#[derive(Debug)]
struct Slot {
    path: Vec<u8>,
    directory: Arc<Directory>,
    used: u64,
}

impl Directories {
    /// Keeps at most `slots_max` directories open, and fewer under a low limit on open files.
    pub(crate) fn new(slots_max: usize) -> Self {
        let slots_max = dwcp_sys::limits::descriptors(slots_max).max(slots_max.min(SLOTS_MIN));
        Self {
            slots: Vec::with_capacity(slots_max),
            slots_max,
            clock: 0,
            ahead: HashMap::new(),
            volumes: Volumes::default(),
            kept_links: None,
        }
    }

    /// Wraps an open directory and registers its file system.
    pub(crate) fn adopt(&mut self, descriptor: OwnedFd) -> Result<Arc<Directory>, Errno> {
        self.volumes.adopt(descriptor)
    }

    /// As [`Directories::adopt`], for a directory whose path may have symbolic links, so that its parent is unchecked.
    pub(crate) fn adopt_resolved(&mut self, descriptor: OwnedFd) -> Result<Arc<Directory>, Errno> {
        self.volumes.own_files.check_directory(&descriptor)?;
        self.adopt(descriptor)
    }

    /// The directory at `path` below `root`; the empty path is the root.
    pub(crate) fn open(
        &mut self,
        root: &Arc<Directory>,
        path: &[u8],
        if_missing: MkdirPolicy,
    ) -> Result<Arc<Directory>, EntryError> {
        self.open_replacing(root, path, if_missing, |_| false)
    }

    /// As [`Directories::open`], but removes a file, symlink or special file that is in a directory's place, if
    /// `may_remove` returns true for its path. Symlinks are followed only with `kept_links`.
    pub(crate) fn open_replacing(
        &mut self,
        root: &Arc<Directory>,
        path: &[u8],
        if_missing: MkdirPolicy,
        mut may_remove: impl FnMut(&[u8]) -> bool,
    ) -> Result<Arc<Directory>, EntryError> {
        if path.is_empty() {
            return Ok(Arc::clone(root));
        }
        match (self.ahead.get(path), if_missing) {
            (Some(Ahead::Open { directory, .. }), _) => return Ok(Arc::clone(directory)),
            (Some(Ahead::Missing), MkdirPolicy::Refuse) => {
                return Err(entry_error(Errno::ENOENT, path, root.volume));
            }
            (Some(Ahead::Missing) | None, _) => {}
        }
        let (known, mut directory) = self.nearest(root, path);
        let mut end = known;
        while end < path.len() {
            let start = if end == 0 { 0 } else { end + 1 };
            end = path[start..].iter().position(|byte| *byte == b'/').map_or(path.len(), |at| start + at);
            let if_missing = match if_missing {
                MkdirPolicy::Create(_) if end < path.len() => MkdirPolicy::Create(mode(0o700)),
                last => last,
            };
            let name = &path[start..end];
            let opened = open_child(&directory, name, if_missing, &mut self.volumes).or_else(|errno| {
                let kept =
                    self.kept_links.as_ref().filter(|_| matches!(errno, Errno::ENOTDIR | Errno::ELOOP));
                let target = kept.and_then(|kept| kept.open(&path[..end])).ok_or(errno)?;
                self.volumes.own_files.check_directory(&target).map(|()| target)
            });
            let opened = match opened {
                Err(Errno::ENOTDIR | Errno::ELOOP) if may_remove(&path[..end]) => {
                    unlink(&directory, name, UnlinkatFlags::NoRemoveDir)
                        .and_then(|()| open_child(&directory, name, if_missing, &mut self.volumes))
                }
                other => other,
            };
            let opened = opened
                .and_then(|descriptor| self.adopt(descriptor))
                .map_err(|errno| entry_error(errno, &path[..end], directory.volume))?;
            directory = opened;
            self.ahead.remove(&path[..end]);
            self.remember(&path[..end], &directory);
        }
        Ok(directory)
    }

    /// Evicts a removed directory and its descendants. The empty path is the root.
    pub(crate) fn forget(&mut self, path: &[u8]) {
        let is_in_it = |rest: &[u8]| path.is_empty() || matches!(rest.first(), None | Some(b'/'));
        self.ahead.retain(|known, _| !known.strip_prefix(path).is_some_and(is_in_it));
        self.slots.retain(|slot| !slot.path.strip_prefix(path).is_some_and(is_in_it));
    }

    /// The longest prefix of `path` that is cached: its length and its directory.
    fn nearest(&mut self, root: &Arc<Directory>, path: &[u8]) -> (usize, Arc<Directory>) {
        self.clock += 1;
        let mut length = path.len();
        loop {
            let part = &path[..length];
            if let Some(Ahead::Open { directory, .. }) = self.ahead.get(part) {
                return (length, Arc::clone(directory));
            }
            if let Some(slot) = self.slots.iter_mut().find(|slot| slot.path == part) {
                slot.used = self.clock;
                return (length, Arc::clone(&slot.directory));
            }
            match part.iter().rposition(|byte| *byte == b'/') {
                Some(at) => length = at,
                None => return (0, Arc::clone(root)),
            }
        }
    }

    fn remember(&mut self, path: &[u8], directory: &Arc<Directory>) {
        let (directory, used) = (Arc::clone(directory), self.clock);
        if self.slots.len() < self.slots_max {
            self.slots.push(Slot { path: path.to_vec(), directory, used });
            return;
        }
        let Some(oldest) = self.slots.iter_mut().min_by_key(|slot| slot.used) else { return };
        oldest.path.clear();
        oldest.path.extend_from_slice(path);
        oldest.directory = directory;
        oldest.used = used;
    }
}

fn open_child(
    parent: &Directory,
    name: &[u8],
    if_missing: MkdirPolicy,
    volumes: &mut Volumes,
) -> Result<OwnedFd, Errno> {
    if volumes.own_files.reserves(parent, name) == Some(Reserved::Own) {
        return Err(OWN_FILE);
    }
    let open = || open_directory(parent, name, Links::Refuse);
    let other_users_drop_box = || {
        let directory = open_drop_box(parent, name)?;
        if fstat(&directory)?.st_uid == geteuid().as_raw() { Err(Errno::EACCES) } else { Ok(directory) }
    };
    match (open(), if_missing) {
        (Err(Errno::ENOENT), MkdirPolicy::Create(mode)) => {
            match mkdirat(parent, name, mode) {
                Err(Errno::EACCES) => {
                    open_up(parent)?;
                    mkdirat(parent, name, mode)?;
                }
                // On `EEXIST`, another receiver has just created it.
                Ok(()) | Err(Errno::EEXIST) => {}
                Err(errno) => return Err(errno),
            }
            volumes.mark_directory(parent);
            open()
        }
        (Err(Errno::EACCES), MkdirPolicy::Create(_)) => {
            // An earlier run may already have given one of this user's directories its final, restrictive mode. Another
            // user's directory keeps its mode, even if this process has CAP_FOWNER.
            other_users_drop_box().or_else(|_| {
                match fchmodat(parent, name, mode(0o700), FchmodatFlags::NoFollowSymlink) {
                    Ok(()) => open(),
                    Err(_) => open_drop_box(parent, name),
                }
            })
        }
        (Err(Errno::EACCES), MkdirPolicy::Refuse) => other_users_drop_box(),
        (opened, MkdirPolicy::Create(_) | MkdirPolicy::Refuse) => opened,
    }
}

fn entry_error(errno: Errno, path: &[u8], volume: VolumeIndex) -> EntryError {
    match errno {
        Errno::ENOTDIR | Errno::ELOOP => {
            let text =
                "a file or link is in the way of this directory; remove it or choose another destination";
            // The directory itself does not exist.
            EntryError::new(ErrorCode::NotFound, path, text)
        }
        errno => EntryError::storage(errno, "open or create the directory", path, volume),
    }
}
