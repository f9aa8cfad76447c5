//! A pack as a gather list. The entries of small files stay in the arenas that they were read into, so the scanner's
//! thread never touches their content. The thread that sends the pack computes its digest.
use std::ops::Range;
use std::sync::OnceLock;

use dwcp_abi::codec::{CodecError, Encoded as _, Reader};
use dwcp_abi::wire::{Entry, EntryHeader, PACK_DIGEST_BYTES, PackWriter};
use dwcp_sys::arena::Slice;
use dwcp_sys::payload_counters::{COPIED, copy_payload};

use crate::storage::digest::DigestKind;

/// A pack whose entries are in several buffers.
#[derive(Debug, Default)]
pub struct ScatteredPack {
    parts: Vec<Part>,
    /// The entries that were not encoded in an arena.
    own: Vec<u8>,
    entries: u32,
    entries_bytes: usize,
    bytes_max: usize,
    /// The size of the files that were read for this pack, but are not in it.
    discarded_bytes: usize,
    digest_kind: DigestKind,
    digest: OnceLock<[u8; PACK_DIGEST_BYTES]>,
}

/// Consecutive entries.
#[derive(Debug)]
enum Part {
    Own(Range<usize>),
    Shared(Slice),
}

impl ScatteredPack {
    /// An empty pack that may grow to `bytes_max`, including its digest.
    #[must_use]
    pub fn new(digest_kind: DigestKind, bytes_max: usize) -> Self {
        Self { bytes_max, digest_kind, ..Self::default() }
    }

    /// As [`PackWriter::append`].
    ///
    /// # Errors
    /// The entry does not fit, or is invalid. The pack is then unchanged.
    pub fn append(&mut self, header: EntryHeader, name: &[u8], content: &[u8]) -> Result<(), CodecError> {
        self.append_with(header, name, &[], content)
    }

    /// As [`PackWriter::append_with`].
    ///
    /// # Errors
    /// As [`ScatteredPack::append`].
    pub fn append_with(
        &mut self,
        header: EntryHeader,
        name: &[u8],
        extra: &[u8],
        content: &[u8],
    ) -> Result<(), CodecError> {
        let content_offset = PackWriter::content_offset(name, extra);
        let length = content_offset + content.len();
        self.check_capacity(length)?;
        let start = self.own.len();
        self.own.resize(start + content_offset, 0);
        self.own.extend_from_slice(content);
        PackWriter::encode_in_place(header, name, extra, &mut self.own[start..])
            .inspect_err(|_| self.own.truncate(start))?;
        self.push_own(start);
        self.count_entry(length);
        Ok(())
    }

    /// Appends the bytes of `own` from `start` on.
    fn push_own(&mut self, start: usize) {
        match self.parts.last_mut() {
            Some(Part::Own(last)) if last.end == start => last.end = self.own.len(),
            _ => self.parts.push(Part::Own(start..self.own.len())),
        }
    }

    /// Shows each entry to `is_removed`, which must keep those with the content of a file. The removed ones still count in
    /// [`ScatteredPack::entries`], because the receiver restores them.
    pub(super) fn remove_entries(&mut self, mut is_removed: impl FnMut(&Entry<'_>) -> bool) {
        let own = std::mem::take(&mut self.own);
        for part in std::mem::take(&mut self.parts) {
            let mut rest = match &part {
                Part::Own(range) => &own[range.clone()],
                Part::Shared(slice) => &slice[..],
            };
            let mut reader = Reader::new(rest);
            while let Ok(entry) = Entry::read(&mut reader) {
                let bytes;
                (bytes, rest) = rest.split_at(rest.len() - reader.remaining());
                if is_removed(&entry) {
                    self.entries_bytes -= bytes.len();
                } else if matches!(part, Part::Own(_)) {
                    self.own.extend_from_slice(bytes);
                    self.push_own(self.own.len() - bytes.len());
                }
            }
            assert!(rest.is_empty(), "each entry was validated when it was added");
            if matches!(part, Part::Shared(_)) {
                self.parts.push(part);
            }
        }
        self.digest.take();
    }

    /// Puts bytes before the entries. The caller has left room for them.
    pub(super) fn prepend(&mut self, bytes: &[u8]) {
        self.parts.insert(0, Part::Own(self.own.len()..self.own.len() + bytes.len()));
        self.own.extend_from_slice(bytes);
        self.entries_bytes += bytes.len();
        self.digest.take();
    }

    /// Appends an encoded entry without copying it.
    pub(super) fn append_shared(&mut self, entry: &Slice) -> Result<(), CodecError> {
        self.check_capacity(entry.len())?;
        let is_joined = match self.parts.last_mut() {
            Some(Part::Shared(last)) => last.join(entry),
            Some(Part::Own(_)) | None => false,
        };
        if !is_joined {
            self.parts.push(Part::Shared(entry.clone()));
        }
        self.count_entry(entry.len());
        Ok(())
    }

    /// Records an entry that is not sent. Its neighbours keep its memory allocated, so they are copied out of their arenas
    /// whenever such memory reaches half the size of a pack.
    pub(super) fn discard(&mut self, entry: &Slice) {
        self.discarded_bytes += entry.len();
        if self.discarded_bytes < self.bytes_max / 2 {
            return;
        }
        self.discarded_bytes = 0;
        for part in &mut self.parts {
            let Part::Shared(slice) = part else { continue };
            let start = self.own.len();
            self.own.extend_from_slice(slice);
            COPIED.add(slice.len());
            *part = Part::Own(start..self.own.len());
        }
    }

    const fn check_capacity(&self, length: usize) -> Result<(), CodecError> {
        if PACK_DIGEST_BYTES + self.entries_bytes + length > self.bytes_max {
            return Err(CodecError::BufferTooSmall);
        }
        Ok(())
    }

    fn count_entry(&mut self, length: usize) {
        self.entries += 1;
        self.entries_bytes += length;
        self.digest.take();
    }

    /// The number of entries.
    #[must_use]
    pub const fn entries(&self) -> u32 {
        self.entries
    }

    /// Whether it has the entry of a small file with its content.
    #[must_use]
    pub fn has_content(&self) -> bool {
        self.parts.iter().any(|part| matches!(part, Part::Shared(_)))
    }

    /// The encoded length. A pack without entries has no digest either.
    #[must_use]
    pub const fn length(&self) -> usize {
        if self.entries == 0 { 0 } else { PACK_DIGEST_BYTES + self.entries_bytes }
    }

    /// The bytes after the digest, in order. Each part consists of whole entries, or is the pack's references to a file list.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> {
        self.parts.iter().map(|part| self.bytes_of(part))
    }

    /// One of [`ScatteredPack::parts`].
    #[must_use]
    pub fn part(&self, index: usize) -> Option<&[u8]> {
        self.parts.get(index).map(|part| self.bytes_of(part))
    }

    fn bytes_of<'a>(&'a self, part: &'a Part) -> &'a [u8] {
        match part {
            Part::Own(range) => &self.own[range.clone()],
            Part::Shared(slice) => slice,
        }
    }

    /// Only the first call hashes the entries, so a receiver detects a pack that was corrupted before its retransmission.
    pub fn digest(&self) -> &[u8; PACK_DIGEST_BYTES] {
        self.digest.get_or_init(|| self.digest_kind.of_pack_parts(self.parts()))
    }

    /// Copies the encoded pack to the start of `out`.
    ///
    /// # Panics
    /// If `out` is shorter than the pack or than a digest.
    pub fn gather(&self, out: &mut [u8]) {
        let (digest, entries) = out.split_at_mut(PACK_DIGEST_BYTES);
        let mut length = 0;
        for (part, bytes) in self.parts.iter().zip(self.parts()) {
            let target = &mut entries[length..][..bytes.len()];
            match part {
                Part::Own(_) => target.copy_from_slice(bytes),
                Part::Shared(_) => copy_payload(target, bytes),
            }
            length += bytes.len();
        }
        // Both digests are faster on one long input than on its parts.
        digest.copy_from_slice(self.digest.get_or_init(|| self.digest_kind.of_pack(&entries[..length])));
    }
}
