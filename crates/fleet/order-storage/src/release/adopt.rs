//! Moves kept trees from one order's hidden name to another's. The new record is durable before each rename, so a tree
//! remains a kept release after a crash at any point.
use std::os::fd::OwnedFd;

use dwcp_abi::disk::ReleaseRecord;
use dwcp_fstree::remove_entry;
use nix::errno::Errno;
use nix::fcntl::RenameFlags;
use nix::sys::stat::{Mode, mkdirat};
use nix::unistd::fsync;

use super::Release;
use super::layout::{Tag, tag_of};
use super::slots::Slot;
use crate::codec::half;
use crate::error::Error;

impl Release {
    /// Makes a kept release the order's hidden tree. It remains a kept release if the order is cancelled.
    pub(super) fn adopt(&self, parent: &OwnedFd, kept: &Slot) -> Result<(), Error> {
        // The order's records are about to describe this tree, so another tree that relies on them needs its own.
        let slots = self.slots(parent)?;
        for other in slots.kept().filter(|other| other.content == self.tag && other.tag != kept.tag) {
            self.set_aside(parent, other)?;
        }
        self.move_tree(parent, kept, self.tag)?;
        // A tree without a marker leaves no entry by which a later switch would find its records.
        self.remove_records_if_unused(parent, kept.tag)
    }

    /// Frees the hidden name of an order that has switched, and whose release was removed or replaced since. The release
    /// that the order had replaced stays kept. The marker goes last, so a crash repeats this.
    pub(super) fn vacate(&self, parent: &OwnedFd, own: &Slot) -> Result<(), Error> {
        if own.is_kept() {
            self.set_aside(parent, own)?;
        }
        self.remove_tree(parent, own).map_err(|errno| self.layout.failure(errno))?;
        self.remove_marker(parent, own)?;
        self.remove_records_if_unused(parent, own.content)
    }

    /// Moves a kept tree to a tag of no order, at which it is in the same state as the tree of a cancelled rollback.
    fn set_aside(&self, parent: &OwnedFd, kept: &Slot) -> Result<(), Error> {
        // A repetition after a crash derives the same tag, and so leaves no records behind.
        let identity = [kept.tag, kept.record.sequence, kept.tree.unwrap_or_default()].map(u64::to_le_bytes);
        self.move_tree(parent, kept, tag_of(half(blake3::hash(identity.as_flattened()))))
    }

    fn move_tree(&self, parent: &OwnedFd, kept: &Slot, to: Tag) -> Result<(), Error> {
        // A revert may have stopped before its exchange. Its marker without the tree would mean that it has switched.
        if !kept.has_switched {
            self.remove_marker(parent, kept)?;
        }
        let inherited = self.records.inherit(kept.content, to)?;
        let record = ReleaseRecord {
            sequence: kept.record.sequence,
            is_named: self.is_named,
            is_adopted: true,
            ..inherited
        };
        self.records.write(to, &record)?;
        let rename = || {
            if self.is_named {
                match mkdirat(parent, &self.layout.hidden(to)[..], Mode::from_bits_truncate(0o755)) {
                    Err(Errno::EEXIST) => {}
                    // The disk has no block for a new directory, so the tree keeps the one that it is in.
                    Err(Errno::ENOSPC | Errno::EDQUOT) if kept.record.is_named => {
                        let hidden = |tag| self.layout.tree(parent, tag, false);
                        return hidden(kept.tag)?.rename(&hidden(to)?, RenameFlags::RENAME_NOREPLACE);
                    }
                    result => result?,
                }
            }
            let target = self.layout.tree(parent, to, self.is_named)?;
            self.layout
                .tree(parent, kept.tag, kept.record.is_named)?
                .rename(&target, RenameFlags::RENAME_NOREPLACE)
        };
        rename().map_err(|errno| self.layout.failure(errno))
    }

    fn remove_marker(&self, parent: &OwnedFd, slot: &Slot) -> Result<(), Error> {
        let Some(inode) = slot.marked else { return Ok(()) };
        let removed = remove_entry(parent, &self.layout.marker(slot.tag, inode));
        removed.and_then(|()| fsync(parent)).map_err(|errno| self.layout.failure(errno))
    }

    fn remove_records_if_unused(&self, parent: &OwnedFd, tag: Tag) -> Result<(), Error> {
        let slots = self.slots(parent)?;
        if !slots.all.iter().any(|slot| slot.tag == tag) && !slots.kept().any(|slot| slot.content == tag) {
            self.records.remove(tag);
        }
        Ok(())
    }
}
