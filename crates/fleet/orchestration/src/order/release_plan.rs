//! The fields of the orders whose receivers switch to a whole tree, and the checks of their values.
use serde::{Deserialize, Serialize};

use super::record::{Order, OrderId, is_digest};
use super::standing::Keep;
use crate::rollout::steps::{SOAK_S_MAX, Step, rise_to_all};

/// A tree to which the receivers switch once.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AtomicCopy {
    /// Its name.
    pub name: Option<String>,
    /// No receiver switches before this share of them has the whole tree. With 0, none waits for another.
    pub ready_percent: u8,
    /// No receiver switches before this time, in milliseconds since the Unix epoch.
    pub switch_at_ms: Option<u64>,
}

/// How the sites get to a release, and stay on it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct ReleasePlan {
    /// Which sites get it.
    pub keep: Keep,
    /// Its name.
    pub name: Option<String>,
    /// No site switches before this share of them has the whole tree. With 0, none waits for another.
    pub ready_percent: u8,
    /// In which sequence the sites switch.
    pub waves: Waves,
    /// At which times they switch.
    pub window: Window,
    /// A site whose hook fails returns to the tree that worked, and the author aborts a release that such sites halt.
    pub auto_rollback: bool,
    /// Sites undo local edits.
    pub auto_repair: bool,
}

/// The waves of a release.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct Waves {
    /// Without any, a failed hook does not halt the release.
    pub steps: Vec<Step>,
    /// The selector of the first wave, in place of its percentage.
    pub canaries: Option<String>,
    /// The number of sites that may newly fail or fall silent before the waves halt.
    pub max_failures: u16,
}

/// The times at which sites may switch. By default, they always may.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Window {
    /// No site switches before this time, in milliseconds since the Unix epoch.
    pub start_ms: Option<u64>,
    /// The sites switch only for this long after that time, and after the same time on each later day.
    pub length_ms: Option<u64>,
}

/// The return of some sites to an earlier release, without waves.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rollback {
    /// The selector of the sites.
    pub to: String,
    /// The earlier release.
    pub restores: Restored,
    /// That release's name.
    pub name: Option<String>,
    /// A site whose hook fails returns to the tree that worked.
    pub auto_rollback: bool,
    /// Sites undo local edits.
    pub auto_repair: bool,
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

/// An order whose switch is undone.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Reverted {
    /// Its ID.
    pub id: OrderId,
    /// Its [`super::Ledger::swarm_key`], because a receiver may no longer know the order.
    pub key: [u8; 16],
}

impl Window {
    /// Whether a site may switch at this time.
    pub fn is_open(self, now_ms: u64) -> bool {
        self.next_start_ms(now_ms).is_none()
    }

    /// When the window opens next, unless it is open.
    pub fn next_start_ms(self, now_ms: u64) -> Option<u64> {
        let first_ms = self.start_ms?;
        let Some(since_ms) = now_ms.checked_sub(first_ms) else { return Some(first_ms) };
        let into_day_ms = since_ms % DAY_MS;
        (into_day_ms >= self.length_ms?).then(|| now_ms.saturating_add(DAY_MS - into_day_ms))
    }
}

impl Order {
    /// Checks the name, the waves, the window and the target of a rollback.
    pub(crate) fn check_plan(&self) -> Result<(), &'static str> {
        let is_name = |name: &str| {
            (1..=NAME_BYTES_MAX).contains(&name.len())
                && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"._+-".contains(&byte))
        };
        let Waves { steps, canaries, max_failures } = self.waves();
        let Window { start_ms, length_ms } = self.window();
        if !self.release_name().is_none_or(is_name) {
            return Err("--name must have 1 to 64 letters, digits, `.`, `_`, `+` and `-`");
        }
        if !steps.is_empty() && !rise_to_all(steps) {
            return Err(
                "--steps needs at most 10 steps whose percentages rise from at least 1 to 100, such as 10:5m,100",
            );
        }
        if steps.iter().any(|step| step.soak_s > SOAK_S_MAX) {
            return Err("each of --steps may last at most 90 days");
        }
        if length_ms.is_some_and(|length_ms| start_ms.is_none() || !(1..DAY_MS).contains(&length_ms)) {
            return Err("--switch-until must be less than 24 hours after --switch-at");
        }
        if *max_failures > FAILURES_MAX {
            return Err("--max-failures can be at most 100");
        }
        if canaries.is_some() && steps.len() < 2 {
            return Err("--canaries replaces the first of --steps, so give at least two, such as 10:5m,100");
        }
        if self.restored().is_some_and(|target| !is_digest(&target.root) || !is_digest(&target.digest)) {
            return Err("a rollback must name its release by two digests");
        }
        Ok(())
    }
}

const NAME_BYTES_MAX: usize = 64;
/// The record of a release can list more sites than this.
const FAILURES_MAX: u16 = 100;
const DAY_MS: u64 = 24 * 3600 * 1000;
