//! Signatures of files for the history, and the search for a signed version's data in a new version. As in a transfer,
//! a small file has rsync's block checksums, and a large file has the hashes of its content-defined chunks.
use std::fs::File;
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::{PATCHED_BYTES_MAX, PatchHead, PatchStep};
use dwcp_hde::{Chunker, Copied, Copies, SIGNATURE_BYTES_MAX, SignedChunk, block_sums, make_patch};

/// Computes a file's signature.
pub(super) enum Signer {
    Tiny,
    /// The content so far.
    Small(Vec<u8>),
    /// The chunker and the signature so far.
    Large(Chunker, Vec<u8>),
}

impl Signer {
    pub(super) fn new(length: u64) -> Self {
        match length {
            ..SIGNED_BYTES_MIN => Self::Tiny,
            SIGNED_BYTES_MIN..=SMALL_BYTES_MAX => Self::Small(Vec::new()),
            _ => Self::Large(Chunker::new(length, SEED), Vec::new()),
        }
    }

    pub(super) fn push(&mut self, bytes: &[u8]) {
        match self {
            Self::Tiny => {}
            Self::Small(content) => content.extend_from_slice(bytes),
            Self::Large(chunker, signature) => chunker.push(bytes, |chunk| add_chunk(signature, chunk)),
        }
    }

    pub(super) fn finish(self) -> Vec<u8> {
        match self {
            Self::Tiny => Vec::new(),
            Self::Small(content) => block_sums(&content, SEED),
            Self::Large(chunker, mut signature) => {
                chunker.finish(|chunk| add_chunk(&mut signature, chunk));
                signature
            }
        }
    }
}

fn add_chunk(signature: &mut Vec<u8>, chunk: SignedChunk) {
    if signature.len() < SIGNATURE_BYTES_MAX {
        signature.extend_from_slice(&chunk.entry.to_le_bytes());
    }
}

/// Returns the ranges of `bytes` that a signed version of `old_length` bytes has, in order.
pub(super) fn find_copies(bytes: &[u8], signature: &[u8], old_length: u64) -> Vec<Copied> {
    if old_length <= SMALL_BYTES_MAX {
        let patch = make_patch(bytes, SEED, old_length as u32, signature);
        return patch.and_then(|patch| copies_of_patch(&patch)).unwrap_or_default();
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
pub(super) struct Search {
    /// `None` once the file has been searched.
    method: Option<Method>,
    old_length: u64,
    size: u64,
    read: u64,
    copied: Vec<Copied>,
}

enum Method {
    BlockSums(Vec<u8>),
    Chunks(Copies, Chunker),
}

impl Search {
    /// Starts the search in a file of `size` bytes.
    pub(super) fn new(signature: Vec<u8>, old_length: u64, size: u64) -> Self {
        let method = match old_length {
            ..=SMALL_BYTES_MAX => Method::BlockSums(signature),
            _ => Method::Chunks(Copies::new(&signature), Chunker::new(old_length, SEED)),
        };
        Self { method: Some(method), old_length, size, read: 0, copied: Vec::new() }
    }

    /// Returns at least the copies that overlap a range. The ranges of successive calls must ascend.
    pub(super) fn copies(&mut self, file: &File, range: Range<u64>) -> Option<&[Copied]> {
        self.copied.retain(|copy| copy.target + copy.length > range.start);
        match self.method.take() {
            Some(Method::BlockSums(signature)) => {
                let start = self.read_next(file, self.size)?;
                self.copied = find_copies(&start, &signature, self.old_length);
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
    fn read_next(&mut self, file: &File, end: u64) -> Option<Vec<u8>> {
        let mut bytes = vec![0; (end - self.read).min(READ_BYTES_MAX) as usize];
        file.read_exact_at(&mut bytes, self.read).ok()?;
        self.read += bytes.len() as u64;
        Some(bytes)
    }

    /// Appends copies, and joins those that continue each other.
    fn extend(&mut self, copies: Vec<Copied>) {
        for copy in copies {
            match self.copied.last_mut() {
                Some(last)
                    if (last.target + last.length, last.base + last.length) == (copy.target, copy.base) =>
                {
                    last.length += copy.length;
                }
                _ => self.copied.push(copy),
            }
        }
    }
}

/// Stored signatures need a fixed seed. A prepared collision only makes receivers request the plain piece.
const SEED: u64 = 0x9e37_79b9_7f4a_7c15;
/// A smaller file has too few blocks for a delta.
const SIGNED_BYTES_MIN: u64 = 2048;
const SMALL_BYTES_MAX: u64 = PATCHED_BYTES_MAX as u64;
const READ_BYTES_MAX: u64 = 1 << 20;
