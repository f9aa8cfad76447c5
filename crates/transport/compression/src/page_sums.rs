//! Keyed 32-bit checksums of the pages of a segment, which show the changed pages of a large file
//! ([`dwcp_abi::wire::CompareReply`]).
//!
//! The sum is the NH hash of UMAC (Black et al. 1999) over 64-bit words, reduced by multiply-shift hashing
//! (Dietzfelbinger et al. 1997). Two different pages have the same sum for about one seed in 2^31, whatever their
//! content. A CRC would not do, because database pages that contain their own CRC all have the same one.
use dwcp_abi::wire::{PAGE_BYTES, SEGMENT_PAGES};

/// Computes page sums for one seed.
#[derive(Debug)]
pub struct PageHasher {
    key: [[u8; PAIR_BYTES]; PAGE_BYTES / PAIR_BYTES],
    /// The NH hash of a page of zeros. It is subtracted, so that such a page has the sum 0.
    zeros: u128,
    multiplier: u128,
}

impl PageHasher {
    /// Expands the seed into a key.
    #[must_use]
    pub fn new(seed: u64) -> Self {
        let mut stream = blake3::Hasher::new().update(&seed.to_le_bytes()).finalize_xof();
        let (mut key, mut multiplier) = ([[0; PAIR_BYTES]; PAGE_BYTES / PAIR_BYTES], [0; 16]);
        stream.fill(key.as_flattened_mut());
        stream.fill(&mut multiplier);
        let hasher = Self { key, zeros: 0, multiplier: u128::from_le_bytes(multiplier) | 1 };
        Self { zeros: hasher.nh(&[0; PAGE_BYTES]), ..hasher }
    }

    /// The sum of each page of a segment. A short segment is padded with zeros.
    #[must_use]
    pub fn sums(&self, segment: &[u8]) -> [u32; SEGMENT_PAGES] {
        let (pages, rest) = segment.as_chunks::<PAGE_BYTES>();
        let mut sums = [0; SEGMENT_PAGES];
        for (sum, page) in sums.iter_mut().zip(pages) {
            *sum = self.sum(page);
        }
        if let Some(sum) = sums.get_mut(pages.len()) {
            let mut last = [0; PAGE_BYTES];
            last[..rest.len()].copy_from_slice(rest);
            *sum = self.sum(&last);
        }
        sums
    }

    fn sum(&self, page: &[u8; PAGE_BYTES]) -> u32 {
        (self.nh(page).wrapping_sub(self.zeros).wrapping_mul(self.multiplier) >> 96) as u32
    }

    fn nh(&self, page: &[u8; PAGE_BYTES]) -> u128 {
        page.as_chunks::<PAIR_BYTES>().0.iter().zip(&self.key).fold(0, |sum: u128, (pair, key)| {
            let (pair, key) = (u128::from_le_bytes(*pair), u128::from_le_bytes(*key));
            let low = (pair as u64).wrapping_add(key as u64);
            let high = ((pair >> 64) as u64).wrapping_add((key >> 64) as u64);
            sum.wrapping_add(u128::from(low) * u128::from(high))
        })
    }
}

const PAIR_BYTES: usize = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::noise;

    #[test]
    fn a_changed_bit_changes_only_the_sum_of_its_page() {
        let (hasher, mut segment) = (PageHasher::new(1), noise(3 * PAGE_BYTES + 5, 1));
        let before = hasher.sums(&segment);
        for at in (0..segment.len()).step_by(61).chain([segment.len() - 1]) {
            segment[at] ^= 1 << (at % 8);
            let after = hasher.sums(&segment);
            let changed: Vec<usize> =
                (0..SEGMENT_PAGES).filter(|&page| before[page] != after[page]).collect();
            assert_eq!(changed, [at / PAGE_BYTES]);
            segment[at] ^= 1 << (at % 8);
        }
    }

    /// The sums are part of the wire format.
    #[test]
    fn sums_are_pinned_and_zero_pages_have_the_sum_zero() {
        let segment = [vec![0; PAGE_BYTES], noise(PAGE_BYTES + 5, 1)].concat();
        assert_eq!(PageHasher::new(1).sums(&segment)[..4], [0, 2_210_882_774, 142_094_491, 0]);
        assert_ne!(PageHasher::new(2).sums(&segment), PageHasher::new(1).sums(&segment));
    }
}
