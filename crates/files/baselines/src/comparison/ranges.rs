//! The ranges of a compared file that the receiver's baseline has. The comparison adds them while workers encode the
//! file's chunks.
use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};

use dwcp_abi::wire::{PAGE_BYTES, SEGMENT_BYTES};
use dwcp_compression::Copied;
use dwcp_engine::UnchangedPages;

/// The unchanged pages of recently compared segments, and the ranges that a signature found at other offsets.
#[derive(Debug, Default)]
pub struct ComparedRanges {
    pages: Mutex<RecentPages>,
    moved: OnceLock<Vec<Copied>>,
}

#[derive(Debug, Default)]
struct RecentPages {
    /// Bitmaps by the offset of their segment.
    bitmaps: HashMap<u64, u32>,
    /// The offsets, oldest first.
    order: VecDeque<u64>,
}

impl ComparedRanges {
    /// Records the unchanged pages of segments that are about to be sent.
    pub fn add_pages(&self, segments: &[UnchangedPages]) {
        let mut pages = self.lock();
        for &UnchangedPages { offset, bitmap } in segments {
            if pages.order.len() == SEGMENTS_MAX
                && let Some(oldest) = pages.order.pop_front()
            {
                pages.bitmaps.remove(&oldest);
            }
            pages.bitmaps.insert(offset, bitmap);
            pages.order.push_back(offset);
        }
    }

    /// Whether any segment has unchanged pages.
    #[must_use]
    pub fn has_pages(&self) -> bool {
        self.lock().bitmaps.values().any(|&bitmap| bitmap != 0)
    }

    /// Records the ranges that match the baseline's signature, ordered by their offset in the file. A file has only one
    /// signature, so further calls have no effect.
    pub fn set_moved(&self, copied: Vec<Copied>) {
        self.moved.get_or_init(|| copied);
    }

    /// The ranges of a chunk that can be copied from the baseline, in order. They may extend beyond the chunk.
    pub(crate) fn copies(&self, offset: u64, length: u64) -> Vec<Copied> {
        let (segment, page) = (u64::from(SEGMENT_BYTES), PAGE_BYTES as u64);
        let (moved, mut copies) = (self.moved.get().map_or(&[][..], Vec::as_slice), Vec::new());
        for start in (offset / segment * segment..offset + length).step_by(SEGMENT_BYTES as usize) {
            let unchanged = self.lock().bitmaps.get(&start).copied().unwrap_or(0);
            for index in 0..segment / page {
                let target = start + index * page;
                if unchanged >> index & 1 == 1 {
                    push(&mut copies, Copied { target, base: target, length: page });
                } else {
                    push_within(&mut copies, moved, target..target + page);
                }
            }
        }
        copies
    }

    fn lock(&self) -> MutexGuard<'_, RecentPages> {
        self.pages.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Appends the parts of `moved` that lie in `range`.
fn push_within(copies: &mut Vec<Copied>, moved: &[Copied], range: Range<u64>) {
    let first = moved.partition_point(|part| part.target + part.length <= range.start);
    for part in moved[first..].iter().take_while(|part| part.target < range.end) {
        let target = part.target.max(range.start);
        let length = (part.target + part.length).min(range.end) - target;
        push(copies, Copied { target, base: part.base + (target - part.target), length });
    }
}

/// Appends a copy, and merges it with the previous one if it continues it.
fn push(copies: &mut Vec<Copied>, next: Copied) {
    match copies.last_mut() {
        Some(last) if (last.target + last.length, last.base + last.length) == (next.target, next.base) => {
            last.length += next.length;
        }
        _ => copies.push(next),
    }
}

/// More segments than the engine has queued or in flight. An older one would be retransmitted in full.
const SEGMENTS_MAX: usize = 16_384;

#[cfg(test)]
mod tests {
    use super::*;

    const SEGMENT: u64 = SEGMENT_BYTES as u64;
    const PAGE: u64 = PAGE_BYTES as u64;

    #[test]
    fn moved_ranges_fill_the_gaps_between_unchanged_pages() {
        let ranges = ComparedRanges::default();
        ranges.add_pages(&[UnchangedPages { offset: SEGMENT, bitmap: 0b1011 }]);
        ranges.set_moved(vec![Copied { target: 5, base: 7, length: 4 * SEGMENT }]);
        let copies: Vec<_> =
            ranges.copies(0, 4 * SEGMENT).iter().map(|copy| (copy.target, copy.base, copy.length)).collect();
        let expected = [
            (5, 7, SEGMENT - 5),
            (SEGMENT, SEGMENT, 2 * PAGE),
            (SEGMENT + 2 * PAGE, SEGMENT + 2 * PAGE + 2, PAGE),
            (SEGMENT + 3 * PAGE, SEGMENT + 3 * PAGE, PAGE),
            (SEGMENT + 4 * PAGE, SEGMENT + 4 * PAGE + 2, 3 * SEGMENT - 4 * PAGE),
        ];
        assert_eq!(copies, expected);
    }

    #[test]
    fn only_recent_segments_are_remembered() {
        let ranges = ComparedRanges::default();
        for index in 0..=SEGMENTS_MAX as u64 {
            ranges.add_pages(&[UnchangedPages { offset: index * SEGMENT, bitmap: 1 }]);
        }
        assert_eq!((ranges.copies(0, SEGMENT).len(), ranges.copies(SEGMENT, SEGMENT).len()), (0, 1));
    }
}
