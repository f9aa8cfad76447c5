//! Chooses the tree in which a receiver builds a release, and records that tree when it is complete.
use std::fs::File;
use std::os::fd::OwnedFd;
use std::path::Path;

use dwcp_abi::disk::ReleaseRecord;
use dwcp_abi::wire::TreeOptions;
use dwcp_fstree::{BackupDir, Escaped, Root, Side, remove_entry};
use nix::errno::Errno;
use nix::sys::stat::SFlag;

use super::Release;
use super::edits::Added;
use super::inventory::{self, Inventory};
use super::layout::file_type;
use super::records::{copy_file, write_paths};
use super::slots::{NO_DIGEST, Slots};
use super::walk::{Visited, open_file};
use crate::error::Error;
use crate::holder::ManifestId;
use crate::manifest::Manifest;

/// How a receiver starts.
pub(crate) struct Start {
    pub(crate) root: Root,
    /// The receiver must delete nothing, because applications may have added entries to the tree, or may still do so.
    pub(crate) keeps_added: bool,
    /// This very manifest has delivered the tree, so comparing them reveals no other file.
    pub(crate) is_known: bool,
    /// Takes the entries that the receiver replaces, if applications can write to the tree meanwhile.
    pub(crate) backup_dir: Option<BackupDir>,
}

impl Release {
    /// Reopens a receiver that has finished, and returns its destination.
    pub(crate) fn resume(&self, options: TreeOptions, filters: &[u8]) -> Result<Root, Error> {
        let _place = self.lock_place();
        // Version 0.4.0 may have built the tree, and has not recorded the rules.
        if self.records.read(self.tag)?.is_some() {
            self.open_receiver(options, filters)?;
        }
        // Control repeats an interrupted switch only once it reaches the cluster, but applications need their data now.
        if let Ok(parent) = self.layout.open() {
            self.complete_carry(&parent, &self.slots(&parent)?)?;
        }
        self.destination()
    }

    fn open_receiver(&self, options: TreeOptions, filters: &[u8]) -> Result<(), Error> {
        self.store_rules(options, filters)?;
        let lock = self.records.lock_receiving(self.tag)?;
        self.receiving.get_or_init(|| lock);
        Ok(())
    }

    /// The hidden directory, as a destination.
    fn destination(&self) -> Result<Root, Error> {
        self.layout.below(&self.layout.hidden(self.tag))
    }

    /// Prepares a receiver that has not finished. If this node has the manifest from earlier, `manifest` gets its segments.
    /// `state` is the part's directory.
    pub(crate) fn begin(
        &self,
        manifest: &Manifest,
        id: ManifestId,
        options: TreeOptions,
        filters: &[u8],
        state: &Path,
    ) -> Result<Start, Error> {
        // A receiver that was down at the submission has not been asked.
        Self::probe(&self.layout.directory)?;
        let _place = self.lock_place();
        self.open_receiver(options, filters)?;
        let is_in_place = match self.layout.open() {
            Ok(parent) => self.prepare(&parent, id)?,
            Err(Errno::ENOENT) => self.forget_switch().map(|()| false)?,
            Err(errno) => return Err(self.layout.failure(errno)),
        };
        let record = self.records.read(self.tag)?.unwrap_or_default();
        let stored = File::open(self.records.manifest(self.tag)).ok().map(|file| Manifest::load(file, id));
        let stored = stored.filter(|stored| stored.tail().is_complete);
        if let Some(stored) = &stored {
            manifest.extend_from(stored)?;
        }
        let is_existing = is_in_place || record.is_adopted;
        let mut backup_dir = None;
        if is_existing {
            let parent = self.open()?;
            let tree = if is_in_place {
                self.layout.current(&parent)?
            } else {
                self.layout
                    .tree(&parent, self.tag, self.is_named)
                    .map_err(|errno| self.layout.failure(errno))?
            };
            // Only a repair works in a tree that it has not adopted.
            let added = if record.is_adopted { Added::Stay } else { Added::Move };
            let edits = self.save_edits(&parent, &tree, added)?;
            if is_in_place {
                backup_dir = Some(self.backup_dir(&parent, edits, state)?);
            }
        }
        let in_place: &[u8] = if self.is_named { b"." } else { &self.layout.name };
        Ok(Start {
            root: if is_in_place { self.layout.below(in_place)? } else { self.destination()? },
            keeps_added: is_existing,
            is_known: stored.is_some() && record.place == self.place,
            backup_dir,
        })
    }

    /// Returns whether the current tree is the order's release, and so is verified in place.
    fn prepare(&self, parent: &OwnedFd, id: ManifestId) -> Result<bool, Error> {
        let slots = self.slots(parent)?;
        self.complete_carry(parent, &slots)?;
        let own = slots.own;
        // Without its inventory, nothing tells the site's entries from the delivered ones, so a new tree replaces this one.
        if slots.is_own_current() && own.digest().is_some() {
            // A repair changes files, so it is no repeat. A rollback that only resumes may still be one.
            let is_repeat = own.record.is_repeat && own.record.is_adopted;
            // The order also runs again if the site returns to its group. It then keeps local data, as a rollback does.
            let is_adopted = !self.is_repair;
            self.records.write(
                self.tag,
                &ReleaseRecord { has_switched: true, is_repeat, is_adopted, ..own.record },
            )?;
            return Ok(true);
        }
        if own.has_switched {
            // The release was removed or replaced, so the order starts again.
            self.vacate(parent, &own)?;
        } else if own.tree.is_some() && !own.record.has_switched {
            // An interrupted receiver resumes.
            return Ok(false);
        } else {
            // If only the marker was removed, the tree is the previous release. A receiver would delete its local data.
            self.remove_tree(parent, &own).map_err(|errno| self.layout.failure(errno))?;
        }
        self.forget_switch()?;
        let digest = if self.restores.is_some() { self.restores } else { self.delivered_digest(parent, id)? };
        // A receiver must never take over a tree without an inventory, because that tree is the site's own.
        let digest = digest.filter(|digest| *digest != NO_DIGEST);
        digest.map_or(Ok(false), |digest| self.find_restored(parent, digest))
    }

    /// The digest of the order's release, if an earlier run of the order has delivered it here.
    fn delivered_digest(&self, parent: &OwnedFd, id: ManifestId) -> Result<Option<[u8; 32]>, Error> {
        let slots = self.slots(parent)?;
        if self.records.has_manifest(self.tag, id) {
            return Ok(slots.own.digest());
        }
        // A revert or a rollback may have taken over the tree and its records.
        let Some(tag) = self.find_manifest(&slots, id) else { return Ok(None) };
        let inherited = self.records.inherit(tag, self.tag)?;
        self.records.write(self.tag, &ReleaseRecord { is_named: self.is_named, ..inherited })?;
        Ok(Some(inherited.digest))
    }

    /// Takes over the tree with this digest, if there is one. Returns whether it is the current one.
    fn find_restored(&self, parent: &OwnedFd, digest: [u8; 32]) -> Result<bool, Error> {
        let slots = self.slots(parent)?;
        if slots.own.tree.is_some() {
            return Ok(false);
        }
        if let Some(current) = slots.current().filter(|current| current.digest() == Some(digest)) {
            let is_repeat = self.is_whole(parent, current.tag);
            let inherited = self.records.inherit(current.tag, self.tag)?;
            self.relabel(parent, &slots, ReleaseRecord { is_adopted: true, is_repeat, ..inherited })?;
            return Ok(true);
        }
        if let Some(kept) = slots.kept_with(digest) {
            self.adopt(parent, kept)?;
        }
        Ok(false)
    }

    /// Makes the current tree the order's release without an exchange.
    pub(super) fn relabel(
        &self,
        parent: &OwnedFd,
        slots: &Slots,
        record: ReleaseRecord,
    ) -> Result<(), Error> {
        let previous = slots.current().map_or(0, |current| current.tag);
        let survey = self.survey(&self.layout.current(parent)?, previous, self.tag)?;
        write_paths(&self.records.carried(self.tag), &survey.carried)?;
        let sequence = slots.next_sequence();
        self.records.write(
            self.tag,
            &ReleaseRecord { sequence, is_named: self.is_named, has_switched: true, ..record },
        )?;
        self.layout.mark(parent, self.tag, slots.inode.unwrap_or_default())
    }

    /// The record may be newer than a destination that was restored from a backup.
    fn forget_switch(&self) -> Result<(), Error> {
        let Some(ReleaseRecord { digest, metadata, place, is_named, .. }) = self.records.read(self.tag)?
        else {
            return Ok(());
        };
        self.records
            .write(self.tag, &ReleaseRecord { digest, metadata, place, is_named, ..ReleaseRecord::default() })
    }

    /// Stores the inventory of the complete tree, and the manifest from the part's `directory`.
    pub(crate) fn finish(&self, manifest: &Manifest, directory: &Path) -> Result<(), Error> {
        let parent = self.open()?;
        let slots = self.slots(&parent)?;
        let record = slots.own.record;
        let tree = if slots.is_own_current() {
            self.layout.current(&parent)?
        } else {
            self.layout.tree(&parent, self.tag, self.is_named).map_err(|errno| self.layout.failure(errno))?
        };
        // This needs the old inventory. If it fails, the site merely keeps more than it needs.
        if let Err(error) = self.remove_needless_backups(&parent) {
            tracing::warn!(name = %Escaped(&self.layout.name), %error, "cannot remove the backups of a repair");
        }
        self.records.create(self.tag)?;
        let path = self.records.inventory(self.tag);
        let mut delivered =
            if record.is_adopted || slots.is_own_current() { Inventory::open(&path).ok() } else { None };
        // A new tree has no carried paths yet, but an order that runs again may still have their list.
        let exclusions = if slots.is_own_current() {
            self.exclusions(self.tag)?
        } else {
            self.rules(self.tag, Side::Receiver)?
        };
        let mut can_share = !slots.is_own_current() && !record.is_adopted;
        // A repair gets new entries only if this node has lost the manifest, and the source has hashed changed files.
        let may_have_new = !record.is_adopted && !self.records.manifest(self.tag).exists();
        let written = inventory::write(&tree, &path, |entry| {
            can_share = can_share && self.share_blocks(&parent, entry).is_none_or(|result| result.is_ok());
            let Some(delivered) = &mut delivered else { return Ok(!exclusions.covers(entry)) };
            // An entry that an application has added meanwhile must not count, or it would be removed with the tree.
            Ok(delivered.contains(entry.path)? || may_have_new && !exclusions.covers(entry))
        });
        let mut digests =
            written.map_err(|error| Error::system(error, "store its inventory", &self.layout.name))?;
        // The manifest's entries add the mtimes and the extended attributes.
        for number in 1..manifest.tail().segments {
            digests.metadata.update(manifest.segment(number)?.new_entries());
        }
        copy_file(&directory.join("manifest"), &self.records.manifest(self.tag)).map_err(Error::state)?;
        let metadata = digests.metadata.finalize().into();
        self.records.write(
            self.tag,
            &ReleaseRecord { digest: digests.content, metadata, place: self.place, ..record },
        )
    }

    /// Lets a file share the equal blocks of its current version, if it has one. Unlike with a hard link, a later write to
    /// one of them leaves the other unchanged.
    fn share_blocks(&self, parent: &OwnedFd, entry: &Visited<'_>) -> Option<Result<(), Errno>> {
        let new = entry.open().ok()??;
        let current = self.layout.current(parent).ok()?.below(entry.path).ok()?;
        current
            .stat()
            .ok()
            .filter(|stat| file_type(stat.st_mode) == SFlag::S_IFREG && stat.st_size == entry.stat.st_size)?;
        let current = open_file(&current.parent, &current.name).ok()??;
        Some(dwcp_sys::reflink::deduplicate(current, new, entry.stat.st_size.unsigned_abs()))
    }

    /// Removes the order's tree, unless it is or was a current release.
    pub(crate) fn discard(&self) {
        let _place = self.lock_place();
        let Ok(parent) = self.layout.open() else { return };
        let Ok(slots) = self.slots(&parent) else { return };
        if let Err(error) = self.complete_carry(&parent, &slots) {
            tracing::warn!(%error, "cannot carry the excluded entries into the current release");
        }
        if slots.own.has_switched || slots.own.is_kept() {
            return;
        }
        // A marker without its tree would mean that the order has switched.
        if slots
            .own
            .marked
            .is_some_and(|inode| remove_entry(&parent, &self.layout.marker(self.tag, inode)).is_err())
        {
            return;
        }
        if let Err(errno) = self.remove_tree(&parent, &slots.own) {
            tracing::warn!(name = %Escaped(&self.layout.hidden(self.tag)), %errno, "cannot remove an unused release");
        }
        if !slots.kept().any(|kept| kept.content == self.tag) {
            self.records.remove(self.tag);
        }
    }
}
