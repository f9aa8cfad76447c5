//! Writes and reads a sequence of [`LongListEntry`]s.
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt as _;

use dwcp_abi::codec::{Encoded as _, Reader};
use dwcp_abi::wire::LongListEntry;

use super::keys::SOURCE_BYTES;

/// Front-codes keys.
#[derive(Debug)]
pub(crate) struct KeyWriter {
    previous: Vec<u8>,
    buffer: Vec<u8>,
}

impl KeyWriter {
    pub(crate) fn new() -> Self {
        Self { previous: Vec::new(), buffer: vec![0; ENTRY_BYTES_MAX] }
    }

    pub(crate) fn write(&mut self, key: &[u8], flags: u8, out: &mut impl Write) -> io::Result<()> {
        let shared = self.previous.iter().zip(key).take_while(|(old, new)| old == new).count();
        let entry = LongListEntry { flags, shared: shared as u16, suffix: &key[shared..] };
        let length = entry.encode(&mut self.buffer).map_err(io::Error::other)?;
        self.previous.truncate(shared);
        self.previous.extend_from_slice(entry.suffix);
        out.write_all(&self.buffer[..length])
    }
}

/// Decodes the keys in a range of a file.
#[derive(Debug)]
pub(crate) struct KeyReader<'a> {
    file: &'a File,
    /// The part of the range that has not been in `buffer`.
    unread: Range<u64>,
    buffer: Vec<u8>,
    /// The number of bytes in `buffer` that have been decoded.
    used: usize,
    key: Vec<u8>,
}

/// The entry that was read last.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Decoded {
    pub(crate) flags: u8,
    /// The key starts with this many bytes of the previous one.
    pub(super) shared: usize,
    pub(super) is_ascending: bool,
}

impl<'a> KeyReader<'a> {
    /// `known` must start with the bytes that the first entry omits.
    pub(crate) fn new(file: &'a File, range: Range<u64>, known: &[u8]) -> Self {
        Self { file, unread: range, buffer: Vec::new(), used: 0, key: known.to_vec() }
    }

    /// Advances to the next entry. Returns `None` at the end of the range.
    pub(crate) fn advance(&mut self) -> io::Result<Option<Decoded>> {
        if self.buffer.len() - self.used < ENTRY_BYTES_MAX && !self.unread.is_empty() {
            self.refill()?;
        }
        if self.used == self.buffer.len() {
            return Ok(None);
        }
        let mut reader = Reader::new(&self.buffer[self.used..]);
        let LongListEntry { flags, shared, suffix } =
            LongListEntry::read(&mut reader).map_err(|error| damaged(&error.to_string()))?;
        let shared = usize::from(shared);
        let replaced = self.key.get(shared..).ok_or_else(|| damaged("an entry refers to missing bytes"))?;
        if shared + suffix.len() > KEY_BYTES_MAX {
            return Err(damaged("a path is too long"));
        }
        let is_ascending = suffix > replaced;
        self.key.truncate(shared);
        self.key.extend_from_slice(suffix);
        self.used = self.buffer.len() - reader.remaining();
        Ok(Some(Decoded { flags, shared, is_ascending }))
    }

    /// The key of the entry that was read last.
    pub(crate) fn key(&self) -> &[u8] {
        &self.key
    }

    /// The offset of the next entry.
    pub(super) fn offset(&self) -> u64 {
        self.unread.start - (self.buffer.len() - self.used) as u64
    }

    fn refill(&mut self) -> io::Result<()> {
        self.buffer.drain(..self.used);
        self.used = 0;
        let kept = self.buffer.len();
        let added = (self.unread.end - self.unread.start).min((BUFFER_BYTES - kept) as u64);
        self.buffer.resize(kept + added as usize, 0);
        self.file.read_exact_at(&mut self.buffer[kept..], self.unread.start)?;
        self.unread.start += added;
        Ok(())
    }
}

pub(super) fn damaged(why: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, format!("it is damaged: {why}"))
}

/// A source, and a path of `PATH_MAX` (limits.h).
const KEY_BYTES_MAX: usize = SOURCE_BYTES + 4096;
const ENTRY_BYTES_MAX: usize = 5 + KEY_BYTES_MAX;
/// A merge has one buffer for each of up to a thousand runs.
const BUFFER_BYTES: usize = 32 << 10;
