//! Decides whether an early deletion on a full disk makes enough space for the rest of the job. If it does not, the job
//! would fail anyway, and the extraneous entries may be the last copies of their data.
//!
//! The estimate assumes that no file is compressed, shares blocks or is linked to a basis, so it may refuse a deletion that
//! would have been enough.
use std::collections::{HashMap, HashSet, VecDeque};

use dwcp_abi::wire::{Entry, EntryKind};
use nix::sys::stat::FileStat;
use nix::sys::statvfs::fstatvfs;
use nix::unistd::geteuid;

use crate::destination::dir_cache::Directory;
use crate::paths::regular::{is_regular, number};
use crate::paths::temp_name::{key_of, object_key, split};
use crate::policies::{Comparison, CopyingPass, OnExisting};
use crate::receive::context::Context;
use crate::receive::sync::itemize::is_file;
use crate::receive::tree::Existing;
use crate::receive::write::staged::BYTES_PER_FLUSH_MAX;
use crate::storage::free_space::{needed, shown};

/// The space that the next copying pass needs.
#[derive(Debug, Default)]
pub(crate) struct NeededSpace {
    by_device: HashMap<u64, Disk>,
    /// The keys of the large files that it writes.
    objects: HashSet<u128>,
}

/// The space that a deletion would free.
#[derive(Debug, Default)]
pub(crate) struct FreedSpace {
    by_device: HashMap<u64, Space>,
    /// See [`NeededSpace::objects`].
    objects: HashSet<u128>,
    /// The names of hard-linked files that the deletion has not reached yet.
    names_left: HashMap<(u64, u64), u64>,
}

#[derive(Debug, Clone, Copy, Default)]
struct Space {
    bytes: u64,
    inodes: u64,
}

#[derive(Debug)]
struct Disk {
    free: Space,
    block_bytes: u64,
    /// The growth after the entries so far. It is negative if files have shrunk.
    growth_bytes: i128,
    /// The sizes of the old versions that `growth_bytes` still includes, and their sum. Many files are written together,
    /// and each coexists with its old version until it is renamed.
    coexisting: VecDeque<u64>,
    coexisting_bytes: u64,
    /// The greatest growth.
    needed: Space,
}

impl NeededSpace {
    /// Accounts for an entry of the source, given what has its name.
    pub(crate) fn add(
        &mut self,
        cx: &mut Context,
        pass: CopyingPass,
        entry: &Entry<'_>,
        existing: Option<&Existing>,
    ) {
        let old = existing.map(|existing| &existing.stat);
        let takes_inode = is_file(entry)
            || old.is_none()
                && matches!(
                    entry.header.kind,
                    EntryKind::Directory | EntryKind::Symlink | EntryKind::Special
                );
        if !takes_inode || !is_written(cx, pass, entry, existing) {
            return;
        }
        let parent = existing.map(|existing| existing.parent.clone());
        // A new destination has nothing to delete.
        let Some(parent) = parent.or_else(|| cx.tree.open_existing(split(entry.name).0)) else { return };
        if entry.header.kind == EntryKind::Object && self.objects.len() < TRACKED_FILES_MAX {
            self.objects.insert(object_key(entry.name, split(entry.name).1).0);
        }
        let disk = self.by_device.entry(parent.inode.0).or_insert_with(|| Disk::of(&parent));
        let bytes = if is_file(entry) {
            needed(entry.header.size, entry.extra).unwrap_or(entry.header.size)
        } else {
            0
        };
        let old = old.filter(|old| is_regular(old));
        let is_overwritten = pass.update.overwrites() && old.is_some();
        // The other names of a replaced file keep its blocks.
        let released = old.filter(|old| is_overwritten || old.st_nlink == 1).map_or(0, allocated_bytes);
        disk.growth_bytes += i128::from(bytes.div_ceil(disk.block_bytes)) * i128::from(disk.block_bytes);
        if is_overwritten {
            disk.growth_bytes -= i128::from(released);
        } else if released > 0 {
            disk.release_later(released);
        }
        disk.needed.bytes =
            disk.needed.bytes.max(u64::try_from(disk.growth_bytes.max(0)).unwrap_or(u64::MAX));
        disk.needed.inodes += u64::from(existing.is_none());
    }

    /// Describes what a disk would still lack after the deletion, if anything.
    pub(super) fn shortfall(&self, freed: &FreedSpace) -> Option<String> {
        self.by_device.iter().find_map(|(device, disk)| {
            let freed = freed.by_device.get(device).copied().unwrap_or_default();
            let (needed, mut free) = (disk.needed, disk.free);
            // The copying pass has run out of space. If the only disk reports plenty, a quota applies instead.
            let has_plenty =
                free.bytes / 2 > needed.bytes.saturating_add(METADATA_BYTES) && free.inodes > needed.inodes;
            if has_plenty && self.by_device.len() == 1 {
                free.bytes = 0;
            }
            let available_bytes = free.bytes.saturating_add(freed.bytes);
            let available_inodes = free.inodes.saturating_add(freed.inodes);
            if needed.bytes > available_bytes {
                Some(format!(
                    "the remaining files need {}, and only {} would be free",
                    shown(needed.bytes),
                    shown(available_bytes)
                ))
            } else if needed.inodes > available_inodes {
                Some(format!(
                    "the remaining files need {} inodes, and only {available_inodes} would be free",
                    needed.inodes
                ))
            } else {
                None
            }
        })
    }
}

impl FreedSpace {
    pub(super) fn new(needed: &NeededSpace) -> Self {
        Self { objects: needed.objects.clone(), ..Self::default() }
    }

    /// Whether the next pass continues this partial file, whose space then counts as free. The name's tag cannot show
    /// that, because a temporary node uses another one while it frees space.
    pub(super) fn is_resumed(&self, temporary: &[u8]) -> bool {
        key_of(temporary).is_some_and(|key| self.objects.contains(&key))
    }

    /// Accounts for the removal of a name from a directory on this device.
    pub(super) fn add(&mut self, device: u64, stat: &FileStat) {
        if is_regular(stat) && stat.st_nlink > 1 {
            // A file that is not tracked counts as one that stays.
            if self.names_left.len() >= TRACKED_FILES_MAX && !self.names_left.contains_key(&number(stat)) {
                return;
            }
            let left = self.names_left.entry(number(stat)).or_insert(u128::from(stat.st_nlink) as u64);
            *left -= 1;
            if *left > 0 {
                return;
            }
            self.names_left.remove(&number(stat));
        }
        let space = self.by_device.entry(device).or_default();
        space.bytes = space.bytes.saturating_add(allocated_bytes(stat));
        space.inodes += 1;
    }
}

impl Disk {
    fn of(directory: &Directory) -> Self {
        let status = fstatvfs(directory).ok();
        let block_bytes = status.map_or(1, |status| status.fragment_size().max(1));
        let blocks = status.map_or(0, |status| {
            if !geteuid().is_root() {
                return status.blocks_available();
            }
            // Root may also use the reserved blocks, except those that ext4 keeps for its own extent trees.
            let kept = status.blocks().div_ceil(EXT4_KEPT_SHARE).min(EXT4_KEPT_BLOCKS_MAX);
            status.blocks_free().saturating_sub(kept).max(status.blocks_available())
        });
        // A file system without a limit on inodes reports none.
        let inodes =
            status.filter(|status| status.files() > 0).map_or(u64::MAX, |status| status.files_available());
        let free = Space { bytes: blocks.saturating_mul(block_bytes), inodes };
        let (coexisting, needed) = (VecDeque::new(), Space::default());
        Self { free, block_bytes, growth_bytes: 0, coexisting, coexisting_bytes: 0, needed }
    }

    /// Notes an old version, and releases those whose replacements must have got their names by now.
    fn release_later(&mut self, bytes: u64) {
        self.coexisting.push_back(bytes);
        self.coexisting_bytes += bytes;
        while self.coexisting.len() > COEXISTING_FILES
            && self.coexisting_bytes > COEXISTING_BYTES
            && let Some(oldest) = self.coexisting.pop_front()
        {
            self.coexisting_bytes -= oldest;
            self.growth_bytes -= i128::from(oldest);
        }
    }
}

/// Whether the copying pass is going to write an entry. It judges by size and mtime, because no content is hashed here.
fn is_written(cx: &Context, pass: CopyingPass, entry: &Entry<'_>, existing: Option<&Existing>) -> bool {
    let CopyingPass { update, quick_check } = pass;
    let placed_since = cx.plan.quick_check.placed_since;
    let is_unchanged = |found: &Existing| {
        let (header, stat) = (found.parent.as_stored(&entry.header, &found.stat), &found.stat);
        let has_time = quick_check
            .is_same_time((header.mtime_s, header.mtime_ns.into()), (stat.st_mtime, stat.st_mtime_nsec));
        let is_accepted = match quick_check.method {
            Comparison::Size => true,
            Comparison::SizeAndTime | Comparison::Content | Comparison::ByCaller => has_time,
            // Only the files that an earlier pass has placed are kept.
            Comparison::Off => {
                has_time && placed_since.is_some_and(|since| (stat.st_ctime, stat.st_ctime_nsec) >= since)
            }
        };
        is_regular(stat) && stat.st_size.unsigned_abs() == header.size && is_accepted
    };
    let Some(existing) = existing else { return update.creates };
    let stat = &existing.stat;
    let is_declined = match update.on_existing {
        OnExisting::Keep => true,
        OnExisting::ReplaceUnlessNewer => is_regular(stat) && stat.st_mtime > entry.header.mtime_s,
        OnExisting::Replace => false,
    };
    let is_long_enough =
        update.appends && is_regular(stat) && stat.st_size.unsigned_abs() >= entry.header.size;
    !is_declined && !is_long_enough && !is_unchanged(existing)
}

const fn allocated_bytes(stat: &FileStat) -> u64 {
    stat.st_blocks.unsigned_abs().saturating_mul(512)
}

/// ext4 reports a fiftieth of its blocks as free, up to this maximum, although nobody may use them. See
/// `reserved_clusters` in the kernel's guide to ext4. statvfs(3) omits the journal from the total, so the share is larger.
const EXT4_KEPT_BLOCKS_MAX: u64 = 4096;
const EXT4_KEPT_SHARE: u64 = 32;
/// The large files that a job has open, and the small ones that it flushes together.
const COEXISTING_FILES: usize = 128;
const COEXISTING_BYTES: u64 = 2 * BYTES_PER_FLUSH_MAX;
/// An allowance for the blocks that a file system needs in addition to the data.
const METADATA_BYTES: u64 = 4 << 20;
/// The capacity of a hash table with 2²⁰ buckets, which takes up to 26 MB.
const TRACKED_FILES_MAX: usize = 7 << 17;
