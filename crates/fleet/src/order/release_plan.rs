//! The options of a release that version 0.3.0 lacks. It ignores an order that has any.
use serde::{Deserialize, Serialize};

use super::record::{Order, OrderId, is_digest};
use crate::rollout::steps::{SOAK_S_MAX, Step, rise_to_all};

/// How the sites get to a release, and stay on it.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct ReleasePlan {
    /// The release's name.
    pub name: Option<String>,
    /// The waves. Without any, a failed hook does not halt the release.
    pub steps: Vec<Step>,
    /// The selector of the first wave, in place of its percentage.
    pub canaries: Option<String>,
    /// No site switches before this time, in milliseconds since the Unix epoch.
    pub switch_at_ms: Option<u64>,
    /// The author rolls the release back if it halts.
    pub auto_rollback: bool,
    /// Sites undo local edits.
    pub auto_repair: bool,
    /// Set if the release is a rollback.
    pub restores: Option<Restored>,
}

/// The target of a rollback.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Restored {
    /// The order whose source has signed the manifest.
    pub order: OrderId,
    /// The root of that manifest in hexadecimal.
    pub root: String,
    /// The release's digest in hexadecimal.
    pub digest: String,
    /// The order that is rolled back.
    pub replaces: OrderId,
}

impl ReleasePlan {
    /// Whether no option is set.
    pub fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    /// Whether an option works only while the order is in force.
    pub fn needs_keep(&self) -> bool {
        !self.steps.is_empty() || self.auto_repair || self.restores.is_some()
    }

    pub(super) fn check(&self, order: &Order) -> Result<(), &'static str> {
        let is_name = |name: &str| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
        };
        if !self.is_empty() && order.options.atomic.is_none() {
            return Err("a name, waves, a time for the switch and repairs need --atomic");
        }
        if self.needs_keep() && order.options.keep.is_none() {
            return Err("waves, repairs and rollbacks need --keep");
        }
        if !self.name.as_deref().is_none_or(is_name) {
            return Err("--name must have 1 to 64 letters, digits, `.`, `_`, `+` and `-`");
        }
        if !self.steps.is_empty() && !rise_to_all(&self.steps) {
            return Err(
                "--steps needs at most 10 steps whose percentages rise from at least 1 to 100, such as 10:5m,100",
            );
        }
        if self.steps.iter().any(|step| step.soak_s > SOAK_S_MAX) {
            return Err("each of --steps may last at most 90 days");
        }
        if self.canaries.is_some() && self.steps.len() < 2 {
            return Err("--canaries replaces the first of --steps, so give at least two, such as 10:5m,100");
        }
        if self.restores.as_ref().is_some_and(|target| !is_digest(&target.root) || !is_digest(&target.digest))
        {
            return Err("a rollback must name its release by two digests");
        }
        Ok(())
    }
}

const NAME_BYTES_MAX: usize = 64;
