//! Generates corrupted inputs for tests of the parsers that read the state directory.

/// Passes every proper prefix of `sample` to `take`, then copies with changed, inserted or duplicated bytes.
pub(crate) fn each_damaged(sample: &[u8], mut take: impl FnMut(&[u8])) {
    (0..sample.len()).for_each(|end| take(&sample[..end]));
    let mut state = 1_u64;
    let mut below = |end: usize| {
        // Knuth's linear congruential generator for 64 bits (MMIX).
        state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
        (state >> 33) as usize % end
    };
    for _ in 0..ROUNDS {
        let mut bytes = sample.to_vec();
        for _ in 0..=below(3) {
            let at = below(bytes.len());
            match below(4) {
                0 => bytes[at] = [0, 1, 0x7f, 0x80, 0xff][below(5)],
                1 => bytes[at] ^= 1 << below(8),
                2 => bytes.insert(at, 0xff),
                _ => bytes.extend_from_within(at..),
            }
        }
        take(&bytes);
    }
}

const ROUNDS: u32 = 2000;
