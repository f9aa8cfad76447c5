//! Saves a site's local data before a receiver restores the delivered content in an existing tree.
use std::os::fd::OwnedFd;

use dwcp_fstree::is_temporary;
use nix::errno::Errno;
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::{UnlinkatFlags, syncfs, unlinkat};

use super::Release;
use super::graft::Graft;
use super::layout::{Position, with_write_permission};
use super::walk::walk;
use crate::error::Error;

/// What happens to the entries that the site has added to a tree.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Added {
    /// They stay in the tree.
    Stay,
    /// They move out of it, unless they are excluded.
    Move,
}

/// The local data in one tree. Each list is in the order of a walk.
#[derive(Default)]
struct LocalData {
    edited: Vec<LocalEntry>,
    added: Vec<LocalEntry>,
    /// A hash of the inode numbers of all those entries.
    inodes: u64,
}

struct LocalEntry {
    path: Vec<u8>,
    is_directory: bool,
}

impl Release {
    /// Saves the local data of `tree` in a directory beside the release. An edited file only gets a second name there. A
    /// receiver replaces files by renaming, so that name keeps the edit, and the file is never absent. Returns the name
    /// of that directory, if there was anything to save.
    pub(super) fn save_edits(
        &self,
        parent: &OwnedFd,
        tree: &Position,
        added: Added,
    ) -> Result<Option<Vec<u8>>, Error> {
        let local = self.find_local_data(tree, added)?;
        let Some(first) = local.edited.first().or(local.added.first()) else { return Ok(None) };
        let failure = |errno: Errno| Error::system(errno, "save its local edits", &self.layout.name);
        // A restarted receiver finds the same entries and the same name, but later edits have other inodes.
        let name = self.layout.saved(self.tag, local.inodes);
        let saved = Position { name, ..self.layout.current(parent)? };
        // An empty path means that the release is a single file.
        if !first.path.is_empty() {
            let mode = Mode::from_bits_truncate(tree.stat().map_err(failure)?.st_mode) | Mode::S_IRWXU;
            match mkdirat(parent, &saved.name[..], mode) {
                Ok(()) | Err(Errno::EEXIST) => {}
                Err(errno) => return Err(failure(errno)),
            }
        }
        let graft = Graft { from: tree, to: &saved };
        for LocalEntry { path, is_directory } in &local.edited {
            if *is_directory {
                graft.merge(path)
            } else {
                graft.link(path)
            }
            // The receiver must not start unless the edit is safe.
            saved.below(path).and_then(|entry| entry.stat()).map_err(failure)?;
        }
        move_added(&graft, &local.added);
        // A power failure must not keep the receiver's renames and lose the new names.
        syncfs(parent).map_err(failure)?;
        Ok(Some(saved.name))
    }

    fn find_local_data(&self, tree: &Position, added: Added) -> Result<LocalData, Error> {
        let mut inventory = self.records.open_inventory(self.tag)?;
        let exclusions = self.exclusions(self.tag)?;
        let mut local = LocalData::default();
        let walked = walk(tree, &mut |entry| {
            let is_unchanged = match &mut inventory {
                Some(inventory) => inventory.compare_content(entry)?,
                None if exclusions.covers(entry) => None,
                // Without an inventory, any file may have been edited.
                None => Some(entry.is_directory()),
            };
            let list = match is_unchanged {
                Some(true) => return Ok(true),
                Some(false) => &mut local.edited,
                // A temporary file belongs to an interrupted receiver, which resumes it.
                None if added == Added::Stay || exclusions.covers(entry) || is_temporary(entry.leaf) => {
                    return Ok(false);
                }
                None => &mut local.added,
            };
            list.push(LocalEntry { path: entry.path.to_vec(), is_directory: entry.is_directory() });
            local.inodes = local.inodes.wrapping_mul(31).wrapping_add(entry.stat.st_ino);
            // A directory in place of a file moves with all that it holds, but an added one may hold excluded entries.
            Ok(is_unchanged.is_none())
        });
        walked.map_err(|error| Error::system(error, "save its local edits", &self.layout.name))?;
        Ok(local)
    }
}

/// An entry that cannot move stays in the release, where the next check reports it again.
fn move_added(graft: &Graft<'_>, added: &[LocalEntry]) {
    for LocalEntry { path, is_directory } in added {
        if *is_directory { graft.link(path) } else { graft.merge(path) }
    }
    for directory in added.iter().rev().filter(|entry| entry.is_directory) {
        // This fails unless the directory is empty.
        let _removed = graft.from.below(&directory.path).and_then(|entry| {
            with_write_permission(&[&entry], || {
                unlinkat(&entry.parent, &entry.name[..], UnlinkatFlags::RemoveDir)
            })
        });
    }
}
