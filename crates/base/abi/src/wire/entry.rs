//! Tree entries: the record in a pack for each file, directory or link.
//!
//! ```text
//!  0      1       2              4      8      12     16         20         28     36       44
//!  ┌──────┬───────┬──────────────┬──────┬──────┬──────┬──────────┬──────────┬──────┬────────┬──────┬─────────┐
//!  │ kind │ flags │ name length  │ mode │ uid  │ gid  │ mtime ns │ mtime s  │ size │ object │ name │ content │
//!  └──────┴───────┴──────────────┴──────┴──────┴──────┴──────────┴──────────┴──────┴────────┴──────┴─────────┘
//!  The content has `size` bytes if the kind has content. Integers are little-endian. With `FLAG_EXTENSIONS`, extension
//!  records come between name and content, prefixed with a `u32` length of at most `EXTENSIONS_BYTES_MAX`.
//! ```
//! Names are validated here ([`check_name`]), so that no other code sees one that could escape its root.
use super::EXTENSIONS_BYTES_MAX;
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, records};

codes! {
    /// The type of an entry.
    pub enum EntryKind: u8 {
        /// A directory, created with at least `u+rwx`. An entry with the empty name stands for the destination itself,
        /// and carries the metadata of the directory whose contents are sent. All later packs start with that entry,
        /// without its extension records.
        Directory = 1,
        /// A regular file whose content is in the pack.
        InlineFile = 2,
        /// A regular file whose bytes follow in chunks.
        Object = 3,
        /// A symbolic link. The content is its target, which the receiver does not interpret.
        Symlink = 4,
        /// A directory's final mode and times, sent after all of its contents.
        DirectoryFinal = 5,
        /// A hard link to a regular file. The content is the file's first name, as an entry path. If a file was
        /// modified between sending its other names and sending its content, a link to its own name updates its
        /// modification time.
        HardLink = 6,
        /// An entry that the sender could not read. The content is the message. From its lowest byte, `uid` has the
        /// `kind`, `general` and `errno` of a [`super::CauseRecord`], and `gid` is the length of the path with which the
        /// message starts. A manifest has zeros there.
        Failed = 7,
        /// A named pipe, socket or device, as specified by a [`super::Node`] extension record.
        Special = 8,
        /// The final size, mode and time of a stream, sent after all of its parts have been announced.
        StreamEnd = 9,
        /// A regular file that the receiver may already have. Its content follows in another pack if the receiver
        /// requests it ([`super::OfferReply`]). `object` is the offer number, which all offered entries of a pack
        /// share.
        Offered = 10,
        /// A regular file whose content is a patch ([`super::PatchHead`]) against the receiver's old version. Only for
        /// files whose old version the receiver has described ([`super::OldVersionSignature`]).
        Patched = 11,
    }
}

codes! {
    /// Why the sender of a job with [`super::TreeOptions::SYNC`] skips an entry. It is the `mode` of an
    /// [`EntryKind::Failed`] entry, which is then not a failure. The receiver does not delete a skipped name.
    pub enum SkipReason: u32 {
        /// The file's size is outside the job's limits, or an earlier source has the same name.
        Unselected = 2,
        /// The job does not send links or special files of this kind.
        NotRegular = 3,
        /// The job does not send directories.
        Directory = 4,
        /// The path is listed, but the source does not have it. With [`super::SyncFlag::DeleteMissing`], the receiver
        /// deletes it.
        Missing = 5,
    }
}

impl EntryKind {
    /// Whether `size` bytes of content follow the name.
    #[must_use]
    pub const fn has_content(self) -> bool {
        match self {
            Self::InlineFile | Self::Patched | Self::Symlink | Self::HardLink | Self::Failed => true,
            Self::Directory
            | Self::Object
            | Self::DirectoryFinal
            | Self::Special
            | Self::StreamEnd
            | Self::Offered => false,
        }
    }
}

records! {
    /// The fixed header of every entry.
    pub struct EntryHeader {
        /// The entry's type.
        pub kind: EntryKind,
        /// [`FLAG_ONLY_ENTRY`], [`FLAG_OMITTED`], [`FLAG_EXTENSIONS`], [`FLAG_MOUNTED`], [`FLAG_CHANGED`].
        pub flags: u8,
        /// Bytes of the name, at most [`NAME_BYTES_MAX`].
        pub name_length: u16,
        /// Permission, set-id and sticky bits, as `st_mode & 0o7777`.
        pub mode: u32,
        /// Owner at the sender.
        pub uid: u32,
        /// Group at the sender.
        pub gid: u32,
        /// Nanoseconds of the modification time, below 10⁹.
        pub mtime_ns: u32,
        /// Seconds of the modification time since 1970; negative for earlier times.
        pub mtime_s: i64,
        /// Bytes of the file, patch, link target or text; 0 for directories.
        pub size: u64,
        /// Number of an object within its job, from 1; 0 for all other kinds.
        pub object: u64,
    }
}

impl EntryHeader {
    /// A header with only its kind set.
    #[must_use]
    pub const fn bare(kind: EntryKind) -> Self {
        Self {
            kind,
            flags: 0,
            name_length: 0,
            mode: 0,
            uid: 0,
            gid: 0,
            mtime_ns: 0,
            mtime_s: 0,
            size: 0,
            object: 0,
        }
    }
}

/// The job consists of this single non-directory entry, so the destination may be the file's own name.
pub const FLAG_ONLY_ENTRY: u8 = 1;

/// For [`EntryKind::Failed`]: the entry was skipped because its type is not transferred, which is not a failure.
pub const FLAG_OMITTED: u8 = 2;

/// The name of an [`EntryKind::Failed`] entry that carries a warning for the job's result instead of a failure. It has
/// the form of a partial file's name, so no real entry has it.
pub const WARNING_NAME: &[u8] = b".dwcp.0000000000000000.0.part";

/// Extension records follow the name; see [`super::extension_records`]. Not valid for failed entries.
pub const FLAG_EXTENSIONS: u8 = 4;

/// For [`EntryKind::DirectoryFinal`]: the directory is a mount point, or its contents are not all sent for another
/// reason, so a deleting receiver must spare them. Only with [`super::TreeOptions::ONE_FILE_SYSTEM`] or
/// [`super::TreeOptions::SYNC`].
pub const FLAG_MOUNTED: u8 = 8;

/// For [`EntryKind::InlineFile`] and [`EntryKind::Patched`]: the source changed while it was read. Only with
/// [`super::SyncFlag::AllowChangingFiles`] or [`super::SyncFlag::AllowChangingNewFiles`].
pub const FLAG_CHANGED: u8 = 32;

/// Bytes of an [`EntryHeader`].
pub const ENTRY_HEADER_BYTES: usize = 44;

/// Longest relative path: `PATH_MAX` (limits.h) without its NUL.
pub const NAME_BYTES_MAX: usize = 4095;

/// Longest component of a path: `NAME_MAX` (limits.h).
pub const COMPONENT_BYTES_MAX: usize = 255;

/// Maximum number of components of a path.
pub const COMPONENTS_MAX: usize = 512;

/// Longest target of a symbolic link, and longest text of a failed entry.
pub const TEXT_BYTES_MAX: usize = 4095;

/// Largest file: offsets are signed (`off_t`).
pub const FILE_BYTES_MAX: u64 = i64::MAX as u64;

/// One entry, borrowed from its pack.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Entry<'a> {
    /// The fixed fields.
    pub header: EntryHeader,
    /// Relative path below the destination; checked.
    pub name: &'a [u8],
    /// As in [`super::extension_records`]; empty without [`FLAG_EXTENSIONS`].
    pub extra: &'a [u8],
    /// Content of an inline file, target of a link, text of a failure.
    pub content: &'a [u8],
}

impl<'a> Encoded<'a> for Entry<'a> {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let header = EntryHeader::read(reader)?;
        let name = reader.bytes(usize::from(header.name_length))?;
        check(&header, name)?;
        let extra = if header.flags & FLAG_EXTENSIONS == 0 { &[] } else { read_extensions(reader)? };
        let length = if header.kind.has_content() { header.size } else { 0 };
        let length = usize::try_from(length).map_err(|_| CodecError::Truncated)?;
        let content = reader.bytes(length)?;
        if header.kind == EntryKind::Symlink && content.contains(&0) {
            return Err(CodecError::Unknown { field: "byte of a link target", value: 0 });
        }
        if header.kind == EntryKind::HardLink {
            check_name(content)?;
        }
        Ok(Self { header, name, extra, content })
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        check(&self.header, self.name)?;
        let wanted = if self.header.kind.has_content() { self.header.size } else { 0 };
        if self.content.len() as u64 != wanted || usize::from(self.header.name_length) != self.name.len() {
            return Err(CodecError::Unknown { field: "length of an entry", value: wanted });
        }
        self.header.write(writer)?;
        writer.bytes(self.name)?;
        write_extensions(self.header, self.extra, writer)?;
        writer.bytes(self.content)
    }
}

/// Checks that a path stays below its root. It must consist of components of 1 to [`COMPONENT_BYTES_MAX`] bytes other
/// than `.` and `..`, joined by single slashes, without NUL. The empty name is rejected too.
///
/// # Errors
/// [`CodecError::TooLarge`] or [`CodecError::Unknown`].
pub fn check_name(name: &[u8]) -> Result<(), CodecError> {
    let too_large = |field, value: usize, max: usize| CodecError::TooLarge {
        field,
        value: value as u64,
        max: max as u64,
    };
    if name.len() > NAME_BYTES_MAX {
        return Err(too_large("name", name.len(), NAME_BYTES_MAX));
    }
    let mut components = 0;
    for component in name.split(|byte| *byte == b'/') {
        components += 1;
        if component.is_empty() || component == b"." || component == b".." || component.contains(&0) {
            return Err(CodecError::Unknown { field: "component of a name", value: components as u64 });
        }
        if component.len() > COMPONENT_BYTES_MAX {
            return Err(too_large("component of a name", component.len(), COMPONENT_BYTES_MAX));
        }
    }
    if components > COMPONENTS_MAX {
        return Err(too_large("components of a name", components, COMPONENTS_MAX));
    }
    Ok(())
}

fn read_extensions<'a>(reader: &mut Reader<'a>) -> Result<&'a [u8], CodecError> {
    let length = u64::from(reader.u32()?);
    let max = EXTENSIONS_BYTES_MAX as u64;
    if length > max {
        return Err(CodecError::TooLarge { field: "records of an entry", value: length, max });
    }
    reader.bytes(length as usize)
}

pub(super) fn write_extensions(
    header: EntryHeader,
    extra: &[u8],
    writer: &mut Writer<'_>,
) -> Result<(), CodecError> {
    if header.flags & FLAG_EXTENSIONS == 0 {
        return Ok(());
    }
    if extra.len() > EXTENSIONS_BYTES_MAX {
        let (value, max) = (extra.len() as u64, EXTENSIONS_BYTES_MAX as u64);
        return Err(CodecError::TooLarge { field: "records of an entry", value, max });
    }
    writer.u32(extra.len() as u32)?;
    writer.bytes(extra)
}

/// Validates an entry's header and name.
pub(super) fn check(header: &EntryHeader, name: &[u8]) -> Result<(), CodecError> {
    let sole = header.flags & FLAG_ONLY_ENTRY != 0;
    let known = FLAG_ONLY_ENTRY
        | match header.kind {
            EntryKind::Failed => FLAG_OMITTED,
            EntryKind::DirectoryFinal => FLAG_EXTENSIONS | FLAG_MOUNTED,
            EntryKind::InlineFile | EntryKind::Patched => FLAG_EXTENSIONS | FLAG_CHANGED,
            _ => FLAG_EXTENSIONS,
        };
    if header.flags & !known != 0 || (sole && name.contains(&b'/')) {
        return Err(CodecError::Unknown { field: "flags of an entry", value: u64::from(header.flags) });
    }
    if !(header.kind == EntryKind::Directory && name.is_empty()) {
        check_name(name)?;
    }
    if header.mtime_ns >= 1_000_000_000 {
        let value = u64::from(header.mtime_ns);
        return Err(CodecError::TooLarge { field: "nanoseconds of a time", value, max: 999_999_999 });
    }
    let size_max = match header.kind {
        EntryKind::Directory | EntryKind::DirectoryFinal | EntryKind::Special => 0,
        EntryKind::InlineFile
        | EntryKind::Patched
        | EntryKind::Object
        | EntryKind::StreamEnd
        | EntryKind::Offered => FILE_BYTES_MAX,
        EntryKind::Symlink | EntryKind::HardLink | EntryKind::Failed => TEXT_BYTES_MAX as u64,
    };
    if header.size > size_max {
        return Err(CodecError::TooLarge { field: "size of an entry", value: header.size, max: size_max });
    }
    if matches!(header.kind, EntryKind::Object | EntryKind::Offered) != (header.object != 0) {
        return Err(CodecError::Unknown { field: "object of an entry", value: header.object });
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn header_layout_matches_the_diagram() {
        let header = EntryHeader { mtime_s: -5, object: 1, ..EntryHeader::bare(EntryKind::Object) };
        let mut bytes = [0; 256];
        assert_eq!(header.encode(&mut bytes).unwrap(), ENTRY_HEADER_BYTES);
        assert_eq!(bytes[0], 3);
        assert_eq!(bytes[20..28], (-5i64).to_le_bytes());
        assert_eq!(bytes[36..44], 1u64.to_le_bytes());
    }
}
