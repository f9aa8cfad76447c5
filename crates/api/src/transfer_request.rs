//! What is asked of a transfer: paths, options, what is left out, and what may be changed while it runs.
use std::ops::Not;

use dwcp_abi::wire::{PatternError, PatternText};
use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use crate::PathText;

/// Most sources of one transfer.
pub const SOURCES_MAX: usize = 256;
/// In place of a local path: a program brings the bytes, or takes them ([`crate::client::Client::bring`]).
pub const STREAM_PATH: &str = "-";

/// Which way the data goes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From this node to the peer.
    Send,
    /// From the peer to this node.
    Fetch,
}

impl Direction {
    /// The JSON text.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Fetch => "fetch",
        }
    }
}

/// Body of `POST /api/v1/dwcp/transfers`; answered by 201, `Location` and the `Transfer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// Which way.
    pub direction: Direction,
    /// Name of the peer.
    pub peer: String,
    /// 1 to 256 paths: absolute local ones to send; of the peer (absolute or `export/below`) to fetch. `-` alone
    /// sends a stream that a program of this host brings.
    pub sources: Vec<PathText>,
    /// Where they go: of the peer to send, an absolute local one to fetch. `-` gives one fetched file to a program of this host.
    pub destination: PathText,
    /// Options.
    #[serde(default)]
    pub options: TransferOptions,
}

impl TransferRequest {
    /// Whether a program is at one of its ends.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        is_stream(self.direction, &self.sources, &self.destination)
    }
}

/// Whether a transfer with these paths has a program at one of its ends.
#[must_use]
pub fn is_stream(direction: Direction, sources: &[PathText], destination: &PathText) -> bool {
    let stands_for_one = |path: &PathText| path.as_bytes() == STREAM_PATH.as_bytes();
    match direction {
        Direction::Send => sources.iter().any(stands_for_one),
        Direction::Fetch => stands_for_one(destination),
    }
}

/// What a transfer may differ in.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TransferOptions {
    /// Lanes wanted, 1 to 1024; 0 = as configured.
    pub streams: u16,
    /// The receiver keeps files whose size and time are equal already.
    pub skip_unchanged: bool,
    /// The receiver keeps files whose content is equal already, whatever their time is.
    #[serde(skip_serializing_if = "Not::not")]
    pub checksum: bool,
    /// What the source does not have is deleted inside the directories that were sent, once everything else is there, and
    /// only if nothing failed. Names that are left out stay.
    #[serde(skip_serializing_if = "Not::not")]
    pub delete: bool,
    /// Nothing is written, deleted or sent; `changes` says what would be.
    #[serde(skip_serializing_if = "Not::not")]
    pub dry_run: bool,
    /// Files with several names have them at the receiver, too.
    #[serde(skip_serializing_if = "Not::not")]
    pub hard_links: bool,
    /// Extended attributes: `user.*`, and `security.capability` and `trusted.*` if the receiver permits them.
    #[serde(skip_serializing_if = "Not::not")]
    pub xattrs: bool,
    /// POSIX access control lists; users and groups in them by number.
    #[serde(skip_serializing_if = "Not::not")]
    pub acls: bool,
    /// Owners, and set-user-ID and set-group-ID bits, where the receiver may.
    #[serde(skip_serializing_if = "Not::not")]
    pub owner: bool,
    /// Groups, where the receiver may.
    #[serde(skip_serializing_if = "Not::not")]
    pub group: bool,
    /// Owners and groups by number; else by name, where both ends know it.
    #[serde(skip_serializing_if = "Not::not")]
    pub numeric_ids: bool,
    /// Devices are made as nodes, where the receiver may.
    #[serde(skip_serializing_if = "Not::not")]
    pub devices: bool,
    /// Named pipes and sockets are made as nodes.
    #[serde(skip_serializing_if = "Not::not")]
    pub specials: bool,
    /// Of a file system that is mounted inside a source there is an empty directory, and nothing is sent of it.
    #[serde(skip_serializing_if = "Not::not")]
    pub one_file_system: bool,
    /// What it gets of the lanes beside other transfers with the same peer.
    #[serde(skip_serializing_if = "Priority::is_normal")]
    pub priority: Priority,
    /// Its own most, in bits per second such as `10Mbps`, or a timetable as of `transport.bandwidth_limit`; empty = none. The
    /// limits of node and peer hold as well.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bandwidth_limit: String,
    /// What is left out: the first rule whose pattern matches a name decides, and a name that none matches is sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<Filter>,
}

/// What a transfer gets of the lanes that it shares with others: four times as much as one of the priority below.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Priority {
    /// More than others.
    High,
    /// As most have it.
    #[default]
    Normal,
    /// What others leave, and a little.
    Low,
}

impl Priority {
    /// Every priority, the highest first.
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];

    /// The JSON text.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::High => "high",
            Self::Normal => "normal",
            Self::Low => "low",
        }
    }

    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes it so")]
    fn is_normal(&self) -> bool {
        *self == Self::Normal
    }
}

/// Body of `PATCH /api/v1/dwcp/transfers/{id}`: what is left out stays as it is.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(deny_unknown_fields, default)]
pub struct TransferChange {
    /// As in [`TransferOptions`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// As in [`TransferOptions`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth_limit: Option<String>,
}

/// One rule of what is left out. Patterns are those of rsync: `*`, `**`, `?`, `[…]`, a `/` at the start for the root of what
/// is sent, a `/` at the end for directories only.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "lowercase")]
pub enum Filter {
    /// What matches is sent.
    Include(PathText),
    /// What matches is not sent, nor is anything inside of it.
    Exclude(PathText),
}

impl Filter {
    /// What names are matched against.
    #[must_use]
    pub fn pattern(&self) -> &PathText {
        match self {
            Self::Include(pattern) | Self::Exclude(pattern) => pattern,
        }
    }

    /// Demands a pattern that can be used: whoever takes one from a person refuses it here, not the job later.
    ///
    /// # Errors
    /// Names the pattern and says what is wrong with it.
    pub fn check(&self) -> Result<(), PatternRefused> {
        let pattern = self.pattern();
        PatternText::parse(pattern.as_bytes())
            .map(|_| ())
            .map_err(|reason| PatternRefused { pattern: pattern.clone(), reason })
    }
}

/// Why a pattern cannot be used.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("the pattern '{pattern}' cannot be used: {reason}")]
pub struct PatternRefused {
    /// Which.
    pub pattern: PathText,
    /// Why.
    pub reason: PatternError,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn names_are_the_json_texts() {
        for priority in Priority::ALL {
            assert_eq!(serde_json::to_value(priority).unwrap(), priority.name());
        }
        for direction in [Direction::Send, Direction::Fetch] {
            assert_eq!(serde_json::to_value(direction).unwrap(), direction.name());
        }
    }

    #[test]
    fn a_request_takes_no_unknown_members() {
        let good = r#"{"direction":"send","peer":"berlin","sources":["/a"],"destination":"b"}"#;
        let request: TransferRequest = serde_json::from_str(good).unwrap();
        assert_eq!(request.options, TransferOptions::default());
        for bad in [
            r#"{"direction":"send","peer":"berlin","sources":["/a"],"destination":"b","stream":4}"#,
            r#"{"direction":"send","peer":"berlin","sources":["/a"],"destination":"b","options":{"stream":4}}"#,
            r#"{"direction":"sideways","peer":"berlin","sources":["/a"],"destination":"b"}"#,
            r#"{"direction":"send","peer":"berlin","sources":[""],"destination":"b"}"#,
        ] {
            assert!(serde_json::from_str::<TransferRequest>(bad).is_err(), "{bad}");
        }
    }
}
