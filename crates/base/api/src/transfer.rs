//! The state of transfers: progress, changes and outcome. Requests are in `transfer_request.rs`.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{Direction, PathText, STREAM_PATH, Safeguards, SchemaName, Timestamp, TransferOptions};

documents!(Transfer = "dwcp.transfer/1", TransferList = "dwcp.transfers/1");

/// Maximum number of failures that a transfer lists; `counts.failures` has the total.
pub const FAILURES_MAX: usize = 100;
/// Name of the event that reports progress.
pub const EVENT_PROGRESS: &str = "progress";
/// Name of the event that reports the outcome; the last of its stream.
pub const EVENT_FINISHED: &str = "finished";

/// ID of a transfer, never reused on its node.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(transparent)]
pub struct TransferId(pub u64);

impl fmt::Display for TransferId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(&self.0, f)
    }
}

impl FromStr for TransferId {
    type Err = std::num::ParseIntError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.parse().map(Self)
    }
}

/// State of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum TransferState {
    /// Stored, but not yet submitted to the dataplane.
    Queued,
    /// Waiting for a lane or for the peer's response.
    Connecting,
    /// Data is moving.
    Running,
    /// All data has arrived, and the receiver is making it durable.
    Finishing,
    /// The peer, all lanes or the dataplane were lost. The transfer will be retried.
    Interrupted,
    /// Paused until it is resumed. Data already received is kept.
    Paused,
    /// Ended: everything is durable at the receiver.
    Done,
    /// Ended: everything that could be read and written is durable; `failures` lists the rest.
    Partial,
    /// Ended: `error` gives the cause and the fix.
    Failed,
    /// Ended: cancelled on request.
    Cancelled,
}

impl TransferState {
    /// Every state, in lifecycle order.
    pub const ALL: [Self; 10] = [
        Self::Queued,
        Self::Connecting,
        Self::Running,
        Self::Finishing,
        Self::Interrupted,
        Self::Paused,
        Self::Done,
        Self::Partial,
        Self::Failed,
        Self::Cancelled,
    ];

    /// Whether the state is terminal.
    #[must_use]
    pub fn is_final(self) -> bool {
        match self {
            Self::Queued
            | Self::Connecting
            | Self::Running
            | Self::Finishing
            | Self::Interrupted
            | Self::Paused => false,
            Self::Done | Self::Partial | Self::Failed | Self::Cancelled => true,
        }
    }

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Queued => "queued",
            Self::Connecting => "connecting",
            Self::Running => "running",
            Self::Finishing => "finishing",
            Self::Interrupted => "interrupted",
            Self::Paused => "paused",
            Self::Done => "done",
            Self::Partial => "partial",
            Self::Failed => "failed",
            Self::Cancelled => "cancelled",
        }
    }
}

/// Progress counters of a transfer.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Counts {
    /// Number of files, directories and links that are complete at the receiver.
    pub entries_done: u64,
    /// Entries found so far.
    pub entries_total: u64,
    /// Uncompressed bytes acknowledged by the receiver.
    pub bytes_done: u64,
    /// Uncompressed bytes found so far.
    pub bytes_total: u64,
    /// Uncompressed bytes transferred in all attempts. The transfer's `ratio` is this value divided by `bytes_wire`.
    #[serde(default)]
    pub bytes_moved: u64,
    /// Bytes on the wire in all attempts, including framing.
    pub bytes_wire: u64,
    /// Bytes retransmitted in all attempts.
    pub bytes_resent: u64,
    /// Uncompressed bytes that the receiver already had, unchanged or from a previous attempt. They count as done but
    /// were not sent.
    #[serde(default)]
    pub bytes_resumed: u64,
    /// Entries that failed.
    pub failures: u64,
}

/// The bytes of a transfer's new and changed files that did not have to be sent.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct Savings {
    /// Bytes that the receiver took from moved, copied or similar files.
    pub reused_bytes: u64,
    /// Bytes that the receiver took from the old versions of the files.
    pub delta_bytes: u64,
    /// The remaining bytes minus those on the wire.
    pub compression_bytes: u64,
}

/// One entry that did not arrive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferFailure {
    /// Its path relative to the destination; null if only `error` names it.
    pub path: Option<PathText>,
    /// The cause and the fix.
    pub error: String,
    /// Whether it was skipped without an error: its type is not sent, it vanished, or an earlier source has the same
    /// name.
    #[serde(default)]
    pub left_out: bool,
}

/// The changes that a transfer made, or would make, at its receiver.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Changes {
    /// Number of new entries.
    pub created: u64,
    /// Entries that replace others.
    pub replaced: u64,
    /// Bytes of the created and replaced files.
    pub bytes: u64,
    /// Entries that were deleted, or would be.
    pub deleted: u64,
    /// Existing entries whose mode, owner, group, time or extended attributes change.
    #[serde(default)]
    pub metadata: u64,
    /// The first changed entries, as many as fit in 8 KiB.
    pub names: Vec<ChangedName>,
}

/// A changed entry.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ChangedName {
    /// Kind of change.
    pub change: Change,
    /// Its path relative to the destination.
    pub path: PathText,
}

/// Kind of change to an entry at the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// The entry is new.
    Created,
    /// It replaces an existing entry.
    Replaced,
    /// It is deleted, because the source does not have it.
    Deleted,
    /// Only its mode, owner, group or time changes.
    Metadata,
}

impl Change {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Created => "created",
            Self::Replaced => "replaced",
            Self::Deleted => "deleted",
            Self::Metadata => "metadata",
        }
    }
}

/// One transfer.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Transfer {
    /// `dwcp.transfer/1`.
    pub schema: SchemaName,
    /// Transfer ID.
    pub id: TransferId,
    /// Whether this node sends or fetches.
    pub direction: Direction,
    /// Name of the peer.
    pub peer: String,
    /// The first 256 source paths, as requested.
    pub sources: Vec<PathText>,
    /// Destination path, as requested.
    pub destination: PathText,
    /// Options, as requested.
    pub options: TransferOptions,
    /// As requested; absent if there are none.
    #[serde(default, skip_serializing_if = "Safeguards::is_empty")]
    pub safeguards: Safeguards,
    /// The deadline, and whether the transfer is expected to meet it; absent if there is no deadline.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub deadline: Option<crate::TransferDeadline>,
    /// Current state.
    pub state: TransferState,
    /// Attempt number, starting at 1.
    pub attempt: u32,
    /// Whether the scan is complete, so that `counts.*_total` is final.
    pub scanned: bool,
    /// One of the files in flight, by its name within the transfer: the oldest large file, otherwise the latest small
    /// one. Absent unless the transfer is running.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub current_file: Option<PathText>,
    /// Current number of lanes in its session; once finished, the peak.
    pub lanes: u16,
    /// Counters of the current attempt.
    pub counts: Counts,
    /// Uncompressed bytes per second: over the last few seconds, or over the whole transfer once finished.
    pub rate_bytes_per_s: u64,
    /// Uncompressed bytes divided by wire bytes; null until known.
    pub ratio: Option<f64>,
    /// Seconds left at this rate; null until known.
    pub eta_seconds: Option<u64>,
    /// The predicted time left, with its interval; absent unless the transfer is running and its size is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub eta: Option<crate::TransferEta>,
    /// The deadline of another member of the site to which the transfer gives way; absent if there is none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub yields: Option<crate::Yield>,
    /// Why less data was sent than written. It is absent until the transfer has ended, and if nothing was saved.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub savings: Option<Savings>,
    /// When it was accepted.
    pub created_at: Timestamp,
    /// When the dataplane first started it.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
    /// Seconds from the first start to the end, or to now if the transfer has not ended.
    pub elapsed_seconds: f64,
    /// Why it failed, was interrupted or is partial, and the fix.
    pub error: Option<String>,
    /// The cause of `error`; absent without an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<crate::Cause>,
    /// The first 100 entries that failed.
    pub failures: Vec<TransferFailure>,
    /// The cause of each of `failures`, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub failure_causes: Vec<crate::Cause>,
    /// What was or would be changed at the receiver. It is reported after a transfer with `delete` or `dry_run` has
    /// ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Changes>,
    /// Notices that are not failures, such as an option that the receiver could not honour.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The cause of each of `notes`, in the same order.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub note_causes: Vec<crate::Cause>,
}

impl Transfer {
    /// The path to show for the transfer: its first source, or the destination of a sent stream.
    #[must_use]
    pub fn title(&self) -> &PathText {
        let is_path = |source: &&PathText| {
            self.direction == Direction::Fetch || source.as_bytes() != STREAM_PATH.as_bytes()
        };
        self.sources.first().filter(is_path).unwrap_or(&self.destination)
    }
}

/// Response of `GET /api/v1/dwcp/transfers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct TransferList {
    /// `dwcp.transfers/1`.
    pub schema: SchemaName,
    /// Newest first.
    pub transfers: Vec<Transfer>,
    /// Pass it as `cursor` for older transfers; null on the last page.
    pub next_cursor: Option<String>,
}

/// Query of `GET /api/v1/dwcp/transfers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::IntoParams))]
#[cfg_attr(feature = "openapi", into_params(parameter_in = Query))]
#[serde(deny_unknown_fields)]
pub struct TransferQuery {
    /// Only transfers in this state.
    #[serde(default)]
    pub state: Option<TransferState>,
    /// Only transfers with this peer.
    #[serde(default)]
    pub peer: Option<String>,
    /// Page size, from 1 to 500; the default is 50.
    #[serde(default)]
    pub limit: Option<u16>,
    /// `next_cursor` of the previous page.
    #[serde(default)]
    pub cursor: Option<String>,
}

impl TransferQuery {
    /// Page size when none is given.
    pub const LIMIT_DEFAULT: u16 = 50;
    /// Largest page.
    pub const LIMIT_MAX: u16 = 500;
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_the_json_texts() {
        for state in TransferState::ALL {
            assert_eq!(serde_json::to_value(state).unwrap(), state.name());
        }
    }
}
