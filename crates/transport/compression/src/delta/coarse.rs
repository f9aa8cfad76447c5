//! Support for baselines larger than memory. A coarse index of one anchor in 64 locates the region that matches a
//! block, and only that region is read and fully indexed. The dataplane's helper threads use it instead of one
//! [`Index`] of the whole baseline.
use super::gear::{WINDOW, each_anchor};
use super::{Index, MatchContext};
use crate::{Baseline, BaselineError};

/// Approximate positions of a baseline's content: 8 bytes per 4 KiB (0.2 %). Cached with the baseline.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CoarseIndex {
    /// An anchor's hash and its offset in units of [`STEP`] plus one; 0 marks an empty slot.
    slots: Box<[(u32, u32)]>,
}

impl CoarseIndex {
    /// Builds the index in one sequential pass. Covers only the first 16 TiB.
    ///
    /// # Errors
    /// Fails if the baseline cannot be read.
    pub fn new(baseline: &dyn Baseline) -> Result<Self, BaselineError> {
        let slots = (baseline.length() / STEP).clamp(1, SLOTS_MAX) as usize;
        let mut index = Self { slots: vec![(0, 0); slots].into() };
        let mut buffer = vec![0; READ_BYTES + WINDOW];
        let mut start = 0;
        while start < baseline.length() {
            let length = (baseline.length() - start).min(buffer.len() as u64) as usize;
            let bytes = &mut buffer[..length];
            baseline.read(start, bytes)?;
            coarse_anchors(bytes, |at, hash| index.insert(hash, start + at as u64));
            start += READ_BYTES as u64;
        }
        Ok(index)
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        size_of::<Self>() + size_of_val(&*self.slots)
    }

    /// Estimates the baseline offset of `block` by a vote of its anchors. Falls back to `hint`.
    #[must_use]
    pub fn locate(&self, block: &[u8], hint: u64) -> u64 {
        let mut votes: Vec<u64> = Vec::new();
        coarse_anchors(block, |at, hash| {
            // Round up, or a block could never be located at the start of the baseline.
            let place = self.place(hash).and_then(|place| (place + STEP - 1).checked_sub(at as u64));
            votes.extend(place.map(|place| place / VOTE_BYTES));
        });
        votes.sort_unstable();
        let most = votes.chunk_by(|left, right| left == right).max_by_key(|same| same.len());
        match most {
            Some(same) if same.len() >= VOTES_MIN => same[0] * VOTE_BYTES,
            _ => hint,
        }
    }

    /// Whether any anchor of `bytes` is in the index.
    #[must_use]
    pub fn has_any_of(&self, bytes: &[u8]) -> bool {
        let mut is_known = false;
        coarse_anchors(bytes, |_, hash| is_known |= self.place(hash).is_some());
        is_known
    }

    fn insert(&mut self, hash: u32, place: u64) {
        let at = self.slot_of(hash);
        if let Ok(step) = u32::try_from(place / STEP + 1) {
            self.slots[at] = (hash, step);
        }
    }

    fn place(&self, hash: u32) -> Option<u64> {
        let (known, step) = self.slots[self.slot_of(hash)];
        (known == hash && step > 0).then(|| u64::from(step - 1) * STEP)
    }

    fn slot_of(&self, hash: u32) -> usize {
        ((u64::from(hash.wrapping_mul(0x9e37_79b1)) * self.slots.len() as u64) >> 32) as usize
    }
}

/// The part of a large baseline that is currently in memory for matching.
pub struct Window {
    length: u64,
    bytes: Vec<u8>,
    offset: u64,
    index: Option<Index>,
}

impl Default for Window {
    fn default() -> Self {
        Self::of(WINDOW_BYTES)
    }
}

impl Window {
    /// Creates a window of `length` bytes. It is allocated on first use, and its index takes another eighth.
    #[must_use]
    pub const fn of(length: u64) -> Self {
        Self { length, bytes: Vec::new(), offset: 0, index: None }
    }

    /// Returns the search context for a block of `length` bytes that matches the baseline near offset `place`. Moves
    /// the window only if it does not cover that range, and indexes it unless an index of the `whole` baseline is
    /// given.
    ///
    /// # Errors
    /// Fails if the baseline cannot be read.
    pub fn against<'a>(
        &'a mut self,
        baseline: &'a dyn Baseline,
        whole: Option<&'a Index>,
        place: u64,
        length: u64,
    ) -> Result<MatchContext<'a>, BaselineError> {
        let place = place.min(baseline.length());
        if self.bytes.is_empty() || !self.surrounds(place, length, baseline.length()) {
            self.index = None;
            self.offset = place.saturating_sub(self.length / 4);
            let length = self.length.min(baseline.length() - self.offset) as usize;
            if self.bytes.capacity() < length {
                // A fresh allocation is already zeroed, so it need not be written twice.
                self.bytes = vec![0; length];
            }
            self.bytes.resize(length, 0);
            baseline.read(self.offset, &mut self.bytes)?;
        }
        let (index, index_offset) = match whole {
            Some(whole) => (whole, 0),
            None => (&*self.index.get_or_insert_with(|| Index::new(&self.bytes)), self.offset),
        };
        Ok(MatchContext { baseline, window: &self.bytes, window_offset: self.offset, index, index_offset })
    }

    /// Whether any anchor of `bytes` occurs in the current window.
    #[must_use]
    pub fn has_any_of(&self, whole: Option<&Index>, bytes: &[u8]) -> bool {
        let own = self.index.as_ref().map(|index| (index, 0));
        let index = own.or(whole.map(|whole| (whole, self.offset as usize)));
        index.is_some_and(|(index, before)| index.has_any_of(&self.bytes, before, bytes))
    }

    /// Bytes of memory held.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        self.bytes.capacity() + self.index.as_ref().map_or(0, Index::memory_bytes)
    }

    /// Whether the current window covers `length` bytes at baseline offset `place`, with a margin on both sides.
    #[must_use]
    pub fn surrounds(&self, place: u64, length: u64, baseline_length: u64) -> bool {
        let end = self.offset + self.bytes.len() as u64;
        let margin = self.length / 8;
        let front = self.offset == 0 || place >= self.offset + margin;
        place >= self.offset && front && (end == baseline_length || place + length + margin <= end)
    }
}

/// Calls `found` for the anchors whose 32-byte hash ends in six zero bits.
fn coarse_anchors(bytes: &[u8], mut found: impl FnMut(usize, u32)) {
    each_anchor(bytes, |at, hash| {
        if hash & COARSE_MASK == 0 {
            found(at, hash);
        }
    });
}

/// Default window size. Doubling it finds almost no more matches, and takes longer to read than many files take to
/// send.
pub const WINDOW_BYTES: u64 = 8 * 1024 * 1024;

const STEP: u64 = 4096;
const SLOTS_MAX: u64 = 1 << 31;
const READ_BYTES: usize = 1024 * 1024;
const COARSE_MASK: u32 = 0x3f;

/// Granularity of votes: offsets within one such interval count as equal.
const VOTE_BYTES: u64 = 1024 * 1024;
const VOTES_MIN: usize = 2;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{MemoryBaseline, noise};

    #[test]
    fn blocks_are_located_within_bounded_windows() {
        let bytes = noise(40 << 20, 3);
        let baseline = MemoryBaseline::new(&bytes);
        let coarse = CoarseIndex::new(&baseline).unwrap();
        assert!(coarse.memory_bytes() * 400 < bytes.len());
        let mut window = Window::default();
        for start in [0_usize, 4 << 20, 8 << 20, 30 << 20, 36 << 20] {
            let block = &bytes[start..start + (1 << 20)];
            let place = coarse.locate(block, 0);
            let against = window.against(&baseline, None, place, block.len() as u64).unwrap();
            let end = against.window_offset + against.window.len() as u64;
            assert!(against.window_offset <= start as u64 && end >= (start + block.len()) as u64, "{start}");
            assert_eq!(against.window, &bytes[against.window_offset as usize..end as usize]);
        }
        assert!(window.memory_bytes() < 20 << 20);
        let unrelated = noise(1 << 20, 77);
        assert_eq!(coarse.locate(&unrelated, 12_345), 12_345);
    }
}
