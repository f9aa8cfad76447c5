//! `--one-file-system` at the receiver: as in rsync, deletion stays on the file system of each named directory.
use std::sync::Arc;

use dwcp_abi::wire::SyncFlag;

use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::receive::receiver::Receiver;
use crate::source::selection::Selection;

/// The directories that the user has named.
pub(super) struct Boundary {
    listed: Selection,
    /// The destination corresponds to a source. Otherwise its entries do.
    has_root: bool,
}

impl Boundary {
    /// `None` if the job deletes on all file systems.
    pub(super) fn of(receiver: &Receiver) -> Option<Self> {
        let spec = &receiver.sync.spec;
        if !receiver.options.one_file_system || !spec.has(SyncFlag::Rsync) {
            return None;
        }
        // A watch, which always has this flag, lists the paths that have changed. The user has not named them.
        if spec.has(SyncFlag::NoImpliedLinks) {
            return Some(Self { listed: Selection::default(), has_root: true });
        }
        // The sender has refused lists that are invalid.
        Some(Self {
            listed: Selection::of_job(&spec.lists).unwrap_or_default(),
            has_root: receiver.sent.root,
        })
    }

    /// Whether a directory is on another file system than the nearest named directory above it.
    pub(super) fn excludes(
        &self,
        root: &Arc<Directory>,
        directories: &mut Directories,
        directory: &Directory,
        path: &[u8],
    ) -> bool {
        let source = if self.has_root { None } else { path.split(|byte| *byte == b'/').next() };
        let top = self.listed.listed_ancestor(path).or(source).unwrap_or_default();
        !self.listed.lists(path)
            && !directories
                .open(root, top, MkdirPolicy::Refuse)
                .is_ok_and(|top| top.inode.0 == directory.inode.0)
    }
}
