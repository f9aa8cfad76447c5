//! Anchors: content-defined positions that can be found again after insertions and deletions. The baseline index and
//! the target search must select exactly the same ones.
//!
//! A gear hash (Xia et al., "Ddelta: A deduplication-inspired fast delta compression approach", 2014) rolls over the
//! bytes. A 32-byte window is an anchor if its hash starts with six zero bits.

/// Length of the rolling hash's window.
pub(crate) const WINDOW: usize = 32;

/// Mean distance of anchors in bytes.
pub(crate) const SPACING: usize = 64;

/// A resumable scan for anchors.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Gear {
    hash: u32,
    /// End of the last window examined.
    at: usize,
    /// End of the first complete window.
    warm: usize,
}

impl Gear {
    /// Begins with the window that starts at `from`.
    pub(crate) const fn starting(from: usize) -> Self {
        Self { hash: 0, at: from, warm: from + WINDOW }
    }

    /// The position that the scan has reached.
    pub(crate) const fn position(self) -> usize {
        self.at
    }

    /// Returns the start of the next anchor that ends at or before `end`. If there is none, advances to `end`.
    pub(crate) fn next(&mut self, bytes: &[u8], end: usize) -> Option<usize> {
        let end = end.min(bytes.len());
        let mut hash = self.hash;
        let warm_end = self.warm.min(end);
        if self.at < warm_end {
            // The first window's hash is not complete until its last byte.
            let cold_end = warm_end.min(self.warm - 1);
            for byte in &bytes[self.at..cold_end] {
                hash = roll(hash, *byte);
            }
            self.at = cold_end;
        }
        while let Some(group) = bytes[self.at..end].first_chunk::<GROUP>() {
            let (after, found) = group_has_anchor(hash, group);
            if found {
                break;
            }
            hash = after;
            self.at += GROUP;
        }
        for (at, byte) in bytes.iter().enumerate().take(end).skip(self.at) {
            hash = roll(hash, *byte);
            if hash & SAMPLE_MASK == 0 && at + 1 >= self.warm {
                return self.stop(hash, at + 1);
            }
        }
        self.hash = hash;
        self.at = self.at.max(end);
        None
    }

    fn stop(&mut self, hash: u32, at: usize) -> Option<usize> {
        self.hash = hash;
        self.at = at;
        Some(at - WINDOW)
    }
}

/// Calls `found` with the start and hash of each anchor, in order. Faster than the resumable [`Gear`], because it reads
/// each byte once and branches only once per 64 bytes.
#[inline]
pub(crate) fn each_anchor(bytes: &[u8], mut found: impl FnMut(usize, u32)) {
    let Some((cold, warm)) = bytes.split_at_checked(WINDOW - 1) else { return };
    let mut hash = cold.iter().fold(0, |hash, byte| roll(hash, *byte));
    let (stretches, rest) = warm.as_chunks::<STRETCH>();
    let mut last = [0; STRETCH];
    last[..rest.len()].copy_from_slice(rest);
    for (first, stretch) in (0..).step_by(STRETCH).zip(stretches.iter().chain([&last])) {
        let mut anchors = anchors_in(&mut hash, stretch);
        while anchors != 0 {
            let start = first + anchors.trailing_zeros() as usize;
            anchors &= anchors - 1;
            if let Some(window) = bytes.get(start..).and_then(<[u8]>::first_chunk) {
                found(start, window_hash(window));
            }
        }
    }
}

/// Returns a bit mask of the bytes at which an anchor ends. Everything except the rolling hash is auto-vectorised.
fn anchors_in(hash: &mut u32, bytes: &[u8; STRETCH]) -> u64 {
    if *hash == OF_ZEROS && bytes.iter().fold(0, |any, byte| any | byte) == 0 {
        return 0;
    }
    let mut hashes = [0; STRETCH];
    for (hashes, [first, second]) in hashes.as_chunks_mut().0.iter_mut().zip(bytes.as_chunks().0) {
        let between = roll(*hash, *first);
        // Advance two bytes per step to shorten the dependency chain.
        *hash = (*hash << 2).wrapping_add(roll(GEAR[usize::from(*first)], *second));
        *hashes = [between, *hash];
    }
    let mut are_anchors = [0; STRETCH];
    are_anchors.iter_mut().zip(&hashes).for_each(|(is, hash)| *is = u8::from(hash & SAMPLE_MASK == 0));
    // The multiplication gathers the lowest bits of eight bytes into the highest byte.
    let gathered = |eight: &[u8; 8]| u64::from_le_bytes(*eight).wrapping_mul(0x0102_0408_1020_4080) >> 56;
    are_anchors.as_chunks().0.iter().rev().fold(0, |anchors, eight| anchors << 8 | gathered(eight))
}

/// Rolls over a group and reports whether it contains an anchor. Tracking the minimum hash avoids a branch per byte.
#[inline]
fn group_has_anchor(mut hash: u32, group: &[u8; GROUP]) -> (u32, bool) {
    let mut least = u32::MAX;
    for byte in group {
        hash = roll(hash, *byte);
        least = least.min(hash);
    }
    (hash, least & SAMPLE_MASK == 0)
}

#[inline]
fn roll(hash: u32, byte: u8) -> u32 {
    (hash << 1).wrapping_add(GEAR[byte as usize])
}

/// A hash of all 32 bytes of a window, for the index's slots.
#[inline]
pub(crate) fn window_hash(window: &[u8; WINDOW]) -> u32 {
    let word = |at: usize| {
        let mut bytes = [0; 8];
        bytes.copy_from_slice(&window[at..at + 8]);
        u64::from_le_bytes(bytes)
    };
    let mixed = (word(0) ^ word(8).rotate_left(17)).wrapping_mul(ODD)
        ^ (word(16).rotate_left(31) ^ word(24)).wrapping_mul(ODD.rotate_left(32) | 1);
    ((mixed ^ (mixed >> 29)).wrapping_mul(ODD) >> 32) as u32
}

const GROUP: usize = 16;
const STRETCH: usize = 64;
/// The hash's fixed point in a run of zeros, which are common in disk images. It must not be an anchor.
const OF_ZEROS: u32 = GEAR[0].wrapping_neg();
const _: () = assert!(OF_ZEROS & SAMPLE_MASK != 0);
const SAMPLE_MASK: u32 = 0xfc00_0000;
const ODD: u64 = 0x9e37_79b9_7f4a_7c15;

/// A random word for each byte: SplitMix64 (Steele et al., "Fast splittable pseudorandom number generators", 2014).
static GEAR: [u32; 256] = {
    let mut table = [0; 256];
    let mut state = 0_u64;
    let mut at = 0;
    while at < table.len() {
        state = state.wrapping_add(ODD);
        let mut word = (state ^ (state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        word = (word ^ (word >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        table[at] = ((word ^ (word >> 31)) >> 32) as u32;
        at += 1;
    }
    table
};

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise;

    fn anchors(bytes: &[u8], from: usize, step: usize) -> Vec<usize> {
        let mut gear = Gear::starting(from);
        let mut found = Vec::new();
        let mut end = from;
        while end < bytes.len() {
            end = (end + step).min(bytes.len());
            found.extend(std::iter::from_fn(|| gear.next(bytes, end)));
        }
        found
    }

    #[test]
    fn anchors_depend_on_their_window_alone() {
        let bytes = noise(20_000, 5);
        let all = anchors(&bytes, 0, 20_000);
        assert!((200..450).contains(&all.len()), "{}", all.len());
        let mut at_once = Vec::new();
        each_anchor(&bytes, |start, _| at_once.push(start));
        assert_eq!(at_once, all);
        for (from, step) in [(0, 1), (0, 7), (0, 33), (0, 4096)] {
            assert_eq!(anchors(&bytes, from, step), all, "from {from} in steps of {step}");
        }
        for from in [1, 31, 32, 777, 10_000] {
            let later: Vec<_> = all.iter().copied().filter(|anchor| *anchor >= from).collect();
            assert_eq!(anchors(&bytes, from, 20_000), later, "from {from}");
        }
    }

    #[test]
    fn short_strings_have_no_anchors() {
        for length in 0..WINDOW {
            assert_eq!(anchors(&vec![0; length], 0, 64), [0; 0]);
        }
    }
}
