//! Transfer requests: paths, options, filters, and changes to a running transfer.
use std::ops::Not;

use dwcp_abi::wire::{PatternError, PatternText};
use serde::{Deserialize, Serialize};

use crate::{PathText, STREAM_PATH};

/// Maximum number of sources of a watch, and of a transfer's command; further ones travel in its lists.
pub const SOURCES_MAX: usize = 256;

/// Direction of a transfer.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Direction {
    /// From this node to the peer.
    Send,
    /// From the peer to this node.
    Fetch,
}

impl Direction {
    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Send => "send",
            Self::Fetch => "fetch",
        }
    }
}

/// Body of `POST /api/v1/dwcp/transfers`. The response is 201 with `Location` and the `Transfer`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct TransferRequest {
    /// Whether this node sends or fetches.
    pub direction: Direction,
    /// Name of the peer.
    pub peer: String,
    /// 1 to 65,535 paths. For a send, they are absolute local paths. For a fetch, they are paths at the peer, either
    /// absolute or in the form `EXPORT/subdir`. A single `-` sends a stream that a program on this host supplies.
    pub sources: Vec<PathText>,
    /// A path at the peer to send to, or an absolute local path to fetch into. `-` passes one fetched file to a program
    /// on this host.
    pub destination: PathText,
    /// Options.
    #[serde(default)]
    pub options: TransferOptions,
}

impl TransferRequest {
    /// Whether the local side is a stream.
    #[must_use]
    pub fn is_stream(&self) -> bool {
        is_stream(self.direction, &self.sources, &self.destination)
    }
}

/// Whether the local side of a transfer with these paths is a stream.
#[must_use]
pub fn is_stream(direction: Direction, sources: &[PathText], destination: &PathText) -> bool {
    let is_stream_path = |path: &PathText| path.as_bytes() == STREAM_PATH.as_bytes();
    match direction {
        Direction::Send => sources.iter().any(is_stream_path),
        Direction::Fetch => is_stream_path(destination),
    }
}

/// Options of a transfer.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct TransferOptions {
    /// Number of lanes, 1 to 1024; 0 uses the configured number.
    pub streams: u16,
    /// Skip files whose size and modification time match at the receiver.
    pub skip_unchanged: bool,
    /// Skip files whose content matches at the receiver, regardless of modification time.
    #[serde(skip_serializing_if = "Not::not")]
    pub checksum: bool,
    /// In the transferred directories, delete the receiver's entries that the source does not have. This happens after
    /// everything has arrived, and only if nothing failed. Excluded names are kept.
    #[serde(skip_serializing_if = "Not::not")]
    pub delete: bool,
    /// Write, delete and send nothing; `changes` reports what would change.
    #[serde(skip_serializing_if = "Not::not")]
    pub dry_run: bool,
    /// Preserve hard links.
    #[serde(skip_serializing_if = "Not::not")]
    pub hard_links: bool,
    /// Preserve the extended attributes `user.*`. Also preserve `security.capability` and `trusted.*` if the receiver
    /// permits them.
    #[serde(skip_serializing_if = "Not::not")]
    pub xattrs: bool,
    /// Preserve POSIX access control lists. Their users and groups are mapped by number.
    #[serde(skip_serializing_if = "Not::not")]
    pub acls: bool,
    /// Preserve owners and the set-user-ID and set-group-ID bits, if the receiver is permitted to.
    #[serde(skip_serializing_if = "Not::not")]
    pub owner: bool,
    /// Preserve groups, if the receiver is permitted to.
    #[serde(skip_serializing_if = "Not::not")]
    pub group: bool,
    /// Map owners and groups by number. Otherwise they are mapped by name if both sides know the name.
    #[serde(skip_serializing_if = "Not::not")]
    pub numeric_ids: bool,
    /// Recreate device files, if the receiver is permitted to.
    #[serde(skip_serializing_if = "Not::not")]
    pub devices: bool,
    /// Recreate named pipes and sockets.
    #[serde(skip_serializing_if = "Not::not")]
    pub specials: bool,
    /// Do not cross file system boundaries; mount points arrive as empty directories.
    #[serde(skip_serializing_if = "Not::not")]
    pub one_file_system: bool,
    /// Priority relative to the other transfers that share a link.
    #[serde(skip_serializing_if = "Priority::is_normal")]
    pub priority: Priority,
    /// Rate limit in bits per second, such as `10Mbps`, or a schedule as in `transport.bandwidth_limit`. Empty means
    /// none. The limits of the node and the peer also apply.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub bandwidth_limit: String,
    /// Filter rules. The first rule that matches a name decides, and a name that matches none is sent.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub filters: Vec<Filter>,
}

/// A transfer's weight on shared lanes. Each level gets four times the share of the level below.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Priority {
    /// Four times the share of `normal`.
    High,
    /// The default.
    #[default]
    Normal,
    /// A quarter of the share of `normal`, and any unused capacity.
    Low,
}

impl Priority {
    /// Every priority, the highest first.
    pub const ALL: [Self; 3] = [Self::High, Self::Normal, Self::Low];

    /// The name used in JSON.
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

/// Body of `PATCH /api/v1/dwcp/transfers/{id}`. Omitted fields are unchanged.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields, default)]
pub struct TransferChange {
    /// As in [`TransferOptions`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub priority: Option<Priority>,
    /// As in [`TransferOptions`].
    #[serde(skip_serializing_if = "Option::is_none")]
    pub bandwidth_limit: Option<String>,
}

/// A filter rule with an rsync pattern: `*`, `**`, `?`, `[…]`. A leading `/` anchors it at the transfer root, and a
/// trailing `/` matches only directories.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "lowercase")]
pub enum Filter {
    /// Matching entries are sent.
    Include(PathText),
    /// Matching entries and their contents are not sent.
    Exclude(PathText),
}

impl Filter {
    /// The rule's pattern.
    #[must_use]
    pub fn pattern(&self) -> &PathText {
        match self {
            Self::Include(pattern) | Self::Exclude(pattern) => pattern,
        }
    }

    /// Validates the pattern, so that bad input is rejected before a job is created.
    ///
    /// # Errors
    /// The pattern and the reason why it is invalid.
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
    /// The pattern.
    pub pattern: PathText,
    /// Why it is invalid.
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
