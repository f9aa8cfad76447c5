//! Splits hard links at the destination that the source no longer has.
//!
//! Two names of one destination inode can both look unchanged although they are separate files at the source. The first
//! entry that keeps or overwrites such an inode claims it, and a later entry gets a new file instead. Without
//! `--hard-links` the receiver does not know the source's links, so it splits only if the two entries differ. Links
//! from outside the transfer, such as `cp -al` snapshots of the destination, cause no split here; see
//! [`crate::receive::write::linked_updates`].
use crate::metadata::Policy;
use crate::metadata::xattr::Attributes;
use crate::spill::{Key, SpillMap};
use dwcp_abi::wire::{Entry, EntryKind};
use nix::sys::stat::FileStat;
use std::hash::{BuildHasher as _, RandomState};
use std::path::Path;

/// The destination inodes that had several names when the job first saw them, by device and inode number.
#[derive(Debug)]
pub(crate) struct SharedInodes {
    /// The first word is 0 or the [`Content`] of a claim, and the second has the hashes of that claim.
    inodes: SpillMap<2>,
    hasher: RandomState,
    preserves_links: bool,
    /// Some inodes were not tracked for lack of disk space.
    pub(crate) has_overflowed: bool,
}

/// A tracked inode.
#[derive(Debug, Clone, Copy)]
struct Slot {
    claim: Option<Claim>,
}

/// Hashes of the entry that keeps an inode.
#[derive(Debug, Clone, Copy)]
struct Claim {
    name: u32,
    /// The hash of its metadata, and of its content too if it has overwritten the file.
    hash: u32,
    content: Content,
}

/// What the claiming entry does with the content of the inode.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Content {
    Kept = 1,
    /// `--inplace` writes into it.
    Overwritten = 2,
}

impl SharedInodes {
    pub(crate) fn new(preserves_links: bool) -> Self {
        Self {
            inodes: SpillMap::default(),
            hasher: RandomState::new(),
            preserves_links,
            has_overflowed: false,
        }
    }

    pub(crate) fn spill_to(&mut self, state: &Path) {
        self.inodes.spill_to(state);
    }

    /// Whether another entry has kept or overwritten this inode.
    pub(crate) fn is_claimed_by_other(&mut self, stat: &FileStat, entry: &Entry<'_>) -> bool {
        let claim = self.slot(stat).and_then(|slot| slot.claim);
        claim.is_some_and(|claim| claim.name != self.hasher.hash_one(entry.name) as u32)
    }

    /// Claims a file whose content matches the entry. False if the entry needs a separate file.
    pub(crate) fn claim(
        &mut self,
        stat: &FileStat,
        entry: &Entry<'_>,
        policy: Policy,
        attributes: &Attributes,
    ) -> bool {
        let Some(slot) = self.slot(stat) else { return true };
        let name = self.hasher.hash_one(entry.name) as u32;
        let Some(first) = slot.claim else {
            self.set_claim(stat, entry, self.metadata_hash(entry, policy, attributes), Content::Kept);
            return true;
        };
        if first.name == name {
            return true;
        }
        let metadata = self.metadata_hash(entry, policy, attributes);
        let is_equal = match first.content {
            Content::Kept => first.hash == metadata,
            // The size and mtime now belong to the other entry, so only the content shows that both are one file.
            Content::Overwritten => {
                entry.header.kind == EntryKind::InlineFile && first.hash == self.content_hash(metadata, entry)
            }
        };
        is_equal && !self.preserves_links
    }

    /// Claims a file that no other entry has claimed, before the entry is written into it.
    pub(crate) fn claim_to_overwrite(
        &mut self,
        stat: &FileStat,
        entry: &Entry<'_>,
        policy: Policy,
        attributes: &Attributes,
    ) {
        if self.slot(stat).is_some() {
            let hash = self.content_hash(self.metadata_hash(entry, policy, attributes), entry);
            self.set_claim(stat, entry, hash, Content::Overwritten);
        }
    }

    /// Whether another entry has been written into this inode.
    pub(crate) fn is_overwritten_by_other(&mut self, stat: &FileStat, entry: &Entry<'_>) -> bool {
        let claim = self.slot(stat).and_then(|slot| slot.claim);
        claim.is_some_and(|claim| claim.content == Content::Overwritten)
            && self.is_claimed_by_other(stat, entry)
    }

    fn set_claim(&mut self, stat: &FileStat, entry: &Entry<'_>, hash: u32, content: Content) {
        let name = self.hasher.hash_one(entry.name) as u32;
        let hashes = (u64::from(name) << 32) | u64::from(hash);
        self.has_overflowed |= !self.inodes.insert(key(stat), [content as u64, hashes]);
    }

    fn metadata_hash(&self, entry: &Entry<'_>, policy: Policy, attributes: &Attributes) -> u32 {
        let header = &entry.header;
        let owners = policy.owns().then_some((header.uid, header.gid));
        let wanted: Vec<_> =
            attributes.wanted(entry.extra).map(|wanted| (wanted.name, wanted.value)).collect();
        let time = policy.sets_time(header).then_some((header.mtime_s, header.mtime_ns));
        self.hasher.hash_one((policy.wanted(header), time, owners, wanted)) as u32
    }

    fn content_hash(&self, metadata: u32, entry: &Entry<'_>) -> u32 {
        self.hasher.hash_one((metadata, entry.header.size, entry.content)) as u32
    }

    /// Finds an inode, and starts to track it if it has several names.
    fn slot(&mut self, stat: &FileStat) -> Option<Slot> {
        let found = self.inodes.get(key(stat)).inspect_err(|_| self.has_overflowed = true).ok()?;
        if let Some([state, hashes]) = found {
            let content =
                [Content::Kept, Content::Overwritten].into_iter().find(|content| *content as u64 == state);
            let claim =
                content.map(|content| Claim { name: (hashes >> 32) as u32, hash: hashes as u32, content });
            return Some(Slot { claim });
        }
        if stat.st_nlink <= 1 {
            return None;
        }
        let is_tracked = self.inodes.insert(key(stat), [0, 0]);
        self.has_overflowed |= !is_tracked;
        is_tracked.then_some(Slot { claim: None })
    }
}

fn key(stat: &FileStat) -> Key {
    Key { group: stat.st_dev, member: stat.st_ino }
}
