//! Combines the hidden entries with the records, to tell which release is current and which ones are kept.
use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;

use dwcp_abi::disk::ReleaseRecord;
use nix::errno::Errno;

use super::Release;
use super::layout::{HiddenEntry, Tag};
use crate::error::Error;

/// Stands for the digest of a tree that has no inventory.
pub(super) const NO_DIGEST: [u8; 32] = [0; 32];

/// The state of all orders at one name.
pub(super) struct Slots {
    pub(super) own: Slot,
    /// The latest switch is first. This includes `own`.
    pub(super) all: Vec<Slot>,
    /// The inode number at the release's name.
    pub(super) inode: Option<u64>,
    pub(super) entries: Vec<HiddenEntry>,
}

/// One order's marker, hidden tree and record.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) tag: Tag,
    pub(super) marked: Option<u64>,
    /// The inode number of the hidden tree.
    pub(super) tree: Option<u64>,
    pub(super) record: ReleaseRecord,
    pub(super) has_switched: bool,
    /// The order whose release the hidden tree is; 0 if that is not known.
    pub(super) content: Tag,
    /// The digest of that release, if it is known.
    pub(super) content_digest: Option<[u8; 32]>,
}

impl Slots {
    pub(super) fn read(release: &Release, parent: &OwnedFd) -> Result<Self, Error> {
        let Release { layout, records, .. } = release;
        let if_present = |stat| match stat {
            Err(Errno::ENOENT | Errno::ENOTDIR | Errno::ELOOP) => Ok(None),
            Err(errno) => Err(layout.failure(errno)),
            Ok(nix::sys::stat::FileStat { st_ino, .. }) => Ok(Some(st_ino)),
        };
        let entries = layout.list(parent)?;
        let inode = if_present(layout.current(parent)?.stat())?;
        let tags: BTreeSet<Tag> = entries.iter().map(|entry| entry.tag).chain([release.tag]).collect();
        let mut all = Vec::new();
        for tag in tags {
            let marked = entries.iter().filter(|entry| entry.tag == tag).find_map(HiddenEntry::marked);
            let unknown = ReleaseRecord { is_named: release.is_named, ..ReleaseRecord::default() };
            let record = records.read(tag)?.unwrap_or(unknown);
            let tree = if_present(layout.tree(parent, tag, record.is_named).and_then(|tree| tree.stat()))?;
            // Inode numbers decide only until the record does, because they change if the directory is copied.
            let has_switched = marked.is_some() && (record.has_switched || tree != marked);
            // The marker of an old release is removed before its tree.
            let content = if has_switched || record.has_switched { record.previous } else { tag };
            let content_digest = records.read(content)?.as_ref().and_then(digest_of);
            all.push(Slot { tag, marked, tree, record, has_switched, content, content_digest });
        }
        // A switch without a sequence number was made by 0.3.0, or after the backup from which the records were restored.
        let next = next_sequence(&all);
        for slot in all.iter_mut().filter(|slot| slot.has_switched && slot.record.sequence == 0) {
            slot.record.sequence = if slot.marked == inode { next } else { 1 };
        }
        all.sort_by_key(|slot| Reverse(slot.record.sequence));
        let own = *all.iter().find(|slot| slot.tag == release.tag).expect("the tags include the order's own");
        Ok(Self { own, all, inode, entries })
    }

    /// The order whose release has the name.
    pub(super) fn current(&self) -> Option<&Slot> {
        self.all.iter().find(|slot| slot.has_switched && self.inode.is_some())
    }

    pub(super) fn is_own_current(&self) -> bool {
        self.current().is_some_and(|slot| slot.tag == self.own.tag)
    }

    /// The slots whose hidden trees have been current, the latest first.
    pub(super) fn kept(&self) -> impl Iterator<Item = &Slot> {
        self.all.iter().filter(|slot| slot.is_kept())
    }

    /// The latest kept tree with this digest, which may be [`NO_DIGEST`].
    pub(super) fn kept_with(&self, digest: [u8; 32]) -> Option<&Slot> {
        self.kept().find(|slot| slot.content_digest.unwrap_or(NO_DIGEST) == digest)
    }

    /// The distinct digests of the kept trees, the latest first.
    pub(super) fn kept_digests(&self) -> Vec<[u8; 32]> {
        let mut seen = BTreeSet::new();
        self.kept().filter_map(|slot| slot.content_digest).filter(|digest| seen.insert(*digest)).collect()
    }

    pub(super) fn next_sequence(&self) -> u64 {
        next_sequence(&self.all)
    }
}

impl Slot {
    pub(super) const fn is_kept(&self) -> bool {
        // The tree of a repeated release is an unused copy.
        self.tree.is_some() && !self.record.is_repeat && (self.has_switched || self.record.is_adopted)
    }

    /// Whether the hidden tree has had the release's name, even if its marker is gone.
    pub(super) const fn was_current(&self) -> bool {
        !self.record.is_repeat && (self.has_switched || self.record.has_switched || self.record.is_adopted)
    }

    pub(super) fn digest(&self) -> Option<[u8; 32]> {
        digest_of(&self.record)
    }
}

fn digest_of(record: &ReleaseRecord) -> Option<[u8; 32]> {
    (record.digest != NO_DIGEST).then_some(record.digest)
}

fn next_sequence(slots: &[Slot]) -> u64 {
    slots.iter().map(|slot| slot.record.sequence).fold(1, u64::max).saturating_add(1)
}
