//! Where a baseline's anchors are. Built once per baseline by whoever sends and kept with it; asked by the delta search.
use super::gear::{Gear, SPACING, WINDOW, each_anchor, window_hash};
use crate::{Baseline, BaselineError};

/// Anchors of a baseline, or of a window of one: two places per bucket, an eighth of the bytes that it covers.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Index {
    /// One more than the start of an anchor; 0 is empty. In the bits that no start needs stands a part of its hash.
    buckets: Box<[[u32; 2]]>,
    /// The bits that starts need.
    start_bits: u32,
    covered: usize,
}

impl Index {
    /// Indexes `baseline`, of which all but the first 4 GiB − 64 KiB are left out.
    #[must_use]
    pub fn new(baseline: &[u8]) -> Self {
        let covered = baseline.len().min(COVERED_MAX);
        let mut index = Self::empty(covered);
        index.add(&baseline[..covered], 0);
        index
    }

    /// The same of one that is not in memory. Reads it once, from its beginning.
    ///
    /// # Errors
    /// The baseline cannot be read.
    pub fn read(baseline: &dyn Baseline) -> Result<Self, BaselineError> {
        let covered = baseline.length().min(COVERED_MAX as u64) as usize;
        let mut index = Self::empty(covered);
        let mut buffer = vec![0; READ_BYTES + WINDOW];
        for start in (0..covered).step_by(READ_BYTES) {
            // An anchor on the border is whole in one of the two.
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

    /// Takes in the anchors of a part that begins at `start`.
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

    /// Bytes of the baseline that it was made for.
    #[must_use]
    pub const fn covered_bytes(&self) -> usize {
        self.covered
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.buckets)
    }

    /// Whether any anchor of `bytes` stands in `baseline`, a part that begins `before` bytes behind what it was made from.
    #[must_use]
    pub fn has_any_of(&self, baseline: &[u8], before: usize, bytes: &[u8]) -> bool {
        let mut gear = Gear::starting(0);
        let mut windows = std::iter::from_fn(|| gear.next(bytes, bytes.len()))
            .filter_map(|at| bytes[at..].first_chunk::<WINDOW>());
        windows.any(|window| self.matches(baseline, before, window).next().is_some())
    }

    /// Places in `baseline` whose window equals the one given. It begins `before` bytes behind what was indexed.
    #[inline]
    pub(crate) fn matches<'a>(
        &'a self,
        baseline: &'a [u8],
        before: usize,
        window: &'a [u8; WINDOW],
    ) -> impl Iterator<Item = usize> + 'a {
        let starts = self.starts(window_hash(window)).filter_map(move |start| start.checked_sub(before));
        starts.filter(move |start| baseline.get(*start..*start + WINDOW).is_some_and(|there| there == window))
    }

    /// Anchors that may have this hash. Most others in its bucket are told by the part of theirs that is known: a look
    /// at the baseline for each would wait for memory, and take longer than all the rest.
    #[inline]
    fn starts(&self, hash: u32) -> impl Iterator<Item = usize> + use<> {
        let (tag, start_bits) = (self.tag_of(hash), self.start_bits);
        let own = self.buckets[self.bucket_of(hash)].into_iter().map(move |entry| entry ^ tag);
        own.filter(move |start| *start <= start_bits).filter_map(|start| (start as usize).checked_sub(1))
    }

    /// Keeps the first and the latest of what falls into one bucket. Memory is slow here, and waits for many at once.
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

    /// The lowest bits of a hash, which decide least on its bucket, above those that starts need.
    #[inline]
    const fn tag_of(&self, hash: u32) -> u32 {
        hash.wrapping_mul(self.start_bits.wrapping_add(1))
    }
}

/// Anchors that are found before any is put down.
const BATCH: usize = 64;

const READ_BYTES: usize = 1024 * 1024;

/// Places must fit 32 bits.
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
    fn anchors_are_found_and_little_is_looked_at_for_others() {
        let (baseline, other) = (noise(1 << 20, 1), noise(1 << 20, 2));
        let index = Index::new(&baseline);
        let own = windows(&baseline);
        let is_found = |(start, window): &&(usize, &[u8; WINDOW])| {
            index.matches(&baseline, 0, window).any(|found| found == *start)
        };
        assert!(own.iter().filter(is_found).count() * 10 > own.len() * 8, "buckets have room for most");
        let others = windows(&other).into_iter().map(|(_, window)| index.starts(window_hash(window)).count());
        assert!(others.sum::<usize>() * 100 < own.len());
    }

    #[test]
    fn an_index_without_room_for_hashes_still_finds() {
        let baseline = noise(100_000, 1);
        let mut index = Index::empty(baseline.len());
        index.start_bits = u32::MAX;
        index.add(&baseline, 0);
        let (start, window) = windows(&baseline)[7];
        assert!(index.matches(&baseline, 0, window).any(|at| at == start));
    }
}
