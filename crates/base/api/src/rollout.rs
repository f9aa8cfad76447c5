//! Progressive rollout of the learned models, or of a configuration change.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{SchemaName, Timestamp};

documents!(RolloutStatus = "dwcp.rollout/1", RolloutReport = "dwcp.rollout-report/1");

/// Body of `POST /api/v1/dwcp/rollout/start`. Absent fields take the profile's values.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(default, deny_unknown_fields)]
#[non_exhaustive]
pub struct RolloutRequest {
    /// Configuration keys to change on a growing share of the members. Without any, the learned models act on a growing
    /// share of the transfers.
    pub changes: BTreeMap<String, String>,
    /// `v3`, the default, or `master`.
    pub profile: Option<String>,
    /// Percentages and soak times, such as `10:1h,50:1h,100:6h`.
    pub steps: Option<String>,
    /// Whether a step that has passed leads to the next one without an operator.
    pub automatic: Option<bool>,
    /// Seconds between two analyses.
    pub interval_s: Option<u64>,
    /// The least number of transfers in each group for a step to pass.
    pub min_transfers: Option<u64>,
    /// The text of the cluster's owner key, if this node does not have it.
    pub owner_key: Option<String>,
}

/// Body of `PUT /api/v1/dwcp/rollout`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(deny_unknown_fields)]
pub struct RolloutPercentage {
    /// The share of this node's transfers on which learned models may act.
    #[cfg_attr(feature = "openapi", schema(maximum = 100))]
    pub percentage: u8,
}

/// Response of the routes below `/api/v1/dwcp/rollout`.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RolloutStatus {
    /// `dwcp.rollout/1`.
    pub schema: SchemaName,
    /// The share of this node's transfers on which learned models may act.
    pub percentage: u8,
    /// Where that value comes from.
    pub origin: String,
    /// The running rollout, or else the last one.
    pub rollout: Option<Rollout>,
}

/// One rollout.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct Rollout {
    /// Its number.
    pub id: u64,
    /// `transfers` or `nodes`.
    pub scope: String,
    /// The keys that it changes, with their new values.
    pub changes: BTreeMap<String, String>,
    /// The name of its profile.
    pub profile: String,
    /// `running`, `passed` (it waits for a promotion), `paused`, `complete` or `rolled_back`.
    pub state: String,
    /// The percentages of all steps.
    pub steps: Vec<u8>,
    /// The percentage of the current step.
    pub percent: u8,
    /// The least duration of the current step.
    pub soak_s: u64,
    /// How long this node has observed the current step.
    pub soaked_s: u64,
    /// The members that have the change; empty in the scope `transfers`.
    pub canary_members: Vec<String>,
    /// `success`, `inconclusive` or `breach`.
    pub verdict: String,
    /// The reason for a verdict other than `success`.
    pub reason: Option<String>,
    /// The group with the change.
    pub canary: RolloutGroup,
    /// The group without it. At 100 %, that of the previous step.
    pub control: RolloutGroup,
    /// The canary's goodput divided by the control group's; null with too few samples.
    pub goodput_ratio: Option<f64>,
    /// The latest transitions, oldest first.
    pub timeline: Vec<RolloutEvent>,
}

/// One group's transfers during a step.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RolloutGroup {
    /// Transfers that ended.
    pub transfers: u64,
    /// Those that failed.
    pub failed: u64,
    /// Transfers whose latency was sampled.
    pub timed: u64,
    /// Those above the profile's latency limit.
    pub slow: u64,
}

/// A transition of a rollout, or a log line in its report.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RolloutEvent {
    /// When it happened.
    pub at: Timestamp,
    /// The member that recorded it.
    pub member: String,
    /// What happened.
    pub text: String,
}

/// Response of `GET /api/v1/dwcp/rollout/reports/{id}`: this node's report on a rollout that has ended.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct RolloutReport {
    /// `dwcp.rollout-report/1`.
    pub schema: SchemaName,
    /// The node that wrote it.
    pub node: String,
    /// The rollout at its end. The last entry of its timeline is the trigger.
    pub rollout: Rollout,
    /// The values of the changed keys on this node after the rollout.
    pub values: BTreeMap<String, String>,
    /// This node's latest events.
    pub log: Vec<RolloutEvent>,
    /// The whole report in Markdown.
    pub markdown: String,
}
