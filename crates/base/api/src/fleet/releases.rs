//! Releases: the tree that each site should have at a destination, and the one that it has.
use std::ops::Not;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{ReleaseCandidate, ReleaseOutcome, ReleaseState, SchemaName, Timestamp};

documents!(ReleaseList = "dwcp.releases/1", RepairResult = "dwcp.repair/1");

/// The options of a release. Each needs `atomic`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct ReleaseOptions {
    /// The release's name: 1 to 64 letters, digits, `.`, `_`, `+` and `-`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// The waves in which the sites switch. The percentages rise to 100.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<ReleaseStep>,
    /// A selector of the sites that switch first, in place of the first step's percentage.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub canaries: Option<String>,
    /// No site switches before this time, which has the form of a deadline.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switch_at: Option<String>,
    /// The end of the window that `switch_at` opens. A site that misses it waits for the same hours on a later day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub switch_until: Option<String>,
    /// The number of sites that may newly fail before the release halts: 0 to 100, and 0 by default.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub max_failures: Option<u16>,
    /// A site whose hook fails returns to the tree that worked there, and a release that failed hooks halt is aborted.
    #[serde(skip_serializing_if = "Not::not")]
    pub auto_rollback: bool,
    /// Sites undo local edits without a command. It needs `keep`.
    #[serde(skip_serializing_if = "Not::not")]
    pub auto_repair: bool,
}

impl ReleaseOptions {
    /// Whether none is set.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// One wave of a release.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct ReleaseStep {
    /// The share of the sites that have switched after this wave.
    pub percent: u8,
    /// The time between the wave's last hook and the next wave.
    #[serde(default)]
    pub soak_s: u64,
}

/// The response of `GET /api/v1/dwcp/releases`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseList {
    /// `dwcp.releases/1`.
    pub schema: SchemaName,
    /// The destinations. Those with sites that differ are first.
    pub destinations: Vec<ReleaseDestination>,
    /// If this node has no quorum, the seconds for which it has had none.
    pub stale_s: Option<u64>,
}

/// The sites that should have one release at one path.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseDestination {
    /// The path of the release at each site, such as `data/live`.
    pub path: String,
    /// The selector of the sites; null if the release is not in force.
    pub selector: Option<String>,
    /// The member that keeps the record. Commands that change it run there.
    #[serde(default)]
    pub author: String,
    /// The state of the destination as a whole.
    #[serde(default)]
    pub state: ReleaseState,
    /// The release that the sites should have in the end: the candidate if there is one, or else the stable release.
    pub desired: Release,
    /// The release of the sites that no wave has admitted to the candidate.
    #[serde(default)]
    pub stable: Option<Release>,
    /// The progress of `desired`, until it becomes the stable release.
    #[serde(default)]
    pub candidate: Option<ReleaseCandidate>,
    /// The state of the waves, or why the release does not advance.
    pub notice: Option<String>,
    /// The number of sites.
    pub sites_total: u64,
    /// The number of sites in the state `current`.
    pub sites_current: u64,
    /// All sites, sorted by state and name.
    pub sites: Vec<ReleaseSite>,
    /// Up to ten earlier releases at this path, the newest first.
    pub history: Vec<Release>,
    /// The latest release, if it has failed and was given up. It stays here until the next release.
    #[serde(default)]
    pub failed: Option<Release>,
    /// The members that run one of these releases at this path, but that no release selects any more.
    #[serde(default)]
    pub unselected: Vec<ReleaseSite>,
    /// Since when an operator holds the waves of the next release. The hold of a candidate's waves is in `candidate`.
    #[serde(default)]
    pub next_held_at: Option<Timestamp>,
    /// The sites that an operator holds here. They need not be among `sites`, because a hold outlasts its release.
    #[serde(default)]
    pub held_sites: Vec<String>,
}

/// One release.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Release {
    /// The ID of its order.
    pub order: u64,
    /// Its name, if it has one.
    pub name: Option<String>,
    /// The digest of its names and contents in hexadecimal; null until a site has reported it.
    pub digest: Option<String>,
    /// Its source, as `MEMBER:PATH`.
    pub source: String,
    /// When it was submitted.
    pub created_at: Timestamp,
    /// If it is a rollback, the order that first delivered the tree.
    pub restores: Option<u64>,
    /// Whether a failed hook keeps further sites from switching.
    pub halted: bool,
    /// The order that has rolled it back, if any.
    pub rolled_back_by: Option<u64>,
    /// Why it is no longer the stable release or the candidate.
    #[serde(default)]
    pub outcome: Option<ReleaseOutcome>,
    /// The caller that has submitted it, named as in the audit log.
    #[serde(default)]
    pub created_by: Option<String>,
    /// The caller that has aborted it or rolled it back, or `automatic rollback`.
    #[serde(default)]
    pub ended_by: Option<String>,
    /// Why it has failed, if it has.
    #[serde(default)]
    pub failure: Option<ReleaseFailure>,
}

/// Why a release has failed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseFailure {
    /// The sites at which it has failed.
    pub sites: Vec<String>,
    /// What has happened there.
    pub reason: String,
    /// The end of the error output of one failed hook, at that site and at the release's author. It may have several lines.
    pub hook_output: Option<String>,
    /// The time of the failure.
    pub at: Timestamp,
}

/// What one site has at a destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseSite {
    /// The member's name.
    pub name: String,
    /// How it relates to the desired release.
    pub state: ReleaseSiteState,
    /// If this is false, the state is the last one that the site has reported.
    pub reachable: bool,
    /// The release that it has, if that is known: a name, the start of a digest, or `order ID`.
    pub has: Option<String>,
    /// Why it differs, or a warning of a site that is current.
    pub reason: Option<String>,
    /// The end of the error output of its failed hook, at that site and at the release's author. It may have several lines.
    pub hook_output: Option<String>,
    /// The command that helps.
    pub command: Option<String>,
    /// It runs the stable release while it waits for the candidate, and so does not differ.
    #[serde(default)]
    pub on_stable: bool,
    /// An operator holds it on its present tree. Its state is `blocked` if it would otherwise change that tree.
    #[serde(default)]
    pub held: bool,
    /// The earlier releases that it keeps on its disk, named as in `has`.
    #[serde(default)]
    pub keeps: Vec<String>,
}

impl ReleaseSite {
    /// Whether it has a fault, or runs neither the stable release nor a candidate to which it was admitted.
    #[must_use]
    pub fn differs(&self) -> bool {
        self.state != ReleaseSiteState::Current && !self.on_stable
    }
}

/// How a site relates to the desired release. The states that need an operator are first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseSiteState {
    /// Its hook has failed. With `auto_rollback`, it may have returned to an earlier release.
    HookFailed,
    /// It could not get the release.
    Failed,
    /// Its files were changed or replaced after the switch.
    Edited,
    /// It lacks a right, space, a route or an upgrade.
    Blocked,
    /// It lacks the release, and is unreachable.
    Absent,
    /// It is getting the release.
    Loading,
    /// It has loaded the release, and waits for its turn to switch.
    Ready,
    /// It has the desired release.
    Current,
}

impl ReleaseSiteState {
    /// Every state.
    pub const ALL: &[Self] = &[
        Self::HookFailed,
        Self::Failed,
        Self::Edited,
        Self::Blocked,
        Self::Absent,
        Self::Loading,
        Self::Ready,
        Self::Current,
    ];

    /// The name used in JSON.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::HookFailed => "hook_failed",
            Self::Failed => "failed",
            Self::Edited => "edited",
            Self::Blocked => "blocked",
            Self::Absent => "absent",
            Self::Loading => "loading",
            Self::Ready => "ready",
            Self::Current => "current",
        }
    }
}

/// Body of `POST /api/v1/dwcp/releases/rollback`. The response is the new order.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RollbackRequest {
    /// The destination's path.
    pub path: String,
    /// The destination's selector. It is needed if the path has several.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub selector: Option<String>,
    /// The release to return to: a name, an order's ID, or at least 8 digits of a digest. The default is the previous one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub release: Option<String>,
    /// The request is refused unless this is the order of the desired release.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<u64>,
    /// The request is refused unless its effect has this `token`, which `releases/preview` returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_effect: Option<String>,
}

/// Body of `POST /api/v1/dwcp/releases/repair`.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
#[non_exhaustive]
pub struct RepairRequest {
    /// The destination's path.
    pub path: String,
    /// A selector of the sites. The default is all of them or, for `hook`, those whose hook has failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub sites: Option<String>,
    /// What the sites do.
    #[serde(default)]
    pub action: RepairAction,
    /// The request is refused unless this is the order of a desired release at that path.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub order: Option<u64>,
    /// The request is refused unless its effect has this `token`, which `releases/preview` returns.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub if_effect: Option<String>,
}

/// What a site does about its release.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
pub enum RepairAction {
    /// It reads all files and reports the differences.
    Verify,
    /// It does that, and gets the release again if anything differs.
    #[default]
    Repair,
    /// It only runs its hook again. A site that has returned to an earlier release switches again first.
    Hook,
}

/// The response of `POST /api/v1/dwcp/releases/repair`.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RepairResult {
    /// `dwcp.repair/1`.
    pub schema: SchemaName,
    /// The sites that were asked, in their new states. A repair continues at those that are `loading`. A site that did
    /// not answer is `absent`, and one that refused is `blocked`.
    pub sites: Vec<ReleaseSite>,
}
