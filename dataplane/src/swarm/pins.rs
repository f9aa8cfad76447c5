//! Makes a part wait if its source or destination is not the one that its first attempt pinned. An unmounted source looks
//! empty, and `--delete` would mirror that. An unmounted destination fills the wrong disk.
use std::fmt::Display;
use std::fs::DirBuilder;
use std::io;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::DirBuilderExt as _;
use std::path::Path;

use dwcp_abi::wire::{ErrorCode, TreeOptions};
use dwcp_fstree::{Escaped, Request, Side};
use dwcp_order_storage::Tree;
use dwcp_sys::roots::memory::{Memory, Reach, Run};
use dwcp_sys::roots::{JobFiles, JobRoot, MountTable, Pin, Pinned};

use super::versions::Versions;
use crate::jobs::earlier_runs::refusal;
use crate::jobs::pins::{pin, source_root};
use crate::jobs::watched_sources::WatchedSources;
use crate::runtime_config::Refusal;

/// A part's source or destination.
pub(super) struct PinnedRoot {
    root: JobRoot,
    /// `None` if the root cannot be examined. The storage then reports why.
    pin: Option<Pin>,
}

impl PinnedRoot {
    /// Loads the pin from the part's `directory` or takes it, and verifies it.
    pub(super) fn open(directory: &Path, root: JobRoot, deletes: bool) -> Result<Self, Refusal> {
        let load = || {
            DirBuilder::new().recursive(true).mode(0o700).create(directory)?;
            let files = JobFiles::named(directory, STEM.into());
            let Pinned { pins, stored } =
                pin(files, std::slice::from_ref(&root), &MountTable::read()?, deletes)?;
            stored.map(|()| pins.into_iter().flatten().next())
        };
        let pin = load().map_err(|error| unverifiable(&root, &error))?;
        let pinned = Self { root, pin };
        pinned.verify()?;
        Ok(pinned)
    }

    /// As [`Self::open`], and calls `compare` to check the earlier orders.
    pub(super) fn open_compared(
        directory: &Path,
        root: JobRoot,
        deletes: bool,
        compare: impl FnOnce() -> Result<(), Refusal>,
    ) -> Result<Self, Refusal> {
        // A part that has begun waits for its file system. A new one must not pin a bare mount point.
        if matches!(JobFiles::named(directory, STEM.into()).load(), Ok(Some(_))) {
            let pinned = Self::open(directory, root, deletes)?;
            compare().map(|()| pinned)
        } else {
            compare()?;
            Self::open(directory, root, deletes)
        }
    }

    fn verify(&self) -> Result<(), Refusal> {
        let Self { root, pin: Some(pin) } = self else { return Ok(()) };
        let table = MountTable::read().map_err(|error| unverifiable(root, &error))?;
        let missing = pin.verify(root, &table).map_err(|mismatch| wait_for(&root.name, mismatch))?;
        let Some(mount) = missing.first() else { return Ok(()) };
        let point = Escaped(mount.point.as_os_str().as_bytes());
        Err(wait_for(
            &root.name,
            format_args!("the file system that was mounted at {point} inside it is gone"),
        ))
    }
}

/// A source, with the pins of the watch that has submitted its order, if there is one.
pub(super) struct PinnedSource {
    own: PinnedRoot,
    watched: Option<WatchedSources>,
}

impl PinnedSource {
    /// As [`PinnedRoot::open_compared`]. `destination` is that of the order.
    pub(super) fn open(
        directory: &Path,
        tree: &Tree,
        destination: &[u8],
        versions: &Versions,
    ) -> Result<Self, Refusal> {
        let deletes = tree.options.has(TreeOptions::DELETE);
        // A release replaces the whole tree, so it also drops the files of a missing mount.
        let drops_files = deletes || versions.is_archived;
        let load = |key| WatchedSources::load(&versions.state_directory, key, drops_files);
        let watched = versions.watch_key.map(load).transpose()?.flatten();
        let root = source_root(0, &tree.source);
        // This check precedes the order's own pin, because the order would keep a pin of the wrong directory.
        verify_watched(watched.as_ref(), &root)?;
        let roots = [root.clone()];
        let compare = || {
            // A rollback sends the files of a stored manifest, and verifies each of them.
            if versions.restored_order.is_some() {
                return Ok(());
            }
            let memory = Memory::of_node(&versions.state_directory);
            let is_confirmed = watched.as_ref().is_some_and(|watched| watched.is_confirmed(&memory));
            let run = Run {
                roots: &roots,
                counterpart: destination,
                deletes: drops_files,
                is_confirmed,
                ..Run::default()
            };
            let reach = reach_of(tree.options, &tree.filters, |point| roots[0].sent_path(point))?;
            memory.check(&run, reach).map(drop).map_err(refusal)
        };
        Ok(Self { own: PinnedRoot::open_compared(directory, root, deletes, compare)?, watched })
    }

    pub(super) fn pin(&self) -> Option<&Pin> {
        self.own.pin.as_ref()
    }

    /// Fails if the source, or a mount inside it, has changed.
    pub(super) fn verify(&self) -> Result<(), Refusal> {
        verify_watched(self.watched.as_ref(), &self.own.root)?;
        self.own.verify()
    }
}

/// How an order treats the mount points inside its tree. `name_of` gives the name that its filters see.
pub(super) fn reach_of(
    options: TreeOptions,
    filters: &[u8],
    name_of: impl Fn(&Path) -> Vec<u8>,
) -> Result<impl Fn(usize, &Path) -> Reach, Refusal> {
    let filters = Request::of_order(options, filters)?.filters(Side::Sender)?;
    Ok(move |_, point: &Path| {
        if filters.exclude_directory(&name_of(point)) {
            Reach::Outside
        } else if options.has(TreeOptions::ONE_FILE_SYSTEM) {
            Reach::Boundary
        } else {
            Reach::Inside
        }
    })
}

fn verify_watched(watched: Option<&WatchedSources>, root: &JobRoot) -> Result<(), Refusal> {
    let Some(watched) = watched else { return Ok(()) };
    let table = MountTable::read().map_err(|error| unverifiable(root, &error))?;
    watched.first_change(&table).map_or(Ok(()), |(_, change)| Err(wait_for(&root.name, change)))
}

fn unverifiable(root: &JobRoot, error: &io::Error) -> Refusal {
    // A site that knows of its full disk can still return to a release that it has kept.
    if matches!(error.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded) {
        return Refusal::new(ErrorCode::NoSpace, format!("the state directory is full: {error}"));
    }
    wait_for(&root.name, format_args!("its identity cannot be verified: {error}"))
}

fn wait_for(name: &[u8], why: impl Display) -> Refusal {
    Refusal::new(ErrorCode::Again, format!("{why}; restore it, or cancel the order")).with_path(name)
}

const STEM: &str = "part";
