//! Anchors for numeric tables, based on the positions of zero bytes. The table pass computes them for a poorly matched
//! target region and for the corresponding baseline range.

/// Calls `found` with positions that may start a number (a non-zero byte after a zero), and a hash of the zero pattern
/// of the next 64 bytes. The hash samples one position in eight. Positions with very few or very many zeros are
/// skipped.
pub(crate) fn each_shape(bytes: &[u8], mut found: impl FnMut(usize, u32)) {
    let mut blocks = bytes.as_chunks::<BLOCK>().0.iter().map(zeros).enumerate();
    let Some((_, mut here)) = blocks.next() else { return };
    let mut before = 0;
    for (block, next) in blocks {
        let mut starts = !here & (here << 1 | before);
        while starts != 0 {
            let start = starts.trailing_zeros();
            starts &= starts - 1;
            let shape = ((u128::from(next) << BLOCK | u128::from(here)) >> start) as u64;
            let hash = shape.wrapping_mul(ODD);
            if hash >> SAMPLE_SHIFT == 0 && ZEROS.contains(&shape.count_ones()) {
                found((block - 1) * BLOCK + start as usize, (hash.wrapping_mul(ODD) >> 32) as u32);
            }
        }
        before = here >> (BLOCK - 1);
        here = next;
    }
}

/// Returns a bit mask of the zero bytes, with the first byte in the lowest bit.
fn zeros(bytes: &[u8; BLOCK]) -> u64 {
    let mut zeros = 0;
    for (at, word) in bytes.as_chunks::<8>().0.iter().enumerate() {
        let word = u64::from_le_bytes(*word);
        // A byte's highest bit ends up clear only if the byte was zero.
        let any = ((word & LOW_BITS) + LOW_BITS) | word | LOW_BITS;
        zeros |= ((!any >> 7).wrapping_mul(GATHER) >> 56) << (at * 8);
    }
    zeros
}

const BLOCK: usize = 64;
const LOW_BITS: u64 = 0x7f7f_7f7f_7f7f_7f7f;

/// Multiplying by this gathers the lowest bits of eight bytes into the highest byte.
const GATHER: u64 = 0x0102_0408_1020_4080;

/// The golden ratio, as in other multiplicative hashes.
const ODD: u64 = 0x9e37_79b9_7f4a_7c15;
const SAMPLE_SHIFT: u32 = 61;
const ZEROS: std::ops::RangeInclusive<u32> = 12..=52;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zeros_are_found_at_every_position() {
        for at in 0..BLOCK {
            for byte in [1, 0x7f, 0x80, 0xff] {
                let mut bytes = [byte; BLOCK];
                bytes[at] = 0;
                assert_eq!(zeros(&bytes), 1 << at);
            }
        }
    }

    #[test]
    fn shapes_survive_changed_values_and_shifts() {
        let table = |add: u32, before: usize| {
            let mut bytes = vec![7; before];
            for number in 0..4000_u32 {
                let number = if number % 7 < 3 { number % 5 } else { 0x11_1111 + (number * 31) % 9999 + add };
                bytes.extend(number.to_le_bytes());
            }
            let mut shapes = Vec::new();
            each_shape(&bytes, |at, hash| shapes.push((at - before, hash)));
            shapes
        };
        let shapes = table(0, 64);
        assert!(shapes.len() > 100);
        let moved = table(0x1234, 64 + 13);
        let same = moved.iter().filter(|shape| shapes.contains(shape)).count();
        assert!(same * 10 > shapes.len() * 9, "{same} of {}", shapes.len());
    }
}
