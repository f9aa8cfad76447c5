//! The changes that a job made, or would make, at its receiver. The receiver reports them when the job ends, and the
//! sender's dataplane and control forward them unchanged.
use crate::codec::{CodecError, Encoded, Reader, SHORT_BYTES_MAX, Writer, codes, read_each, records};

codes! {
    /// The change to one destination entry.
    pub enum Change: u8 {
        /// The entry did not exist.
        Created = 1,
        /// The entry replaced a different one.
        Replaced = 2,
        /// The source does not have it.
        Deleted = 3,
        /// Only the mode, owner, group, time or extended attributes changed.
        Metadata = 4,
    }
}

/// Change counts, and the first changed names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobChanges<'a> {
    /// New entries.
    pub created: u64,
    /// Entries that replace others.
    pub replaced: u64,
    /// Bytes of the created and replaced files.
    pub bytes: u64,
    /// Deleted entries.
    pub deleted: u64,
    /// Entries of which only the metadata changed. A non-zero count is encoded after the names as a 0 byte and a `u64`.
    pub metadata: u64,
    /// A sequence of [`ChangedName`]s, at most [`CHANGED_NAMES_BYTES_MAX`] bytes.
    pub names: &'a [u8],
    /// A [list of causes](super::CauseRecord) of at most [`NOTES_BYTES_MAX`] bytes.
    pub notes: &'a [u8],
    /// It ends the record, and is left out if it is zero.
    pub savings: JobSavings,
}

impl<'a> Encoded<'a> for JobChanges<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let [created, replaced, bytes, deleted] =
            [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
        let (names, metadata) = without_number(Encoded::read(reader)?);
        let notes = Encoded::read(reader)?;
        let savings = if reader.remaining() == 0 { JobSavings::NONE } else { Encoded::read(reader)? };
        Ok(Self { created, replaced, bytes, deleted, metadata, names, notes, savings })
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        for count in [self.created, self.replaced, self.bytes, self.deleted] {
            writer.u64(count)?;
        }
        let suffix_bytes = if self.metadata == 0 { 0 } else { NUMBER_BYTES };
        let length = self.names.len() + suffix_bytes;
        if length > SHORT_BYTES_MAX {
            let (value, max) = (length as u64, SHORT_BYTES_MAX as u64);
            return Err(CodecError::TooLarge { field: "names", value, max });
        }
        writer.u16(length as u16)?;
        writer.bytes(self.names)?;
        if suffix_bytes > 0 {
            writer.u8(NUMBER)?;
            writer.u64(self.metadata)?;
        }
        self.notes.write(writer)?;
        if self.savings == JobSavings::NONE { Ok(()) } else { self.savings.write(writer) }
    }
}

/// Splits [`JobChanges::metadata`] off the end of a list of names.
fn without_number(list: &[u8]) -> (&[u8], u64) {
    let mut reader = Reader::new(list);
    loop {
        let rest = reader.rest();
        if let [NUMBER, number @ ..] = rest
            && let Ok(number) = number.try_into()
        {
            return (&list[..list.len() - NUMBER_BYTES], u64::from_le_bytes(number));
        }
        if ChangedName::read(&mut reader).is_err() {
            return (list, 0);
        }
    }
}

/// The tag that precedes the metadata count, in the position of a [`Change`].
const NUMBER: u8 = 0;
/// The size of the metadata count with its tag.
const NUMBER_BYTES: usize = 1 + size_of::<u64>();

records! {
    /// The bytes of written files that came from data that the receiver had.
    pub struct JobSavings {
        /// Small files that were copied or moved from other names. The job counts them as resumed, not as moved.
        pub copied: u64,
        /// Bytes of the remaining files that came from other files.
        pub reused: u64,
        /// Bytes that came from the version that a file replaced.
        pub matched: u64,
    }

    /// One name.
    pub struct ChangedName<'a> {
        /// The kind of change.
        pub change: Change,
        /// Path below the destination.
        pub name: &'a [u8],
    }
}

impl JobSavings {
    /// Nothing was saved.
    pub const NONE: Self = Self { copied: 0, reused: 0, matched: 0 };
    /// The encoded size.
    pub const BYTES: usize = 24;

    /// Adds the counts of `other`.
    pub const fn add(&mut self, other: Self) {
        self.copied = self.copied.saturating_add(other.copied);
        self.reused = self.reused.saturating_add(other.reused);
        self.matched = self.matched.saturating_add(other.matched);
    }
}

impl Default for JobSavings {
    fn default() -> Self {
        Self::NONE
    }
}

/// Longest [`JobChanges`] in bytes.
pub const JOB_CHANGES_BYTES_MAX: usize =
    CHANGED_NAMES_BYTES_MAX + NUMBER_BYTES + NOTES_BYTES_MAX + 36 + JobSavings::BYTES;

/// Maximum size of the notes as causes. The failures and the names leave this much of a frame and of a ring record.
pub const NOTES_BYTES_MAX: usize = 3584;

/// Maximum size of the list of names. The list must fit in one frame, and in one ring record, together with the text
/// that describes failures.
pub const CHANGED_NAMES_BYTES_MAX: usize = 8 * 1024 - 64 - NUMBER_BYTES;

/// Iterates over a list of names, and stops after the first error.
///
/// # Errors
/// An item is a [`CodecError`] if the list is malformed.
pub fn changed_names(list: &[u8]) -> impl Iterator<Item = Result<ChangedName<'_>, CodecError>> {
    read_each(list, ChangedName::read)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn iteration_stops_at_the_first_malformed_item() {
        let mut list = [0; 64];
        let one = ChangedName { change: Change::Deleted, name: b"a/b" };
        let length = one.encode(&mut list).unwrap();
        assert_eq!(changed_names(&list[..length]).collect::<Result<std::vec::Vec<_>, _>>().unwrap(), [one]);
        assert_eq!(changed_names(&list[..length - 1]).last(), Some(Err(CodecError::Truncated)));
        assert_eq!(changed_names(&[9, 0, 0]).count(), 1);
        assert_eq!(changed_names(&[]).count(), 0);
    }

    #[test]
    fn the_number_of_other_metadata_changes_no_other_field() {
        let mut list = [0; 64];
        let one = ChangedName { change: Change::Deleted, name: b"a/b" };
        let length = one.encode(&mut list).unwrap();
        let names = &list[..length];
        for metadata in [0, 7] {
            let changes = JobChanges {
                created: 1,
                replaced: 2,
                bytes: 3,
                deleted: 4,
                metadata,
                names,
                notes: b"n",
                savings: JobSavings::NONE,
            };
            let mut bytes = [0; 128];
            let length = changes.encode(&mut bytes).unwrap();
            assert_eq!(JobChanges::decode(&bytes[..length]), Ok(changes));
            let mut reader = Reader::new(&bytes[32..length]);
            let list = <&[u8]>::read(&mut reader).unwrap();
            assert_eq!((changed_names(list).next(), reader.rest()), (Some(Ok(one)), &b"\x01\0n"[..]));
            assert_eq!(list.len() > names.len(), metadata > 0);
        }
    }
}
