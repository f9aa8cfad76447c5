//! The progress of a candidate through its waves, and the requests that change it.
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{Order, ReleaseEffect, ReleaseStep, SchemaName, Timestamp};

documents!(ReleaseChanged = "dwcp.release-change/1");

/// The state of a destination as a whole.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseState {
    /// It has a stable release and no candidate.
    #[default]
    Stable,
    /// A candidate passes through its waves.
    Advancing,
    /// An operator holds the candidate's waves.
    Held,
    /// Failures have stopped the candidate's waves.
    Halted,
    /// Its releases were cancelled. It is listed while a site has a failed hook, or still runs a candidate.
    Ended,
}

/// The progress of a release that is not the stable one yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseCandidate {
    /// All waves. A release without waves has none, and admits every site at once.
    pub waves: Vec<ReleaseStep>,
    /// The number of the current wave, from 1.
    pub wave: u8,
    /// The selector that replaces the percentage of the first wave.
    pub canaries: Option<String>,
    /// When the pause of the current wave ends; null until its sites have switched.
    pub pause_ends_at: Option<Timestamp>,
    /// The number of sites that have newly failed or fallen silent.
    pub failures: u16,
    /// The release halts if `failures` exceeds this number.
    pub max_failures: u16,
    /// Why no further site switches.
    pub halt: Option<ReleaseHalt>,
    /// Since when an operator holds the waves.
    pub held_at: Option<Timestamp>,
}

/// Why and when a candidate has halted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseHalt {
    /// What has happened at the sites.
    pub cause: ReleaseHaltCause,
    /// The time of the halt.
    pub at: Timestamp,
    /// The sites that have caused it. They may have left the group since.
    pub sites: Vec<String>,
}

/// What has halted a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseHaltCause {
    /// Hooks have failed.
    HookFailed,
    /// Sites became unreachable after they began to switch.
    Unreachable,
}

/// Why a release is no longer the stable one or the candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseOutcome {
    /// It was stable until a later release became stable.
    Superseded,
    /// It was stable until a rollback.
    RolledBack,
    /// It was stable until its order was cancelled.
    Ended,
    /// It was the candidate until a later release was submitted.
    Replaced,
    /// It was the candidate until an abort or a rollback.
    Aborted,
    /// It was the candidate until its order was cancelled, or its source failed.
    Cancelled,
}

/// Body of `POST /api/v1/dwcp/releases/change`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseChange {
    /// The destination's path.
    pub path: String,
    /// The destination's selector. It is needed if the action could apply to several at that path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// What to do.
    pub action: ReleaseAction,
    /// For `hold` and `unhold`, a selector of the sites. Without it, they apply to the candidate's waves.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<String>,
    /// For `promote`: admit all sites, and not only the next wave.
    #[serde(default, skip_serializing_if = "Not::not")]
    pub full: bool,
    /// The request is refused unless this identifies the desired release: its name, its order's ID, or at least 8 digits
    /// of its digest.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The request is refused unless this is the order of the desired release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<u64>,
    /// The request is refused unless this is the number of the current wave.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub wave: Option<u8>,
    /// The request is refused if the candidate has more failures than this.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failures: Option<u16>,
    /// The request is refused unless its effect has this `token`, which `releases/preview` returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_effect: Option<String>,
}

impl ReleaseChange {
    /// A request without options.
    #[must_use]
    pub fn new(path: impl Into<String>, action: ReleaseAction) -> Self {
        Self {
            path: path.into(),
            selector: None,
            action,
            sites: None,
            full: false,
            release: None,
            order: None,
            wave: None,
            failures: None,
            if_effect: None,
        }
    }
}

/// What an operator does at a destination.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseAction {
    /// Accept the candidate's failures and start its next wave. After the last wave, it becomes the stable release.
    Promote,
    /// Give the candidate up, and return its sites to the stable release.
    Abort,
    /// Keep sites on their present trees, or stop the waves.
    Hold,
    /// End such a hold.
    Unhold,
    /// Forget the destination and its history. The sites keep their trees.
    Remove,
    /// Pause the order that carries the desired release.
    Pause,
    /// Resume that order.
    Resume,
}

/// The response of `POST /api/v1/dwcp/releases/change`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseChanged {
    /// `dwcp.release-change/1`.
    pub schema: SchemaName,
    /// What has changed, as one sentence.
    pub summary: String,
    /// After an abort, the order that returns the sites to their earlier release.
    pub order: Option<Order>,
    /// The sites that change because of it, and the holds that remain.
    #[serde(default)]
    pub effect: Option<ReleaseEffect>,
}
