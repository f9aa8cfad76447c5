//! Finds the gzip and zip data in a file: the whole file, or members of a tar file such as the layers of a container
//! image. Members are recognised by their content, because an OCI image names each layer after its digest. The result
//! only guides the search, so a malformed tar file yields fewer members and no error.
use std::ops::Range;

use dwcp_abi::wire::CHUNK_BYTES;

use crate::Baseline;

/// The byte ranges of a file that are gzip or zip data, in ascending order.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ArchiveMembers(Vec<Range<u64>>);

/// The archive members that differ between two versions of a file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ChangedMembers {
    /// The members of the new version that the baseline lacks.
    pub target: ArchiveMembers,
    /// The ranges of the baseline that are needed to encode them.
    pub baseline: ArchiveMembers,
}

impl ArchiveMembers {
    /// Reads a file's signature and, if it is a tar file, its headers.
    #[must_use]
    pub fn of(file: &dyn Baseline) -> Self {
        let mut walk = Walk { file, members: Vec::new(), reads_left: READS_MAX };
        walk.visit(0..file.length(), 0);
        Self(walk.members)
    }

    /// Their total length.
    #[must_use]
    pub fn bytes(&self) -> u64 {
        self.0.iter().map(length).sum()
    }

    /// The number of bytes of `range` that lie in members.
    #[must_use]
    pub fn bytes_within(&self, range: &Range<u64>) -> u64 {
        self.within(range).map(|part| length(&part)).sum()
    }

    /// A single member of this length.
    pub(super) fn whole(length: u64) -> Self {
        Self(std::iter::once(0..length).collect())
    }

    pub(super) fn ranges(&self) -> &[Range<u64>] {
        &self.0
    }

    fn within(&self, range: &Range<u64>) -> impl Iterator<Item = Range<u64>> {
        let first = self.0.partition_point(|member| member.end <= range.start);
        let overlapping = self.0[first..].iter().take_while(|member| member.start < range.end);
        overlapping.map(|member| member.start.max(range.start)..member.end.min(range.end))
    }

    /// Sorts ranges and merges those that overlap.
    fn merged(mut ranges: Vec<Range<u64>>) -> Self {
        ranges.sort_unstable_by_key(|range| range.start);
        ranges.dedup_by(|next, previous| {
            let overlaps = next.start <= previous.end;
            if overlaps {
                previous.end = previous.end.max(next.end);
            }
            overlaps
        });
        Self(ranges)
    }
}

impl ChangedMembers {
    /// Compares the members of two files. An ordinary delta finds the unchanged ones, so the cost of unpacking depends
    /// only on the layers that have changed. If `target` is unknown or has no members, all of it counts as changed.
    #[must_use]
    pub fn between(baseline: &dyn Baseline, target: Option<&dyn Baseline>) -> Self {
        let old = ArchiveMembers::of(baseline);
        if old.0.is_empty() {
            return Self::default();
        }
        let new = target.map(|target| (target, ArchiveMembers::of(target)));
        // The members of a bare zip file are not listed, so its length and tail do not show that it is unchanged.
        let is_container = |(target, new): &(&dyn Baseline, ArchiveMembers)| {
            new.0.first().is_some_and(|first| length(first) < target.length())
        };
        let Some((target, new)) = new.filter(is_container) else {
            return Self { target: ArchiveMembers::whole(u64::MAX), baseline: old };
        };
        let mut known: Vec<_> =
            old.0.iter().map(|member| (identity(baseline, member), member.start)).collect();
        known.sort_unstable();
        let (mut changed, mut unchanged) = (Vec::new(), Vec::new());
        for member in new.0 {
            let identity = identity(target, &member);
            match known.binary_search_by_key(&identity, |(identity, _)| *identity) {
                Ok(index) => unchanged.push((known[index].1, member)),
                Err(_) => changed.push(member),
            }
        }
        if changed.is_empty() {
            return Self::default();
        }
        unchanged.sort_unstable_by_key(|(old_start, _)| *old_start);
        let is_reused = |member: &Range<u64>| {
            unchanged.binary_search_by_key(&member.start, |(old_start, _)| *old_start).is_ok()
        };
        let mut needed: Vec<_> = old.0.into_iter().filter(|member| !is_reused(member)).collect();
        // A chunk is unpacked as a whole, so it also needs the unchanged members that it shares with a changed one.
        let chunks = ArchiveMembers::merged(changed.iter().map(enclosing_chunks).collect());
        for (old_start, member) in &unchanged {
            let in_baseline = |offset: u64| old_start + (offset - member.start);
            needed.extend(chunks.within(member).map(|part| in_baseline(part.start)..in_baseline(part.end)));
        }
        Self { target: ArchiveMembers(changed), baseline: ArchiveMembers::merged(needed) }
    }
}

/// A bounded walk over a file and the tar files in it.
struct Walk<'a> {
    file: &'a dyn Baseline,
    members: Vec<Range<u64>>,
    reads_left: usize,
}

impl Walk<'_> {
    /// Records `range` if it is gzip or zip data, and visits its members if it is a tar file.
    fn visit(&mut self, range: Range<u64>, depth: usize) {
        let Some(first) = self.block(&range) else { return };
        if matches!(first, [0x1f, 0x8b, 8, ..] | [b'P', b'K', 3, 4, ..]) {
            return self.members.push(range);
        }
        // The file is untrusted, and its nested tar files must not exhaust the stack.
        if depth >= DEPTH_MAX {
            return;
        }
        let (mut header, mut at) = (Some(first), range.start);
        while let Some(size) = header.as_ref().and_then(member_size) {
            let start = at + BLOCK as u64;
            // The archive is truncated, or the header is damaged.
            if size > range.end.saturating_sub(start) {
                return;
            }
            if size >= MEMBER_BYTES_MIN {
                self.visit(start..start + size, depth + 1);
            }
            at = start + size.next_multiple_of(BLOCK as u64);
            header = self.block(&(at..range.end));
        }
    }

    /// Reads the first block of a range, padded with zeros.
    fn block(&mut self, range: &Range<u64>) -> Option<[u8; BLOCK]> {
        self.reads_left = self.reads_left.checked_sub(1)?;
        let mut block = [0; BLOCK];
        let count = range.end.checked_sub(range.start)?.min(BLOCK as u64) as usize;
        self.file.read(range.start, &mut block[..count]).ok()?;
        Some(block)
    }
}

/// The size field of a ustar header (POSIX.1-2017, pax). Sizes from 8 GiB on are not octal, and end the walk.
fn member_size(header: &[u8; BLOCK]) -> Option<u64> {
    if !header[257..].starts_with(b"ustar") {
        return None;
    }
    let digits = str::from_utf8(&header[124..136]).ok()?;
    u64::from_str_radix(digits.trim_matches([' ', '\0']), 8).ok()
}

/// A member's length and last bytes. A gzip file ends with the CRC of its content (RFC 1952, 2.3.1).
fn identity(file: &dyn Baseline, member: &Range<u64>) -> (u64, Option<u32>) {
    let mut tail = [0; BLOCK];
    let read = file.read(member.end.saturating_sub(BLOCK as u64), &mut tail);
    (length(member), read.ok().map(|()| dwcp_abi::wire::checksum(&tail)))
}

/// Extends a range to chunk boundaries, and at the front to the deflate block that the first chunk may start in.
fn enclosing_chunks(range: &Range<u64>) -> Range<u64> {
    let chunk = u64::from(CHUNK_BYTES);
    let start = (range.start / chunk * chunk).saturating_sub(super::block::LOOKBACK_BYTES);
    start..range.end.next_multiple_of(chunk)
}

const fn length(range: &Range<u64>) -> u64 {
    range.end - range.start
}

const BLOCK: usize = 512;
/// Smaller members save too little to be worth a read.
const MEMBER_BYTES_MIN: u64 = 4096;
/// `docker save` may write a tar file of uncompressed layers, which are tar files too.
const DEPTH_MAX: usize = 2;
/// Limits the walk to some tens of milliseconds if the file is cached.
const READS_MAX: usize = 1 << 15;
