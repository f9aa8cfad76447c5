//! Follows the data of a compared file after an insertion or a deletion. All later segments are then at one distance from
//! their old offsets, so one search for a segment's first bytes saves the second read that a signature costs.
use dwcp_abi::wire::{PAGE_BYTES, SEGMENT_BYTES};
use dwcp_compression::{Baseline as _, PageHasher};
use dwcp_engine::{Hash, SegmentRange, SegmentTag};
use memchr::memmem;

use super::leaf;
use crate::FileBaseline;

/// The current alignment of an object with its baseline.
#[derive(Debug)]
pub(super) struct Shift {
    /// The offset in the baseline minus the offset in the object.
    distance: i64,
    /// The number of consecutive segments that were not found.
    misses: u64,
    /// The bytes that searches may still read. Each compared segment adds a part of its size.
    credit: u64,
}

/// One segment of a request.
pub(super) struct WantedSegment<'a> {
    pub(super) baseline: &'a FileBaseline,
    pub(super) hasher: &'a PageHasher,
    pub(super) range: SegmentRange,
    pub(super) offset: u64,
    pub(super) tag: SegmentTag,
}

impl WantedSegment<'_> {
    /// Reads the baseline at `distance` from the segment's offset. Returns the segment's digest node if it is there.
    pub(super) fn read(&self, distance: i64, bytes: &mut [u8]) -> Option<Hash> {
        self.baseline.read(self.offset.checked_add_signed(distance)?, bytes).ok()?;
        Some(leaf(bytes, self.offset, self.range)).filter(|leaf| self.tag.matches(leaf, self.range.seed))
    }
}

impl Shift {
    pub(super) const fn new() -> Self {
        Self { distance: 0, misses: 0, credit: FIRST_CREDIT }
    }

    /// Reads a segment from the baseline into `bytes`, and returns its digest node and its distance.
    pub(super) fn find(&mut self, wanted: &WantedSegment<'_>, bytes: &mut [u8]) -> Option<(Hash, i64)> {
        self.credit = FIRST_CREDIT.min(self.credit + bytes.len() as u64 / CREDIT_DIVISOR);
        let at = |distance, bytes: &mut [u8]| Some((wanted.read(distance, bytes)?, distance));
        // Padding is equal at many offsets, so it must neither start a search nor change the distance.
        let anchor = wanted.tag.anchor.filter(|(start, _)| start.iter().any(|byte| *byte != start[0]));
        let mut found = at(self.distance, bytes);
        // If the segment starts as expected, it was edited and has not moved.
        let is_aligned = anchor.is_some_and(|(start, _)| bytes.starts_with(&start));
        if found.is_none() && self.distance != 0 {
            found = at(0, bytes);
        }
        let Some((start, sample)) = anchor else { return found };
        if found.is_none() && !is_aligned {
            self.misses += 1;
            found = self.search(wanted, &start, sample).into_iter().find_map(|distance| at(distance, bytes));
        }
        if let Some((_, distance)) = found {
            self.distance = distance;
            self.misses = 0;
        }
        found
    }

    /// The nearest distances at which the baseline has a segment's first page.
    fn search(&mut self, wanted: &WantedSegment<'_>, start: &[u8], sample: u16) -> Vec<i64> {
        // Inserted data moves the rest by as many segments as were missed.
        let radius = RADIUS_MAX.min(RADIUS_MIN + 2 * self.misses * u64::from(SEGMENT_BYTES));
        if !self.misses.is_power_of_two() {
            return Vec::new();
        }
        let Some(credit) = self.credit.checked_sub(2 * radius) else {
            return Vec::new();
        };
        self.credit = credit;
        let expected = wanted.offset.saturating_add_signed(self.distance);
        let first = expected.saturating_sub(radius);
        let mut window = vec![0; wanted.baseline.length().saturating_sub(first).min(2 * radius) as usize];
        if wanted.baseline.read(first, &mut window).is_err() {
            return Vec::new();
        }
        let has_page = |at: &usize| {
            window.get(*at..at + PAGE_BYTES).is_some_and(|page| wanted.hasher.sums(page)[0] as u16 == sample)
        };
        let pages = memmem::find_iter(&window, start).take(ANCHORS_MAX).filter(has_page);
        let mut distances: Vec<i64> =
            pages.map(|at| (first + at as u64).wrapping_sub(wanted.offset).cast_signed()).collect();
        distances.sort_unstable_by_key(|distance| distance.abs_diff(self.distance));
        distances.truncate(DISTANCES_MAX);
        distances
    }
}

const RADIUS_MIN: u64 = 256 << 10;
const RADIUS_MAX: u64 = 8 << 20;
const FIRST_CREDIT: u64 = 64 << 20;
const CREDIT_DIVISOR: u64 = 8;
/// The first bytes of a segment of text may occur in every line.
const ANCHORS_MAX: usize = 8192;
const DISTANCES_MAX: usize = 4;

#[cfg(test)]
mod tests {
    use dwcp_engine::Digest;
    use dwcp_testkit::data::random_bytes;

    use super::*;
    use crate::hash_segments;
    use crate::test_data::{file_with, in_memory};

    #[test]
    fn only_the_segments_with_an_edit_are_missed() {
        const SEGMENT: usize = SEGMENT_BYTES as usize;
        let old = random_bytes(10 * SEGMENT, 1);
        let mut new =
            [&old[..SEGMENT + 99], &[7; 1000], &old[SEGMENT + 99..6 * SEGMENT], &old[6 * SEGMENT + 5000..]]
                .concat();
        new[3 * SEGMENT + 50] ^= 1;
        let end = new.len() as u64;
        let range = SegmentRange {
            object: 1,
            start: 0,
            end,
            seed: 9,
            digest: Digest { object_size: end, is_sparse: false },
        };
        let baseline = &FileBaseline::unhashed(file_with(&old)).unwrap();
        let hasher = &PageHasher::new(range.seed);
        let mut shift = Shift::new();
        let mut distances = Vec::new();
        for ((offset, length), hashes) in
            range.segments().zip(hash_segments(&in_memory(&new), range).unwrap())
        {
            let mut tag = SegmentTag::new(&hashes.leaf, range.seed);
            tag.anchor = Some((hashes.anchor, hashes.pages[0] as u16));
            let found = shift
                .find(&WantedSegment { baseline, hasher, range, offset, tag }, &mut vec![0; length as usize]);
            distances.push(found.map(|(_, distance)| distance));
        }
        let inserted = Some(-1000);
        let deleted = Some(4000);
        assert_eq!(
            distances,
            [Some(0), None, inserted, None, inserted, inserted, None, deleted, deleted, deleted]
        );
    }
}
