//! Switches to a complete tree, and removes the releases that are no longer kept.
//!
//! The switch is one `renameat2(RENAME_EXCHANGE)`. A second exchange would undo it, so the marker is made durable first.
//! After a crash at any point, the inode number of the hidden tree shows whether the exchange has happened.
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;

use dwcp_abi::disk::ReleaseRecord;
use dwcp_fstree::Escaped;
use nix::errno::Errno;
use nix::fcntl::RenameFlags;
use nix::sys::stat::{FileStat, SFlag};
use nix::unistd::fsync;

use super::Release;
use super::layout::{Tag, file_type, tag_of};
use super::slots::{Slot, Slots};
use crate::error::Error;
use crate::pool::remove_entry;

/// The parameters of a switch.
#[derive(Debug, Clone, Copy)]
pub struct SwitchSpec {
    /// The order's ID.
    pub order_id: u64,
    /// The number of earlier releases that stay.
    pub previous_releases: u8,
    /// If the order has no tree of its own, the key of the order whose switch it undoes.
    pub reverted: Option<[u8; 16]>,
}

/// The result of a switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switched {
    /// The release's digest; zero if it is not known.
    pub digest: [u8; 32],
    /// The release was in place already, and no file has changed.
    pub is_repeat: bool,
    /// Why an old release could not be removed completely.
    pub warning: Option<String>,
}

impl Release {
    /// Makes the order's complete tree the current release. A repeated call changes nothing.
    ///
    /// # Errors
    /// The tree is gone, or the file system refuses the exchange. The current release then stays.
    pub fn switch(&self, spec: SwitchSpec) -> Result<Switched, Error> {
        let parent = self.open()?;
        if let Some(reverted) = spec.reverted {
            self.adopt_previous(&parent, tag_of(reverted))?;
        }
        let slots = self.slots(&parent)?;
        if !slots.own.has_switched {
            self.replace_current(&parent, &slots)?;
        }
        let slots = self.slots(&parent)?;
        if !slots.is_own_current() {
            return Err(self.layout.refusal(GONE));
        }
        // A killed process may have left its exchange unflushed.
        fsync(&parent).map_err(|errno| self.layout.failure(errno))?;
        let record = ReleaseRecord {
            order_id: spec.order_id,
            has_switched: true,
            is_adopted: false,
            ..slots.own.record
        };
        self.records.write(self.tag, &record)?;
        let warning = self.prune(&parent, &slots, spec.previous_releases);
        Ok(Switched { digest: record.digest, is_repeat: record.is_repeat, warning })
    }

    fn adopt_previous(&self, parent: &OwnedFd, reverted: Tag) -> Result<(), Error> {
        let slots = self.slots(parent)?;
        // An interrupted call has done this already.
        if slots.own.tree.is_some() || slots.own.marked.is_some() {
            return Ok(());
        }
        let Some(current) = slots.current().filter(|current| current.tag == reverted) else {
            return Err(self
                .layout
                .refusal("that order's release is no longer the current one; revert the latest order"));
        };
        let differs = |kept: &&Slot| kept.content_digest.is_none() || kept.content_digest != current.digest();
        let previous = slots.kept().find(differs).or_else(|| slots.kept().next());
        self.adopt(
            parent,
            previous.ok_or_else(|| self.layout.refusal("there is no previous release to return to"))?,
        )
    }

    fn replace_current(&self, parent: &OwnedFd, slots: &Slots) -> Result<(), Error> {
        let own = slots.own;
        let inode = own.tree.ok_or_else(|| self.layout.refusal(GONE))?;
        // Their inode numbers are about to stop telling the order of these switches.
        for slot in slots.all.iter().filter(|slot| slot.has_switched && !slot.record.has_switched) {
            self.records.write(slot.tag, &ReleaseRecord { has_switched: true, ..slot.record })?;
        }
        let is_equal = |current: &&Slot| {
            own.digest().is_some()
                && own.digest() == current.digest()
                && own.record.metadata == current.record.metadata
        };
        if own.marked.is_none()
            && slots.current().filter(is_equal).is_some_and(|current| self.is_whole(parent, current.tag))
        {
            return self.relabel(parent, slots, ReleaseRecord { is_repeat: true, ..own.record });
        }
        let tree =
            self.layout.tree(parent, self.tag, self.is_named).map_err(|errno| self.layout.failure(errno))?;
        let current = self.layout.current(parent)?;
        // A plain order would write through a symbolic link to a directory, which the exchange would replace instead.
        let is_directory = |stat: FileStat| file_type(stat.st_mode) == SFlag::S_IFDIR;
        if current.stat().is_ok_and(|stat| is_directory(stat) != tree.stat().is_ok_and(is_directory)) {
            return Err(self
                .layout
                .refusal("a directory cannot take the place of a file or symbolic link, or the reverse"));
        }
        let previous = slots.current().map_or(0, |current| current.tag);
        let record = ReleaseRecord {
            sequence: slots.next_sequence(),
            previous,
            has_switched: false,
            is_repeat: false,
            ..own.record
        };
        self.records.write(self.tag, &record)?;
        if own.marked.is_none() {
            self.layout.mark(parent, self.tag, inode)?;
        }
        let flags =
            if slots.inode.is_some() { RenameFlags::RENAME_EXCHANGE } else { RenameFlags::RENAME_NOREPLACE };
        match tree.rename(&current, flags) {
            Err(Errno::EINVAL | Errno::EOPNOTSUPP | Errno::EXDEV | Errno::EBUSY) => Err(self.layout.refusal(
                "it is a mount point, or its file system cannot exchange two names; order it without --atomic",
            )),
            result => result.map_err(|errno| self.layout.failure(errno)),
        }
    }

    /// Removes all but `count` earlier releases. A receiver runs the orders to one destination in sequence, so no other
    /// order is building a tree here.
    fn prune(&self, parent: &OwnedFd, slots: &Slots, count: u8) -> Option<String> {
        let mut digests: BTreeSet<_> = slots.own.digest().into_iter().collect();
        let distinct =
            slots.kept().filter(|slot| slot.content_digest.is_none_or(|digest| digests.insert(digest)));
        let mut kept: Vec<&Slot> = distinct.take(count.into()).collect();
        // Processes may still use the tree that was replaced last. It does not count if it has the current digest.
        kept.extend(slots.kept().next().filter(|slot| slot.tag == self.tag || slots.own.record.is_repeat));
        let is_kept = |tag: Tag| kept.iter().any(|slot| slot.tag == tag);
        let mut warning = None;
        // A marker goes before its tree, because on its own it would mean that its order has switched.
        let (markers, others): (Vec<_>, Vec<_>) =
            slots.entries.iter().partition(|entry| entry.marked.is_some());
        for entry in
            markers.into_iter().filter(|marker| marker.tag != self.tag && !is_kept(marker.tag)).chain(others)
        {
            let removed = match entry.name == self.layout.hidden(entry.tag) {
                true if is_kept(entry.tag) => continue,
                true => self.layout.remove_hidden(parent, entry.tag),
                false => remove_entry(parent, &entry.name, 0),
            };
            if let Err(errno) = removed {
                tracing::warn!(name = %Escaped(&entry.name), %errno, "cannot remove an old release");
                let name = Escaped(&self.layout.name);
                warning = Some(format!(
                    "an old release cannot be removed completely ({}); remove .{name}.dwcp-*.discarded-* as root",
                    errno.desc()
                ));
            }
        }
        let is_needed =
            |tag: &Tag| *tag == self.tag || kept.iter().any(|slot| [slot.tag, slot.content].contains(tag));
        for tag in slots.all.iter().flat_map(|slot| [slot.tag, slot.content]).filter(|tag| !is_needed(tag)) {
            self.records.remove(tag);
        }
        warning
    }
}

const GONE: &str = "the new release was removed or replaced before the switch; place the order again";
