//! Computes the BLAKE3 digest of an object from the digests of its slices, which may arrive in any order.
//!
//! A slice of [`SLICE_BYTES`], or a power-of-two multiple of that up to [`CHUNK_BYTES`], is a complete subtree of the
//! BLAKE3 tree (BLAKE3 specification, section 2.1). Its chaining value can therefore be computed while the slice is in
//! the CPU cache, and only 32 bytes go to the object's home worker. Siblings are merged as soon as both are known, so
//! memory use depends on the number of gaps, not on the size of the object.
//!
//! BLAKE3 binds every block to its offset, so a hole costs as much as data. The *sparse digest* is the same tree with
//! one more rule: a subtree of at least [`SLICE_BYTES`] that holds only zeros has the value [`ZEROS`]. A hole of any
//! length then costs a few merges, and the digest still depends only on the content, not on which zeros are holes. It
//! does not cover the length of trailing zeros, so the size must be compared as well.
use alloc::collections::BTreeMap;

use blake3::hazmat::{Mode, merge_subtrees_non_root, merge_subtrees_root};
use dwcp_abi::wire::{CHUNK_BYTES, HOLE_BYTES_MAX, SLICE_BYTES};

use crate::io::Hash;

/// The content of a chunk in a hole of a sparse file.
pub static ZERO_CHUNK: [u8; CHUNK_BYTES as usize] = [0; CHUNK_BYTES as usize];

/// The value of a run of zeros in a sparse digest. No checksum leaf has this value, and no data with this chaining
/// value can be found.
pub const ZEROS: Hash = [0xff; 32];

/// Chaining values of an object's slices, merged as far as possible.
#[derive(Debug)]
pub struct SubtreeDigests {
    size: u64,
    leaves: u64,
    /// Keyed by level and index. Level 0 holds the smallest slices.
    nodes: BTreeMap<(u8, u64), Hash>,
    root: Option<Hash>,
}

impl SubtreeDigests {
    /// Starts the digest of an object of `size` bytes. The digest of an empty object is known immediately.
    #[must_use]
    pub fn new(size: u64) -> Self {
        let root = (size == 0).then(|| *blake3::hash(b"").as_bytes());
        Self { size, leaves: size.div_ceil(u64::from(SLICE_BYTES)), nodes: BTreeMap::new(), root }
    }

    /// Hashes one slice for [`SubtreeDigests::insert`].
    ///
    /// `offset` must be a multiple of the slice's full length, and `bytes` must not be empty. `size` is the object's
    /// size.
    #[must_use]
    pub fn leaf(bytes: &[u8], offset: u64, size: u64) -> Hash {
        Self::leaf_of_parts(&[bytes], offset, size)
    }

    /// Like [`SubtreeDigests::leaf`], for a slice that is not contiguous in memory.
    #[must_use]
    pub fn leaf_of_parts(parts: &[&[u8]], offset: u64, size: u64) -> Hash {
        use blake3::hazmat::HasherExt;
        let is_root = parts.iter().map(|part| part.len() as u64).sum::<u64>() >= size;
        let mut hasher = blake3::Hasher::new();
        hasher.set_input_offset(if is_root { 0 } else { offset });
        for part in parts {
            hasher.update(part);
        }
        if is_root { hasher.finalize().into() } else { hasher.finalize_non_root() }
    }

    /// Like [`SubtreeDigests::leaf`], for a sparse digest.
    #[must_use]
    pub fn sparse_leaf(bytes: &[u8], offset: u64, size: u64) -> Hash {
        let slices = bytes.chunks(SLICE_BYTES as usize);
        let zeros = slices.clone().filter(|slice| **slice == ZERO_CHUNK[..slice.len()]).count();
        if zeros == 0 {
            return Self::leaf(bytes, offset, size);
        }
        if zeros == slices.len() {
            return ZEROS;
        }
        let (left, right) = bytes.split_at(bytes.len().next_power_of_two() / 2);
        let right = Self::sparse_leaf(right, offset + left.len() as u64, size);
        let left = Self::sparse_leaf(left, offset, size);
        if bytes.len() as u64 >= size { merge_root(&left, &right) } else { merge(&left, &right) }
    }

    /// Builds the leaf for an object that is verified by checksums ([`TreeOptions::CRC32C`]). The tree above the leaves
    /// still binds each chunk to its position.
    ///
    /// [`TreeOptions::CRC32C`]: dwcp_abi::wire::TreeOptions::CRC32C
    #[must_use]
    pub fn leaf_of_checksum(checksum: u32) -> Hash {
        let mut leaf = Hash::default();
        leaf[..4].copy_from_slice(&checksum.to_le_bytes());
        leaf
    }

    /// Adds the digest of the `length` bytes at `offset`, which must satisfy [`is_slice`]. If the digest is [`ZEROS`],
    /// they may satisfy [`is_long_hole`] instead. Slices must not overlap.
    pub fn insert(&mut self, offset: u64, length: u64, digest: Hash) {
        let is_hole = digest == ZEROS && is_long_hole(offset, length, self.size);
        if !(is_hole || is_slice(offset, length, self.size)) || self.root.is_some() {
            return;
        }
        if length == self.size {
            self.root = Some(digest);
            return;
        }
        if is_hole {
            return self.place_zeros(offset, offset + length);
        }
        let level = (length.div_ceil(u64::from(SLICE_BYTES))).next_power_of_two().ilog2() as u8;
        self.place(level, (offset / u64::from(SLICE_BYTES)) >> level, digest);
    }

    /// The object's digest, once every chunk has been inserted.
    #[must_use]
    pub fn root(&self) -> Option<Hash> {
        self.root
    }

    /// Covers a range with the largest complete subtrees.
    fn place_zeros(&mut self, start: u64, end: u64) {
        let (mut at, end) = (start / u64::from(SLICE_BYTES), end.div_ceil(u64::from(SLICE_BYTES)));
        while at < end {
            let level = at.trailing_zeros().min((end - at).ilog2());
            self.place(level as u8, at >> level, ZEROS);
            at += 1 << level;
        }
    }

    fn place(&mut self, level: u8, index: u64, digest: Hash) {
        let (mut level, mut index, mut digest) = (level, index, digest);
        loop {
            let sibling = index ^ 1;
            if index & 1 == 0 && sibling << level >= self.leaves {
                // The node has no right sibling, so it moves up one level unchanged.
                level += 1;
                index >>= 1;
                continue;
            }
            let Some(other) = self.nodes.remove(&(level, sibling)) else { break };
            let (left, right) = if index & 1 == 0 { (digest, other) } else { (other, digest) };
            if (2u64 << level) >= self.leaves {
                self.root = Some(merge_root(&left, &right));
                self.nodes.clear();
                return;
            }
            digest = merge(&left, &right);
            level += 1;
            index >>= 1;
        }
        self.nodes.insert((level, index), digest);
    }
}

fn merge(left: &Hash, right: &Hash) -> Hash {
    if (*left, *right) == (ZEROS, ZEROS) { ZEROS } else { merge_subtrees_non_root(left, right, Mode::Hash) }
}

fn merge_root(left: &Hash, right: &Hash) -> Hash {
    if (*left, *right) == (ZEROS, ZEROS) {
        ZEROS
    } else {
        *merge_subtrees_root(left, right, Mode::Hash).as_bytes()
    }
}

/// Whether one task can carry this range of a sparse object as a hole: a run of whole chunks of at most
/// [`HOLE_BYTES_MAX`]. The last chunk of the object may be shorter.
#[must_use]
pub fn is_long_hole(offset: u64, length: u64, size: u64) -> bool {
    let chunk = u64::from(CHUNK_BYTES);
    let Some(end) = offset.checked_add(length).filter(|&end| end <= size) else { return false };
    (1..=u64::from(HOLE_BYTES_MAX)).contains(&length)
        && offset.is_multiple_of(chunk)
        && (end.is_multiple_of(chunk) || end == size)
}

/// Whether this range of an object of `size` bytes is a complete subtree of at most [`CHUNK_BYTES`]. Its length must be
/// a power-of-two multiple of [`SLICE_BYTES`] and its offset aligned to that length. The last slice of the object may
/// be shorter.
#[must_use]
pub fn is_slice(offset: u64, length: u64, size: u64) -> bool {
    let is_inside = size.checked_sub(length).is_some_and(|last| offset <= last);
    if length == 0 || length > u64::from(CHUNK_BYTES) || !is_inside {
        return false;
    }
    let full = length.next_power_of_two().max(u64::from(SLICE_BYTES));
    offset.is_multiple_of(full) && (length == full || offset + length == size)
}

#[cfg(test)]
mod tests {
    use alloc::vec::Vec;

    use super::*;

    /// Hashes `data` in slices of `slice` bytes, in the given order.
    fn digest_in_order(data: &[u8], slice: usize, order: impl Fn(usize) -> usize) -> Hash {
        let size = data.len() as u64;
        let mut digests = SubtreeDigests::new(size);
        let slices: Vec<&[u8]> = data.chunks(slice).collect();
        for step in 0..slices.len() {
            let index = order(step);
            let (offset, bytes) = ((index * slice) as u64, slices[index]);
            digests.insert(offset, bytes.len() as u64, SubtreeDigests::leaf(bytes, offset, size));
        }
        assert!(digests.nodes.is_empty());
        digests.root().unwrap()
    }

    fn data(length: usize) -> Vec<u8> {
        (0..length).map(|i| (i as u32).wrapping_mul(2_654_435_761).to_le_bytes()[3]).collect()
    }

    #[test]
    fn equals_blake3_for_any_number_of_chunks_in_any_order() {
        let chunk = CHUNK_BYTES as usize;
        let data = data(chunk * 9 + 77);
        for length in
            [0, 1, chunk - 1, chunk, chunk + 1, 2 * chunk, 3 * chunk, 5 * chunk + 1, 8 * chunk, data.len()]
        {
            let data = &data[..length];
            let expected = *blake3::hash(data).as_bytes();
            for slice in [chunk, chunk / 4, SLICE_BYTES as usize] {
                let slices = length.div_ceil(slice);
                assert_eq!(digest_in_order(data, slice, |step| step), expected, "{length} forwards");
                assert_eq!(
                    digest_in_order(data, slice, |step| slices - 1 - step),
                    expected,
                    "{length} backwards"
                );
                if slices == 7 || slices == 10 {
                    assert_eq!(
                        digest_in_order(data, slice, |step| step * 3 % slices),
                        expected,
                        "{length} scattered"
                    );
                }
            }
        }
    }

    #[test]
    fn slices_of_one_object_may_differ_in_length() {
        let least = SLICE_BYTES as usize;
        for last in [1, least - 1, least, 3 * least, 5 * least + 9] {
            let data = data(2 * CHUNK_BYTES as usize + last);
            let (size, mut at, mut digests) = (data.len() as u64, 0, SubtreeDigests::new(data.len() as u64));
            for length in [CHUNK_BYTES as usize, 4 * least, least, least, 2 * least, last] {
                let bytes = &data[at..at + length];
                assert!(is_slice(at as u64, length as u64, size), "{at} {length}");
                digests.insert(at as u64, length as u64, SubtreeDigests::leaf(bytes, at as u64, size));
                at += length;
            }
            assert_eq!(digests.root(), Some(*blake3::hash(&data).as_bytes()), "{last}");
        }
    }

    #[test]
    fn sparse_digest_depends_on_the_content_and_not_on_its_slices_or_holes() {
        let (chunk, least) = (CHUNK_BYTES as usize, SLICE_BYTES as usize);
        let sparse = |bytes: &[u8], slice: usize, holes: &[(usize, usize)]| {
            let (size, mut digests) = (bytes.len() as u64, SubtreeDigests::new(bytes.len() as u64));
            for (at, slice) in (0..).step_by(slice).zip(bytes.chunks(slice)) {
                if !holes.iter().any(|&(start, end)| (start..end).contains(&at)) {
                    let leaf = SubtreeDigests::sparse_leaf(slice, at as u64, size);
                    digests.insert(at as u64, slice.len() as u64, leaf);
                }
            }
            holes.iter().for_each(|&(start, end)| digests.insert(start as u64, (end - start) as u64, ZEROS));
            digests.root().unwrap()
        };
        let mut seen = Vec::new();
        for size in [8 * chunk, 8 * chunk + 5, 11 * chunk + 3 * least + 1] {
            for at in [3 * chunk, 3 * chunk + 1, 3 * chunk + least, 4 * chunk - 1] {
                let mut bytes = alloc::vec![0; size];
                bytes[at] = 1;
                let digest = sparse(&bytes, chunk, &[]);
                assert_eq!(sparse(&bytes, least, &[(chunk, 3 * chunk)]), digest);
                assert_eq!(sparse(&bytes, 2 * least, &[(4 * chunk, size), (0, 3 * chunk)]), digest);
                assert!(!seen.contains(&(size, digest)), "{size} {at}");
                seen.push((size, digest));
            }
        }
        assert_eq!(sparse(&alloc::vec![0; 3 * chunk], chunk, &[(0, chunk)]), ZEROS);
        let dense = data(2 * chunk + 77);
        assert_eq!(sparse(&dense, chunk, &[]), *blake3::hash(&dense).as_bytes());
    }

    #[test]
    fn ranges_that_are_not_subtrees_are_not_slices() {
        let (least, chunk) = (u64::from(SLICE_BYTES), u64::from(CHUNK_BYTES));
        let size = 4 * chunk + 5;
        for (offset, length) in
            [(0, 0), (0, least - 1), (0, 3 * least), (least, 2 * least), (1, least), (0, 2 * chunk)]
        {
            assert!(!is_slice(offset, length, size), "{offset} {length}");
        }
        for (offset, length) in [(4 * chunk, 6), (u64::MAX - 4, 5), (u64::MAX, u64::MAX), (size, 1)] {
            assert!(!is_slice(offset, length, size), "{offset} {length}");
        }
        assert!(!is_slice(0, least, 5), "longer than the object");
        assert!(is_slice(4 * chunk, 5, size) && is_slice(0, 5, 5) && is_slice(0, chunk, size));
    }
}
