//! Saves a site's edits before a receiver restores the delivered content in an existing tree.
use std::os::fd::OwnedFd;

use nix::errno::Errno;
use nix::sys::stat::{Mode, mkdirat};

use super::Release;
use super::graft::Graft;
use super::layout::Position;
use super::walk::walk;
use crate::error::Error;

impl Release {
    /// Gives each delivered entry whose content has changed a second name beside the release. A receiver replaces files by
    /// renaming, so that name keeps the edit, and the entry is never absent.
    pub(super) fn save_edits(&self, parent: &OwnedFd, tree: &Position) -> Result<(), Error> {
        let Some(mut inventory) = self.records.open_inventory(self.tag)? else { return Ok(()) };
        let failure = |error| Error::system(error, "save its local edits", &self.layout.name);
        let mut edited = Vec::new();
        let mut inodes = 0_u64;
        let walked = walk(tree, &mut |entry| {
            let Some(is_unchanged) = inventory.compare_content(entry)? else { return Ok(false) };
            // A directory in place of a file is the site's own, with all that it holds.
            if !is_unchanged {
                edited.push((entry.path.to_vec(), entry.is_directory()));
                inodes = inodes.wrapping_mul(31).wrapping_add(entry.stat.st_ino);
            }
            Ok(is_unchanged)
        });
        walked.map_err(failure)?;
        let Some((first, _)) = edited.first() else { return Ok(()) };
        // A restarted receiver finds the same entries and the same name, but later edits have other inodes.
        let name = self.layout.saved(self.tag, inodes);
        let saved = Position { name, ..self.layout.current(parent)? };
        // An empty path means that the release is a single file.
        if !first.is_empty() {
            let create = || -> Result<(), Errno> {
                let mode = Mode::from_bits_truncate(tree.stat()?.st_mode) | Mode::S_IRWXU;
                match mkdirat(parent, &saved.name[..], mode) {
                    Err(Errno::EEXIST) => Ok(()),
                    result => result,
                }
            };
            create().map_err(|errno| failure(errno.into()))?;
        }
        let graft = Graft { from: tree, to: &saved };
        for (path, is_directory) in edited {
            if is_directory {
                graft.merge(&path)
            } else {
                graft.link(&path)
            }
            // The receiver must not start unless the edit is safe.
            saved.below(&path).and_then(|entry| entry.stat()).map_err(|errno| failure(errno.into()))?;
        }
        Ok(())
    }
}
