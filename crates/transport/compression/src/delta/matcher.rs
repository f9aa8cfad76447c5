//! Finds the parts of a target block that match a baseline exactly or approximately. The delta encoder calls it and
//! decides how to encode the matches.
//!
//! The matcher follows one alignment (a target offset paired with a baseline offset) while equal bytes outweigh
//! differing ones. At each difference it looks up anchors, and switches to another alignment if that matches the
//! following bytes better. The extension is bsdiff's (Percival, "Naive differences of executable code", 2003), with a
//! sampled hash table instead of a suffix array.
use super::compare::{
    STRIDE, best_split, equal_count, equal_in_stride, equal_prefix, worthwhile_prefix, worthwhile_suffix,
};
use super::gear::{Gear, WINDOW};
use super::index::Index;

/// A target range that approximately matches a baseline range of the same length.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Segment {
    pub(crate) target: usize,
    pub(crate) base: usize,
    pub(crate) length: usize,
}

impl Segment {
    pub(crate) const fn target_end(self) -> usize {
        self.target + self.length
    }

    pub(crate) const fn base_end(self) -> usize {
        self.base + self.length
    }
}

/// Finds the segments of `target`, in order and without overlap in the target. `hint` is the expected baseline offset
/// of the target's first byte. `baseline` starts at offset `before` of the indexed data.
pub(crate) fn find(
    target: &[u8],
    baseline: &[u8],
    index: &Index,
    before: usize,
    hint: usize,
    segments: &mut Vec<Segment>,
) {
    segments.clear();
    let mut search = Search { target, baseline, index, before, segments };
    let mut next = search.begin(hint);
    while let Some(start) = next {
        next = search.follow(start);
    }
}

struct Search<'a> {
    target: &'a [u8],
    baseline: &'a [u8],
    index: &'a Index,
    before: usize,
    segments: &'a mut Vec<Segment>,
}

/// A mapping from target offsets to baseline offsets.
#[derive(Debug, Clone, Copy)]
struct Alignment {
    /// First target byte that the alignment covers.
    start: usize,
    /// Target offset from which to extend it forwards.
    at: usize,
    /// Baseline offset that corresponds to `at`.
    base: usize,
}

impl Alignment {
    /// Maps a target offset, which must not be before `start`, to the baseline.
    const fn base_of(self, target: usize) -> usize {
        self.base + target - self.at
    }
}

impl Search<'_> {
    fn begin(&self, hint: usize) -> Option<Alignment> {
        let length = self.target.len().min(self.baseline.len().saturating_sub(hint)).min(HINT_BYTES);
        let similarity =
            equal_count(&self.target[..length], &self.baseline[hint.min(self.baseline.len())..][..length]);
        if length > 0 && similarity * 2 >= length {
            return Some(Alignment { start: 0, at: 0, base: hint });
        }
        self.search_from(0, Some(Alignment { start: 0, at: 0, base: hint }))
    }

    /// Extends an alignment as far as possible and records its segment. Returns the next alignment, if any.
    fn follow(&mut self, alignment: Alignment) -> Option<Alignment> {
        let mut walk = Walk::new(alignment);
        let left = self.target.len() - alignment.at;
        let end = alignment.at + left.min(self.baseline.len() - alignment.base);
        while walk.at < end {
            walk.skip_equal(self.target, self.baseline, end);
            if !walk.step(self.target, self.baseline, end) {
                break;
            }
            if let Some(better_alignment) = self.better_alignment(&mut walk) {
                return Some(self.switch_alignment(&walk, better_alignment));
            }
        }
        let end = walk.best_end;
        self.keep(alignment.start, alignment.base_of(alignment.start), end);
        self.search_from(end, Some(alignment))
    }

    /// Looks up the anchors in the bytes just passed, and returns an alignment that matches the following bytes better.
    fn better_alignment(&self, walk: &mut Walk) -> Option<Alignment> {
        while let Some(start) = walk.gear.next(self.target, walk.at) {
            let Some(window) = self.target[start..].first_chunk::<WINDOW>() else { continue };
            let own = walk.alignment.base_of(start);
            // The present alignment matches this anchor, so the lookup is not needed.
            if self.baseline.get(own..own + WINDOW).is_some_and(|own| own == window) {
                continue;
            }
            let mut rivals = self.index.matches(self.baseline, self.before, window);
            let better = rivals.find(|base| self.gains(start, own, *base));
            if let Some(base) = better {
                return Some(Alignment { start, at: start, base });
            }
        }
        None
    }

    /// Whether the target from `start` matches the baseline at `better_alignment` sufficiently better than at `own`.
    fn gains(&self, start: usize, own: usize, better_alignment: usize) -> bool {
        let mut lead = 0_i64;
        let end = self.target.len().min(start + RIVAL_BYTES_MAX);
        for from in (start..end).step_by(RIVAL_STEP) {
            let ahead = from - start;
            let target = &self.target[from..end.min(from + RIVAL_STEP)];
            let similarity = |base: usize| {
                let base_bytes = self.baseline.get(base.min(self.baseline.len())..).unwrap_or_default();
                let length = target.len().min(base_bytes.len());
                equal_count(&target[..length], &base_bytes[..length]) as i64
            };
            lead += similarity(better_alignment + ahead) - similarity(own + ahead);
            if lead >= RIVAL_GAIN {
                return true;
            }
            if lead < -RIVAL_GAIN {
                return false;
            }
        }
        false
    }

    /// Ends the current alignment at the point where `better_alignment` becomes better.
    fn switch_alignment(&mut self, walk: &Walk, better_alignment: Alignment) -> Alignment {
        let old = walk.alignment;
        let forward_end = walk.best_end.min(better_alignment.at).max(old.start);
        let back =
            self.backward(better_alignment, old.start.max(forward_end.saturating_sub(OVERLAP_BYTES_MAX)));
        let start = if back < forward_end {
            let range = back..forward_end;
            let base = better_alignment.base - (better_alignment.at - back);
            let first = &self.baseline[old.base_of(back)..][..range.len()];
            back + best_split(&self.target[range.clone()], first, &self.baseline[base..][..range.len()])
        } else {
            back
        };
        self.keep(old.start, old.base_of(old.start), forward_end.min(start));
        Alignment { start, ..better_alignment }
    }

    /// Extends an alignment backwards, but not before `floor`, and returns its first target byte.
    fn backward(&self, alignment: Alignment, floor: usize) -> usize {
        let reach = (alignment.at - floor).min(alignment.base).min(BACKWARD_BYTES_MAX);
        let target = &self.target[alignment.at - reach..alignment.at];
        alignment.at - worthwhile_suffix(target, &self.baseline[alignment.base - reach..alignment.base], DROP)
    }

    /// Finds the next alignment at or after `from`, either from an anchor or by resuming the previous one.
    fn search_from(&self, from: usize, before: Option<Alignment>) -> Option<Alignment> {
        let mut gear = Gear::starting(from);
        let mut nudge = Nudge { at: from, step: NUDGE_STEP };
        let mut at = from;
        while at < self.target.len() {
            let end = self.target.len().min(at + RESUME_STEP);
            while let Some(anchor) = gear.next(self.target, end) {
                if let Some(found) = self.by_anchor(anchor) {
                    return Some(Alignment { start: self.backward(found, from), ..found });
                }
            }
            // Data with many small changes has no intact anchor, but it may still match at or near the last alignment.
            let resumed = before.and_then(|before| {
                self.resume(before, at, end).or_else(|| nudge.due(at).then(|| self.nudge(before, at))?)
            });
            if let Some(resumed) = resumed {
                return Some(Alignment { start: self.backward(resumed, from), ..resumed });
            }
            at = end;
        }
        None
    }

    /// Tries small shifts of the previous alignment. Inserting or removing table entries moves all later ones, and no
    /// anchor finds them if each has also changed slightly.
    fn nudge(&self, before: Alignment, at: usize) -> Option<Alignment> {
        let target = self.target.get(at..at + NUDGE_BYTES)?;
        let [front, back] = target.as_chunks::<STRIDE>().0 else { return None };
        let expected = (before.base + at).checked_sub(before.at)?;
        let first = expected.saturating_sub(NUDGE_REACH) + (expected.min(NUDGE_REACH) % NUDGE_GRAIN);
        let last = (expected + NUDGE_REACH).min(self.baseline.len().checked_sub(NUDGE_BYTES)?);
        let similarity = |base: usize| {
            let base_bytes = self.baseline[base..base + NUDGE_BYTES].as_chunks::<STRIDE>().0;
            let similarity = equal_in_stride(front, &base_bytes[0]);
            // If the first half has too few equal bytes, the second cannot make up for it.
            if similarity + STRIDE < NUDGE_LIKE {
                0
            } else {
                similarity + equal_in_stride(back, &base_bytes[1])
            }
        };
        let bases = (first..=last).step_by(NUDGE_GRAIN);
        let (best, base) = bases.map(|base| (similarity(base), base)).max()?;
        (best >= NUDGE_LIKE).then_some(Alignment { start: at, at, base })
    }

    /// Returns the previous alignment if it matches again.
    fn resume(&self, before: Alignment, at: usize, end: usize) -> Option<Alignment> {
        let base = (before.base + at).checked_sub(before.at)?;
        let base_bytes = self.baseline.get(base..base + (end - at))?;
        let similarity = equal_count(&self.target[at..end], base_bytes);
        (similarity * RESUME_SHARE.1 >= (end - at) * RESUME_SHARE.0).then_some(Alignment {
            start: at,
            at,
            base,
        })
    }

    fn by_anchor(&self, at: usize) -> Option<Alignment> {
        let window = self.target[at..].first_chunk::<WINDOW>()?;
        let longest = |base: &usize| {
            let end = self.target.len().min(at + CANDIDATE_BYTES);
            equal_prefix(&self.target[at..end], &self.baseline[*base..])
        };
        let base = self.index.matches(self.baseline, self.before, window).max_by_key(longest)?;
        Some(Alignment { start: at, at, base })
    }

    fn keep(&mut self, start: usize, base: usize, end: usize) {
        if end < start + SEGMENT_BYTES_MIN {
            return;
        }
        self.segments.push(Segment { target: start, base, length: end - start });
    }
}

/// Exponential backoff for trying shifted alignments.
struct Nudge {
    at: usize,
    step: usize,
}

impl Nudge {
    fn due(&mut self, at: usize) -> bool {
        if at < self.at {
            return false;
        }
        self.at = at + self.step;
        self.step = (self.step * 2).min(NUDGE_STEP_MAX);
        true
    }
}

/// Progress along an alignment, and the end of its best-scoring prefix.
struct Walk {
    alignment: Alignment,
    at: usize,
    score: i32,
    best: i32,
    best_end: usize,
    gear: Gear,
}

impl Walk {
    const fn new(alignment: Alignment) -> Self {
        Self {
            alignment,
            at: alignment.at,
            score: 0,
            best: 0,
            best_end: alignment.at,
            gear: Gear::starting(alignment.at),
        }
    }

    /// Skips equal bytes.
    fn skip_equal(&mut self, target: &[u8], baseline: &[u8], end: usize) {
        let base_bytes = &baseline[self.alignment.base_of(self.at)..];
        let equal = equal_prefix(&target[self.at..end], base_bytes);
        self.at += equal;
        self.score = self.score.saturating_add(equal.min(EQUAL_SCORE_MAX) as i32);
        if self.score >= self.best {
            // Only the score relative to the best matters.
            (self.score, self.best, self.best_end) = (0, 0, self.at);
        }
    }

    /// Advances over one stride that has differences. Returns false if the alignment is lost.
    fn step(&mut self, target: &[u8], baseline: &[u8], end: usize) -> bool {
        let length = STRIDE.min(end - self.at);
        let target_bytes = &target[self.at..self.at + length];
        let base_bytes = &baseline[self.alignment.base_of(self.at)..][..length];
        let equal = match (target_bytes.first_chunk(), base_bytes.first_chunk()) {
            (Some(target_bytes), Some(base_bytes)) => equal_in_stride(target_bytes, base_bytes),
            _ => equal_count(target_bytes, base_bytes),
        };
        // A window that contains only equal bytes can only find the current alignment.
        let window_start = (self.at + 1).saturating_sub(WINDOW).max(self.alignment.at);
        if self.gear.position() < window_start {
            self.gear = Gear::starting(window_start);
        }
        let gained = 2 * equal as i32 - length as i32;
        if self.score + gained > self.best || equal * 4 >= length * 3 {
            let extension = worthwhile_prefix(target_bytes, base_bytes, DROP);
            let inner = 2 * equal_count(&target_bytes[..extension], &base_bytes[..extension]) as i32
                - extension as i32;
            if self.score + inner > self.best {
                (self.best, self.best_end) = (self.score + inner, self.at + extension);
            }
        }
        self.score += gained;
        self.at += length;
        self.score >= self.best - DROP && self.at - self.best_end <= WANDER_BYTES_MAX
    }
}

/// The hint is used if at least half of this many bytes match.
const HINT_BYTES: usize = 4096;

/// An alignment is lost when its score falls this far below its best.
pub(crate) const DROP: i32 = 64;

/// Maximum distance to follow an alignment without a gain. This bounds the bytes that are scanned twice.
const WANDER_BYTES_MAX: usize = 1024;

/// Another alignment must have this many more equal bytes within `RIVAL_BYTES_MAX`.
const RIVAL_GAIN: i64 = 20;
const RIVAL_BYTES_MAX: usize = 4096;
const RIVAL_STEP: usize = 128;

/// Maximum backward extension from an anchor.
const BACKWARD_BYTES_MAX: usize = 16 * 1024;

/// Without a match, the previous alignment is retried at this interval, and resumed if the fraction `RESUME_SHARE` of
/// the bytes is equal.
const RESUME_STEP: usize = 64;
const RESUME_SHARE: (usize, usize) = (5, 8);

/// Maximum range searched for the point at which to switch alignments.
const OVERLAP_BYTES_MAX: usize = 1024;

/// A shifted alignment needs `NUDGE_LIKE` equal bytes out of this many. Shifts go up to `NUDGE_REACH` in both
/// directions, in steps of `NUDGE_GRAIN`. The interval between attempts grows from `NUDGE_STEP` to `NUDGE_STEP_MAX`.
const NUDGE_BYTES: usize = 2 * STRIDE;
const NUDGE_LIKE: usize = NUDGE_BYTES / 4 * 3;
const NUDGE_REACH: usize = 256;
const NUDGE_GRAIN: usize = 4;
const NUDGE_STEP: usize = 128;
const NUDGE_STEP_MAX: usize = 8192;

/// Bytes compared to choose between the candidates for an anchor.
const CANDIDATE_BYTES: usize = 1024;

pub(crate) const SEGMENT_BYTES_MIN: usize = dwcp_abi::wire::DELTA_SEGMENT_BYTES_MIN as usize;

/// Cap on the score of a run of equal bytes. It is enough to outweigh any earlier loss.
const EQUAL_SCORE_MAX: usize = 1 << 20;
