//! Finds the tree that has an order's release, which later switches, reverts and rollbacks may have renamed.
use std::os::fd::OwnedFd;

use dwcp_fstree::TreeReader;
use nix::fcntl::AtFlags;
use nix::sys::stat::fstatat;

use super::Release;
use super::layout::Tag;
use super::slots::Slots;
use crate::holder::ManifestId;
use crate::lock;

/// A tree, which is at its path for as long as that has this inode number.
#[derive(Debug, Clone)]
pub(super) struct Located {
    /// It is relative to the directory that holds the release.
    path: Vec<u8>,
    inode: u64,
}

impl Release {
    /// Opens the current or hidden tree that has the order's release. The tree can move again at any time, so the caller
    /// must verify what it reads.
    pub(crate) fn reader(&self, id: ManifestId) -> Option<TreeReader> {
        let parent = self.layout.open().ok()?;
        let is_in_place = |located: &Located| {
            let stat = fstatat(&parent, &located.path[..], AtFlags::AT_SYMLINK_NOFOLLOW);
            stat.is_ok_and(|stat| stat.st_ino == located.inode)
        };
        let cached = lock(&self.located).clone();
        let located = cached.filter(is_in_place).or_else(|| self.locate(&parent, id))?;
        let root = self.layout.entry(&located.path).ok()?;
        *lock(&self.located) = Some(located);
        root.reader([0; 8]).ok()
    }

    /// The order that has inherited the manifest `id` together with a tree that is still current or kept. The records of
    /// the order that delivered such a tree may be gone.
    pub(super) fn find_manifest(&self, slots: &Slots, id: ManifestId) -> Option<Tag> {
        let current = slots.current().map(|slot| slot.tag);
        let mut tags = current.into_iter().chain(slots.kept().map(|slot| slot.content));
        tags.find(|tag| self.records.has_manifest(*tag, id))
    }

    fn locate(&self, parent: &OwnedFd, id: ManifestId) -> Option<Located> {
        let slots = self.slots(parent).ok()?;
        // Other trees are never read, because that would reveal their content in a write-only export.
        let with_same_digest = || {
            let digest = slots.own.digest()?;
            let current = slots.current().filter(|slot| slot.digest() == Some(digest));
            current.map(|slot| slot.tag).or_else(|| Some(slots.kept_with(digest)?.content))
        };
        self.tree_of(&slots, self.tag)
            .or_else(|| self.tree_of(&slots, with_same_digest()?))
            .or_else(|| self.tree_of(&slots, self.find_manifest(&slots, id)?))
    }

    fn tree_of(&self, slots: &Slots, tag: Tag) -> Option<Located> {
        let name = self.layout.name.clone();
        if slots.current().is_some_and(|slot| slot.tag == tag) {
            return Some(Located { path: name, inode: slots.inode? });
        }
        let slot = slots.all.iter().find(|slot| slot.content == tag && slot.tree.is_some())?;
        let hidden = self.layout.hidden(slot.tag);
        let path = if slot.record.is_named { [hidden, name].join(&b'/') } else { hidden };
        Some(Located { path, inode: slot.tree? })
    }
}
