//! Splits hard links at the destination that the source no longer has.
//!
//! Two names of one destination inode can both look unchanged although they are separate files at the source. The first
//! entry that keeps or overwrites such an inode claims it, and a later entry gets a new file instead. Without
//! `--hard-links` the receiver does not know the source's links, so it splits only if the two entries differ. Links
//! from outside the transfer, such as `cp -al` snapshots of the destination, cause no split.
use crate::metadata::Policy;
use crate::metadata::xattr::Attributes;
use dwcp_abi::wire::{Entry, EntryKind};
use nix::sys::stat::FileStat;
use std::collections::HashMap;
use std::hash::{BuildHasher as _, RandomState};

/// The destination inodes that had several names when the job first saw them, by a hash of device and inode number.
#[derive(Debug)]
pub(crate) struct SharedInodes {
    inodes: HashMap<u64, Option<Claim>>,
    hasher: RandomState,
    preserves_links: bool,
    /// Some inodes were not tracked because the table was full.
    pub(crate) has_overflowed: bool,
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
    Kept,
    /// `--inplace` writes into it.
    Overwritten,
}

impl SharedInodes {
    pub(crate) fn new(preserves_links: bool) -> Self {
        Self { inodes: HashMap::new(), hasher: RandomState::new(), preserves_links, has_overflowed: false }
    }

    /// Whether a file has several names, or had them before the job replaced some. Remembering this makes the result
    /// independent of the order of renames, so that a dry run gets the same one.
    pub(crate) fn is_shared(&mut self, stat: &FileStat) -> bool {
        self.slot(stat).is_some() || stat.st_nlink > 1
    }

    /// Whether another entry has kept or overwritten this inode.
    pub(crate) fn is_claimed_by_other(&mut self, stat: &FileStat, entry: &Entry<'_>) -> bool {
        let claim = self.slot(stat).and_then(|slot| *slot);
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
        let Some(slot) = self.slot(stat).copied() else { return true };
        let name = self.hasher.hash_one(entry.name) as u32;
        let Some(first) = slot else {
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
        let claim = self.slot(stat).and_then(|slot| *slot);
        claim.is_some_and(|claim| claim.content == Content::Overwritten)
            && self.is_claimed_by_other(stat, entry)
    }

    fn set_claim(&mut self, stat: &FileStat, entry: &Entry<'_>, hash: u32, content: Content) {
        let name = self.hasher.hash_one(entry.name) as u32;
        if let Some(slot) = self.slot(stat) {
            *slot = Some(Claim { name, hash, content });
        }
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

    fn slot(&mut self, stat: &FileStat) -> Option<&mut Option<Claim>> {
        let is_linked = stat.st_nlink > 1;
        if !is_linked && self.inodes.is_empty() {
            return None;
        }
        let key = self.hasher.hash_one((stat.st_dev, stat.st_ino));
        if is_linked && self.inodes.len() < INODES_MAX {
            return Some(self.inodes.entry(key).or_default());
        }
        let slot = self.inodes.get_mut(&key);
        self.has_overflowed |= is_linked && slot.is_none();
        slot
    }
}

/// The capacity of a hash table with 2²¹ buckets, which takes 52 MB.
pub(crate) const INODES_MAX: usize = 7 << 18;
