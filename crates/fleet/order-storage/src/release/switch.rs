//! Switches to a complete tree.
//!
//! The switch is one `renameat2(RENAME_EXCHANGE)`. A second exchange would undo it, so the marker is made durable first.
//! After a crash at any point, the inode number of the hidden tree shows whether the exchange has happened.
use std::os::fd::OwnedFd;

use dwcp_abi::disk::ReleaseRecord;
use nix::errno::Errno;
use nix::fcntl::RenameFlags;
use nix::sys::stat::{FileStat, SFlag};
use nix::unistd::fsync;

use super::Release;
use super::graft::Graft;
use super::layout::{Tag, file_type, tag_of};
use super::slots::{NO_DIGEST, Slot, Slots};
use crate::error::Error;

/// The parameters of a switch.
#[derive(Debug, Clone, Copy)]
pub struct SwitchSpec<'a> {
    /// The order's ID.
    pub order_id: u64,
    /// The number of earlier releases that stay.
    pub previous_releases: u8,
    /// If the order has no tree of its own, the key of the order whose switch it undoes.
    pub reverted: Option<[u8; 16]>,
    /// The digest of the kept tree to which a revert returns, or else the one that the order's tree must have.
    pub digest: Option<[u8; 32]>,
    /// The digests of the releases that stay in addition to `previous_releases`. Zero stands for the latest tree without a
    /// digest, such as the one before the first release. If that is pinned, a revert without a digest returns to no other.
    pub pinned: &'a [[u8; 32]],
}

/// The result of a switch.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Switched {
    /// The release's digest; zero if it is not known.
    pub digest: [u8; 32],
    /// The known digests of the releases that remain kept, the latest first.
    pub kept: Vec<[u8; 32]>,
    /// The release was in place already, and no file has changed.
    pub is_repeat: bool,
    /// Which local data is outside the release, and why an old release could not be removed.
    pub warning: Option<String>,
}

impl Release {
    /// Makes the order's complete tree the current release. A repeated call changes nothing.
    ///
    /// # Errors
    /// The tree is gone or has another digest, or the file system refuses the exchange. The current release then stays.
    pub fn switch(&self, spec: SwitchSpec<'_>) -> Result<Switched, Error> {
        let _place = self.lock_place();
        let parent = self.open()?;
        self.complete_carry(&parent, &self.slots(&parent)?)?;
        if let Some(reverted) = spec.reverted {
            let original = spec.pinned.contains(&NO_DIGEST).then_some(NO_DIGEST);
            self.adopt_previous(&parent, tag_of(reverted), spec.digest.or(original))?;
        }
        let slots = self.slots(&parent)?;
        if !slots.own.has_switched {
            if slots.own.tree.is_some() && spec.digest.is_some() && slots.own.digest() != spec.digest {
                return Err(self.layout.refusal(
                    "the new tree does not have the release's digest; send the build again as a new release",
                ));
            }
            self.replace_current(&parent, &slots)?;
        }
        let slots = self.slots(&parent)?;
        if !slots.is_own_current() {
            return Err(self.layout.refusal(GONE));
        }
        // A killed process may have left its exchange unflushed.
        fsync(&parent).map_err(|errno| self.layout.failure(errno))?;
        self.complete_carry(&parent, &slots)?;
        let record = ReleaseRecord {
            order_id: spec.order_id,
            has_switched: true,
            is_adopted: false,
            ..slots.own.record
        };
        self.records.write(self.tag, &record)?;
        // A site's return to a digest can run while a later order builds its tree. It adds no tree, so it removes none.
        let is_return = spec.reverted.is_some() && spec.digest.is_some();
        let failure = if is_return { None } else { self.prune(&parent, &slots, spec) };
        let notes = self.describe_undelivered(&parent, &slots.own)?;
        let warning = notes.into_iter().chain(failure).reduce(|text, note| format!("{text}; {note}"));
        let kept = self.slots(&parent)?.kept_digests();
        Ok(Switched { digest: record.digest, kept, is_repeat: record.is_repeat, warning })
    }

    fn adopt_previous(&self, parent: &OwnedFd, reverted: Tag, digest: Option<[u8; 32]>) -> Result<(), Error> {
        let mut slots = self.slots(parent)?;
        // The reverted order has switched again since this revert, so the revert starts again too.
        if slots.own.has_switched && slots.current().is_some_and(|current| current.tag == reverted) {
            self.vacate(parent, &slots.own)?;
            slots = self.slots(parent)?;
        }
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
        let target = match digest {
            Some(digest) => self.find_return(&slots, digest)?,
            None => previous.ok_or_else(|| self.layout.refusal(NO_PREVIOUS))?,
        };
        self.records.take_reserve(reverted, self.tag)?;
        self.adopt(parent, target)
    }

    fn find_return<'a>(&self, slots: &'a Slots, digest: [u8; 32]) -> Result<&'a Slot, Error> {
        let Some(kept) = slots.kept_with(digest) else {
            if digest == NO_DIGEST {
                return Err(self.layout.refusal(NO_PREVIOUS));
            }
            let digits = blake3::Hash::from_bytes(digest).to_hex();
            let why = format!(
                "this site keeps no release with the digest {}; send that release again",
                &digits[..12]
            );
            return Err(self.layout.refusal(&why));
        };
        if !kept.has_switched && self.records.is_receiving(kept.tag) {
            return Err(self.layout.refusal("another order is already restoring that release; wait for it"));
        }
        Ok(kept)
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
        // The unused tree of a repeat is deleted as a whole, but an adopted tree may have the site's own entries.
        if own.marked.is_none()
            && !own.record.is_adopted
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
        match self.records.reserve(self.tag) {
            // The switch to a kept tree may be the remedy for the full disk, so it must not wait for space.
            Err(error) if own.record.is_adopted => {
                tracing::debug!(%error, "cannot reserve space for a return")
            }
            result => result?,
        }
        let excluded = self.begin_carry(&current, previous)?;
        if own.marked.is_none() {
            self.layout.mark(parent, self.tag, inode)?;
        }
        let flags =
            if slots.inode.is_some() { RenameFlags::RENAME_EXCHANGE } else { RenameFlags::RENAME_NOREPLACE };
        match tree.rename_unflushed(&current, flags) {
            Err(Errno::EINVAL | Errno::EOPNOTSUPP | Errno::EXDEV | Errno::EBUSY) => Err(self.layout.refusal(
                "it is a mount point, or its file system cannot exchange two names; order it without --atomic",
            )),
            result => result.map_err(|errno| self.layout.failure(errno)),
        }?;
        // Applications miss the excluded entries until now, so the flush comes afterwards.
        excluded.carry(&Graft { from: &tree, to: &current });
        fsync(&tree.parent).map_err(|errno| self.layout.failure(errno))
    }
}

const NO_PREVIOUS: &str = "there is no previous release to return to";
const GONE: &str = "the new release was removed or replaced before the switch; place the order again";
