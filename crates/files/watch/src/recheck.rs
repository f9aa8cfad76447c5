//! Finds the files whose content may have changed without an event and without a new size or mtime. A full comparison
//! cannot see such a change, so the watcher lists these files in batches, which compare content.
//!
//! No process can set a ctime, and both a write and a rename update it. The search proceeds in steps, so that the
//! watcher can read events and send batches in between.
use std::fs::{self, Metadata};
use std::ops::ControlFlow;
use std::os::unix::ffi::OsStrExt as _;
use std::os::unix::fs::MetadataExt as _;

use dwcp_fstree::is_temporary;

use crate::sources::{Sources, is_on_other_device, join};

/// Which files to find. The times are wall-clock seconds.
#[derive(Debug, Clone, Copy)]
pub(crate) enum RecheckScope {
    /// The files that have changed.
    ChangedSince(i64),
    /// Those, and all files below a directory that may have moved.
    ChangedOrMovedSince(i64),
}

/// A search in progress.
#[derive(Debug)]
pub(crate) struct Recheck {
    scope: RecheckScope,
    directories: Vec<Directory>,
    /// The matching files of the last directory that have not been reported yet.
    files: Vec<Vec<u8>>,
}

/// A directory that has not been read yet.
#[derive(Debug)]
struct Directory {
    source: usize,
    path: Vec<u8>,
    /// It or one of its ancestors may have taken the name of another directory.
    may_have_moved: bool,
}

impl Recheck {
    pub(crate) fn new(sources: &Sources, scope: RecheckScope) -> Self {
        let roots = sources.roots.iter().enumerate();
        let directories = roots
            .filter(|(_, root)| !sources.filters.exclude_directory(&root.name))
            .map(|(source, root)| Directory { source, path: root.name.clone(), may_have_moved: false })
            .collect();
        Self { scope, directories, files: Vec::new() }
    }

    /// Reports one file or reads one directory. Breaks when the search is complete.
    pub(crate) fn step(&mut self, sources: &Sources, report: impl FnOnce(&[u8])) -> ControlFlow<()> {
        if let Some(path) = self.files.pop() {
            report(&path);
        } else if let Some(directory) = self.directories.pop() {
            self.read(sources, &directory);
        } else {
            return ControlFlow::Break(());
        }
        ControlFlow::Continue(())
    }

    /// Errors are ignored: the comparison has reported an unreadable entry, and an event reports one that has gone.
    fn read(&mut self, sources: &Sources, directory: &Directory) {
        let source = &sources.roots[directory.source];
        let local = source.locate(&directory.path);
        let Some(own_status) = local.symlink_metadata().ok().filter(Metadata::is_dir) else { return };
        let only_device = sources.only_device(source);
        for entry in fs::read_dir(&local).into_iter().flatten().flatten() {
            if entry.file_type().is_ok_and(|kind| kind.is_dir())
                && is_on_other_device(&entry.path(), only_device)
            {
                continue;
            }
            let Ok(status) = entry.metadata() else { continue };
            let name = entry.file_name();
            let path = join(&directory.path, name.as_bytes());
            let is_skipped = is_temporary(name.as_bytes())
                || sources.filters.exclude(&path, || status.is_dir())
                || only_device.is_some_and(|device| device != status.dev());
            if is_skipped {
                continue;
            }
            if status.is_dir() {
                let may_have_moved = directory.may_have_moved || self.scope.has_move(&own_status, &status);
                self.directories.push(Directory { source: directory.source, path, may_have_moved });
            } else if status.is_file() && (directory.may_have_moved || self.scope.has_file(&status)) {
                self.files.push(path);
            }
        }
    }
}

impl RecheckScope {
    fn has_file(self, file: &Metadata) -> bool {
        let (Self::ChangedSince(since_s) | Self::ChangedOrMovedSince(since_s)) = self;
        file.ctime() >= since_s - DIRTY_PAGE_AGE_MAX_S
    }

    /// A rename updates the ctime of both the directory and its new parent.
    fn has_move(self, parent: &Metadata, directory: &Metadata) -> bool {
        match self {
            Self::ChangedSince(_) => false,
            Self::ChangedOrMovedSince(since_s) => {
                parent.ctime().min(directory.ctime()) >= since_s - CLOCK_ERROR_S
            }
        }
    }
}

/// A store to a dirty page of a mapping updates no timestamp, so a file can change for as long after its ctime as a
/// page stays dirty. This is ten times the default of `vm.dirty_expire_centisecs`.
const DIRTY_PAGE_AGE_MAX_S: i64 = 300;
/// Allows for coarse timestamps, and for the rounding of the checkpoint.
pub(crate) const CLOCK_ERROR_S: i64 = 5;
