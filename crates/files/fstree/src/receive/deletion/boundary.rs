//! `--one-file-system` at the receiver: as in rsync, deletion stays on the file system of each named directory.
use std::sync::Arc;

use crate::destination::dir_cache::{Directories, Directory, MkdirPolicy};
use crate::plan::Boundary;

impl Boundary {
    /// Whether a directory is on another file system than the nearest named directory above it. `has_root` says
    /// whether the destination corresponds to a source; otherwise its entries do.
    pub(super) fn excludes(
        &self,
        has_root: bool,
        root: &Arc<Directory>,
        directories: &mut Directories,
        directory: &Directory,
        path: &[u8],
    ) -> bool {
        let top = match self {
            Self::Root => &[][..],
            Self::Named(listed) if listed.lists(path) => return false,
            Self::Named(listed) => {
                let source = if has_root { None } else { path.split(|byte| *byte == b'/').next() };
                let top = listed.listed_ancestor(path).or(source).unwrap_or_default();
                // The boundary is then unknown, so nothing is deleted. The job fails at its end.
                if listed.is_unreadable() {
                    return true;
                }
                top
            }
        };
        !directories.open(root, top, MkdirPolicy::Refuse).is_ok_and(|top| top.inode.0 == directory.inode.0)
    }
}
