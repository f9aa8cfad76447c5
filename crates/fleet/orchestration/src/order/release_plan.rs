//! The options of a release: its name, its waves, its window, and its automatic repairs and rollbacks.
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
    /// The sites switch only for this long after that time, and after the same time on each later day.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub window_ms: Option<u64>,
    /// The number of sites that may newly fail or fall silent before the waves halt.
    #[serde(skip_serializing_if = "is_zero")]
    pub max_failures: u16,
    /// A site whose hook fails returns to the tree that worked, and the author aborts a release that such sites halt.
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
        !self.steps.is_empty() || self.window_ms.is_some() || self.auto_repair || self.restores.is_some()
    }

    /// Whether the stated times let a site switch.
    pub fn is_window_open(&self, now_ms: u64) -> bool {
        self.next_window_ms(now_ms).is_none()
    }

    /// When the window opens next, unless it is open.
    pub fn next_window_ms(&self, now_ms: u64) -> Option<u64> {
        let first_ms = self.switch_at_ms?;
        let Some(since_ms) = now_ms.checked_sub(first_ms) else { return Some(first_ms) };
        let into_day_ms = since_ms % DAY_MS;
        (into_day_ms >= self.window_ms?).then(|| now_ms.saturating_add(DAY_MS - into_day_ms))
    }

    pub(crate) fn check(&self, order: &Order) -> Result<(), &'static str> {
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
        if self
            .window_ms
            .is_some_and(|window_ms| self.switch_at_ms.is_none() || !(1..DAY_MS).contains(&window_ms))
        {
            return Err("--switch-until must be less than 24 hours after --switch-at");
        }
        if self.max_failures > FAILURES_MAX {
            return Err("--max-failures can be at most 100");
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

fn is_zero(count: &u16) -> bool {
    *count == 0
}

const NAME_BYTES_MAX: usize = 64;
/// The record of a release can list more sites than this.
const FAILURES_MAX: u16 = 100;
const DAY_MS: u64 = 24 * 3600 * 1000;
