//! The waves of a release. All sites load it at once, and its author admits a growing share of them to switch.
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use super::record::End;
use crate::rollout::steps::{self, Step};

/// How far the waves have come. It is a part of the order's terms.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Wave {
    /// The index of the current step. It is the number of steps once the last one has passed.
    pub step: u8,
    /// The sites up to this rank may switch.
    pub rank_max: u64,
    /// The number of failed hooks that an operator has accepted.
    pub accepted_failures: u16,
    /// The same for sites that are [`Activity::Lost`].
    pub accepted_losses: u16,
}

/// What the author knows about a site.
#[derive(Debug, Clone, Copy)]
pub struct WaveSite<'a> {
    /// The member's name.
    pub name: &'a str,
    /// Whether the selector of the canaries matches it.
    pub is_canary: bool,
    /// What it is doing, unless its part has ended.
    pub activity: Activity,
}

/// What an unfinished site is doing.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Activity {
    /// It loads the release, waits for its turn, or switches.
    Active,
    /// It is absent, full or misconfigured. The waves go on without it.
    Unavailable,
    /// It became unreachable after it began to switch, perhaps because of the release.
    Lost,
}

/// The author's next action.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WaveAction {
    /// The current wave has not passed. Its soak time starts again.
    Wait,
    /// The wave has switched, and its soak time runs.
    Soak,
    /// Record this state.
    Record(Wave),
}

impl Wave {
    pub(super) fn is_initial(&self) -> bool {
        *self == Self::default()
    }
}

impl Ledger {
    /// The current step, unless the release has no waves or has passed them all.
    pub fn current_step(&self) -> Option<Step> {
        self.order.options.release.steps.get(usize::from(self.terms.wave.step)).copied()
    }

    /// The receivers whose hooks have failed.
    pub fn failed_hooks(&self) -> impl Iterator<Item = &str> {
        self.ends.iter().filter(|(_, end)| end.report.has_hook_failed).map(|(name, _)| name.as_str())
    }

    /// Whether failed hooks stop the waves. Each site tests this itself, so a halt does not need the author.
    pub fn is_halted(&self) -> bool {
        self.current_step().is_some()
            && self.failed_hooks().count() > self.terms.wave.accepted_failures.into()
    }

    /// Whether the waves and the stated time let a site switch.
    pub fn lets_switch(&self, name: &str, is_canary: bool, now_ms: u64) -> bool {
        let is_due = self.order.options.release.switch_at_ms.is_none_or(|at_ms| now_ms >= at_ms);
        is_due && !self.is_halted() && self.admits(name, is_canary)
    }

    fn admits(&self, name: &str, is_canary: bool) -> bool {
        is_canary
            || self.current_step().is_none_or(|step| step.percent == 100)
            || rank(name) <= self.terms.wave.rank_max
    }
}

/// Decides about the current wave. `soaked` is the time for which the result has been [`WaveAction::Soak`].
pub fn next_wave(ledger: &Ledger, sites: &[WaveSite<'_>], soaked: Duration) -> WaveAction {
    let wave = ledger.terms.wave;
    let Some(step) = ledger.current_step().filter(|_| !ledger.is_halted()) else { return WaveAction::Wait };
    let has_ended = |site: &WaveSite<'_>| ledger.ends.contains_key(site.name);
    // If other sites took the place of a lost one, a release that cuts a site off would reach them all.
    let lost = sites.iter().filter(|site| site.activity == Activity::Lost && !has_ended(site));
    if lost.count() > wave.accepted_losses.into() {
        return WaveAction::Wait;
    }
    let counts = |site: &&WaveSite<'_>| {
        ledger.ends.get(site.name).map_or(site.activity == Activity::Active, End::has_arrived)
    };
    let (admitted, others): (Vec<&WaveSite<'_>>, Vec<_>) =
        sites.iter().filter(counts).partition(|site| ledger.admits(site.name, site.is_canary));
    let has_named_canaries = wave.step == 0 && ledger.order.options.release.canaries.is_some();
    let wanted = if has_named_canaries { 0 } else { step.group_size(admitted.len() + others.len()).max(1) };
    let mut ranks: Vec<u64> = others.iter().map(|site| rank(site.name)).collect();
    ranks.sort_unstable();
    ranks.truncate(wanted.saturating_sub(admitted.len()));
    if let Some(&rank_max) = ranks.last() {
        return WaveAction::Record(Wave { rank_max, ..wave });
    }
    // A wave in which no hook has run proves nothing.
    if admitted.is_empty() || !admitted.iter().all(|site| has_ended(site)) {
        return WaveAction::Wait;
    }
    if soaked.as_secs() < step.soak_s {
        WaveAction::Soak
    } else {
        WaveAction::Record(Wave { step: wave.step + 1, ..wave })
    }
}

/// The ranks are the same for every order. Each repeat of a halted release would otherwise reach other sites.
fn rank(site: &str) -> u64 {
    steps::rank(0, site)
}
