//! The open directories of a scan, and the limit on the descriptors that all scans hold in order to work ahead.
use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use nix::errno::Errno;

use crate::paths::beneath::open_inside;
use crate::storage::file_system::FileSystem;
use crate::window::Window;

/// An open directory. The walk shares it with the entries that have not been packed yet.
#[derive(Debug)]
pub(super) struct Directory {
    pub(super) system: Arc<FileSystem>,
    /// Its `st_dev`.
    pub(super) device: u64,
    pub(super) window: Window,
    descriptor: OwnedFd,
    _counted: CountedDescriptor,
}

impl Directory {
    pub(super) fn new(descriptor: OwnedFd) -> Arc<Self> {
        let system = FileSystem::of(&descriptor);
        let window = Window::of(system.device);
        Arc::new(Self {
            device: system.device,
            system,
            window,
            descriptor,
            _counted: CountedDescriptor::new(),
        })
    }

    /// As [`Directory::new`], if `st_dev` is known.
    pub(super) fn with_device(descriptor: OwnedFd, device: u64) -> Arc<Self> {
        let system = FileSystem::with_device(&descriptor, device);
        Arc::new(Self {
            system,
            device,
            window: Window::of(device),
            descriptor,
            _counted: CountedDescriptor::new(),
        })
    }
}

impl AsFd for Directory {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.descriptor.as_fd()
    }
}

/// The directory of offered files. The first thread that needs it opens it again, without following symlinks.
#[derive(Debug)]
pub(super) struct Reopened {
    pub(super) root: Arc<Directory>,
    /// Relative to `root`.
    pub(super) path: Vec<u8>,
    /// The `st_dev` that it had during the walk.
    device: u64,
    opened: OnceLock<Result<Arc<Directory>, Errno>>,
}

impl Reopened {
    pub(super) fn new(root: Arc<Directory>, path: Vec<u8>, device: u64) -> Arc<Self> {
        Arc::new(Self { root, path, device, opened: OnceLock::new() })
    }
}

/// The directory that holds a name.
#[derive(Debug, Clone)]
pub(super) enum Holder {
    Open(Arc<Directory>),
    Reopened(Arc<Reopened>),
}

impl Holder {
    pub(super) fn open(&self) -> Result<&Directory, Errno> {
        match self {
            Self::Open(directory) => Ok(directory),
            Self::Reopened(reopened) => {
                let open = || open_inside(&reopened.root, &reopened.path).map(Directory::new);
                reopened.opened.get_or_init(open).as_deref().map_err(|errno| *errno)
            }
        }
    }

    pub(super) fn device(&self) -> u64 {
        match self {
            Self::Open(directory) => directory.device,
            Self::Reopened(reopened) => reopened.device,
        }
    }

    /// A value that is equal for two holders only if they share their descriptor.
    pub(super) fn address(&self) -> usize {
        match self {
            Self::Open(directory) => Arc::as_ptr(directory).addr(),
            Self::Reopened(reopened) => Arc::as_ptr(reopened).addr(),
        }
    }
}

/// Lowers [`spare_descriptors`] by one while it exists.
#[derive(Debug)]
pub(super) struct CountedDescriptor(());

impl CountedDescriptor {
    pub(super) fn new() -> Self {
        COUNTED.fetch_add(1, Ordering::Relaxed);
        Self(())
    }
}

impl Drop for CountedDescriptor {
    fn drop(&mut self) {
        COUNTED.fetch_sub(1, Ordering::Relaxed);
    }
}

/// The number of further descriptors that the scans may hold. Without any, a scan handles one entry at a time.
pub(super) fn spare_descriptors() -> usize {
    let allowed = dwcp_sys::limits::open_files().saturating_sub(RESERVED) / SHARE;
    (allowed as usize).saturating_sub(COUNTED.load(Ordering::Relaxed))
}

/// Relaxed is enough, because the counter guards no data.
static COUNTED: AtomicUsize = AtomicUsize::new(0);
/// The scans get one in this many of the descriptors beyond [`RESERVED`].
const SHARE: u64 = 8;
const RESERVED: u64 = 128;
