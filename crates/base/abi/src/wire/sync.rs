//! The options of rsync that go beyond [`TreeOptions`]: which entries are sent, how they are compared, and which
//! metadata they get.
//!
//! If a job has [`TreeOptions::SYNC`], its `filters` field has a [`SyncOptions`] record between the optional
//! [`super::Safeguards`] and the rules of [`super::filter_rules`]. The job's
//! *lists* are a sequence of [`ListRecord`]s. Short lists are part of the record, and
//! longer ones travel as an [attachment](super::AttachmentMessage).
pub use super::options::SyncFlag;
use super::{LongListId, ScheduledRun, SnapshotTerms, TreeOptions};
use crate::codec::{CodecError, Encoded, Reader, Writer, codes, messages, read_each, records};

codes! {
    /// The action of a rule, as in rsync(1), "FILTER RULES".
    pub enum RuleAction: u8 {
        /// `Show` and `Risk`.
        Include = 1,
        /// `Hide` and `Protect`.
        Exclude = 2,
        /// The sender sends the entry.
        Show = 3,
        /// The sender skips the entry.
        Hide = 4,
        /// The receiver may delete the entry.
        Risk = 5,
        /// The receiver does not delete the entry.
        Protect = 6,
    }
}

/// A set of [`SyncFlag`]s.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct SyncFlags(u64);

impl SyncFlags {
    /// The empty set.
    pub const NONE: Self = Self(0);

    /// Whether `flag` is set.
    #[must_use]
    pub const fn has(self, flag: SyncFlag) -> bool {
        self.0 >> flag as u8 & 1 == 1
    }

    /// Whether any of `flags` is set.
    #[must_use]
    pub fn has_any(self, flags: &[SyncFlag]) -> bool {
        flags.iter().any(|flag| self.has(*flag))
    }

    /// These flags, minus `flag`.
    #[must_use]
    pub const fn without(self, flag: SyncFlag) -> Self {
        Self(self.0 & !(1 << flag as u8))
    }

    /// These flags, plus `flag`.
    #[must_use]
    pub const fn with(self, flag: SyncFlag) -> Self {
        Self(self.0 | 1 << flag as u8)
    }
}

impl FromIterator<SyncFlag> for SyncFlags {
    fn from_iter<I: IntoIterator<Item = SyncFlag>>(flags: I) -> Self {
        flags.into_iter().fold(Self::NONE, Self::with)
    }
}

/// An unknown flag is an error, because an option must not be ignored.
impl<'a> Encoded<'a> for SyncFlags {
    fn read(reader: &mut Reader<'a>) -> Result<Self, CodecError> {
        let (bits, known) = (reader.u64()?, SyncFlag::ALL.iter().copied().collect::<Self>());
        if bits & !known.0 != 0 {
            return Err(CodecError::Unknown { field: "sync flags", value: bits });
        }
        Ok(Self(bits))
    }

    fn write(&self, writer: &mut Writer<'_>) -> Result<(), CodecError> {
        writer.u64(self.0)
    }
}

records! {
    /// The options.
    pub struct SyncOptions<'a> {
        /// The options without a value.
        pub flags: SyncFlags,
        /// Modification times match if their whole seconds differ by at most this much. If it is negative, they must
        /// be equal to the nanosecond. With 0, their fractions must match too, unless one is a truncation of the other.
        pub modify_window_s: i64,
        /// Smaller files are skipped.
        pub size_min: u64,
        /// Larger files are skipped.
        pub size_max: u64,
        /// Appended to the names of backups.
        pub suffix: &'a [u8],
        /// The name or number of the user that owns every entry; empty = as at the sender.
        pub user: &'a [u8],
        /// The same for the group.
        pub group: &'a [u8],
        /// Changes to every entry's mode, as in [`super::mode_changes`].
        pub chmod: &'a [u8],
        /// Directories at the receiver whose unchanged files are linked, each prefixed with a `u16` length.
        pub link_dest: &'a [u8],
        /// The records of the lists that are not attached.
        pub lists: &'a [u8],
        /// The size of the attached lists; 0 = there are none.
        pub attached_bytes: u32,
        /// BLAKE3 of the attached lists.
        pub attached_digest: [u8; 32],
    }

    /// A filter rule.
    pub struct SyncRule<'a> {
        /// The action for a matching name.
        pub action: RuleAction,
        /// The rule applies to the names that the pattern does not match.
        pub is_negated: bool,
        /// As in [`super::PatternText`].
        pub pattern: &'a [u8],
    }

    /// A path that is sent under its relative name.
    pub struct ListedPath<'a> {
        /// The index of the source that the path starts at.
        pub source: u16,
        /// With a trailing slash, a directory's entries are sent even with [`SyncFlag::NoRecursive`].
        pub path: &'a [u8],
    }
}

messages! {
    /// One record of a job's lists.
    pub enum ListRecord<'a> {
        /// The next filter rule.
        Rule(SyncRule<'a>) = 1,
        /// Only the listed paths of the source with this index are sent, even if there are none.
        Selection(u16) = 2,
        /// One of those paths.
        Path(ListedPath<'a>) = 3,
        /// The next filter rule, as in [`super::RuleText`]. It must not merge a file once or clear the list.
        RuleText(&'a [u8]) = 4,
        /// The directory at the receiver in which large files are assembled.
        TempDir(&'a [u8]) = 5,
        /// Maps the sender's users, as in [`super::owner_mappings`].
        UserMap(&'a [u8]) = 6,
        /// The same for groups.
        GroupMap(&'a [u8]) = 7,
        /// The next source after those in the job's command. It needs [`SyncFlag::ListedSources`].
        Source(&'a [u8]) = 10,
        /// With [`SyncFlag::ListDigests`]: a digest covers at most this many bytes at the start of its file.
        DigestBytes(u64) = 11,
        /// The paths of all sources are in this long list. It needs [`SyncFlag::LongList`], and is never attached.
        LongList(LongListId) = 12,
        /// The value of `--retain`. It is never attached.
        Snapshot(SnapshotTerms<'a>) = 13,
        /// The schedule that has started the job. It is never attached.
        Schedule(ScheduledRun<'a>) = 14,
    }
}

/// Lists up to this size are part of [`SyncOptions`].
pub const INLINE_LISTS_BYTES_MAX: usize = 2048;

/// The maximum size of a job's lists.
pub const LISTS_BYTES_MAX: usize = 32 << 20;

/// The maximum number of records in a job's lists.
pub const LIST_RECORDS_MAX: usize = 1_000_000;

/// The maximum number of a job's sources, including those in its lists. The index of a source is a `u16`.
pub const JOB_SOURCES_MAX: usize = u16::MAX as usize;

/// The maximum number of `link_dest` directories, as in rsync.
pub const LINK_DEST_MAX: usize = 20;

impl<'a> SyncOptions<'a> {
    /// The options of a job without [`TreeOptions::SYNC`].
    pub const NONE: Self = Self {
        flags: SyncFlags::NONE,
        modify_window_s: -1,
        size_min: 0,
        size_max: u64::MAX,
        suffix: &[],
        user: &[],
        group: &[],
        chmod: &[],
        link_dest: &[],
        lists: &[],
        attached_bytes: 0,
        attached_digest: [0; 32],
    };

    /// Splits what follows a job's safeguards into these options and the filter rules.
    ///
    /// # Errors
    /// Any [`CodecError`] if the options announce a record that is damaged.
    pub fn split(options: TreeOptions, filters: &'a [u8]) -> Result<(Self, &'a [u8]), CodecError> {
        if !options.has(TreeOptions::SYNC) {
            return Ok((Self::NONE, filters));
        }
        let mut reader = Reader::new(filters);
        let sync = Self::read(&mut reader)?;
        if sync.attached_bytes as usize > LISTS_BYTES_MAX {
            let (value, max) = (sync.attached_bytes.into(), LISTS_BYTES_MAX as u64);
            return Err(CodecError::TooLarge { field: "bytes of lists", value, max });
        }
        Ok((sync, reader.rest()))
    }

    /// The job's long list, if it has one.
    #[must_use]
    pub fn long_list(&self) -> Option<LongListId> {
        let mut records = list_records(self.lists).map_while(Result::ok);
        records.find_map(|record| if let ListRecord::LongList(id) = record { Some(id) } else { None })
    }

    /// Whether the peer needs [`super::hello::FEATURE_SNAPSHOTS`].
    #[must_use]
    pub fn has_snapshot_records(&self) -> bool {
        list_records(self.lists)
            .any(|record| matches!(record, Ok(ListRecord::Snapshot(_) | ListRecord::Schedule(_))))
    }
}

/// Iterates over a job's lists, and stops after the first error.
///
/// # Errors
/// An item is a [`CodecError`] if the lists are malformed or have more than [`LIST_RECORDS_MAX`] records.
pub fn list_records(lists: &[u8]) -> impl Iterator<Item = Result<ListRecord<'_>, CodecError>> {
    let mut count = 0;
    read_each(lists, move |reader| {
        count += 1;
        let max = LIST_RECORDS_MAX as u64;
        if count > max {
            return Err(CodecError::TooLarge { field: "patterns and paths", value: count, max });
        }
        ListRecord::read(reader)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_flags_and_oversized_lists_are_refused() {
        let mut bytes = [0; 128];
        let sync = SyncOptions { flags: SyncFlags::NONE.with(SyncFlag::Update), ..SyncOptions::NONE };
        let length = sync.encode(&mut bytes).unwrap();
        assert_eq!(SyncOptions::split(TreeOptions::SYNC, &bytes[..length + 2]), Ok((sync, &[0, 0][..])));
        bytes[7] = 0x80;
        assert!(matches!(SyncOptions::split(TreeOptions::SYNC, &bytes), Err(CodecError::Unknown { .. })));
        SyncOptions { attached_bytes: u32::MAX, ..sync }.encode(&mut bytes).unwrap();
        assert!(matches!(SyncOptions::split(TreeOptions::SYNC, &bytes), Err(CodecError::TooLarge { .. })));
    }
}
