//! Removes the trees that are no longer kept. From a tree that applications could write to, it removes only the entries
//! that the inventory lists with their present content. The rest gets a name that DWCP never removes.
use std::collections::BTreeSet;
use std::io;
use std::os::fd::OwnedFd;

use dwcp_fstree::{Escaped, is_temporary, remove_entry};
use nix::errno::Errno;
use nix::fcntl::{AtFlags, renameat};
use nix::sys::stat::{FchmodatFlags, Mode, fchmodat, fstatat};
use nix::unistd::{UnlinkatFlags, fsync, unlinkat};

use super::inventory::Inventory;
use super::layout::{Kind, Position, Tag};
use super::slots::{Slot, Slots};
use super::walk::{walk, walk_removing_empty};
use super::{Release, SwitchSpec};
use crate::error::Error;

impl Release {
    /// Removes the earlier releases that `spec` does not keep, and returns a warning if that fails. A receiver runs the
    /// orders to one destination in sequence, so no other order is building a tree here.
    pub(super) fn prune(&self, parent: &OwnedFd, slots: &Slots, spec: SwitchSpec<'_>) -> Option<String> {
        let mut digests: BTreeSet<_> = slots.own.digest().into_iter().collect();
        let distinct =
            slots.kept().filter(|slot| slot.content_digest.is_none_or(|digest| digests.insert(digest)));
        let mut kept: Vec<&Slot> = distinct.take(spec.previous_releases.into()).collect();
        kept.extend(spec.pinned.iter().filter_map(|digest| slots.kept_with(*digest)));
        // Processes may still use the tree that was replaced last. It does not count if it has the current digest.
        kept.extend(slots.kept().next().filter(|slot| slot.tag == self.tag || slots.own.record.is_repeat));
        let mut warning = None;
        for slot in &slots.all {
            let is_kept = kept.iter().any(|kept| kept.tag == slot.tag);
            let mut entries: Vec<_> = slots.entries.iter().filter(|entry| entry.tag == slot.tag).collect();
            // A marker goes before its tree, because on its own it would mean that its order has switched.
            entries.sort_by_key(|entry| entry.marked().is_none());
            for entry in entries {
                let removed = match entry.kind {
                    Kind::Marker(_) | Kind::Tree if is_kept => continue,
                    Kind::Marker(_) if slot.tag == self.tag => continue,
                    Kind::Marker(_) | Kind::Unused => remove_entry(parent, &entry.name),
                    Kind::Tree => self.remove_tree(parent, slot),
                    Kind::Discarded => self.remove_delivered(parent, slot, &entry.name),
                };
                if let Err(errno) = removed {
                    let name = Escaped(&entry.name);
                    tracing::warn!(%name, %errno, "cannot remove an old release");
                    warning = Some(format!(
                        "{name} cannot be removed ({}); check it, and remove it as root",
                        errno.desc()
                    ));
                }
            }
        }
        let is_needed =
            |tag: &Tag| *tag == self.tag || kept.iter().any(|slot| [slot.tag, slot.content].contains(tag));
        for tag in slots.all.iter().flat_map(|slot| [slot.tag, slot.content]).filter(|tag| !is_needed(tag)) {
            self.records.remove(tag);
        }
        warning
    }

    /// Removes an order's hidden directory. It gets another name first, so that its remains are never taken for a release.
    pub(super) fn remove_tree(&self, parent: &OwnedFd, slot: &Slot) -> Result<(), Errno> {
        let hidden = self.layout.hidden(slot.tag);
        let Some(inode) = inode_of(parent, &hidden)? else { return Ok(()) };
        // After a power failure, the rename of an excluded entry may be durable although the exchange is not.
        let may_have_site_data = slot.was_current() || self.records.carrying(slot.tag).exists();
        let state = if may_have_site_data { "discarded" } else { "unused" };
        let name = [&hidden, format!(".{state}-{inode}").as_bytes()].concat();
        renameat(parent, &hidden[..], parent, &name[..])?;
        if may_have_site_data {
            self.remove_delivered(parent, slot, &name)
        } else {
            remove_entry(parent, &name)
        }
    }

    fn remove_delivered(&self, parent: &OwnedFd, slot: &Slot, name: &[u8]) -> Result<(), Errno> {
        let strip = || {
            let tree = self.layout.tree_in(parent, name.to_vec(), slot.record.is_named)?;
            strip(&tree, Inventory::open(&self.records.inventory(slot.content))?)
        };
        // Without an inventory, no entry is known to be delivered, so all of them are saved.
        if let Err(error) = strip() {
            tracing::debug!(name = %Escaped(name), %error, "cannot compare an old tree with its inventory");
        }
        // This fails unless the directory is empty.
        let _removed = unlinkat(parent, name, UnlinkatFlags::RemoveDir);
        if let Some(inode) = inode_of(parent, name)? {
            renameat(parent, name, parent, &self.layout.saved(slot.tag, inode)[..])?;
        }
        // The records go next, and a power failure must not bring the tree back without them.
        fsync(parent)
    }

    /// Tells the operator about undelivered entries outside the current release. It reads the disk, so a repeated switch
    /// reports them too.
    pub(super) fn describe_undelivered(&self, parent: &OwnedFd, own: &Slot) -> Result<Vec<String>, Error> {
        let mut notes = Vec::new();
        if own.is_kept() && self.has_undelivered(parent, own)? {
            let hidden = self.layout.hidden(own.tag);
            notes.push(format!("entries that no release has delivered stay behind in {}", Escaped(&hidden)));
        }
        if self.layout.has_saved(parent)? {
            let name = Escaped(&self.layout.name);
            notes.push(format!("local data is saved in .{name}.dwcp-saved-*; remove it if it is not needed"));
        }
        Ok(notes)
    }

    fn has_undelivered(&self, parent: &OwnedFd, slot: &Slot) -> Result<bool, Error> {
        let tree = self.layout.tree(parent, slot.tag, slot.record.is_named);
        let tree = tree.map_err(|errno| self.layout.failure(errno))?;
        let mut inventory = self.records.open_inventory(slot.content)?;
        let mut is_found = false;
        let walked = walk(&tree, &mut |entry| {
            let is_listed = inventory.as_mut().map_or(Ok(false), |it| it.contains(entry.path))?;
            // A directory whose entries were all carried over has no data.
            is_found |= !is_listed && !entry.is_directory();
            Ok(!is_found)
        });
        Ok(is_found || walked.is_err())
    }
}

pub(super) fn strip(tree: &Position, mut inventory: Inventory) -> io::Result<()> {
    walk_removing_empty(tree, &mut |entry| {
        // Both calls may fail, because whatever remains is saved and reported.
        if entry.is_directory() {
            if !inventory.contains(entry.path)? {
                return Ok(false);
            }
            let mode = Mode::from_bits_truncate(entry.stat.st_mode);
            if !mode.contains(Mode::S_IRWXU) {
                let _changed =
                    fchmodat(entry.parent, entry.leaf, mode | Mode::S_IRWXU, FchmodatFlags::NoFollowSymlink);
            }
        } else if inventory.has_content_of(entry)? || is_temporary(entry.leaf) {
            let _removed = unlinkat(entry.parent, entry.leaf, UnlinkatFlags::NoRemoveDir);
        }
        Ok(true)
    })
}

fn inode_of(parent: &OwnedFd, name: &[u8]) -> Result<Option<u64>, Errno> {
    match fstatat(parent, name, AtFlags::AT_SYMLINK_NOFOLLOW) {
        Err(Errno::ENOENT) => Ok(None),
        stat => Ok(Some(stat?.st_ino)),
    }
}
