//! Keeps a job away from the node's own files: its state, its sockets, its configuration and its keys. They are recognised
//! by device and inode, so the path that leads to them does not matter. Their names are reserved too, because a file may
//! be missing, or be replaced during the job. `docs/design/security.md` lists where the checks apply.
mod snapshot;
mod subdirectories;

use std::os::fd::{AsFd, OwnedFd};
use std::path::PathBuf;
use std::sync::{Arc, OnceLock};

use nix::errno::Errno;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{FileStat, Mode};

use crate::folded_names::is_exact;
use snapshot::{Purpose, Snapshot, Status};
pub use subdirectories::close_to_other_users;

/// The absolute paths of a node's own files. They need not exist.
#[derive(Debug, Clone, Default)]
pub struct OwnPaths {
    /// The state and runtime directories. A job may still name a subdirectory that the operator has created in them.
    pub node_directories: Vec<PathBuf>,
    /// Files and trees that a job may neither read nor change.
    pub secret: Vec<PathBuf>,
    /// Files and trees that a job may read, but not change.
    pub read_only: Vec<PathBuf>,
}

/// The files that one job must not touch. The default has none. The paths are looked up at the first check, which may
/// therefore block.
#[derive(Debug, Clone, Default)]
pub struct OwnFiles(Option<Arc<Shared>>);

#[derive(Debug)]
struct Shared {
    paths: Arc<OwnPaths>,
    purpose: Purpose,
    snapshot: OnceLock<Snapshot>,
}

/// Why a name is reserved.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Reserved {
    /// It is an own file or directory, or a symbolic link on the way to one.
    Own,
    /// It is a directory on the way to an own file. Its other entries may change, but it must stay in its place.
    Ancestor,
}

/// The error of the checks. No file system returns this number, so [`crate::refusal`] can explain it.
pub(crate) const OWN_FILE: Errno = Errno::ENOANO;
pub(crate) const REFUSAL: &str = "it is among the node's own files (its state, sockets, configuration and keys, or the \
    login files of a restricted ssh key); choose another path";

impl OwnFiles {
    /// For a job that only reads.
    #[must_use]
    pub fn for_reading(paths: &Arc<OwnPaths>) -> Self {
        Self::new(paths, Purpose::Reading)
    }

    /// For a job that creates, changes or removes entries.
    #[must_use]
    pub fn for_writing(paths: &Arc<OwnPaths>) -> Self {
        Self::new(paths, Purpose::Writing)
    }

    fn new(paths: &Arc<OwnPaths>, purpose: Purpose) -> Self {
        let OwnPaths { node_directories, secret, read_only } = &**paths;
        if node_directories.is_empty() && secret.is_empty() && read_only.is_empty() {
            return Self(None);
        }
        Self(Some(Arc::new(Shared { paths: Arc::clone(paths), purpose, snapshot: OnceLock::new() })))
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.0.is_none()
    }

    /// Refuses a directory that is an own one or lies below one.
    ///
    /// # Errors
    /// A number that [`crate::refusal`] explains.
    pub fn check_directory(&self, directory: impl AsFd) -> Result<(), Errno> {
        self.check_ancestors(directory, None)
    }

    /// As [`OwnFiles::check_directory`], for a name in a directory. It need not exist, and is not followed.
    pub(crate) fn check_entry(&self, parent: impl AsFd, leaf: &[u8]) -> Result<(), Errno> {
        let Some(snapshot) = self.snapshot() else { return Ok(()) };
        let entry = Status::of(&parent, leaf).ok();
        if entry.is_some_and(|entry| snapshot.find(entry.number).is_some())
            || self.reserves(&parent, leaf) == Some(Reserved::Own)
        {
            return Err(OWN_FILE);
        }
        // The parent of `.` is not the directory in which that name was looked up.
        self.check_ancestors(parent, entry.filter(|entry| entry.is_directory && leaf != b"."))
    }

    /// Climbs from a directory to the root, so that symbolic links on the way to it do not matter. `below` is the
    /// subdirectory from which the climb has come.
    fn check_ancestors(&self, start: impl AsFd, mut below: Option<Status>) -> Result<(), Errno> {
        let Some(snapshot) = self.snapshot() else { return Ok(()) };
        let mut ancestor: Option<OwnedFd> = None;
        loop {
            let directory = ancestor.as_ref().map_or(start.as_fd(), AsFd::as_fd);
            let status = Status::of(directory, b"")?;
            if let Some(own) = snapshot.find(status.number) {
                let is_operators = below.is_some_and(|below| own.leaves_to_operator(below.number));
                return if is_operators { Ok(()) } else { Err(OWN_FILE) };
            }
            // The root is its own parent.
            if below == Some(status) {
                return Ok(());
            }
            below = Some(status);
            ancestor = match openat(directory, c"..", OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty()) {
                Ok(parent) => Some(parent),
                // The process cannot search this directory, or it lies outside the root of its mount. Neither
                // applies to a directory on the way from an own one to `start`.
                Err(Errno::EACCES | Errno::ENOENT) => return Ok(()),
                Err(errno) => return Err(errno),
            };
        }
    }

    /// Whether this is the status of an own file or directory. That is enough for an entry whose parent has been checked.
    pub(crate) fn contains(&self, stat: &FileStat) -> bool {
        self.snapshot().is_some_and(|snapshot| snapshot.find((stat.st_dev, stat.st_ino)).is_some())
    }

    /// Whether a name is reserved in any directory. This makes no system call.
    pub(crate) fn may_reserve(&self, leaf: &[u8]) -> bool {
        self.snapshot().is_some_and(|snapshot| snapshot.names_like(leaf).next().is_some())
    }

    /// Whether a name is reserved in this directory. If the directory cannot be identified, it is.
    pub(crate) fn reserves(&self, parent: impl AsFd, leaf: &[u8]) -> Option<Reserved> {
        let mut names = self.snapshot()?.names_like(leaf).peekable();
        names.peek()?;
        let Ok(status) = Status::of(&parent, b"") else { return Some(Reserved::Own) };
        let names =
            names.filter(|name| name.parent == status.number && (name.leaf == leaf || !is_exact(&parent)));
        // One path may lead through a directory that another path reserves as a whole.
        names.map(|name| name.reserved).max_by_key(|reserved| *reserved == Reserved::Own)
    }

    /// Whether an own file may have a name that is not reserved, because of a hard link or a bind mount.
    pub(crate) fn has_aliases(&self) -> bool {
        self.snapshot().is_some_and(Snapshot::has_aliases)
    }

    fn snapshot(&self) -> Option<&Snapshot> {
        let shared = self.0.as_ref()?;
        Some(shared.snapshot.get_or_init(|| Snapshot::take(&shared.paths, shared.purpose)))
    }
}
