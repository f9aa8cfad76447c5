//! Transfers as they are: how far they have come, what they have moved and changed, how they ended. What is asked for
//! stands in `transfer_request.rs`.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};
use utoipa::{IntoParams, ToSchema};

use crate::schema::documents;
use crate::{Direction, PathText, STREAM_PATH, Safeguards, SchemaName, Timestamp, TransferOptions};

documents!(Transfer = "dwcp.transfer/1", TransferList = "dwcp.transfers/1");

/// Most failures that a transfer lists; `counts.failures` has their number.
pub const FAILURES_MAX: usize = 100;
/// Name of the event that carries a transfer on its way.
pub const EVENT_PROGRESS: &str = "progress";
/// Name of the event that carries a transfer's end; the last of its stream.
pub const EVENT_FINISHED: &str = "finished";

/// Number of a transfer, unique on its node for ever.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, ToSchema)]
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

/// How far a transfer is, or how it ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum TransferState {
    /// Stored, not yet given to the dataplane.
    Queued,
    /// Waiting for a lane or for the peer's answer.
    Connecting,
    /// Data is moving.
    Running,
    /// All data is at the receiver, which makes it durable.
    Finishing,
    /// The peer, all lanes or the dataplane went away; it is about to be tried again.
    Interrupted,
    /// It rests until it is resumed; what has arrived is kept.
    Paused,
    /// Ended: everything is durable at the receiver.
    Done,
    /// Ended: everything that could be read and written is durable; `failures` says what is not.
    Partial,
    /// Ended: `error` says why and what to do.
    Failed,
    /// Ended: as ordered.
    Cancelled,
}

impl TransferState {
    /// Every state, in the order of a transfer's life.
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

    /// Whether nothing more will happen.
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

    /// The JSON text.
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

/// What a transfer has moved.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Counts {
    /// Files, directories, links that are complete at the receiver.
    pub entries_done: u64,
    /// Entries found so far.
    pub entries_total: u64,
    /// Plain bytes acknowledged by the receiver.
    pub bytes_done: u64,
    /// Plain bytes found so far.
    pub bytes_total: u64,
    /// Plain bytes that all attempts have moved: the ratio is theirs to `bytes_wire`.
    #[serde(default)]
    pub bytes_moved: u64,
    /// Bytes that crossed the wire for it in all attempts, frames included.
    pub bytes_wire: u64,
    /// Bytes that had to be sent again, in all attempts.
    pub bytes_resent: u64,
    /// Plain bytes that were at the receiver already, unchanged or from a former attempt: done, and not sent.
    #[serde(default)]
    pub bytes_resumed: u64,
    /// Entries that failed.
    pub failures: u64,
}

/// One entry that did not arrive.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct TransferFailure {
    /// Which, below the destination; null where only `error` names it.
    pub path: Option<PathText>,
    /// Why, and the way out.
    pub error: String,
    /// Whether nothing went wrong: it is of a kind that is not sent, or gone, or an earlier source has its name.
    #[serde(default)]
    pub left_out: bool,
}

/// What a transfer has changed at its receiver, or would change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Changes {
    /// New entries. A receiver of version 0.1.0 counts only `deleted` in a real run.
    pub created: u64,
    /// Entries that replace others.
    pub replaced: u64,
    /// Bytes of the created and replaced files.
    pub bytes: u64,
    /// Entries that were deleted, or would be.
    pub deleted: u64,
    /// Entries that stay and get another mode, owner, group, time or other extended attributes.
    #[serde(default)]
    pub metadata: u64,
    /// The first names, as many as fit 8 KiB.
    pub names: Vec<ChangedName>,
}

/// One name that is changed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct ChangedName {
    /// What happens to it.
    pub change: Change,
    /// Its path below the destination.
    pub path: PathText,
}

/// What happens to a name at the receiver.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Change {
    /// It was not there.
    Created,
    /// Something else was there.
    Replaced,
    /// The source does not have it.
    Deleted,
    /// It stays, and gets another mode, owner, group or time.
    Metadata,
}

impl Change {
    /// The JSON text.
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
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct Transfer {
    /// `dwcp.transfer/1`.
    pub schema: SchemaName,
    /// Its number.
    pub id: TransferId,
    /// Which way.
    pub direction: Direction,
    /// Name of the peer.
    pub peer: String,
    /// As asked for.
    pub sources: Vec<PathText>,
    /// As asked for.
    pub destination: PathText,
    /// As asked for.
    pub options: TransferOptions,
    /// As requested; absent if there are none.
    #[serde(default, skip_serializing_if = "Safeguards::is_empty")]
    pub safeguards: Safeguards,
    /// How far.
    pub state: TransferState,
    /// 1 at first, one more at each new try.
    pub attempt: u32,
    /// Whether `counts.*_total` will not grow any more.
    pub scanned: bool,
    /// Lanes of its session now; after its end the most that it had.
    pub lanes: u16,
    /// Figures of the current attempt.
    pub counts: Counts,
    /// Plain bytes per second: over the last few seconds, after its end over its whole life.
    pub rate_bytes_per_s: u64,
    /// Plain bytes by wire bytes; null until known.
    pub ratio: Option<f64>,
    /// Seconds left at this rate; null until known.
    pub eta_seconds: Option<u64>,
    /// When it was accepted.
    pub created_at: Timestamp,
    /// When the dataplane first took it.
    pub started_at: Option<Timestamp>,
    /// When it ended.
    pub finished_at: Option<Timestamp>,
    /// From the first start to now or to the end.
    pub elapsed_seconds: f64,
    /// Why it failed, was interrupted or is partial, and the way out.
    pub error: Option<String>,
    /// The first 100 entries that failed.
    pub failures: Vec<TransferFailure>,
    /// What was or would be changed, once a transfer with `delete` or `dry_run` has ended.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub changes: Option<Changes>,
    /// What an operator should know though nothing failed, such as an option that the receiver could not follow.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
}

impl Transfer {
    /// The path that people know it by: its first source, or where a stream goes that is sent and has none.
    #[must_use]
    pub fn title(&self) -> &PathText {
        let is_path = |source: &&PathText| {
            self.direction == Direction::Fetch || source.as_bytes() != STREAM_PATH.as_bytes()
        };
        self.sources.first().filter(is_path).unwrap_or(&self.destination)
    }
}

/// Answer of `GET /api/v1/dwcp/transfers`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize, ToSchema)]
pub struct TransferList {
    /// `dwcp.transfers/1`.
    pub schema: SchemaName,
    /// Newest first.
    pub transfers: Vec<Transfer>,
    /// Give it as `cursor` for the older ones; null at the end.
    pub next_cursor: Option<String>,
}

/// Query of `GET /api/v1/dwcp/transfers`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, IntoParams)]
#[into_params(parameter_in = Query)]
#[serde(deny_unknown_fields)]
pub struct TransferQuery {
    /// Only those in this state.
    #[serde(default)]
    pub state: Option<TransferState>,
    /// Only those with this peer.
    #[serde(default)]
    pub peer: Option<String>,
    /// Page size, from 1 to 500; the default is 50.
    #[serde(default)]
    pub limit: Option<u16>,
    /// `next_cursor` of the page before.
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
