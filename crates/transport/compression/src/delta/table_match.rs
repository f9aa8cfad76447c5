//! The delta encoder's second pass, over target regions in which the matcher found little.
//!
//! If every number in a table has changed slightly (relocations, symbols or type information of an executable that has
//! grown), no 32 consecutive bytes are equal. No anchor matches then, although three bytes in four are unchanged. The
//! positions of the zero bytes do stay the same, so this pass matches on those, using an index of only the
//! corresponding baseline range.
use std::ops::Range;

use super::compare::{best_split, equal_count, worthwhile_prefix, worthwhile_suffix};
use super::matcher::{DROP, SEGMENT_BYTES_MIN, Segment};
use super::streams::{Run, find_runs};
use super::zero_anchors::each_shape;

/// The table pass and its reusable buffers.
#[derive(Debug, Default)]
pub(crate) struct Tables {
    segments: Vec<Segment>,
    runs: Vec<Run>,
    found: Vec<Segment>,
    slots: Vec<Slot>,
}

/// The latest two offsets that have the same hash, each stored as offset + 1; 0 marks an empty entry.
type Slot = [u32; 2];

impl Tables {
    /// Replaces poor segments and their runs with better ones. `hint` is the expected baseline offset of the target's
    /// first byte.
    pub(crate) fn improve(
        &mut self,
        target: &[u8],
        baseline: &[u8],
        hint: usize,
        segments: &mut Vec<Segment>,
        runs: &mut Vec<Run>,
    ) {
        let covered: usize = segments.iter().map(|segment| segment.length).sum();
        // No region can have enough literals to be worth a search.
        if target.len() - covered < LITERALS_MIN {
            return;
        }
        self.segments.clear();
        self.runs.clear();
        let mut pass = TablePass { target, baseline, hint, budget: BUDGET_BYTES, is_better: false };
        let mut before = None;
        let (mut first, mut first_run, mut run) = (0, 0, 0);
        for (at, segment) in segments.iter().enumerate() {
            let own_run = run;
            let mut different = 0;
            while let Some(own) = runs.get(run).filter(|run| run.target().start < segment.target_end()) {
                different += own.length();
                run += 1;
            }
            // A short or poor segment may be misaligned, so it belongs to the region that is searched again.
            if segment.length < RELIABLE_BYTES_MIN || different * RELIABLE_SHARE > segment.length {
                continue;
            }
            self.stretch(&mut pass, before, Some(*segment), &segments[first..at], &runs[first_run..own_run]);
            self.segments.push(*segment);
            self.runs.extend_from_slice(&runs[own_run..run]);
            (before, first, first_run) = (Some(*segment), at + 1, run);
        }
        // The last region has no reliable segment after it.
        self.stretch(&mut pass, before, None, &segments[first..], &runs[first_run..]);
        if pass.is_better {
            std::mem::swap(segments, &mut self.segments);
            std::mem::swap(runs, &mut self.runs);
        }
    }

    /// Keeps the better of the old and new segments for the region between two reliable segments.
    fn stretch(
        &mut self,
        pass: &mut TablePass<'_>,
        before: Option<Segment>,
        next: Option<Segment>,
        segments: &[Segment],
        runs: &[Run],
    ) {
        let start = before.map_or(0, |before| before.target_end());
        let end = next.map_or(pass.target.len(), |next| next.target);
        let covered: usize = segments.iter().map(|segment| segment.length).sum();
        let literals = end - start - covered;
        if literals >= LITERALS_MIN && literals * LITERALS_SHARE >= end - start && pass.budget > 0 {
            let different: usize = runs.iter().map(|run| run.length()).sum();
            let score = score(segments.len(), covered, covered - different);
            let base = pass.baseline_range(before, next, end - start);
            let gained = pass.search(start..end, base, &mut self.slots, &mut self.found) - score;
            pass.budget += gained.max(0) * BUDGET_PER_BYTE - (end - start) as i64;
            if gained * GAINED_SHARE > (end - start) as i64 {
                pass.is_better = true;
                self.segments.extend_from_slice(&self.found);
                find_runs(pass.target, pass.baseline, &self.found, &mut self.runs);
                return;
            }
        }
        self.segments.extend_from_slice(segments);
        self.runs.extend_from_slice(runs);
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        (self.segments.capacity() + self.found.capacity()) * size_of::<Segment>()
            + self.runs.capacity() * size_of::<Run>()
            + self.slots.capacity() * size_of::<Slot>()
    }
}

/// Score: equal bytes minus differing bytes minus the cost of the segments.
fn score(segments: usize, covered: usize, equal: usize) -> i64 {
    2 * equal as i64 - covered as i64 - SEGMENT_COST * segments as i64
}

/// State of the table pass for one block.
struct TablePass<'a> {
    target: &'a [u8],
    baseline: &'a [u8],
    hint: usize,
    /// Remaining search budget in bytes. It grows with each gain.
    budget: i64,
    is_better: bool,
}

impl TablePass<'_> {
    /// Estimates the baseline range that corresponds to `length` target bytes between two segments.
    fn baseline_range(&self, before: Option<Segment>, next: Option<Segment>, length: usize) -> Range<usize> {
        let reach = length + length / 4 + MARGIN;
        let (start, end) = match (before.map(|before| before.base_end()), next.map(|next| next.base)) {
            (Some(start), Some(end)) if start <= end && end - start <= 2 * reach => (start, end),
            (None, Some(end)) => (end.saturating_sub(reach), end),
            (start, _) => (start.unwrap_or(self.hint), start.unwrap_or(self.hint) + reach),
        };
        start.saturating_sub(MARGIN)..(end + MARGIN).min(self.baseline.len())
    }

    /// Finds segments for a target region and returns their score.
    fn search(
        &self,
        stretch: Range<usize>,
        base: Range<usize>,
        slots: &mut Vec<Slot>,
        found: &mut Vec<Segment>,
    ) -> i64 {
        let bits = (base.len() / SLOT_BYTES).max(2).ilog2().min(SLOTS_LOG_MAX);
        slots.clear();
        slots.resize(1 << bits, [0; 2]);
        each_shape(&self.baseline[base.clone()], |at, hash| {
            let slot = &mut slots[(hash >> (32 - bits)) as usize];
            *slot = [(base.start + at) as u32 + 1, slot[0]];
        });
        found.clear();
        each_shape(&self.target[stretch.clone()], |at, hash| {
            let at = stretch.start + at;
            if let Some(base) = self.better(at, slots[(hash >> (32 - bits)) as usize], found.last()) {
                self.switch_alignment(&stretch, at, base, found);
            }
        });
        found.retain(|segment| segment.length >= SEGMENT_BYTES_MIN);
        let scores = found.iter().map(|segment| {
            let (target, base) = (segment.target..segment.target_end(), segment.base..segment.base_end());
            score(1, segment.length, equal_count(&self.target[target], &self.baseline[base]))
        });
        scores.sum()
    }

    /// Returns a baseline offset that matches the bytes at `at` better than the latest segment does.
    fn better(&self, at: usize, slot: Slot, latest: Option<&Segment>) -> Option<usize> {
        let target = self.target.get(at..at + COMPARE_BYTES)?;
        let similarity = |base: usize| {
            self.baseline
                .get(base..base + COMPARE_BYTES)
                .map_or(0, |base_bytes| equal_count(target, base_bytes))
        };
        let own = latest.map(|latest| latest.base + at - latest.target);
        let own_similarity = own.map_or(0, similarity);
        if own_similarity < EQUAL_ENOUGH {
            let rivals = slot.into_iter().filter_map(|place| (place as usize).checked_sub(1));
            let best = rivals.map(|base| (similarity(base), base)).max();
            if let Some((_, base)) =
                best.filter(|(similarity, _)| *similarity >= EQUAL_MIN.max(own_similarity + EQUAL_GAIN))
            {
                return Some(base);
            }
        }
        let has_ended = latest.is_some_and(|latest| at >= latest.target_end());
        // No other offset is better, but the latest alignment matches again after its segment has ended.
        if has_ended && own_similarity >= EQUAL_MIN { own } else { None }
    }

    /// Starts a segment around `at`, and ends the previous one at the point where the new one becomes better.
    fn switch_alignment(&self, stretch: &Range<usize>, at: usize, base: usize, found: &mut Vec<Segment>) {
        // The new segment may take bytes from the latest one only if it starts inside it.
        let floor = found.last().map_or(stretch.start, |latest| {
            if at < latest.target_end() { latest.target } else { latest.target_end() }
        });
        let reach = (at - floor).min(base).min(FOLLOW_BYTES_MAX);
        let back = worthwhile_suffix(&self.target[at - reach..at], &self.baseline[base - reach..base], DROP);
        let fore = worthwhile_prefix(
            &self.target[at..stretch.end.min(at + FOLLOW_BYTES_MAX)],
            &self.baseline[base..],
            DROP,
        );
        let mut new = Segment { target: at - back, base: base - back, length: back + fore };
        if let Some(latest) = found.last_mut()
            && new.target <= latest.target_end()
        {
            // Both have the same alignment, so one segment covers them.
            if new.base + latest.target == latest.base + new.target {
                latest.length = new.target_end() - latest.target;
                return;
            }
            let overlap = new.target..latest.target_end().min(at);
            let old = &self.baseline[latest.base + new.target - latest.target..][..overlap.len()];
            let split =
                best_split(&self.target[overlap.clone()], old, &self.baseline[new.base..][..overlap.len()]);
            new = Segment { target: new.target + split, base: new.base + split, length: new.length - split };
            latest.length = new.target - latest.target;
        }
        found.push(new);
    }
}

/// A segment is reliable if it is at least this long and at most one byte in `RELIABLE_SHARE` differs.
const RELIABLE_BYTES_MIN: usize = 1024;
const RELIABLE_SHARE: usize = 20;

/// A region is searched if it has this many literal bytes, and at least one byte in `LITERALS_SHARE` is a literal.
const LITERALS_MIN: usize = 2048;
const LITERALS_SHARE: usize = 8;

/// Initial search budget per block, and the budget added per byte gained.
const BUDGET_BYTES: i64 = 64 * 1024;
const BUDGET_PER_BYTE: i64 = 8;

/// New segments replace the old ones only if they gain one byte in this many.
const GAINED_SHARE: i64 = 16;

/// Margin on both sides of the estimated baseline range.
const MARGIN: usize = 1024;

/// Baseline bytes per hash slot.
const SLOT_BYTES: usize = 16;
const SLOTS_LOG_MAX: u32 = 16;

/// Alignments are compared over this many bytes. A new one needs `EQUAL_MIN` equal bytes, and `EQUAL_GAIN` more than
/// the current one. With `EQUAL_ENOUGH`, the current one is kept without a search.
const COMPARE_BYTES: usize = 128;
const EQUAL_MIN: usize = 84;
const EQUAL_GAIN: usize = 16;
const EQUAL_ENOUGH: usize = 115;

/// Cost of a segment in bytes.
const SEGMENT_COST: i64 = 10;

/// Maximum extension of a segment per step, on each side.
const FOLLOW_BYTES_MAX: usize = 4096;
