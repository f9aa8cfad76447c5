//! The rsync algorithm for small files (Tridgell, "Efficient Algorithms for Sorting and Synchronization", 1999, chapter
//! 3). The receiver sends a checksum for each block of its version. The sender searches for them at every byte offset
//! of its own, and sends the unmatched bytes. The dataplane does the I/O.
//!
//! The checksum is the low 40 bits of a polynomial rolling hash (Karp and Rabin, "Efficient randomized pattern-matching
//! algorithms", 1987), which advances by one multiplication per byte. The factor is random for each reply and the
//! modulus is prime, so collisions cannot be prepared. A chance collision, about once in a few million files, is
//! detected by the file's content ID.
use std::cell::{Cell, LazyCell};
use std::rc::Rc;

use dwcp_abi::codec::{CodecError, Encoded as _, Reader, Writer};
use dwcp_abi::wire::{
    BLOCK_SUM_BYTES, PATCH_HEAD_BYTES, PATCH_STEP_BYTES, PATCHED_BYTES_MAX, PatchHead, PatchStep,
};

use crate::baseline::content_id;

/// Computes a file's block checksums for `dwcp_abi::wire::OldVersionSignature`, with the reply's `factor`. The last
/// checksum covers a full-length block, because one over a few bytes would reveal them.
#[must_use]
pub fn block_sums(file: &[u8], factor: u64) -> Vec<u8> {
    let bytes = block_bytes(file.len());
    let tables = Tables::of(factor);
    let whole = file.chunks_exact(bytes);
    let last = (!whole.remainder().is_empty()).then(|| &file[file.len().saturating_sub(bytes)..]);
    let mut sums = Vec::with_capacity(block_sums_bytes(file.len()));
    for hash in whole.chain(last).map(|block| tables.hash(block)) {
        sums.extend_from_slice(&sum(hash).to_le_bytes()[..BLOCK_SUM_BYTES]);
    }
    sums
}

/// Total size of the checksums for a file of `length` bytes.
#[must_use]
pub fn block_sums_bytes(length: usize) -> usize {
    length.div_ceil(block_bytes(length)) * BLOCK_SUM_BYTES
}

/// Builds a patch that produces `file` from an old version with this `length` and these checksums. Returns `None` if it
/// saves less than a quarter, or if the length and checksums are not valid for a small file.
#[must_use]
pub fn make_patch(file: &[u8], factor: u64, length: u32, sums: &[u8]) -> Option<Vec<u8>> {
    let steps = Blocks::new(length as usize, sums)?.find_in(file, &Tables::of(factor));
    let literals = steps.iter().map(|(literal, _)| literal.len()).sum::<usize>();
    let steps_end = PATCH_HEAD_BYTES + steps.len() * PATCH_STEP_BYTES;
    if (steps_end + literals) * 4 > file.len() * 3 {
        return None;
    }
    let mut patch = vec![0; steps_end];
    let mut writer = Writer::new(&mut patch);
    let head = PatchHead { content: content_id(file), length: file.len() as u32, steps: steps.len() as u32 };
    head.write(&mut writer).ok()?;
    for (_, step) in &steps {
        step.write(&mut writer).ok()?;
    }
    steps.iter().for_each(|(literal, _)| patch.extend_from_slice(literal));
    Some(patch)
}

/// Applies a patch to a file's old version. Returns `None` if the patch was made for different content. A file that is
/// already patched is returned unchanged.
///
/// # Errors
/// Fails if the patch is malformed.
pub fn apply_patch(patch: &[u8], old: &[u8]) -> Result<Option<Vec<u8>>, CodecError> {
    let mut reader = Reader::new(patch);
    let head = PatchHead::read(&mut reader)?;
    let patched = build(head, reader, old)?.filter(|patched| content_id(patched) == head.content);
    Ok(patched.or_else(|| (content_id(old) == head.content).then(|| old.to_vec())))
}

fn build(head: PatchHead, mut rest: Reader<'_>, old: &[u8]) -> Result<Option<Vec<u8>>, CodecError> {
    let length = head.length as usize;
    check_length(length, PATCHED_BYTES_MAX)?;
    let mut steps = Reader::new(rest.bytes((head.steps as usize).saturating_mul(PATCH_STEP_BYTES))?);
    let mut patched = Vec::with_capacity(length);
    while steps.remaining() > 0 {
        let PatchStep { literal, start, copied } = PatchStep::read(&mut steps)?;
        let (start, copied) = (start as usize, copied as usize);
        patched.extend_from_slice(rest.bytes(literal as usize)?);
        check_length(patched.len() + copied, length)?;
        let Some(copied) = old.get(start..start + copied) else { return Ok(None) };
        patched.extend_from_slice(copied);
    }
    rest.finish()?;
    Ok(Some(patched))
}

fn check_length(length: usize, max: usize) -> Result<(), CodecError> {
    if length <= max {
        return Ok(());
    }
    let (value, max) = (length as u64, max as u64);
    Err(CodecError::TooLarge { field: "bytes of a patched file", value, max })
}

/// The blocks of the receiver's file.
struct Blocks {
    /// Length of that file.
    length: usize,
    /// Block size. If it does not divide the file's length, the last block overlaps the previous one.
    bytes: usize,
    sums: Vec<u64>,
    /// Sorted checksums with their block numbers, excluding an overlapping last block.
    sorted: Vec<(u64, u32)>,
    /// A bitmap of the checksums' top 12 bits. It rejects most offsets cheaply.
    seen: [u64; 64],
}

/// Literal bytes and the copy that follows them.
type Step<'a> = (&'a [u8], PatchStep);

impl Blocks {
    fn new(length: usize, sums: &[u8]) -> Option<Self> {
        if length == 0 || length > PATCHED_BYTES_MAX || sums.len() != block_sums_bytes(length) {
            return None;
        }
        let whole = |sum: &[u8; BLOCK_SUM_BYTES]| {
            let mut bytes = [0; 8];
            bytes[..BLOCK_SUM_BYTES].copy_from_slice(sum);
            u64::from_le_bytes(bytes)
        };
        let sums: Vec<u64> = sums.as_chunks().0.iter().map(whole).collect();
        let bytes = block_bytes(length);
        let mut sorted: Vec<(u64, u32)> = sums.iter().copied().zip(0..).take(length / bytes).collect();
        sorted.sort_unstable();
        let mut seen = [0; 64];
        for (sum, _) in &sorted {
            let (word, bit) = bitmap_position(*sum);
            seen[word] |= 1 << bit;
        }
        Some(Self { length, bytes, sums, sorted, seen })
    }

    /// Finds a block with this checksum, preferring `next`.
    fn find(&self, sum: u64, next: usize) -> Option<usize> {
        let (word, bit) = bitmap_position(sum);
        if self.seen[word] >> bit & 1 == 0 {
            return None;
        }
        if next < self.sorted.len() && self.sums[next] == sum {
            return Some(next);
        }
        let found = self.sorted.binary_search_by_key(&sum, |(sum, _)| *sum).ok()?;
        Some(self.sorted[found].1 as usize)
    }

    /// Computes the steps that produce `file`.
    fn find_in<'a>(&self, file: &'a [u8], tables: &Tables) -> Vec<Step<'a>> {
        let (mut steps, polynomial) = (Vec::new(), Polynomial::new(tables.factor));
        let leaving = LazyCell::new(|| polynomial.leaving(self.bytes));
        let (mut done, mut at, mut next) = (0, 0, 0);
        let mut window = file.get(..self.bytes).map(|block| tables.hash(block));
        while let Some(current) = window {
            if let Some(block) = self.find(sum(current), next) {
                add(&mut steps, &file[done..at], block * self.bytes, self.bytes);
                at += self.bytes;
                (done, next) = (at, block + 1);
                window = file.get(at..at + self.bytes).map(|block| tables.hash(block));
            } else {
                // No block starts here, so the checksum rolls by one byte, as in rsync.
                let entering = file.get(at + self.bytes);
                let left = leaving[usize::from(file[at])];
                window = entering.map(|byte| polynomial.next(current, left + u64::from(*byte)));
                at += 1;
            }
        }
        // The search above finds only whole blocks, so the old file's end is compared separately.
        let rest = &file[done..];
        if !rest.is_empty() {
            let copied = self.same_at_end(file, tables).min(rest.len());
            let start = if copied > 0 { self.length - copied } else { 0 };
            add(&mut steps, &rest[..rest.len() - copied], start, copied);
        }
        steps
    }

    /// Returns how many trailing bytes of `file` match the old file's overlapping last block.
    fn same_at_end(&self, file: &[u8], tables: &Tables) -> usize {
        // If the old file consists of whole blocks, it has no such block.
        if self.sums.len() == self.sorted.len() {
            return 0;
        }
        let bytes = self.bytes.min(self.length);
        let end = file.len().checked_sub(bytes).map(|start| &file[start..]);
        let last = self.sums.last();
        if end.is_some_and(|end| last == Some(&sum(tables.hash(end)))) { bytes } else { 0 }
    }
}

/// Appends a step, or extends the last one if the copy is contiguous.
fn add<'a>(steps: &mut Vec<Step<'a>>, literal: &'a [u8], start: usize, copied: usize) {
    let (start, copied) = (start as u32, copied as u32);
    if literal.is_empty()
        && let Some((_, last)) = steps.last_mut()
        && last.start + last.copied == start
    {
        last.copied += copied;
    } else {
        steps.push((literal, PatchStep { literal: literal.len() as u32, start, copied }));
    }
}

/// The block size. Each change costs about one block of compressed data, and each block costs one uncompressed
/// checksum. For one or two changes, the total is smallest near the square root of twelve times the length.
fn block_bytes(length: usize) -> usize {
    (12 * length).isqrt().max(BLOCK_BYTES_MIN)
}

const BLOCK_BYTES_MIN: usize = 256;

/// A polynomial hash with a factor below 2⁶⁰, modulo [`PRIME`]. Values are only partly reduced; [`sum`] completes the
/// reduction.
struct Polynomial {
    /// The factor times eight, so that the two words of a product split it at 2⁶¹.
    factor: u64,
}

impl Polynomial {
    const fn new(factor: u64) -> Self {
        Self { factor: factor >> 4 << 3 }
    }

    fn hash(&self, block: &[u8]) -> u64 {
        block.iter().fold(0, |hash, byte| self.next(hash, u64::from(*byte)))
    }

    /// Multiplies by the factor and adds `term`. With terms up to [`PRIME`] plus a byte, no value exceeds 2⁶³ + 2⁹: the
    /// first summand is at most half the previous value, and the others stay below 2⁶¹ and 2⁶¹ + 2⁸.
    fn next(&self, hash: u64, term: u64) -> u64 {
        let product = u128::from(hash) * u128::from(self.factor);
        (product >> 64) as u64 + (product as u64 >> 3) + term
    }

    /// For each byte value, the term that removes it from a window of `length` bytes as the next byte enters.
    fn leaving(&self, length: usize) -> [u64; 256] {
        let power = reduce((0..length).fold(1, |power, _| self.next(power, 0)));
        let mut value = 0;
        std::array::from_fn(|_| {
            let negative = PRIME - value;
            value = reduce(value + power);
            negative
        })
    }
}

/// Computes a [`Polynomial`] with one multiplication for eight bytes, like the slicing-by-8 method for CRCs (Kounavis and
/// Berry, 2005).
struct Tables {
    factor: u64,
    /// For each of eight consecutive bytes, the products of its values and its power of the factor.
    products: [[u64; 256]; 8],
    eighth_power: u64,
}

impl Tables {
    /// Building the tables takes as long as hashing a small file, and many files share a factor, so each thread keeps its
    /// latest ones.
    fn of(factor: u64) -> Rc<Self> {
        thread_local! {
            static LATEST: Cell<Option<Rc<Tables>>> = const { Cell::new(None) };
        }
        let tables = LATEST.take().filter(|latest| latest.factor == factor);
        let tables = tables.unwrap_or_else(|| Rc::new(Self::new(factor)));
        LATEST.set(Some(Rc::clone(&tables)));
        tables
    }

    fn new(factor: u64) -> Self {
        let polynomial = Polynomial::new(factor);
        let mut products = [[0; 256]; 8];
        let mut power = 1;
        for table in products.iter_mut().rev() {
            for value in 1..table.len() {
                table[value] = reduce(table[value - 1] + power);
            }
            power = reduce(polynomial.next(power, 0));
        }
        Self { factor, products, eighth_power: power }
    }

    /// Each sum has at most eight terms below 2⁶¹, and the hash stays below 2⁶¹ + 8, so nothing overflows.
    fn hash(&self, block: &[u8]) -> u64 {
        let (start, words) = block.as_rchunks::<8>();
        let mut hash = reduce(Polynomial::new(self.factor).hash(start));
        let [t0, t1, t2, t3, t4, t5, t6, t7] = &self.products;
        for &[b0, b1, b2, b3, b4, b5, b6, b7] in words {
            let first = t0[b0 as usize] + t1[b1 as usize] + t2[b2 as usize] + t3[b3 as usize];
            let word = first + t4[b4 as usize] + t5[b5 as usize] + t6[b6 as usize] + t7[b7 as usize];
            let product = u128::from(hash) * u128::from(self.eighth_power << 3);
            let total =
                (word & PRIME) + (word >> PRIME_BITS) + (product as u64 >> 3) + (product >> 64) as u64;
            hash = (total & PRIME) + (total >> PRIME_BITS);
        }
        hash
    }
}

/// A Mersenne prime, so reduction adds the high bits to the low bits.
const PRIME: u64 = (1 << PRIME_BITS) - 1;
const PRIME_BITS: usize = 61;

const fn reduce(value: u64) -> u64 {
    let folded = (value & PRIME) + (value >> PRIME_BITS);
    if folded >= PRIME { folded - PRIME } else { folded }
}

/// Uses the lowest bits, because they depend on all bytes: the last byte is not multiplied and affects only them.
const fn sum(hash: u64) -> u64 {
    reduce(hash) & ((1 << (8 * BLOCK_SUM_BYTES)) - 1)
}

/// Word and bit of a sum in [`Blocks::seen`].
const fn bitmap_position(sum: u64) -> (usize, u64) {
    let first = sum >> (8 * BLOCK_SUM_BYTES - 12);
    ((first / 64) as usize, first % 64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_tables_give_the_rolling_hash() {
        let mixed: Vec<u8> = (0..700_u32).map(|at| (at.wrapping_mul(2_654_435_761) >> 24) as u8).collect();
        for factor in [0, 16, 0x9e37_79b9_7f4a_7c15, u64::MAX] {
            let polynomial = Polynomial::new(factor);
            let tables = Tables::new(factor);
            for block in (0..700).flat_map(|length| [&mixed[..length], &[0xff; 700][..length]]) {
                assert_eq!(reduce(tables.hash(block)), reduce(polynomial.hash(block)));
            }
        }
    }
}
