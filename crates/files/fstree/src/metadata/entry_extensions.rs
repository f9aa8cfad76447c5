//! Builds the list of optional records that follows an entry's name.
use dwcp_abi::codec::{Encoded, SHORT_BYTES_MAX};
use dwcp_abi::wire::{EXTENSIONS_BYTES_MAX, Entry, EntryExtension, EntryKind, extension_records};

/// A list in the format that [`dwcp_abi::wire::extension_records`] parses.
#[derive(Debug, Default)]
pub(crate) struct ExtraList(Vec<u8>);

impl ExtraList {
    /// Appends a record. Returns false if it does not fit.
    pub(crate) fn push(&mut self, extra: &EntryExtension<'_>) -> bool {
        let start = self.0.len();
        let mut short = [0; SHORT_RECORD_BYTES_MAX];
        // Most records are short, and must not cost the space of the longest one.
        let length = if let Ok(length) = extra.encode(&mut short) {
            self.0.extend_from_slice(&short[..length]);
            length
        } else {
            let mut long = vec![0; RECORD_BYTES_MAX];
            let Ok(length) = extra.encode(&mut long) else { return false };
            self.0.extend_from_slice(&long[..length]);
            length
        };
        let fits = start + length <= EXTENSIONS_BYTES_MAX;
        self.0.truncate(if fits { start + length } else { start });
        fits
    }

    /// The encoded list.
    pub(crate) fn as_bytes(&self) -> &[u8] {
        &self.0
    }

    /// The encoded length in bytes.
    pub(crate) fn len(&self) -> usize {
        self.0.len()
    }

    /// Drops everything after the first `length` bytes.
    pub(crate) fn truncate(&mut self, length: usize) {
        self.0.truncate(length);
    }
}

const SHORT_RECORD_BYTES_MAX: usize = 256;
/// A tag and two byte strings with their lengths.
const RECORD_BYTES_MAX: usize = 1 + 2 * (2 + SHORT_BYTES_MAX);

/// The first name of a symbolic link or special file, if the entry is a later one.
pub(crate) fn first_name<'a>(entry: &Entry<'a>) -> Option<&'a [u8]> {
    if !matches!(entry.header.kind, EntryKind::Symlink | EntryKind::Special) {
        return None;
    }
    extension_records(entry.extra).find_map(|record| {
        let Ok(EntryExtension::FirstName(name)) = record else { return None };
        Some(name)
    })
}
