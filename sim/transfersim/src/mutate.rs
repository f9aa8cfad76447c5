//! Generates malformed input for decoder tests.
use crate::Rng;

/// Returns `sample` with one to four random mutations.
#[must_use]
pub fn mutate(rng: &mut Rng, sample: &[u8]) -> Vec<u8> {
    let mut bytes = sample.to_vec();
    for _ in 0..rng.between(1, 4) {
        let at = rng.below(bytes.len() as u64 + 1) as usize;
        match rng.below(7) {
            0 => bytes.truncate(at),
            1 => bytes.insert(at, rng.next_u64() as u8),
            2 if at < bytes.len() => bytes[at] ^= 1 << rng.below(8),
            3 if at < bytes.len() => bytes[at] = rng.pick(&[0, 1, 0x7f, 0x80, 0xff]),
            4 if at + 4 <= bytes.len() => {
                let value = rng.pick(&[0u32, 1, 0xffff, 0x7fff_ffff, u32::MAX]);
                bytes[at..at + 4].copy_from_slice(&value.to_le_bytes());
            }
            5 if !bytes.is_empty() => {
                let from = rng.below(bytes.len() as u64) as usize;
                let part = bytes[from..].to_vec();
                bytes.splice(at..at, part);
            }
            _ => rng.fill(&mut bytes[at..]),
        }
        bytes.truncate(64 << 10);
    }
    bytes
}
