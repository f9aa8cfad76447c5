//! The settings of a temporary node, which `dwcp sync` starts for one run. `docs/design/security.md`
//! describes the access rules.
mod local_sources;
mod partial_tag;
mod providers;

use std::collections::HashSet;
use std::ffi::OsStr;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use dwcp_fstree::{ExportDirectory, OwnFiles};
use dwcp_sys::roots::Confined as _;
use nix::fcntl::{OFlag, open};
use nix::sys::stat::Mode;

pub use dwcp_fstree::OwnPaths;
pub use local_sources::LocalSources;
pub(crate) use partial_tag::PartialTag;
pub use providers::Providers;

/// The paths that the peer of a temporary node may use.
#[derive(Debug, Default)]
pub struct Temporary {
    /// Absolute paths that the peer may read.
    pub read: Vec<Vec<u8>>,
    /// Absolute paths that the peer may read and write. They need not exist.
    pub write: Vec<Vec<u8>>,
    /// The sources themselves. If they are numerous, `read` or `write` has only their directories.
    pub sources: HashSet<PathBuf>,
    /// The peer may also write to `sources`.
    pub removes_sources: bool,
    /// If it is set, it replaces all paths above.
    pub confinement: Option<Confinement>,
    /// Identifies the destination of a command that pulls from this node.
    pub counterpart: Vec<u8>,
    /// The absolute paths at which this node listens. Each leads through a tunnel to the same path at the peer.
    pub forwarded_sockets: Vec<String>,
    /// The absolute paths of the Unix sockets that the peer's tunnels may reach.
    pub served_sockets: Vec<String>,
    /// The sources that are not files.
    pub providers: Providers,
    /// Both nodes of a local copy have the same value here.
    pub local_sources: Option<Arc<LocalSources>>,
    /// The peer's limit on open files, once it has reported one.
    pub peer_open_files: OnceLock<u64>,
    /// The destination was empty, and no job has started since. Relaxed is enough, because either
    /// value gives a correct transfer.
    pub is_destination_empty: AtomicBool,
}

/// The only directory that a peer may use. The peer's absolute paths start there.
#[derive(Debug, Clone)]
pub struct Confinement {
    /// Its canonical path.
    pub directory: Vec<u8>,
    /// The peer may also write and delete.
    pub is_writable: bool,
    /// The peer may set owners and create devices, as in a `privileged` export.
    pub is_privileged: bool,
    /// If set, the peer may only add snapshots, as in an append-only export.
    pub append_only: Option<std::time::Duration>,
    /// The files with which the peer could lift its confinement.
    pub own_paths: Arc<OwnPaths>,
}

impl Confinement {
    /// Opens a directory of the peer's view with `O_PATH`, by the same rules as a job.
    ///
    /// # Errors
    /// The system's error; `EXDEV` if the path leads outside.
    pub fn open_directory(&self, path: &[u8]) -> nix::Result<OwnedFd> {
        let root = open(&self.directory[..], OFlag::O_PATH | OFlag::O_CLOEXEC, Mode::empty())?;
        let names: Vec<_> =
            path.split(|byte| *byte == b'/').filter(|name| !matches!(*name, b"" | b".")).collect();
        let directory = ExportDirectory::new(root, &self.directory).open_directory(&names)?;
        OwnFiles::for_reading(&self.own_paths).check_directory(&directory)?;
        Ok(directory)
    }
}

impl Temporary {
    /// Whether the destination of a new sending job is empty. That holds for one job at most.
    pub(crate) fn take_empty_destination(&self) -> bool {
        self.is_destination_empty.swap(false, Ordering::Relaxed)
    }

    /// Whether the peer may connect to this Unix socket. A confined peer may connect to none.
    pub(crate) fn serves_socket(&self, path: &str) -> bool {
        self.confinement.is_none() && self.served_sockets.iter().any(|served| served == path)
    }

    /// Whether `path` is exactly one of the named paths.
    pub(crate) fn names(&self, path: &[u8]) -> bool {
        self.is_source(path)
            || self.names_for_writing(path)
            || self.confinement.is_none() && self.read.iter().any(|named| is_same(named, path))
    }

    /// Whether `path` is exactly one of the writable paths.
    pub(crate) fn names_for_writing(&self, path: &[u8]) -> bool {
        self.removes_sources && self.is_source(path)
            || self.confinement.is_none() && self.write.iter().any(|named| is_same(named, path))
    }

    fn is_source(&self, path: &[u8]) -> bool {
        self.confinement.is_none() && self.sources.contains(Path::new(OsStr::from_bytes(path)))
    }
}

/// Compares two paths without regard to repeated slashes and `.` components.
fn is_same(first: &[u8], second: &[u8]) -> bool {
    Path::new(OsStr::from_bytes(first)) == Path::new(OsStr::from_bytes(second))
}
