//! What a job has changed at its receiver, or would change: the receiver says it at the job's end, the sender's
//! dataplane and control hand it on as it is.
use crate::codec::{CodecError, Encoded, Reader, SHORT_BYTES_MAX, Writer, codes, records};

codes! {
    /// What happens to a name at the receiver.
    pub enum Change: u8 {
        /// It was not there.
        Created = 1,
        /// Something else was there.
        Replaced = 2,
        /// The source does not have it.
        Deleted = 3,
        /// It stays, and gets another mode, owner, group, time or other extended attributes.
        Metadata = 4,
    }
}

/// Figures, and the first names.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct JobChanges<'a> {
    /// New entries. Older nodes count them, the next two and `metadata` only in a dry run.
    pub created: u64,
    /// Entries that replace others.
    pub replaced: u64,
    /// Bytes of the created and replaced files.
    pub bytes: u64,
    /// Deleted entries.
    pub deleted: u64,
    /// Entries that stay and get other metadata. If it is not 0, the number follows the names as a 0 and a `u64`; a node
    /// that does not know it stops reading names there and reads all other fields.
    pub metadata: u64,
    /// [`ChangedName`]s one after the other, at most [`CHANGED_NAMES_BYTES_MAX`].
    pub names: &'a [u8],
    /// What an operator should know though nothing failed: lines of UTF-8, at most [`NOTES_BYTES_MAX`].
    pub notes: &'a [u8],
}

impl<'a> Encoded<'a> for JobChanges<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let [created, replaced, bytes, deleted] =
            [reader.u64()?, reader.u64()?, reader.u64()?, reader.u64()?];
        let (names, metadata) = without_number(Encoded::read(reader)?);
        Ok(Self { created, replaced, bytes, deleted, metadata, names, notes: Encoded::read(reader)? })
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        for figure in [self.created, self.replaced, self.bytes, self.deleted] {
            writer.u64(figure)?;
        }
        let behind = if self.metadata == 0 { 0 } else { NUMBER_BYTES };
        let length = self.names.len() + behind;
        if length > SHORT_BYTES_MAX {
            let (value, max) = (length as u64, SHORT_BYTES_MAX as u64);
            return Err(CodecError::TooLarge { field: "names", value, max });
        }
        writer.u16(length as u16)?;
        writer.bytes(self.names)?;
        if behind > 0 {
            writer.u8(NUMBER)?;
            writer.u64(self.metadata)?;
        }
        self.notes.write(writer)
    }
}

/// Takes a list of names apart from [`JobChanges::metadata`].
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

/// In front of the number, where a [`Change`] would stand.
const NUMBER: u8 = 0;
/// With that.
const NUMBER_BYTES: usize = 1 + size_of::<u64>();

records! {
    /// One name.
    pub struct ChangedName<'a> {
        /// What happens to it.
        pub change: Change,
        /// Path below the destination.
        pub name: &'a [u8],
    }
}

/// Longest [`JobChanges`] in bytes.
pub const JOB_CHANGES_BYTES_MAX: usize = CHANGED_NAMES_BYTES_MAX + NUMBER_BYTES + NOTES_BYTES_MAX + 36;

/// Longest notes in bytes.
pub const NOTES_BYTES_MAX: usize = 1024;

/// Longest list of names: it shares a frame, and a record of the ring, with a text about failures.
pub const CHANGED_NAMES_BYTES_MAX: usize = 8 * 1024 - 64 - NUMBER_BYTES;

/// Walks a list of names; ends after the first error.
///
/// # Errors
/// Each item: any [`CodecError`] for a list that is damaged.
pub fn changed_names(list: &[u8]) -> impl Iterator<Item = Result<ChangedName<'_>, CodecError>> {
    let mut reader = Reader::new(list);
    core::iter::from_fn(move || {
        if reader.remaining() == 0 {
            return None;
        }
        let name = ChangedName::read(&mut reader);
        if name.is_err() {
            reader = Reader::new(&[]);
        }
        Some(name)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_list_is_walked_to_its_first_damage() {
        let mut list = [0; 64];
        let one = ChangedName { change: Change::Deleted, name: b"a/b" };
        let length = one.encode(&mut list).unwrap();
        assert_eq!(changed_names(&list[..length]).collect::<Result<std::vec::Vec<_>, _>>().unwrap(), [one]);
        assert_eq!(changed_names(&list[..length - 1]).last(), Some(Err(CodecError::Truncated)));
        assert_eq!(changed_names(&[9, 0, 0]).count(), 1);
        assert_eq!(changed_names(&[]).count(), 0);
    }

    /// As a former version has the fields, which reads a list of names up to what it does not know.
    #[test]
    fn the_number_of_other_metadata_changes_no_other_field() {
        let mut list = [0; 64];
        let one = ChangedName { change: Change::Deleted, name: b"a/b" };
        let length = one.encode(&mut list).unwrap();
        let names = &list[..length];
        for metadata in [0, 7] {
            let changes =
                JobChanges { created: 1, replaced: 2, bytes: 3, deleted: 4, metadata, names, notes: b"n" };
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
