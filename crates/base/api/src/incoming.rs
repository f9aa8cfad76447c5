//! Incoming transfers: the sends and fetches that peers start on this node. This node can observe them but not control
//! them, so they have their own ids and their own list.
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{Counts, PathText, SchemaName, Timestamp, TransferState};

documents!(IncomingTransfer = "dwcp.incoming-transfer/1", IncomingList = "dwcp.incoming-transfers/1");

/// One attempt of a transfer that a peer started. If the peer retries, each attempt has its own record.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[non_exhaustive]
pub struct IncomingTransfer {
    /// `dwcp.incoming-transfer/1`.
    pub schema: SchemaName,
    /// Id of the record on this node, such as `in-7`.
    #[cfg_attr(feature = "openapi", schema(value_type = String))]
    pub id: IncomingId,
    /// The peer that started it.
    pub peer: String,
    /// Id of the transfer on that peer.
    pub peer_transfer: u64,
    /// The peer's attempt number.
    pub attempt: u32,
    /// What this node does.
    pub direction: IncomingDirection,
    /// The export that covers the first path; null if there is none.
    pub export: Option<String>,
    /// The destination, or the sources of a fetch, as the peer wrote them. At most 2 KiB are kept.
    pub paths: Vec<PathText>,
    /// Number of paths that the peer named.
    pub path_count: u32,
    /// Whether the peer reads from or writes to a program instead of a file.
    pub stream: bool,
    /// Whether the peer requested a dry run.
    pub dry_run: bool,
    /// State of this attempt; never `queued` or `paused`. `interrupted` is final, because a retry gets a new record.
    pub state: TransferState,
    /// Progress of this attempt.
    pub counts: Counts,
    /// Number of entries that the attempt deleted on this node.
    pub deleted: u64,
    /// The paths of the first deleted entries, relative to the destination. At most 2 KiB are kept, and none for a
    /// write-only export.
    pub deleted_paths: Vec<PathText>,
    /// Uncompressed bytes per second: over the last few seconds, or over the whole attempt once it has ended.
    pub rate_bytes_per_s: u64,
    /// When the attempt started.
    pub started_at: Timestamp,
    /// When it ended; null while it runs.
    pub finished_at: Option<Timestamp>,
    /// Seconds from the start of the attempt to its end, or to its latest report if it is still running.
    pub elapsed_seconds: f64,
    /// Why it did not succeed. The peer may have written this text.
    pub error: Option<String>,
    /// The cause of `error`; absent without an error.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub cause: Option<crate::Cause>,
}

impl IncomingTransfer {
    /// A record of a running attempt without paths, options or progress.
    #[must_use]
    pub fn new(id: IncomingId, peer: String, direction: IncomingDirection, started_at: Timestamp) -> Self {
        Self {
            schema: Self::SCHEMA,
            id,
            peer,
            peer_transfer: 0,
            attempt: 1,
            direction,
            export: None,
            paths: Vec::new(),
            path_count: 0,
            stream: false,
            dry_run: false,
            state: TransferState::Connecting,
            counts: Counts::default(),
            deleted: 0,
            deleted_paths: Vec::new(),
            rate_bytes_per_s: 0,
            started_at,
            finished_at: None,
            elapsed_seconds: 0.0,
            error: None,
            cause: None,
        }
    }
}

/// Response of `GET /api/v1/dwcp/incoming`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct IncomingList {
    /// `dwcp.incoming-transfers/1`.
    pub schema: SchemaName,
    /// The first page starts with every running attempt. Up to `limit` finished attempts follow, newest first.
    pub transfers: Vec<IncomingTransfer>,
    /// Pass it as `cursor` for older records; null on the last page.
    pub next_cursor: Option<String>,
}

/// What this node does in an incoming transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum IncomingDirection {
    /// It stores what the peer sends.
    Receive,
    /// It sends what the peer fetches.
    Serve,
}

impl IncomingDirection {
    /// Both directions.
    pub const ALL: [Self; 2] = [Self::Receive, Self::Serve];

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Receive => "receive",
            Self::Serve => "serve",
        }
    }
}

/// Id of an incoming transfer. It is written `in-7`, so that it cannot be mistaken for a [`crate::TransferId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct IncomingId(pub u64);

/// The text is not an [`IncomingId`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the id of an incoming transfer is `in-` followed by a number")]
pub struct IncomingIdError;

impl fmt::Display for IncomingId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "in-{}", self.0)
    }
}

impl FromStr for IncomingId {
    type Err = IncomingIdError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        text.strip_prefix("in-").and_then(|number| number.parse().ok()).map(Self).ok_or(IncomingIdError)
    }
}

impl TryFrom<String> for IncomingId {
    type Error = IncomingIdError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        text.parse()
    }
}

impl From<IncomingId> for String {
    fn from(id: IncomingId) -> Self {
        id.to_string()
    }
}
