//! The report of a job with [`super::SyncFlag::Report`], [`super::SyncFlag::RemoveSourceFiles`] or
//! [`super::SyncFlag::Proof`]: a sequence of [`ReportRecord`]s that the receiver writes to a file. It reaches the
//! sender as an [attachment](super::AttachmentMessage). Every attempt appends to the report, so records can repeat.
use crate::codec::{codes, messages, records};

messages! {
    /// One record of a report.
    pub enum ReportRecord<'a> {
        /// An entry.
        Item(ReportItem<'a>) = 1,
        /// The receiver has not stored the entry with this path, so the sender must not remove it.
        NotStored(&'a [u8]) = 2,
        /// The receiver found this file under the name of an entry. If it is the source itself, the sender must not
        /// remove it.
        Found(FileIdentity) = 3,
        /// The last record of a complete report.
        Summary(ReportSummary) = 4,
        /// An entry has failed or was left out.
        Failure(ReportFailure<'a>) = 5,
        /// This many further bytes of the transferred files came from data that the receiver had.
        Matched(u64) = 6,
        /// A fact about an entry that its item cannot express.
        Remark(ReportRemark<'a>) = 7,
        /// The receiver has the entry durably, so a move may remove its source even if the job does not succeed. All other
        /// records about the entry precede this one.
        Arrived(ReportArrival<'a>) = 8,
        /// An entry of a job with [`super::SyncFlag::ListDigests`].
        Content(ReportContent<'a>) = 12,
        /// A part of the proof of a job with [`super::SyncFlag::Proof`].
        Proof(ReportProof<'a>) = 13,
    }
}

codes! {
    /// The fact that a [`ReportRemark`] states.
    pub enum RemarkKind: u8 {
        /// The file was skipped, because it is newer at the receiver.
        Newer = 1,
        /// The entry was skipped, because it exists at the receiver.
        Exists = 2,
        /// The entry, which is no directory, was skipped, because the receiver lacks it.
        MissingFile = 3,
        /// The directory was skipped, because the receiver lacks it.
        MissingDirectory = 4,
        /// The file's content arrives after its item. This remark precedes the item.
        Started = 5,
        /// The content of such a file has arrived.
        Completed = 6,
        /// The listed entry is a named pipe.
        Fifo = 7,
        /// The listed entry is a socket.
        Socket = 8,
        /// The listed entry is a character device.
        CharacterDevice = 9,
        /// The listed entry is a block device.
        BlockDevice = 10,
        /// The source changed while it was read, so the copy may mix versions.
        Changed = 11,
    }
}

codes! {
    /// What the receiver did with an entry.
    pub enum ItemAction: u8 {
        /// It wrote the file's content.
        Transferred = 1,
        /// It created a directory, a symbolic link or a special file.
        Created = 2,
        /// It created a hard link.
        Linked = 3,
        /// It changed only metadata.
        Updated = 4,
        /// It deleted the entry.
        Deleted = 5,
        /// The job does not transfer entries of this kind.
        Skipped = 6,
        /// The job only lists the source.
        Listed = 7,
    }
}

codes! {
    /// The type of an entry.
    pub enum ItemKind: u8 {
        /// A regular file.
        File = 1,
        /// A directory.
        Directory = 2,
        /// A symbolic link.
        Symlink = 3,
        /// A character or block device.
        Device = 4,
        /// A named pipe or a socket.
        Special = 5,
    }
}

codes! {
    /// A difference between an entry and what the receiver had. Its number is its bit in [`ReportItem::changes`].
    pub enum ItemChange: u8 {
        /// The receiver had no entry of this name and kind.
        New = 0,
        /// The checksum, the target of a link or the device number.
        Content = 1,
        /// The size.
        Size = 2,
        /// The modification time.
        Time = 3,
        /// The entry gets the current time, because times are not preserved.
        CurrentTime = 4,
        /// The mode.
        Mode = 5,
        /// The owner.
        Owner = 6,
        /// The group.
        Group = 7,
        /// An access control list.
        Acl = 8,
        /// Another extended attribute.
        Xattr = 9,
    }
}

records! {
    /// An entry in a report.
    pub struct ReportItem<'a> {
        /// What the receiver did.
        pub action: ItemAction,
        /// The entry's type.
        pub kind: ItemKind,
        /// A set of [`ItemChange`]s.
        pub changes: u16,
        /// Its permission bits.
        pub mode: u32,
        /// Its size in bytes.
        pub size: u64,
        /// Its modification time, in seconds since 1970.
        pub mtime_s: i64,
        /// Its path below the destination; `.` for the destination itself.
        pub name: &'a [u8],
        /// The target of a symbolic or hard link.
        pub target: &'a [u8],
    }

    /// A listed entry with its content.
    pub struct ReportContent<'a> {
        /// The entry.
        pub item: ReportItem<'a>,
        /// The sparse digest of a file, or the hash of a special file's [`super::Node`]; otherwise empty.
        pub digest: &'a [u8],
    }

    /// A part of a proof of delivery.
    pub struct ReportProof<'a> {
        /// The index of the proof's file.
        pub file: u8,
        /// The next bytes of that file. An empty part starts the file, and voids what earlier attempts have sent of it.
        pub bytes: &'a [u8],
    }

    /// A failure in a report.
    pub struct ReportFailure<'a> {
        /// The attempt in which it occurred. A later attempt may succeed.
        pub attempt: u32,
        /// The [cause](super::CauseRecord), or its line as in [`super::FailedEntry`].
        pub line: &'a [u8],
    }

    /// A file that has arrived.
    pub struct ReportArrival<'a> {
        /// The attempt that has checked the file. The record says nothing about any other attempt.
        pub attempt: u32,
        /// The file's path below the destination. An empty path starts an attempt that confirms each file, and voids all
        /// earlier arrivals, because a restored sender may repeat the number of an attempt.
        pub name: &'a [u8],
    }

    /// A remark in a report.
    pub struct ReportRemark<'a> {
        /// The fact.
        pub kind: RemarkKind,
        /// The entry's path below the destination.
        pub name: &'a [u8],
    }

    /// Identifies a file on any host that mounts its file system.
    pub struct FileIdentity {
        /// The inode number.
        pub inode: u64,
        /// The ctime, in nanoseconds since 1970, modulo 2⁶⁴.
        pub ctime_ns: i64,
    }

    /// The totals of a job's last attempt.
    pub struct ReportSummary {
        /// Regular files in the source.
        pub files: u64,
        /// Directories in the source.
        pub directories: u64,
        /// Symbolic links in the source.
        pub symlinks: u64,
        /// Devices, pipes and sockets in the source.
        pub specials: u64,
        /// The size of the files and symbolic links.
        pub total_bytes: u64,
        /// Entries that failed. This does not include vanished entries or the limit on deletions.
        pub errors: u64,
        /// Entries that vanished from the source during the job.
        pub vanished: u64,
        /// The job deleted nothing because of its limit on deletions.
        pub is_over_max_delete: bool,
        /// Records are missing, because the report reached [`REPORT_BYTES_MAX`] or could not be written.
        pub is_truncated: bool,
    }
}

impl ReportSummary {
    /// The totals before the first entry.
    pub const NOTHING: Self = Self {
        files: 0,
        directories: 0,
        symlinks: 0,
        specials: 0,
        total_bytes: 0,
        errors: 0,
        vanished: 0,
        is_over_max_delete: false,
        is_truncated: false,
    };
}

impl ItemChange {
    /// Its bit in [`ReportItem::changes`].
    #[must_use]
    pub const fn bit(self) -> u16 {
        1 << self as u8
    }
}

/// The maximum size of a report, enough for about three million entries.
pub const REPORT_BYTES_MAX: u64 = 256 << 20;

/// The maximum size of a report with [`ReportContent`]s, which has every entry of a tree and never leaves its node.
pub const CONTENT_REPORT_BYTES_MAX: u64 = 4 << 30;

/// The maximum size of a record.
pub const REPORT_RECORD_BYTES_MAX: usize = 64 + super::NAME_BYTES_MAX + super::TEXT_BYTES_MAX;
