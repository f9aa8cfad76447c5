//! Signatures of large files in blocks of a fixed size, as in rsync. Signing needs no search for chunk boundaries, which
//! makes it much cheaper than with a [`Chunker`]. That suits the source of an order, which signs every file and searches
//! few of them. The caller does the I/O.
//!
//! A signature has a 64-bit hash for each whole block, and then one byte that tells it from a signature of chunks. The
//! hash is a polynomial (Karp and Rabin, 1987) over words of eight bytes, so the search rolls eight hashes, one for each
//! alignment. Collisions can be prepared, so the caller must verify what it builds from the copies.
use std::collections::HashMap;

use dwcp_compression::{Chunker, Copied, SIGNATURE_BYTES_MAX};

/// Computes a signature incrementally.
pub struct BlockSigner {
    block_bytes: usize,
    /// The start of a block that continues in the next bytes.
    pending: Vec<u8>,
    signature: Vec<u8>,
}

impl BlockSigner {
    /// Starts the signature of a file of this length.
    pub(super) fn new(length: u64) -> Self {
        Self { block_bytes: Chunker::mean_bytes(length) as usize, pending: Vec::new(), signature: Vec::new() }
    }

    /// Consumes the file's next bytes. Blocks that would exceed [`SIGNATURE_BYTES_MAX`] are not signed.
    pub(super) fn push(&mut self, mut bytes: &[u8]) {
        while self.signature.len() + WORD_BYTES < SIGNATURE_BYTES_MAX {
            let Some(mut block) = bytes.split_off(..self.block_bytes - self.pending.len()) else {
                return self.pending.extend_from_slice(bytes);
            };
            if !self.pending.is_empty() {
                self.pending.extend_from_slice(block);
                block = &self.pending;
            }
            self.signature.extend_from_slice(&hash(block).to_le_bytes());
            self.pending.clear();
        }
    }

    /// Appends the signature of the following bytes. This one must end at the boundary of a block.
    pub(super) fn join(mut self, next: &Self) -> Self {
        self.signature.extend_from_slice(&next.signature);
        self.signature.truncate(SIGNATURE_BYTES_MAX - WORD_BYTES);
        self
    }

    /// Returns the signature.
    pub(super) fn finish(mut self) -> Vec<u8> {
        self.signature.push(TAG);
        self.signature
    }
}

/// Finds the blocks of a signed file at any offset of another file, incrementally.
#[derive(Default)]
pub(super) struct BlockSearch {
    block_bytes: usize,
    hashes: Vec<u64>,
    /// The first block with each hash.
    first: HashMap<u64, usize>,
    /// A bitmap of the hashes, which rejects most offsets cheaply. Its length is a power of two.
    filter: Vec<u64>,
    /// The block that would continue the latest copy.
    next: usize,
    /// The bytes that may still become part of a copy, and their offset in the file.
    pending: Vec<u8>,
    offset: u64,
    /// Where the search continues in `pending`.
    position: usize,
    /// The number of blocks since the latest copy.
    misses: usize,
}

impl BlockSearch {
    /// Returns `None` unless the signature comes from a [`BlockSigner`].
    pub(super) fn new(signature: &[u8], signed_length: u64) -> Option<Self> {
        let (entries, [TAG]) = signature.as_chunks() else { return None };
        let hashes: Vec<u64> = entries.iter().map(|entry| u64::from_le_bytes(*entry)).collect();
        let mut filter = vec![0; hashes.len().next_power_of_two()];
        for &hash in &hashes {
            let (word, bit) = filter_position(&filter, hash);
            filter[word] |= bit;
        }
        let first = hashes.iter().enumerate().rev().map(|(block, &hash)| (hash, block)).collect();
        let block_bytes = Chunker::mean_bytes(signed_length) as usize;
        Some(Self { block_bytes, hashes, first, filter, ..Self::default() })
    }

    /// A copy is reported at the latest when this many bytes from its start have been pushed.
    pub(super) const fn lookahead_bytes(&self) -> u64 {
        ((ROLL_INTERVAL + 3) * self.block_bytes) as u64
    }

    /// Consumes the file's next bytes, and returns the new copies in order.
    pub(super) fn push(&mut self, bytes: &[u8]) -> Vec<Copied> {
        self.pending.extend_from_slice(bytes);
        let mut copies: Vec<Copied> = Vec::new();
        let mut done = 0;
        while let Some(block) = self.advance() {
            append(&mut copies, self.extend_backwards(block, done));
            self.position += self.block_bytes;
            self.next = block + 1;
            self.misses = 0;
            done = self.position;
        }
        let dropped = done.max(self.position.saturating_sub(ROLL_INTERVAL * self.block_bytes));
        self.pending.drain(..dropped);
        self.position -= dropped;
        self.offset += dropped as u64;
        copies
    }

    /// Moves to the next signed block and returns its number, or `None` if more bytes are needed.
    fn advance(&mut self) -> Option<usize> {
        let length = self.block_bytes;
        loop {
            let rest = &self.pending[self.position..];
            // Data that has not moved since the latest copy costs no more than signing it.
            if let Some(block) = self.look_up(hash(rest.get(..length)?)) {
                return Some(block);
            }
            let two_blocks = rest.get(..2 * length)?;
            // Rolling is expensive. In a long stretch of new data, an occasional roll still finds every long copy.
            let is_roll_due = self.misses < ROLL_INTERVAL || self.misses.is_multiple_of(ROLL_INTERVAL);
            // If the following block matches, this one was overwritten in place.
            if is_roll_due
                && self.look_up(hash(&two_blocks[length..])).is_none()
                && let Some((skipped, block)) = self.roll(two_blocks)
            {
                self.position += skipped;
                return Some(block);
            }
            self.position += length;
            self.misses += 1;
        }
    }

    /// The copy of the block at the current position, with the preceding ones after `start` that the search has skipped.
    fn extend_backwards(&self, block: usize, start: usize) -> Copied {
        let skipped = self.pending[start..self.position].rchunks_exact(self.block_bytes).take(ROLL_INTERVAL);
        let matching = skipped
            .zip(self.hashes[..block].iter().rev())
            .take_while(|(bytes, signed)| hash(bytes) == **signed)
            .count();
        Copied {
            target: self.offset + (self.position - matching * self.block_bytes) as u64,
            base: ((block - matching) * self.block_bytes) as u64,
            length: ((matching + 1) * self.block_bytes) as u64,
        }
    }

    /// Returns the offset and number of the first signed block in `bytes`.
    fn roll(&self, bytes: &[u8]) -> Option<(usize, usize)> {
        let mut hashes = [0; WORD_BYTES];
        for (at, slot) in hashes.iter_mut().enumerate() {
            *slot = hash(bytes.get(at..at + self.block_bytes)?);
            if let Some(block) = self.look_up(*slot) {
                return Some((at, block));
            }
        }
        let leaving_factor = FACTOR.wrapping_pow((self.block_bytes / WORD_BYTES) as u32);
        let words = bytes.windows(WORD_BYTES).zip(bytes[self.block_bytes..].windows(WORD_BYTES));
        for (at, (leaving, entering)) in (WORD_BYTES..).zip(words) {
            let slot = &mut hashes[at % WORD_BYTES];
            *slot =
                step(*slot, FACTOR, term(entering)).wrapping_sub(term(leaving).wrapping_mul(leaving_factor));
            let (word, bit) = filter_position(&self.filter, *slot);
            if self.filter[word] & bit != 0
                && let Some(block) = self.look_up(*slot)
            {
                return Some((at, block));
            }
        }
        None
    }

    /// Among equal blocks, it prefers the one that continues the latest copy.
    fn look_up(&self, hash: u64) -> Option<usize> {
        if self.hashes.get(self.next) == Some(&hash) {
            Some(self.next)
        } else {
            self.first.get(&hash).copied()
        }
    }
}

/// Appends a copy, or joins it with the last one if it continues that.
pub(super) fn append(copies: &mut Vec<Copied>, copy: Copied) {
    match copies.last_mut() {
        Some(last) if (last.target + last.length, last.base + last.length) == (copy.target, copy.base) => {
            last.length += copy.length;
        }
        Some(_) | None => copies.push(copy),
    }
}

/// The polynomial of a block. Horner's rule takes four words at a time, so that their multiplications overlap.
fn hash(block: &[u8]) -> u64 {
    block.as_chunks::<{ 4 * WORD_BYTES }>().0.iter().fold(0, |hash, group| {
        let of_group = group.chunks_exact(WORD_BYTES).fold(0, |sum, word| step(sum, FACTOR, term(word)));
        step(hash, const { FACTOR.wrapping_pow(4) }, of_group)
    })
}

const fn step(hash: u64, factor: u64, term: u64) -> u64 {
    hash.wrapping_mul(factor).wrapping_add(term)
}

/// A multiplication carries only upwards. Without the shift, changes in the top bytes of two words would often cancel.
fn term(word: &[u8]) -> u64 {
    let value = u64::from_le_bytes(word.try_into().expect("a word has eight bytes"));
    value ^ (value >> 29)
}

/// The index of a hash's word in the filter, and its bit. The high bits of a hash are the best mixed.
const fn filter_position(filter: &[u64], hash: u64) -> (usize, u64) {
    ((hash >> 40) as usize & (filter.len() - 1), 1 << (hash >> 58))
}

/// After this many blocks without a match, the search rolls over only one in this many.
const ROLL_INTERVAL: usize = 8;
const WORD_BYTES: usize = 8;
/// It is 5 modulo 8, so its powers have the longest period. Stored signatures depend on it.
const FACTOR: u64 = 0x9e37_79b9_7f4a_7c15;
const TAG: u8 = 1;
