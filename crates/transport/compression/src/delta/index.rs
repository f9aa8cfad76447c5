//! The anchor index of a baseline. The sender builds it once and caches it with the baseline; the delta search queries
//! it.
use super::gear::{Gear, SPACING, WINDOW, each_anchor, window_hash};
use crate::{Baseline, BaselineError};

/// A hash table of the anchors in a baseline or window, with two entries per bucket. Its size is an eighth of the
/// indexed data.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    /// An anchor's offset plus one; 0 marks an empty entry. The unused high bits hold a tag from the anchor's hash.
    buckets: Box<[[u32; 2]]>,
    /// Mask of the bits that hold the offset.
    start_bits: u32,
    covered: usize,
}

impl Index {
    /// Indexes `baseline`. Covers only the first 4 GiB − 64 KiB.
    #[must_use]
    pub fn new(baseline: &[u8]) -> Self {
        let covered = baseline.len().min(COVERED_MAX);
        let mut index = Self::empty(covered);
        index.add(&baseline[..covered], 0);
        index
    }

    /// Indexes a baseline that is not in memory, in one sequential pass.
    ///
    /// # Errors
    /// Fails if the baseline cannot be read.
    pub fn read(baseline: &dyn Baseline) -> Result<Self, BaselineError> {
        let covered = baseline.length().min(COVERED_MAX as u64) as usize;
        let mut index = Self::empty(covered);
        let mut buffer = vec![0; READ_BYTES + WINDOW];
        for start in (0..covered).step_by(READ_BYTES) {
            // Reads overlap, so that an anchor on a boundary is complete in one of them.
            let part = &mut buffer[..(covered - start).min(READ_BYTES + WINDOW)];
            baseline.read(start as u64, part)?;
            index.add(part, start);
        }
        Ok(index)
    }

    fn empty(covered: usize) -> Self {
        let start_bits = u32::MAX.checked_shr((covered as u32).leading_zeros()).unwrap_or(0);
        Self { buckets: vec![[0; 2]; (covered / SPACING).max(1)].into(), start_bits, covered }
    }

    /// Adds the anchors of `part`, which starts at offset `start`.
    fn add(&mut self, part: &[u8], start: usize) {
        let (mut batch, mut found) = ([(0, 0); BATCH], 0);
        each_anchor(part, |at, hash| {
            batch[found] = (self.bucket_of(hash), self.tag_of(hash) | ((start + at) as u32 + 1));
            found = (found + 1) % BATCH;
            if found == 0 {
                self.insert(&batch);
            }
        });
        self.insert(&batch[..found]);
    }

    /// Number of baseline bytes indexed.
    #[must_use]
    pub const fn covered_bytes(&self) -> usize {
        self.covered
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.buckets)
    }

    /// Whether any anchor of `bytes` occurs in `baseline`, a slice that starts at offset `before` of the indexed data.
    #[must_use]
    pub fn has_any_of(&self, baseline: &[u8], before: usize, bytes: &[u8]) -> bool {
        let mut gear = Gear::starting(0);
        let mut windows = std::iter::from_fn(|| gear.next(bytes, bytes.len()))
            .filter_map(|at| bytes[at..].first_chunk::<WINDOW>());
        windows.any(|window| self.matches(baseline, before, window).next().is_some())
    }

    /// Returns the positions in `baseline` whose bytes equal `window`. `baseline` starts at offset `before` of the
    /// indexed data.
    #[inline]
    pub(crate) fn matches<'a>(
        &'a self,
        baseline: &'a [u8],
        before: usize,
        window: &'a [u8; WINDOW],
    ) -> impl Iterator<Item = usize> + 'a {
        let starts = self.starts(window_hash(window)).filter_map(move |start| start.checked_sub(before));
        starts.filter(move |start| {
            baseline.get(*start..*start + WINDOW).is_some_and(|candidate| candidate == window)
        })
    }

    /// Returns the anchors that may have this hash. The tag rules out most other anchors in the bucket. Comparing each
    /// of them with the baseline would cause cache misses, which would dominate the search time.
    #[inline]
    fn starts(&self, hash: u32) -> impl Iterator<Item = usize> + use<> {
        let (tag, start_bits) = (self.tag_of(hash), self.start_bits);
        let own = self.buckets[self.bucket_of(hash)].into_iter().map(move |entry| entry ^ tag);
        own.filter(move |start| *start <= start_bits).filter_map(|start| (start as usize).checked_sub(1))
    }

    /// Keeps the first and the latest anchor of each bucket. Batching lets the cache misses overlap.
    fn insert(&mut self, batch: &[(usize, u32)]) {
        for (bucket, value) in batch {
            let bucket = &mut self.buckets[*bucket];
            let place = usize::from(bucket[0] != 0);
            bucket[place] = *value;
        }
    }

    #[inline]
    fn bucket_of(&self, hash: u32) -> usize {
        ((u64::from(hash) * self.buckets.len() as u64) >> 32) as usize
    }

    /// The hash's low bits, which affect the bucket least, shifted above the offset bits.
    #[inline]
    const fn tag_of(&self, hash: u32) -> u32 {
        hash.wrapping_mul(self.start_bits.wrapping_add(1))
    }
}

/// Anchors collected before they are inserted.
const BATCH: usize = 64;

const READ_BYTES: usize = 1024 * 1024;

/// Offsets must fit in 32 bits.
const COVERED_MAX: usize = u32::MAX as usize - 0xffff;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise;

    fn windows(bytes: &[u8]) -> Vec<(usize, &[u8; WINDOW])> {
        let mut gear = Gear::starting(0);
        let starts = std::iter::from_fn(|| gear.next(bytes, bytes.len()));
        starts.filter_map(|start| Some((start, bytes[start..].first_chunk()?))).collect()
    }

    #[test]
    fn finds_anchors_with_few_false_candidates() {
        let (baseline, other) = (noise(1 << 20, 1), noise(1 << 20, 2));
        let index = Index::new(&baseline);
        let own = windows(&baseline);
        let is_found = |(start, window): &&(usize, &[u8; WINDOW])| {
            index.matches(&baseline, 0, window).any(|found| found == *start)
        };
        assert!(
            own.iter().filter(is_found).count() * 10 > own.len() * 8,
            "most anchors fit in their buckets"
        );
        let others = windows(&other).into_iter().map(|(_, window)| index.starts(window_hash(window)).count());
        assert!(others.sum::<usize>() * 100 < own.len());
    }

    #[test]
    fn index_works_without_tag_bits() {
        let baseline = noise(100_000, 1);
        let mut index = Index::empty(baseline.len());
        index.start_bits = u32::MAX;
        index.add(&baseline, 0);
        let (start, window) = windows(&baseline)[7];
        assert!(index.matches(&baseline, 0, window).any(|at| at == start));
    }
}
