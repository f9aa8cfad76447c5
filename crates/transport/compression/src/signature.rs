//! File signatures, which describe a file in under 1 % of its size so that a node with another version can find the
//! common parts. The receiver computes the signature. The sender looks up its own chunks in it ([`Copies`]) and sends
//! references to the matches ([`crate::Encoder::encode_copies`]). The dataplane does the I/O.
//!
//! A signature has 8 bytes per content-defined chunk: 40 bits of hash above 24 bits of length. Two chunks collide about
//! once in 100,000 files, and the block's checksum detects this during decoding.
use std::collections::HashMap;

use fastcdc::v2020::FastCDC;

/// A chunk of a file.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SignedChunk {
    /// Its offset in the file.
    pub offset: u64,
    /// Its signature entry.
    pub entry: u64,
}

impl SignedChunk {
    /// Its length in bytes.
    #[must_use]
    pub const fn length(self) -> u64 {
        length_of(self.entry)
    }
}

/// Splits a file into content-defined chunks (FastCDC, Xia et al. 2020) and hashes them, incrementally.
#[derive(Debug)]
pub struct Chunker {
    mean: usize,
    seed: u64,
    offset: u64,
    pending: Vec<u8>,
}

impl Chunker {
    /// Creates a chunker for a signed file of `signed_length` bytes, or for a file that is compared with it. The
    /// requester picks a new `seed` for each request, so hash collisions cannot be prepared.
    #[must_use]
    pub fn new(signed_length: u64, seed: u64) -> Self {
        Self { mean: mean(signed_length), seed, offset: 0, pending: Vec::new() }
    }

    /// Mean chunk size for a file of this length.
    #[must_use]
    pub fn mean_bytes(signed_length: u64) -> u64 {
        mean(signed_length) as u64
    }

    /// Consumes the file's next bytes and calls `found` for each complete chunk.
    pub fn push(&mut self, bytes: &[u8], found: impl FnMut(SignedChunk)) {
        self.pending.extend_from_slice(bytes);
        // A boundary is final only if a maximum-length chunk would fit.
        self.cut(self.mean * LONGEST, found);
    }

    /// Calls `found` for the remaining chunks.
    pub fn finish(mut self, found: impl FnMut(SignedChunk)) {
        self.cut(1, found);
    }

    fn cut(&mut self, remaining_min: usize, mut found: impl FnMut(SignedChunk)) {
        let cutter = FastCDC::new(&self.pending, self.mean / SHORTEST, self.mean, self.mean * LONGEST);
        let mut at = 0;
        while self.pending.len() - at >= remaining_min {
            let (_, end) = cutter.cut(at, self.pending.len() - at);
            let bytes = &self.pending[at..end];
            let entry = quick_hash(bytes, self.seed) << LENGTH_BITS | bytes.len() as u64;
            found(SignedChunk { offset: self.offset + at as u64, entry });
            at = end;
        }
        self.pending.drain(..at);
        self.offset += at as u64;
    }
}

/// A range that two files have in common.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Copied {
    /// Offset in the file being sent.
    pub target: u64,
    /// Offset in the signed file.
    pub base: u64,
    /// Length in bytes.
    pub length: u64,
}

/// Matches a file's chunks against another file's signature.
#[derive(Debug, Default)]
pub struct Copies {
    /// The entries in order, each with its offset in the signed file.
    signed: Vec<(u64, u64)>,
    first: HashMap<u64, u32>,
    /// The entry that would continue the latest copy.
    next: usize,
    copied: Vec<Copied>,
}

impl Copies {
    /// Parses a signature. Entries beyond [`SIGNATURE_BYTES_MAX`] are ignored.
    #[must_use]
    pub fn new(signature: &[u8]) -> Self {
        let entries = signature.as_chunks().0.iter().take(SIGNATURE_BYTES_MAX / ENTRY_BYTES);
        let mut at = 0;
        let place = |entry: &[u8; ENTRY_BYTES]| {
            let entry = u64::from_le_bytes(*entry);
            let place = (entry, at);
            at += length_of(entry);
            place
        };
        let signed: Vec<_> = entries.map(place).collect();
        let mut first = HashMap::with_capacity(signed.len());
        for (index, (entry, _)) in signed.iter().enumerate() {
            first.entry(*entry).or_insert(index as u32);
        }
        Self { signed, first, next: usize::MAX, copied: Vec::new() }
    }

    /// Looks up the next chunk of the file being sent.
    pub fn look_up(&mut self, chunk: SignedChunk) {
        // Equal chunks may occur at several offsets. The one after the last match is preferred, because it extends a copy.
        let continues = self.signed.get(self.next).is_some_and(|(entry, _)| *entry == chunk.entry);
        let known = || self.first.get(&chunk.entry).map(|index| *index as usize);
        let found = if continues { Some(self.next) } else { known() };
        let Some(index) = found else {
            self.next = usize::MAX;
            return;
        };
        self.next = index + 1;
        let (target, base, length) = (chunk.offset, self.signed[index].1, chunk.length());
        if let Some(last) = self.copied.last_mut()
            && (last.target + last.length, last.base + last.length) == (target, base)
        {
            // The chunk follows the last copy in both files.
            last.length += length;
        } else if self.copied.len() < COPIES_MAX {
            self.copied.push(Copied { target, base, length });
        }
    }

    /// Returns the matches in target order, and resets the state so that another file can be looked up.
    #[must_use]
    pub fn take_copied(&mut self) -> Vec<Copied> {
        self.next = usize::MAX;
        std::mem::take(&mut self.copied)
    }
}

/// Maximum signature size. Longer files use longer chunks.
pub const SIGNATURE_BYTES_MAX: usize = 64 * 1024 * ENTRY_BYTES;

/// Bytes of a signature's entry.
pub const ENTRY_BYTES: usize = 8;

/// Maximum copies stored per file, at 24 bytes each. This suffices if every second chunk of the longest signature has
/// changed. The limit matters because a hundred files may be in flight, each holding its copies.
const COPIES_MAX: usize = SIGNATURE_BYTES_MAX / ENTRY_BYTES / 2;

const LENGTH_BITS: u32 = 24;

const fn length_of(entry: u64) -> u64 {
    entry & ((1 << LENGTH_BITS) - 1)
}

/// Mean chunk size. The signature is 0.8 % of the file, and less for files above 48 MB.
fn mean(signed_length: u64) -> usize {
    let least = signed_length.div_ceil((SIGNATURE_BYTES_MAX / ENTRY_BYTES) as u64 * 3 / 4);
    // The longest chunk must fit an entry.
    least.next_power_of_two().clamp(MEAN_MIN, MEAN_MAX) as usize
}

const MEAN_MIN: u64 = 1024;
const MEAN_MAX: u64 = 1 << 20;
/// The shortest chunk is the mean divided by this; the longest is the mean times `LONGEST`.
const SHORTEST: usize = 4;
const LONGEST: usize = 8;

/// A hash by folded multiplication, as in wyhash (Wang Yi, 2019), over two words at a time.
#[must_use]
pub fn quick_hash(bytes: &[u8], seed: u64) -> u64 {
    let fold = |left: u64, right: u64| {
        let product = u128::from(left) * u128::from(right);
        product as u64 ^ (product >> 64) as u64
    };
    let (pairs, rest) = bytes.as_chunks::<16>();
    let words = |pair: &[u8; 16]| {
        let both = u128::from_le_bytes(*pair);
        (both as u64, (both >> 64) as u64)
    };
    // Two states shorten the dependency chain of the multiplications.
    let mut states = [seed ^ ODD[0], seed.rotate_left(32) ^ ODD[1]];
    for (at, pair) in pairs.iter().enumerate() {
        let (low, high) = words(pair);
        let state = &mut states[at % 2];
        *state = fold(low ^ ODD[2], high ^ *state);
    }
    let mut last = [0; 16];
    last[..rest.len()].copy_from_slice(rest);
    let (low, high) = words(&last);
    let all = fold(states[0] ^ low, states[1] ^ high ^ ODD[3]);
    fold(all ^ bytes.len() as u64, ODD[1])
}

/// Odd numbers with as many ones as zeros (SplitMix64's outputs).
const ODD: [u64; 4] =
    [0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb, 0xe220_a839_7b1d_cdaf];

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_signature_stays_under_a_hundredth_and_its_bound() {
        for length in [1_u64 << 17, 1 << 20, 50 << 20, 64 << 20, 1 << 34, 1 << 40] {
            let expected = length / mean(length) as u64 * ENTRY_BYTES as u64;
            assert!(expected * 100 < length, "{length}");
            assert!(expected <= SIGNATURE_BYTES_MAX as u64 || length > 1 << 36, "{length}");
        }
        assert!(MEAN_MAX * (LONGEST as u64) < 1 << LENGTH_BITS);
    }

    #[test]
    fn hashes_differ_with_every_byte_and_seed() {
        let bytes: Vec<u8> = (0..100).collect();
        let mut hashes = std::collections::HashSet::new();
        for end in 2..bytes.len() {
            assert!(
                hashes.insert(quick_hash(&bytes[..end], 1)) && hashes.insert(quick_hash(&bytes[..end], 2))
            );
            assert!(hashes.insert(quick_hash(&vec![0; end], 1)), "{end} zeros");
            let mut changed = bytes.clone();
            changed[end] ^= 0x80;
            assert!(hashes.insert(quick_hash(&changed, 1)), "{end}");
        }
    }
}
