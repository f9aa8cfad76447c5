//! The report of a transfer that has the flag [`crate::SyncFlag::Report`].
use dwcp_abi::wire;
use serde::{Deserialize, Serialize};

use crate::mirrored::mirrored;
use crate::schema::documents;
use crate::{PathText, SchemaName, TransferFailure};

documents!(TransferReport = "dwcp.transfer-report/1", DetailedReport = "dwcp.transfer-report/1");

/// Response of `GET /api/v1/dwcp/transfers/{id}/report`: one page of the report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[cfg_attr(feature = "openapi", schema(as = TransferReport))]
#[non_exhaustive]
pub struct DetailedReport {
    /// `dwcp.transfer-report/1`.
    pub schema: SchemaName,
    /// Entries in the order of their arrival. An entry can occur more than once.
    pub items: Vec<ReportItem>,
    /// Every entry that did not arrive.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failures: Vec<ReportFailure>,
    /// The cause of each of `failures`, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failure_causes: Vec<crate::Cause>,
    /// Further facts about entries.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub remarks: Vec<ReportRemark>,
    /// The entries of a transfer with the flag `list_digests`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub contents: Vec<ReportContent>,
    /// Bytes of the transferred files that came from data that the receiver had. Add the values of all pages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub matched_bytes: Option<u64>,
    /// The totals; null except on the last page of a complete report.
    pub summary: Option<ReportSummary>,
    /// Pass it as `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
}

impl Default for DetailedReport {
    fn default() -> Self {
        Self {
            schema: Self::SCHEMA,
            items: Vec::new(),
            failures: Vec::new(),
            failure_causes: Vec::new(),
            remarks: Vec::new(),
            contents: Vec::new(),
            matched_bytes: None,
            summary: None,
            next_cursor: None,
        }
    }
}

impl DetailedReport {
    /// Appends the next page.
    pub fn append(&mut self, page: Self) {
        self.items.extend(page.items);
        self.failures.extend(page.failures);
        self.failure_causes.extend(page.failure_causes);
        self.remarks.extend(page.remarks);
        self.contents.extend(page.contents);
        self.matched_bytes =
            self.matched_bytes.into_iter().chain(page.matched_bytes).reduce(u64::saturating_add);
        self.summary = page.summary;
        self.next_cursor = page.next_cursor;
    }
}

/// A listed entry with its content.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReportContent {
    /// The entry. Its action is `skipped` if a limit on the size leaves it out.
    pub item: ReportItem,
    /// An opaque value that is equal for files with equal content, and for equal special files; otherwise empty.
    pub digest: String,
}

/// A failure in a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReportFailure {
    /// The attempt in which it occurred. Only the failures of the last attempt are final.
    pub attempt: u32,
    /// The entry and the cause.
    pub entry: TransferFailure,
}

/// A fact about an entry that its item cannot express.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReportRemark {
    /// The fact.
    pub kind: RemarkKind,
    /// The entry's path relative to the destination.
    pub path: PathText,
}

/// The items and totals of a [`DetailedReport`].
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferReport {
    /// `dwcp.transfer-report/1`.
    pub schema: SchemaName,
    /// Entries in the order of their arrival. An entry can occur more than once.
    pub items: Vec<ReportItem>,
    /// The totals; null except on the last page of a complete report.
    pub summary: Option<ReportSummary>,
    /// Pass it as `cursor` for the next page; null on the last page.
    pub next_cursor: Option<String>,
}

/// Query of `GET /api/v1/dwcp/transfers/{id}/report`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TransferReportQuery {
    /// `next_cursor` of the previous page.
    #[serde(default)]
    pub cursor: Option<String>,
}

/// An entry in a report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReportItem {
    /// What the receiver did, or would do in a dry run.
    pub action: ItemAction,
    /// The entry's type.
    pub kind: ItemKind,
    /// Its path relative to the destination; `.` for the destination itself.
    pub path: PathText,
    /// How it differs from what the receiver had.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub changes: Vec<ItemChange>,
    /// Its permission bits.
    pub mode: u32,
    /// Its size in bytes.
    pub size: u64,
    /// Its modification time, in seconds since 1970.
    pub mtime: i64,
    /// The target of a symbolic or hard link.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub target: Option<PathText>,
}

/// The totals of a transfer's last attempt.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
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
    /// Entries that failed.
    pub errors: u64,
    /// Entries that vanished from the source during the transfer.
    pub vanished: u64,
    /// Nothing was deleted because of `safeguards.max_delete`.
    pub over_max_delete: bool,
    /// Items are missing, because the report reached its limit of 256 MiB or could not be written.
    pub truncated: bool,
}

mirrored! {
    /// The fact that a remark states.
    #[non_exhaustive]
    pub enum RemarkKind = wire::RemarkKind {
        /// The file was skipped, because it is newer at the receiver.
        Newer,
        /// The entry was skipped, because it exists at the receiver.
        Exists,
        /// The entry, which is no directory, was skipped, because the receiver lacks it.
        MissingFile,
        /// The directory was skipped, because the receiver lacks it.
        MissingDirectory,
        /// The file's content arrives after its item. This remark precedes the item.
        Started,
        /// The content of such a file has arrived.
        Completed,
        /// The listed entry is a named pipe.
        Fifo,
        /// The listed entry is a socket.
        Socket,
        /// The listed entry is a character device.
        CharacterDevice,
        /// The listed entry is a block device.
        BlockDevice,
        /// The source changed while it was read, so the copy may mix versions.
        Changed,
    }

    /// What the receiver did with an entry.
    pub enum ItemAction = wire::ItemAction {
        /// It wrote the file's content.
        Transferred,
        /// It created a directory, a symbolic link or a special file.
        Created,
        /// It created a hard link.
        Linked,
        /// It changed only metadata.
        Updated,
        /// It deleted the entry.
        Deleted,
        /// The transfer does not include entries of this kind.
        Skipped,
        /// The transfer only lists the source.
        Listed,
    }

    /// The type of an entry.
    pub enum ItemKind = wire::ItemKind {
        /// A regular file.
        File,
        /// A directory.
        Directory,
        /// A symbolic link.
        Symlink,
        /// A character or block device.
        Device,
        /// A named pipe or a socket.
        Special,
    }

    /// A difference between an entry and what the receiver had.
    pub enum ItemChange = wire::ItemChange {
        /// The receiver had no entry of this name and kind.
        New,
        /// The checksum, the target of a link or the device number.
        Content,
        /// The size.
        Size,
        /// The modification time.
        Time,
        /// The entry gets the current time, because times are not preserved.
        CurrentTime,
        /// The mode.
        Mode,
        /// The owner.
        Owner,
        /// The group.
        Group,
        /// An access control list.
        Acl,
        /// Another extended attribute.
        Xattr,
    }
}
