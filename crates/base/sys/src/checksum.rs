//! CRC-32C for large inputs. SIMD carry-less multiplication folds one part of each block while the CPU's CRC32
//! instruction processes three other parts on different execution units. With 256-bit vectors this is about twice as
//! fast as either method alone. Other CPUs use [`dwcp_abi::wire::checksum`].
//!
//! The folding follows Gopal et al., "Fast CRC Computation for Generic Polynomials Using PCLMULQDQ Instruction" (Intel,
//! 2009). Running both units in parallel follows Peter Cawley's `fast-crc32`.
use dwcp_abi::wire::checksum;

/// CRC-32C (Castagnoli).
#[must_use]
pub fn crc32c(bytes: &[u8]) -> u32 {
    // In debug builds every intrinsic is a function call, so the library version, which is always optimised, is faster.
    #[cfg(target_arch = "x86_64")]
    if !cfg!(debug_assertions) && bytes.len() >= vectors::BLOCK_BYTES && vectors::are_supported() {
        return vectors::crc32c(bytes);
    }
    checksum(bytes)
}

#[cfg(target_arch = "x86_64")]
#[expect(unsafe_code, reason = "instructions that not every CPU has, and loads of vectors")]
mod vectors {
    use std::arch::x86_64::{
        __m256i, _mm_clmulepi64_si128, _mm_crc32_u64, _mm_cvtsi64_si128, _mm_cvtsi128_si64,
        _mm256_clmulepi64_epi128, _mm256_loadu_si256, _mm256_set_epi64x, _mm256_storeu_si256,
        _mm256_xor_si256,
    };

    use dwcp_abi::wire::{checksum, combine_checksums};

    /// Rounds per block. Each round folds 128 bytes and feeds 32 bytes to each of the three CRC32 streams.
    const ROUNDS: usize = 256;
    const FOLDED_BYTES: usize = ROUNDS * 128;
    const STREAM_BYTES: usize = ROUNDS * 32;
    pub(super) const BLOCK_BYTES: usize = FOLDED_BYTES + 3 * STREAM_BYTES;

    /// Whether to use this implementation. With AVX-512 the library's checksum is preferred, because it uses 512-bit
    /// vectors.
    pub(super) fn are_supported() -> bool {
        is_x86_feature_detected!("vpclmulqdq")
            && is_x86_feature_detected!("avx2")
            && is_x86_feature_detected!("pclmulqdq")
            && is_x86_feature_detected!("sse4.2")
            && !is_x86_feature_detected!("avx512vl")
    }

    pub(super) fn crc32c(bytes: &[u8]) -> u32 {
        let (blocks, rest) = bytes.as_chunks::<BLOCK_BYTES>();
        let mut state = u32::MAX;
        for block in blocks {
            // SAFETY: the only caller has checked `are_supported`.
            state = unsafe { add_block(state, block) };
        }
        combine_checksums(!state, checksum(rest), rest.len() as u64)
    }

    /// Advances the CRC state over one block.
    #[target_feature(enable = "avx2,vpclmulqdq,pclmulqdq,sse4.2")]
    fn add_block(state: u32, block: &[u8; BLOCK_BYTES]) -> u32 {
        let (folded, streams) = block.split_at(FOLDED_BYTES);
        let (first, rest) = streams.split_at(STREAM_BYTES);
        let (second, third) = rest.split_at(STREAM_BYTES);
        let [first, second, third] = [first, second, third].map(|stream| stream.as_chunks::<32>().0);
        let groups = folded.as_chunks::<128>().0.iter().zip(first.iter().zip(second).zip(third));
        let mut lanes = [_mm256_set_epi64x(0, 0, 0, 0); 4];
        let mut sums = [0; 3];
        for (group, ((first, second), third)) in groups {
            for (lane, data) in lanes.iter_mut().zip(group.as_chunks::<32>().0) {
                *lane = fold(*lane, load(data));
            }
            for word in 0..4 {
                sums[0] = _mm_crc32_u64(sums[0], word_of(first, word));
                sums[1] = _mm_crc32_u64(sums[1], word_of(second, word));
                sums[2] = _mm_crc32_u64(sums[2], word_of(third, word));
            }
        }
        let mut sum = 0;
        for lane in lanes {
            // The folded lanes form a message with the same remainder as the original.
            for word in words_of(lane) {
                sum = _mm_crc32_u64(sum, word);
            }
        }
        sum ^= shifted(u64::from(state), FOLDED);
        for next in sums {
            sum = shifted(sum, STREAM) ^ next;
        }
        sum as u32
    }

    #[inline]
    fn word_of(group: &[u8; 32], index: usize) -> u64 {
        u64::from_le_bytes(group.as_chunks().0[index])
    }

    /// Folds `lane` forward by the 128 bytes of one round and adds `data`.
    #[inline]
    #[target_feature(enable = "avx2,vpclmulqdq")]
    fn fold(lane: __m256i, data: __m256i) -> __m256i {
        let powers = _mm256_set_epi64x(HIGH, LOW, HIGH, LOW);
        let low = _mm256_clmulepi64_epi128::<0x00>(lane, powers);
        let high = _mm256_clmulepi64_epi128::<0x11>(lane, powers);
        _mm256_xor_si256(_mm256_xor_si256(low, high), data)
    }

    #[inline]
    #[target_feature(enable = "avx2")]
    fn load(data: &[u8; 32]) -> __m256i {
        // SAFETY: `data` has the 32 bytes that are read, and the load may be unaligned.
        unsafe { _mm256_loadu_si256(data.as_ptr().cast()) }
    }

    #[target_feature(enable = "avx2")]
    fn words_of(lane: __m256i) -> [u64; 4] {
        let mut words = [0; 4];
        // SAFETY: `words` has the 32 bytes that are written, and the store may be unaligned.
        unsafe { _mm256_storeu_si256(words.as_mut_ptr().cast(), lane) };
        words
    }

    /// Shifts a remainder over the number of zero bytes that `power` represents.
    #[target_feature(enable = "pclmulqdq,sse4.2")]
    fn shifted(sum: u64, power: i64) -> u64 {
        let product = _mm_clmulepi64_si128::<0>(_mm_cvtsi64_si128(sum as i64), _mm_cvtsi64_si128(power));
        _mm_crc32_u64(0, _mm_cvtsi128_si64(product) as u64)
    }

    /// x^(8 * bytes + 7) modulo the polynomial, in bit-reflected form.
    const fn power(bytes: u64) -> i64 {
        combine_checksums(1 << 24, 0, bytes) as i64
    }

    // A bit-reflected product lacks one factor of x, and a 32-bit constant in a 64-bit word carries a factor of x^32.
    // Folding by 1024 bits therefore needs x^991 for the high half. The low half is followed by 64 more bits, so it
    // needs x^1055.
    const LOW: i64 = power(131);
    const HIGH: i64 = power(123);
    // The CRC32 instruction contributes a factor of x^32.
    const STREAM: i64 = power(STREAM_BYTES as u64 - 5);
    const FOLDED: i64 = power(FOLDED_BYTES as u64 - 5);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(target_arch = "x86_64")]
    fn equals_the_plain_checksum_for_any_length() {
        if !vectors::are_supported() {
            return println!("skipped: this CPU lacks the vector instructions");
        }
        let mut state = 1u32;
        let mut next = || {
            state = state.wrapping_mul(1_664_525).wrapping_add(1_013_904_223);
            (state >> 24) as u8
        };
        let bytes: Vec<u8> = (0..600_000).map(|_| next()).collect();
        for length in [0, 1, 57_343, 57_344, 57_345, 114_688, 114_700, 524_288, 600_000] {
            for start in [0, 3] {
                let part = &bytes[start.min(length)..length];
                assert_eq!(vectors::crc32c(part), checksum(part), "{length} bytes from {start}");
            }
        }
    }
}
