//! The checkpoint of a stream: a combined digest of the parts that are durable at the receiver. The sender accumulates
//! it from acknowledgements. On resume, the receiver reads its partial file back and must compute the same value.
//! `dwcp_abi::wire::STREAM_CHECKPOINT` describes the wire format.
use std::collections::BTreeSet;
use std::os::fd::OwnedFd;
use std::sync::Arc;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::wire::{ContentDigest, Entry, EntryExtension, PART_BYTES, StreamPart, extension_records};
use dwcp_engine::Hash;

use super::stream_receiver::read_at;

/// An order-independent digest of a set of parts.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub(super) struct StreamCheckpoint {
    /// Total size of the parts.
    pub(super) bytes: u64,
    digest: Hash,
}

impl StreamCheckpoint {
    /// Parses the checkpoint in an entry, if it has one.
    pub(super) fn of(entry: &Entry<'_>) -> Option<Self> {
        let digest = extension_records(entry.extra).find_map(|extra| match extra {
            Ok(EntryExtension::Digest(ContentDigest { digest })) => Some(digest),
            _ => None,
        });
        digest.map(|digest| Self { bytes: entry.header.size, digest })
    }

    /// Encodes the digest as the entry's extension records.
    pub(super) fn records(&self) -> Vec<u8> {
        let mut bytes = vec![0; 64];
        let length = EntryExtension::Digest(ContentDigest { digest: self.digest }).encode(&mut bytes);
        debug_assert!(length.is_ok(), "a digest has 32 bytes");
        bytes.truncate(length.unwrap_or(0));
        bytes
    }

    /// Adds a part with its size and BLAKE3 digest.
    pub(super) fn add(&mut self, part: StreamPart, bytes: u64, digest: &Hash) {
        let placed = blake3::Hasher::new().update(&part.number().to_le_bytes()).update(digest).finalize();
        self.digest.iter_mut().zip(placed.as_bytes()).for_each(|(sum, byte)| *sum ^= byte);
        self.bytes += bytes;
    }
}

/// Iterates in order over the parts that earlier attempts delivered, with their sizes. They are the first parts that
/// are not announced again, up to the checkpoint's total size.
#[derive(Debug, Clone)]
pub(super) struct CommittedParts {
    next: u64,
    left: u64,
    again: BTreeSet<StreamPart>,
}

impl CommittedParts {
    pub(super) const fn new(bytes: u64, again: BTreeSet<StreamPart>) -> Self {
        Self { next: 1, left: bytes, again }
    }
}

impl Iterator for CommittedParts {
    type Item = (StreamPart, u64);

    fn next(&mut self) -> Option<Self::Item> {
        while self.left > 0 {
            let part = StreamPart::new(self.next)?;
            self.next += 1;
            if !self.again.contains(&part) {
                // Only the last part of a stream is shorter.
                let bytes = self.left.min(PART_BYTES);
                self.left -= bytes;
                return Some((part, bytes));
            }
        }
        None
    }
}

/// Verifies the data of earlier attempts against a checkpoint.
pub(super) struct CheckpointVerifier {
    file: Arc<OwnedFd>,
    parts: CommittedParts,
    expected: StreamCheckpoint,
    found: StreamCheckpoint,
}

impl CheckpointVerifier {
    pub(super) fn new(file: Arc<OwnedFd>, parts: CommittedParts, expected: StreamCheckpoint) -> Self {
        Self { file, parts, expected, found: StreamCheckpoint::default() }
    }

    /// Reads the next part. Returns false if none is left.
    pub(super) fn advance(&mut self) -> std::io::Result<bool> {
        let Some((part, length)) = self.parts.next() else { return Ok(false) };
        let mut bytes = vec![0; length as usize];
        read_at(&self.file, &mut bytes, part.start())?;
        self.found.add(part, length, blake3::hash(&bytes).as_bytes());
        Ok(true)
    }

    /// Whether the data read matches the sender's checkpoint.
    pub(super) fn is_right(&self) -> bool {
        self.found == self.expected
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::FileExt;

    use dwcp_abi::wire::{EntryHeader, EntryKind, FLAG_EXTENSIONS, STREAM_CHECKPOINT};

    use super::*;

    fn part(number: u64) -> StreamPart {
        StreamPart::new(number).unwrap()
    }

    #[test]
    fn digest_depends_on_part_numbers_but_not_arrival_order() {
        let sum = |parts: &[(u64, u8)]| {
            let mut checkpoint = StreamCheckpoint::default();
            parts.iter().for_each(|&(number, byte)| checkpoint.add(part(number), 5, &[byte; 32]));
            checkpoint
        };
        assert_eq!(sum(&[(1, 7), (2, 8), (9, 9)]), sum(&[(9, 9), (1, 7), (2, 8)]));
        assert_ne!(sum(&[(1, 7), (2, 8)]), sum(&[(2, 7), (1, 8)]));
        assert_ne!(sum(&[(1, 7), (2, 7)]).digest, [0; 32], "equal parts do not vanish");
        let checkpoint = sum(&[(1, 7)]);
        // The digest is part of the wire protocol and must be the same in all versions.
        let mut placed = vec![1, 0, 0, 0, 0, 0, 0, 0];
        placed.extend([7; 32]);
        assert_eq!(checkpoint.digest, *blake3::hash(&placed).as_bytes());
        let header = EntryHeader {
            flags: FLAG_EXTENSIONS,
            size: checkpoint.bytes,
            object: STREAM_CHECKPOINT,
            ..EntryHeader::bare(EntryKind::Object)
        };
        let entry = Entry { header, name: b"stream", extra: &checkpoint.records(), content: &[] };
        assert_eq!(StreamCheckpoint::of(&entry), Some(checkpoint));
        assert_eq!(StreamCheckpoint::of(&Entry { extra: &[], ..entry }), None);
    }

    #[test]
    fn committed_parts_exclude_resent_ones() {
        let committed = |bytes, again: &[u64]| {
            let parts = CommittedParts::new(bytes, again.iter().map(|&number| part(number)).collect());
            parts.map(|(part, bytes)| (part.number(), bytes)).collect::<Vec<_>>()
        };
        assert_eq!(committed(2 * PART_BYTES + 7, &[2, 4]), [(1, PART_BYTES), (3, PART_BYTES), (5, 7)]);
        assert_eq!(committed(PART_BYTES, &[1]), [(2, PART_BYTES)]);
        assert!(committed(0, &[1, 2]).is_empty());
    }

    #[test]
    fn partial_file_must_match_the_checkpoint() {
        let file = tempfile::tempfile().unwrap();
        let bytes = vec![5; PART_BYTES as usize];
        let mut checkpoint = StreamCheckpoint::default();
        for number in [3, 1] {
            file.write_all_at(&bytes, part(number).start()).unwrap();
            checkpoint.add(part(number), PART_BYTES, blake3::hash(&bytes).as_bytes());
        }
        let handle = Arc::new(OwnedFd::from(file.try_clone().unwrap()));
        let check = || {
            let parts = CommittedParts::new(checkpoint.bytes, BTreeSet::from([part(2)]));
            let mut checking = CheckpointVerifier::new(Arc::clone(&handle), parts, checkpoint);
            while checking.advance().ok()? {}
            Some(checking.is_right())
        };
        assert_eq!(check(), Some(true));
        file.write_all_at(b"x", part(2).start() + 9).unwrap();
        assert_eq!(check(), Some(true), "that part is resent");
        file.write_all_at(b"x", part(3).start() + 9).unwrap();
        assert_eq!(check(), Some(false));
        file.set_len(part(3).start()).unwrap();
        assert_eq!(check(), None, "it is shorter");
    }
}
