//! Packs: a sequence of entries as the payload of a pack frame.
//!
//! ```text
//!  ┌───────────────────────────────────┬───────┬───────┬───
//!  │ BLAKE3 of all that follows, 32 B  │ entry │ entry │ …
//!  └───────────────────────────────────┴───────┴───────┴───
//! ```
//! One digest covers the whole pack, including names and metadata. Hashing small files one by one would be less than
//! half as fast.
//!
//! The dataplane's scanner writes packs with [`PackWriter`], and its receiver reads them with [`open_pack`] and
//! [`Pack`]. This module does not compute digests.
use super::entry::{check, write_extensions};
use super::{ENTRY_HEADER_BYTES, Entry, EntryHeader, FLAG_EXTENSIONS, NAME_BYTES_MAX};
use crate::codec::{CodecError, Encoded, Reader, Writer};

/// Bytes of the digest that a pack begins with.
pub const PACK_DIGEST_BYTES: usize = 32;

/// Splits a pack into its digest and its entries, for [`Pack`]. An empty slice is an empty pack.
///
/// # Errors
/// [`CodecError::Truncated`].
pub fn open_pack(bytes: &[u8]) -> Result<(Option<&[u8; PACK_DIGEST_BYTES]>, &[u8]), CodecError> {
    if bytes.is_empty() {
        return Ok((None, bytes));
    }
    let (digest, entries) = bytes.split_first_chunk().ok_or(CodecError::Truncated)?;
    Ok((Some(digest), entries))
}

/// Reads entries in order; ends after the first error.
#[derive(Debug, Clone)]
pub struct Pack<'a> {
    reader: Reader<'a>,
}

impl<'a> Pack<'a> {
    /// Starts at the first entry of `bytes`.
    #[must_use]
    pub fn new(bytes: &'a [u8]) -> Self {
        Self { reader: Reader::new(bytes) }
    }
}

impl<'a> Iterator for Pack<'a> {
    type Item = Result<Entry<'a>, CodecError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.reader.remaining() == 0 {
            return None;
        }
        let entry = Entry::read(&mut self.reader);
        if entry.is_err() {
            self.reader = Reader::new(&[]);
        }
        Some(entry)
    }
}

/// Writes entries one after the other.
#[derive(Debug)]
pub struct PackWriter<'a> {
    bytes: &'a mut [u8],
    at: usize,
    entries: u32,
}

impl<'a> PackWriter<'a> {
    /// Starts a pack in `bytes`, leaving space for the digest.
    #[must_use]
    pub fn new(bytes: &'a mut [u8]) -> Self {
        Self { bytes, at: PACK_DIGEST_BYTES, entries: 0 }
    }

    /// Writes the `digest` of all entries in front of them. Returns the pack's length, or 0 if it has no entries.
    pub fn finish(self, digest: impl FnOnce(&[u8]) -> [u8; PACK_DIGEST_BYTES]) -> usize {
        let written = self.bytes.get_mut(..self.at).filter(|_| self.entries > 0);
        let Some((front, entries)) = written.and_then(|bytes| bytes.split_first_chunk_mut()) else {
            return 0;
        };
        *front = digest(entries);
        self.at
    }

    /// Appends an entry. `header.name_length` and, for kinds with content, `header.size` are set from the slices.
    ///
    /// # Errors
    /// [`CodecError::BufferTooSmall`] if the entry does not fit, or another error if [`Pack`] would reject it. The pack
    /// is then unchanged.
    pub fn append(&mut self, header: EntryHeader, name: &[u8], content: &[u8]) -> Result<(), CodecError> {
        self.append_with(header, name, &[], content)
    }

    /// Like [`PackWriter::append`], with optional extension records after the name.
    ///
    /// # Errors
    /// As [`PackWriter::append`].
    pub fn append_with(
        &mut self,
        header: EntryHeader,
        name: &[u8],
        extra: &[u8],
        content: &[u8],
    ) -> Result<(), CodecError> {
        let start = Self::content_offset(name, extra);
        let end = self.at + start + content.len();
        let entry = self.bytes.get_mut(self.at..end).ok_or(CodecError::BufferTooSmall)?;
        Self::encode_in_place(header, name, extra, entry)?;
        entry[start..].copy_from_slice(content);
        self.at = end;
        self.entries += 1;
        Ok(())
    }

    /// The offset of the content in an entry with this name and these records.
    #[must_use]
    pub const fn content_offset(name: &[u8], extra: &[u8]) -> usize {
        let records_bytes = if extra.is_empty() { 0 } else { size_of::<u32>() + extra.len() };
        ENTRY_HEADER_BYTES + name.len() + records_bytes
    }

    /// Writes the bytes of `entry` up to [`PackWriter::content_offset`]. All later ones are its content.
    ///
    /// # Errors
    /// As [`PackWriter::append`].
    pub fn encode_in_place(
        header: EntryHeader,
        name: &[u8],
        extra: &[u8],
        entry: &mut [u8],
    ) -> Result<(), CodecError> {
        let content_bytes = entry.len().saturating_sub(Self::content_offset(name, extra));
        let header = with_lengths(header, name, extra, content_bytes)?;
        check(&header, name)?;
        if content_bytes > 0 && !header.kind.has_content() {
            return Err(CodecError::Unknown { field: "length of an entry", value: 0 });
        }
        let mut writer = Writer::new(entry);
        header.write(&mut writer)?;
        writer.bytes(name)?;
        write_extensions(header, extra, &mut writer)
    }

    /// Entries written.
    #[must_use]
    pub fn entries(&self) -> u32 {
        self.entries
    }
}

fn with_lengths(
    header: EntryHeader,
    name: &[u8],
    extra: &[u8],
    content: usize,
) -> Result<EntryHeader, CodecError> {
    let name_length = u16::try_from(name.len()).map_err(|_| CodecError::TooLarge {
        field: "name",
        value: name.len() as u64,
        max: NAME_BYTES_MAX as u64,
    })?;
    let size = if header.kind.has_content() { content as u64 } else { header.size };
    let flags =
        if extra.is_empty() { header.flags & !FLAG_EXTENSIONS } else { header.flags | FLAG_EXTENSIONS };
    Ok(EntryHeader { flags, name_length, size, ..header })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::wire::{COMPONENTS_MAX, EntryKind, check_name};

    fn header(kind: EntryKind) -> EntryHeader {
        EntryHeader {
            mode: 0o644,
            uid: 1,
            gid: 2,
            mtime_ns: 999_999_999,
            mtime_s: -5,
            object: u64::from(kind == EntryKind::Object),
            ..EntryHeader::bare(kind)
        }
    }

    #[test]
    fn entries_round_trip() {
        let mut bytes = [0; 1024];
        let mut writer = PackWriter::new(&mut bytes);
        writer.append(header(EntryKind::Directory), b"", b"").unwrap();
        writer.append(header(EntryKind::Directory), b"a", b"").unwrap();
        let (name, extra) = (&b"a/\xff"[..], &b"more"[..]);
        writer.append_with(header(EntryKind::InlineFile), name, extra, b"hello").unwrap();
        let object = EntryHeader { size: 1 << 40, ..header(EntryKind::Object) };
        writer.append(object, b"a/large", b"").unwrap();
        writer.append(header(EntryKind::Symlink), b"a/link", b"../../etc").unwrap();
        assert_eq!(writer.entries(), 5);
        let length = writer.finish(|entries| [entries.len() as u8; 32]);

        let (digest, entries) = open_pack(&bytes[..length]).unwrap();
        assert_eq!(digest, Some(&[(length - PACK_DIGEST_BYTES) as u8; 32]));
        let entries: Vec<_> = Pack::new(entries).collect::<Result<_, _>>().unwrap();
        assert_eq!(entries.len(), 5);
        assert_eq!((entries[2].name, entries[2].extra, entries[2].content), (name, extra, &b"hello"[..]));
        assert_eq!(
            entries[2].header,
            EntryHeader { flags: FLAG_EXTENSIONS, name_length: 3, size: 5, ..header(EntryKind::InlineFile) }
        );
        assert_eq!((entries[3].header.size, entries[3].content), (1 << 40, &b""[..]));
        assert_eq!(entries[4].content, b"../../etc");
    }

    #[test]
    fn names_that_leave_their_root_are_refused() {
        let long = [b'x'; 256];
        let deep = b"x/".repeat(COMPONENTS_MAX + 1);
        let bad: [&[u8]; 13] = [
            b"",
            b"/",
            b"/a",
            b"a/",
            b"a//b",
            b".",
            b"..",
            b"a/..",
            b"../a",
            b"a/./b",
            b"a\0",
            &long,
            &deep[..deep.len() - 1],
        ];
        for name in bad {
            assert!(check_name(name).is_err(), "{name:?}");
            let mut bytes = [0; 2048];
            let writer = &mut PackWriter::new(&mut bytes);
            assert!(writer.append(header(EntryKind::InlineFile), name, b"x").is_err());
            assert_eq!(writer.entries(), 0);
        }
        for name in [&b"a"[..], b"...", b".a", b"a/b", b"a/..b", b"\xff\xfe", &[b'x'; 255]] {
            assert!(check_name(name).is_ok(), "{name:?}");
        }
    }

    #[test]
    fn decoder_rejects_invalid_fields() {
        let whole = |header: EntryHeader, name: &[u8], content: &[u8]| {
            let mut bytes = [0; 512];
            let flags = header.flags;
            let header = with_lengths(header, name, &[], content.len()).unwrap();
            let header = EntryHeader { flags, ..header };
            let mut writer = Writer::new(&mut bytes);
            header.write(&mut writer).unwrap();
            writer.bytes(name).unwrap();
            writer.bytes(content).unwrap();
            let length = writer.written();
            Pack::new(&bytes[..length]).next().unwrap().map(|entry| entry.header.kind)
        };
        assert!(whole(header(EntryKind::Object), b"a", b"").is_ok());
        assert!(whole(EntryHeader { size: u64::MAX, ..header(EntryKind::Object) }, b"a", b"").is_err());
        assert!(whole(EntryHeader { object: 0, ..header(EntryKind::Object) }, b"a", b"").is_err());
        assert!(whole(EntryHeader { object: 1, ..header(EntryKind::InlineFile) }, b"a", b"").is_err());
        assert!(whole(EntryHeader { flags: 2, ..header(EntryKind::InlineFile) }, b"a", b"").is_err());
        assert!(whole(EntryHeader { flags: 1, ..header(EntryKind::InlineFile) }, b"a/b", b"").is_err());
        assert!(whole(EntryHeader { mtime_ns: 1 << 30, ..header(EntryKind::Symlink) }, b"a", b"b").is_err());
        assert!(whole(header(EntryKind::Symlink), b"a", b"b\0c").is_err());
        assert!(whole(header(EntryKind::DirectoryFinal), b"", b"").is_err());
        assert!(whole(header(EntryKind::HardLink), b"a", b"b/c").is_ok());
        for target in [&b"../b"[..], b"/b", b"b/", b""] {
            assert!(whole(header(EntryKind::HardLink), b"a", target).is_err());
        }
        assert!(
            whole(EntryHeader { flags: FLAG_EXTENSIONS, ..header(EntryKind::Failed) }, b"a", b"").is_err()
        );
        // Extension records with an invalid length.
        assert!(
            whole(EntryHeader { flags: FLAG_EXTENSIONS, ..header(EntryKind::InlineFile) }, b"a", b"")
                .is_err()
        );
    }

    #[test]
    fn mutated_packs_never_panic_and_never_yield_a_bad_name() {
        let mut bytes = [0; 1024];
        let mut writer = PackWriter::new(&mut bytes);
        for name in [&b"a"[..], b"a/b", b"a/b/c"] {
            writer.append(header(EntryKind::InlineFile), name, b"content").unwrap();
            writer.append(header(EntryKind::Symlink), name, b"target").unwrap();
        }
        let length = writer.finish(|_| [0; 32]);
        let mut state = 1u64;
        for _ in 0..20_000 {
            let mut mutated = bytes;
            for _ in 0..4 {
                // The multiplier is Knuth's for 64-bit linear congruential generators (MMIX).
                state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1_442_695_040_888_963_407);
                mutated[(state >> 33) as usize % length] = (state >> 56) as u8;
            }
            let end = (state >> 20) as usize % (length + 1);
            let Ok((_, entries)) = open_pack(&mutated[..end]) else { continue };
            for entry in Pack::new(entries).take(1000).flatten() {
                assert!(entry.header.kind == EntryKind::Directory || check_name(entry.name).is_ok());
            }
        }
    }
}
