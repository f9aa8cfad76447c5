//! The requests to switch to a release, and their results.
use super::OrderKey;

/// The parameters of a switch. Digests are in hexadecimal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct SwitchRequest {
    /// The order's key. A revert needs no part, so it may have a key that belongs to no order.
    pub key: OrderKey,
    pub order_id: u64,
    /// The number of earlier releases that stay.
    pub previous_releases: u8,
    /// The key of the order whose switch is undone.
    pub reverted: Option<OrderKey>,
    /// The digest of the kept tree to which a revert returns, or else the one that the order's tree must have.
    pub digest: Option<String>,
    /// At most `PINNED_DIGESTS_MAX` releases that stay in addition to `previous_releases`. If they include
    /// [`NO_DIGEST`], a revert without a digest returns to no other tree than that one.
    pub pinned: Vec<String>,
}

/// Stands for the latest kept tree without a digest, such as the one that the site had before its first release.
pub const NO_DIGEST: &str = "0000000000000000000000000000000000000000000000000000000000000000";

/// The trees that a site has at a release's path. Digests are in hexadecimal.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Trees {
    /// The ID of the order that has put the current tree there; 0 if that is not known.
    pub order: u64,
    /// The digest of the current tree.
    pub digest: Option<String>,
    /// At most `KEPT_DIGESTS_MAX` kept trees whose digests are known, the latest first.
    pub kept: Vec<String>,
}

/// The result of a switch.
#[derive(Debug)]
pub struct ReleaseReport {
    /// In hexadecimal.
    pub digest: Option<String>,
    /// The release was in place already.
    pub is_repeat: bool,
    pub warning: Option<String>,
    /// As [`Trees::kept`], after the switch has removed old releases.
    pub kept: Vec<String>,
}
