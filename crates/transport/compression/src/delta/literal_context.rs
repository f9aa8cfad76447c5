//! Compression context for literals: the baseline ranges next to a block's copies, which the literals are likely to
//! resemble. The encoder and the decoder must derive the same ranges from the same segments.
use std::ops::Range;

use super::apply::CopyRange;

/// Returns the context ranges in a baseline of `base_length` bytes, in segment order. They total at most twice
/// `literals` plus 64 KiB, and at most 1 MiB.
pub(crate) fn parts(
    places: &[CopyRange],
    plain_length: usize,
    base_length: u64,
    literals: usize,
) -> Vec<Range<u64>> {
    let mut parts =
        Parts { parts: Vec::new(), left: (2 * literals as u64 + 64 * 1024).min(NEAR_BYTES_MAX), base_length };
    let mut before: Option<&CopyRange> = None;
    for place in places {
        let gap = (place.target - before.map_or(0, |before| before.target_end())) as u64;
        if gap > 0 {
            parts.between(before.map(|before| before.base_end()), Some(place.base), gap);
        }
        before = Some(place);
    }
    let gap = (plain_length - before.map_or(0, |before| before.target_end())) as u64;
    if gap > 0 {
        parts.between(before.map(|before| before.base_end()), None, gap);
    }
    parts.parts
}

/// Returns the copied bytes next to each gap as context. The encoder can read them from its target and the decoder from
/// the baseline. The total is limited as in [`parts`].
pub(crate) fn copied(places: &[CopyRange], plain_length: usize, literals: usize) -> Vec<CopyRange> {
    let mut left = (2 * literals + 64 * 1024).min(NEAR_BYTES_MAX as usize);
    let mut copied = Vec::new();
    let mut gap_before = places.first().map_or(0, |first| first.target);
    for (at, place) in places.iter().enumerate() {
        let next = places.get(at + 1).map_or(plain_length, |next| next.target);
        let gap_after = next - place.target_end();
        let reach = |gap: usize| if gap > 0 { 2 * gap + COPY_MARGIN } else { 0 };
        let front = reach(gap_before).min(place.length);
        let back = reach(gap_after).min(place.length - front);
        for (start, length) in [(0, front), (place.length - back, back)] {
            let length = length.min(left);
            left -= length;
            if length > 0 {
                let (target, base) = (place.target + start, place.base + start as u64);
                copied.push(CopyRange { target, base, length });
            }
        }
        gap_before = gap_after;
    }
    copied
}

struct Parts {
    parts: Vec<Range<u64>>,
    left: u64,
    base_length: u64,
}

impl Parts {
    /// Adds the baseline range between two segments, or a range next to each if they are far apart.
    fn between(&mut self, end: Option<u64>, start: Option<u64>, gap: u64) {
        match (end, start) {
            (Some(end), Some(start)) if start >= end && start - end <= 4 * gap + NEAR => {
                self.push(end.saturating_sub(OVERLAP)..start + OVERLAP);
            }
            (end, start) => {
                if let Some(end) = end {
                    self.push(end.saturating_sub(OVERLAP)..end + gap + GAP_MARGIN);
                }
                if let Some(start) = start {
                    self.push(start.saturating_sub(gap + GAP_MARGIN)..start + OVERLAP);
                }
            }
        }
    }

    fn push(&mut self, part: Range<u64>) {
        let mut part = part.start..part.end.min(self.base_length);
        if let Some(last) = self.parts.last()
            && last.contains(&part.start)
        {
            part.start = last.end;
        }
        if part.start >= part.end {
            return;
        }
        part.end = part.end.min(part.start + self.left);
        self.left -= part.end - part.start;
        if part.start < part.end {
            self.parts.push(part);
        }
    }
}

/// Copied bytes included at the edge of each range.
const OVERLAP: u64 = 32;

/// Bytes included on each side of a gap, in addition to the gap's length.
const GAP_MARGIN: u64 = 256;

/// Copied bytes included next to a gap, in addition to twice its length. This is large because the gap's old content is
/// unknown.
const COPY_MARGIN: usize = 16 * 1024;

/// Two segments are near if the baseline range between them is at most four times the gap plus this.
const NEAR: u64 = 4096;

/// Maximum total context. Larger amounts of new data rarely resemble their surroundings.
const NEAR_BYTES_MAX: u64 = 1024 * 1024;
