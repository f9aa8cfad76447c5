//! Saves the files that a site writes while a receiver works in the current tree.
//!
//! [`Release::save_edits`] sees the tree only at the start. The receiver therefore also makes a backup of each entry
//! that it replaces, as with `--backup-dir`. At the end, only the backups of later edits remain.
use std::ffi::OsStr;
use std::hash::{BuildHasher as _, RandomState};
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStrExt as _;
use std::path::Path;

use dwcp_fstree::BackupDir;
use dwcp_sys::directory_path::directory_path;
use nix::unistd::{UnlinkatFlags, unlinkat};

use super::Release;
use super::inventory::Inventory;
use super::layout::Position;
use super::prune::strip;
use super::walk::walk_removing_empty;
use crate::error::Error;

/// The names of the two directories in which one receiver saves local data.
#[derive(Debug)]
pub(super) struct SavedNames {
    /// The edits that it has found at its start, if there were any.
    edits: Option<Vec<u8>>,
    /// The entries that it has replaced.
    backups: Vec<u8>,
}

impl Release {
    /// Chooses the receiver's backup directory, which the first backup creates. `edits` is the result of
    /// [`Release::save_edits`], and `state` is the part's directory.
    pub(super) fn backup_dir(
        &self,
        parent: &OwnedFd,
        edits: Option<Vec<u8>>,
        state: &Path,
    ) -> Result<BackupDir, Error> {
        // A backup replaces an older one of the same path, so each run needs its own directory and journal.
        let run = RandomState::new().hash_one(());
        let names =
            self.saved.get_or_init(|| SavedNames { edits, backups: self.layout.saved(self.tag, run) });
        let directory = directory_path(parent, Some(&self.path))
            .map_err(|error| Error::system(error, "save its local edits", &self.layout.name))?;
        Ok(BackupDir {
            root: self.layout.below(&names.backups)?,
            canonical: directory.join(OsStr::from_bytes(&names.backups)),
            inside: self.is_named.then(|| names.backups.clone()),
            journal: state.join(format!("backups-{run}")),
        })
    }

    /// Removes the backups that have the delivered content, or that were already saved at the start.
    pub(super) fn remove_needless_backups(&self, parent: &OwnedFd) -> io::Result<()> {
        let Some(names) = self.saved.get() else { return Ok(()) };
        let backups = self.layout.tree_in(parent, names.backups.clone(), self.is_named);
        // A receiver that has replaced nothing has not created the directory.
        let Some(backups) = backups.ok().filter(|backups| backups.stat().is_ok()) else { return Ok(()) };
        strip(&backups, Inventory::open(&self.records.inventory(self.tag))?)?;
        if let Some(name) = &names.edits {
            let edits = Position { parent: parent.try_clone()?, name: name.clone() };
            walk_removing_empty(&backups, &mut |entry| {
                let saved = edits.below(entry.path).and_then(|saved| saved.stat());
                if saved
                    .is_ok_and(|saved| (saved.st_dev, saved.st_ino) == (entry.stat.st_dev, entry.stat.st_ino))
                {
                    unlinkat(entry.parent, entry.leaf, UnlinkatFlags::NoRemoveDir)?;
                }
                Ok(true)
            })?;
        }
        // This fails unless the directory is empty.
        let _removed = unlinkat(parent, &names.backups[..], UnlinkatFlags::RemoveDir);
        Ok(())
    }
}
