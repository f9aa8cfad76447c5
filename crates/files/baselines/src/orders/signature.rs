//! Signatures of files for the history, and the search for a signed version's data in a new version. A small file has
//! the block checksums of a transfer, and a large file those of a `BlockSigner`. The histories of release 0.3.0 and
//! earlier have the hashes of content-defined chunks instead, which are still searched.
use std::ops::Range;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{PATCHED_BYTES_MAX, PatchHead, PatchStep};
use dwcp_compression::{Chunker, Copied, Copies, block_sums, make_patch};
use dwcp_fstree::{Content, ReadAt as _};
use dwcp_sys::payload_counters::COPIED;

use super::block_signature::{BlockSearch, BlockSigner, append};

/// Computes a file's signature.
pub enum Signer {
    /// The signature of a small file, which is empty if the file is tiny.
    Complete(Vec<u8>),
    /// The length of a small file, and its content so far.
    Small(usize, Vec<u8>),
    /// The signature so far.
    Large(BlockSigner),
}

impl Signer {
    /// Starts the signature of a file of this length.
    pub fn new(length: u64) -> Self {
        match length {
            ..SIGNED_BYTES_MIN => Self::Complete(Vec::new()),
            SIGNED_BYTES_MIN..=SMALL_BYTES_MAX => Self::Small(length as usize, Vec::new()),
            _ => Self::Large(BlockSigner::new(length)),
        }
    }

    /// Consumes the file's next bytes.
    pub fn push(&mut self, bytes: &[u8]) {
        match self {
            Self::Complete(_) => {}
            // A file that comes in one part needs no copy.
            Self::Small(length, _) if bytes.len() == *length => {
                *self = Self::Complete(block_sums(bytes, SEED))
            }
            Self::Small(_, content) => {
                COPIED.add(bytes.len());
                content.extend_from_slice(bytes);
            }
            Self::Large(signer) => signer.push(bytes),
        }
    }

    /// Appends the work of another signer of the same file, which began at a multiple of 1 MiB.
    #[must_use]
    pub fn join(self, next: Self) -> Self {
        let (Self::Large(first), Self::Large(next)) = (self, next) else {
            unreachable!("a small file has one signer")
        };
        Self::Large(first.join(&next))
    }

    /// Returns the signature.
    pub fn finish(self) -> Vec<u8> {
        match self {
            Self::Complete(signature) => signature,
            Self::Small(_, content) => block_sums(&content, SEED),
            Self::Large(signer) => signer.finish(),
        }
    }
}

/// Returns the ranges of `bytes` that a signed version of `old_length` bytes has, in order.
pub fn find_copies(bytes: &[u8], signature: &[u8], old_length: u64) -> Vec<Copied> {
    if old_length <= SMALL_BYTES_MAX {
        let patch = make_patch(bytes, SEED, old_length as u32, signature);
        return patch.and_then(|patch| copies_of_patch(&patch)).unwrap_or_default();
    }
    if let Some(mut search) = BlockSearch::new(signature, old_length) {
        return search.push(bytes);
    }
    let (mut copies, mut chunker) = (Copies::new(signature), Chunker::new(old_length, SEED));
    chunker.push(bytes, |chunk| copies.look_up(chunk));
    chunker.finish(|chunk| copies.look_up(chunk));
    copies.take_copied()
}

fn copies_of_patch(patch: &[u8]) -> Option<Vec<Copied>> {
    let (mut reader, mut copies, mut target) = (Reader::new(patch), Vec::new(), 0);
    for _ in 0..PatchHead::read(&mut reader).ok()?.steps {
        let PatchStep { literal, start, copied } = PatchStep::read(&mut reader).ok()?;
        target += u64::from(literal);
        copies.extend((copied > 0).then_some(Copied { target, base: start.into(), length: copied.into() }));
        target += u64::from(copied);
    }
    Some(copies)
}

/// As [`find_copies`], for a file that is read piece by piece.
pub struct Search {
    /// `None` once the file has been searched.
    method: Option<Method>,
    old_length: u64,
    size: u64,
    read: u64,
    copied: Vec<Copied>,
}

enum Method {
    BlockSums(Vec<u8>),
    Blocks(BlockSearch),
    Chunks(Copies, Chunker),
}

impl Search {
    /// Starts the search in a file of `size` bytes.
    pub fn new(signature: Vec<u8>, old_length: u64, size: u64) -> Self {
        let method = match old_length {
            ..=SMALL_BYTES_MAX => Method::BlockSums(signature),
            _ => match BlockSearch::new(&signature, old_length) {
                Some(search) => Method::Blocks(search),
                None => Method::Chunks(Copies::new(&signature), Chunker::new(old_length, SEED)),
            },
        };
        Self { method: Some(method), old_length, size, read: 0, copied: Vec::new() }
    }

    /// Returns at least the copies that overlap a range. The ranges of successive calls must ascend.
    pub fn copies(&mut self, file: &Content, range: Range<u64>) -> Option<&[Copied]> {
        self.copied.retain(|copy| copy.target + copy.length > range.start);
        match self.method.take() {
            Some(Method::BlockSums(signature)) => {
                let start = self.read_next(file, self.size)?;
                self.copied = find_copies(&start, &signature, self.old_length);
            }
            Some(Method::Blocks(mut search)) => {
                let end = (range.end + search.lookahead_bytes()).min(self.size);
                while self.read < end {
                    let copies = search.push(&self.read_next(file, end)?);
                    self.extend(copies);
                }
                self.method = Some(Method::Blocks(search));
            }
            Some(Method::Chunks(mut copies, mut chunker)) => {
                // A chunk that starts in the range is reported once the longest chunk, of eight times the mean, follows.
                let end = (range.end + 8 * Chunker::mean_bytes(self.old_length)).min(self.size);
                while self.read < end {
                    chunker.push(&self.read_next(file, end)?, |chunk| copies.look_up(chunk));
                }
                if self.read == self.size {
                    chunker.finish(|chunk| copies.look_up(chunk));
                    self.extend(copies.take_copied());
                } else {
                    self.extend(copies.take_copied());
                    self.method = Some(Method::Chunks(copies, chunker));
                }
            }
            None => {}
        }
        Some(&self.copied)
    }

    /// Reads the next bytes before `end`, up to [`READ_BYTES_MAX`].
    fn read_next(&mut self, file: &Content, end: u64) -> Option<Vec<u8>> {
        let mut bytes = vec![0; (end - self.read).min(READ_BYTES_MAX) as usize];
        file.read_at(&mut bytes, self.read).ok().filter(|count| *count == bytes.len())?;
        self.read += bytes.len() as u64;
        Some(bytes)
    }

    fn extend(&mut self, copies: Vec<Copied>) {
        copies.into_iter().for_each(|copy| append(&mut self.copied, copy));
    }
}

/// Stored signatures need a fixed seed. A prepared collision only makes receivers request the plain piece.
const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
/// A smaller file has too few blocks for a delta.
const SIGNED_BYTES_MIN: u64 = 2048;
const SMALL_BYTES_MAX: u64 = PATCHED_BYTES_MAX as u64;
const READ_BYTES_MAX: u64 = 1 << 20;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_data::in_memory;

    fn old_version() -> Vec<u8> {
        let mut bytes = dwcp_testkit::data::random_bytes(2 << 20, 1);
        bytes[900_000..950_000].fill(0);
        bytes
    }

    /// Searches `new` in pieces, checks every copy, and returns the number of bytes that no copy covers.
    fn literal_bytes(old: &[u8], signature: &[u8], new: &[u8]) -> usize {
        let file = in_memory(new);
        let size = new.len() as u64;
        let mut search = Search::new(signature.to_vec(), old.len() as u64, size);
        let mut literal = size;
        for start in (0..size).step_by(50_000) {
            let end = size.min(start + 50_000);
            for &Copied { target, base, length } in search.copies(&file, start..end).unwrap() {
                assert!(new[target as usize..][..length as usize] == old[base as usize..][..length as usize]);
                literal -= end.min(target + length).saturating_sub(start.max(target));
            }
        }
        let at_once: u64 = find_copies(new, signature, old.len() as u64).iter().map(|copy| copy.length).sum();
        assert_eq!(at_once, size - literal);
        literal as usize
    }

    #[test]
    fn an_insertion_of_any_length_costs_one_block() {
        let old = old_version();
        let mut signer = Signer::new(old.len() as u64);
        old.chunks(3_001).for_each(|bytes| signer.push(bytes));
        let signature = signer.finish();
        assert_eq!(literal_bytes(&old, &signature, &old), 0);
        for inserted in (1..=9).chain([123_456]) {
            let new = [&old[..49_500], &vec![7; inserted], &old[49_500..]].concat();
            assert_eq!(literal_bytes(&old, &signature, &new), inserted + 1024);
        }
        // Changes in the top bits of two words must not cancel.
        let mut new = old.clone();
        new[7] ^= 0x80;
        new[15] ^= 0x80;
        assert_eq!(literal_bytes(&old, &signature, &new), 1024);
    }

    #[test]
    fn the_chunk_signatures_of_earlier_releases_are_searched() {
        let old = old_version();
        let mut signature = Vec::new();
        let mut chunker = Chunker::new(old.len() as u64, SEED);
        chunker.push(&old, |chunk| signature.extend(chunk.entry.to_le_bytes()));
        chunker.finish(|chunk| signature.extend(chunk.entry.to_le_bytes()));
        assert!(literal_bytes(&old, &signature, &old[5..]) < 10_000);
    }
}
