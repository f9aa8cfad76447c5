//! The effect of an action on a release, as a node computes it before the action runs.
use serde::{Deserialize, Serialize};

use crate::schema::documents;
use crate::{ReleaseChange, RepairRequest, RollbackRequest, SchemaName, Timestamp};

documents!(ReleaseEffect = "dwcp.release-effect/1");

/// Body of `POST /api/v1/dwcp/releases/preview`: the body of one action, under the name of its route.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseCommand {
    /// A request for `releases/change`.
    Change(ReleaseChange),
    /// A request for `releases/rollback`.
    Rollback(RollbackRequest),
    /// A request for `releases/repair`.
    Repair(RepairRequest),
}

/// What an action does if every hook succeeds.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseEffect {
    /// `dwcp.release-effect/1`.
    pub schema: SchemaName,
    /// The state after the action, as one sentence.
    pub summary: String,
    /// The sites that change, in groups that do the same at the same time. The earliest group is first.
    pub changes: Vec<ReleaseSiteChange>,
    /// The sites that are held afterwards.
    pub held_sites: Vec<String>,
    /// Whether the waves are held afterwards.
    pub waves_held: bool,
    /// Sentences about the holds and halts that remain or end.
    pub notes: Vec<String>,
    /// What the sites delete, as a sentence.
    pub deletes: String,
    /// With this value in `if_effect`, the action is refused unless its effect is still the same.
    pub token: String,
}

/// Some sites that change in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
pub struct ReleaseSiteChange {
    /// Their names.
    pub sites: Vec<String>,
    /// What they do.
    pub work: ReleaseWork,
    /// The release that they have, named as in a site's `has`; null if they have none.
    pub from: Option<String>,
    /// The release that they get; null for the tree that a site had before its first release.
    pub to: Option<String>,
    /// What they wait for.
    pub when: ReleaseChangeTime,
    /// The earliest time, if they wait for a pause or a window.
    pub at: Option<Timestamp>,
    /// The same in words, without the sites.
    pub text: String,
}

/// What an action makes a site do.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseWork {
    /// It exchanges its tree for another, and runs its hook.
    Switch,
    /// It saves its local edits, restores its tree, and runs its hook.
    Restore,
    /// It only runs its hook.
    Hook,
}

/// When a site changes after an action.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[cfg_attr(feature = "openapi", derive(utoipa::ToSchema))]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum ReleaseChangeTime {
    /// As soon as it has the tree.
    Now,
    /// The same, and it would change without the action too.
    Anyway,
    /// After the pause of a wave.
    Pause,
    /// When the release's window opens.
    Window,
    /// When the sites that are unreachable or blocked can take part again.
    Recovery,
}

impl ReleaseEffect {
    /// The effect as lines of text: its summary, its changes and its notes. Control characters are not escaped.
    #[must_use]
    pub fn lines(&self) -> Vec<String> {
        let mut lines = vec![self.summary.clone()];
        lines.extend(
            self.changes.iter().map(|change| format!("{}: {}", change.sites.join(", "), change.text)),
        );
        if self.changes.is_empty() {
            lines.push("no site changes".to_owned());
        }
        lines.extend(self.notes.iter().cloned());
        lines
    }
}
