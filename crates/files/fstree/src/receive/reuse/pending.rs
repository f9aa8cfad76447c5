//! A list of files that get their content from other names at the end of the job. It spills to disk.
use std::fmt::Debug;
use std::path::Path;

use dwcp_abi::codec::{CodecError, Encoded, Reader, Writer};
use dwcp_abi::wire::{Entry, EntryHeader, ErrorCode, FLAG_EXTENSIONS};

use crate::error::{EntryError, TreeError};
use crate::spill::{Spill, SpillMap, path_key};
use crate::storage::digest::DigestKind;

/// The files in their order of arrival.
#[derive(Debug)]
pub(super) struct PendingFiles {
    records: Spill,
    /// Their paths, because a pack can arrive twice.
    paths: SpillMap<0>,
}

/// One such file.
#[derive(Debug, Clone, Copy)]
pub(super) struct PendingFile<'a> {
    pub(super) entry: Entry<'a>,
    /// The path of the file that has its content.
    pub(super) from: &'a [u8],
    pub(super) digest_kind: DigestKind,
    pub(super) digest: [u8; 32],
    /// The ctime of that file in nanoseconds, if it was verified.
    pub(super) ctime_ns: i64,
}

impl Default for PendingFiles {
    fn default() -> Self {
        Self { records: Spill::new(MEMORY_MAX), paths: SpillMap::default() }
    }
}

impl PendingFiles {
    pub(super) fn spill_to(&mut self, state: &Path) {
        self.records.spill_to(state);
        self.paths.spill_to(state);
    }

    pub(super) fn is_empty(&self) -> bool {
        self.records.length() == 0
    }

    pub(super) fn contains(&self, path: &[u8]) -> bool {
        !self.is_empty() && self.paths.get(path_key(path)).is_ok_and(|found| found.is_some())
    }

    /// Returns false if there is no space.
    pub(super) fn push(&mut self, file: &PendingFile<'_>) -> bool {
        let mut record =
            vec![0; FIXED_BYTES_MAX + file.from.len() + file.entry.name.len() + file.entry.extra.len()];
        let is_stored =
            file.encode(&mut record).is_ok_and(|length| self.records.push(&[&record[..length]]).is_some());
        if is_stored {
            self.paths.insert(path_key(file.entry.name), []);
        }
        is_stored
    }

    /// Calls `visit` with each file, until it fails.
    pub(super) fn try_for_each(
        &self,
        mut visit: impl FnMut(&PendingFile<'_>) -> Result<(), TreeError>,
    ) -> Result<(), TreeError> {
        let unreadable = || {
            TreeError::Destination(EntryError::new(ErrorCode::Io, b"destination", UNREADABLE).of(b"", None))
        };
        let mut record = Vec::new();
        let mut next = 0;
        while next < self.records.length() {
            next = self.records.read(next, &mut record).map_err(|_| unreadable())?;
            visit(&PendingFile::decode(&record).map_err(|_| unreadable())?)?;
        }
        Ok(())
    }
}

impl<'a> Encoded<'a> for PendingFile<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        Ok(Self {
            from: Encoded::read(reader)?,
            digest_kind: DigestKind::Blake3.of_object(Encoded::read(reader)?),
            digest: reader.array()?,
            ctime_ns: reader.i64()?,
            entry: Encoded::read(reader)?,
        })
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        self.from.write(writer)?;
        (self.digest_kind == DigestKind::SparseBlake3).write(writer)?;
        writer.bytes(&self.digest)?;
        writer.i64(self.ctime_ns)?;
        let flags = if self.entry.extra.is_empty() { 0 } else { FLAG_EXTENSIONS };
        Entry { header: EntryHeader { flags, ..self.entry.header }, ..self.entry }.write(writer)
    }
}

const MEMORY_MAX: usize = 8 << 20;
const FIXED_BYTES_MAX: usize = 128;
const UNREADABLE: &str =
    "the list of moved files cannot be read back from the state directory; run the transfer again";
