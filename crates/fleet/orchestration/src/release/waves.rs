//! The waves of a candidate. All sites load it at once, and its author admits a growing share of them to switch.
use std::collections::BTreeSet;

use super::candidate::{Candidate, HaltCause, Pause};
use super::evidence::{Evidence, Presence, Trial};
use crate::rollout::steps::{self, Step};

/// What the author knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Tick<'a> {
    /// The state of each site.
    pub sites: &'a [Evidence<'a>],
    /// The sites that have just answered that they run the release. If the pause has ended, they were asked after its end.
    pub confirmed: &'a BTreeSet<String>,
    /// Whether the candidate's order is paused.
    pub is_paused: bool,
}

impl Candidate {
    /// The current wave, unless the release has none or has passed them all.
    pub fn step(&self) -> Option<Step> {
        self.release.plan().steps.get(usize::from(self.wave)).copied()
    }

    /// Whether the waves so far include a site.
    pub fn admits(&self, site: &str, is_canary: bool) -> bool {
        is_canary || self.step().is_none_or(|step| step.percent == 100) || rank(site) <= self.rank_max
    }

    /// Whether a site may switch at this time.
    pub fn lets_switch(&self, site: &str, is_canary: bool, now_ms: u64) -> bool {
        let is_halted = match self.halt_cause() {
            None => false,
            // A site that was cut off during its switch must complete it, because only its success lifts the halt.
            Some(HaltCause::Unreachable) => !self.silent.contains(site),
            Some(HaltCause::HookFailed) => true,
        };
        let is_open = self.held_at_ms.is_none() && self.release.plan().is_window_open(now_ms);
        is_open && !is_halted && self.admits(site, is_canary)
    }

    /// When the current pause ends.
    pub fn pause_end_ms(&self) -> Option<u64> {
        Some(self.pause?.since_ms.saturating_add(self.step()?.soak_s.saturating_mul(1000)))
    }

    /// The sites that the author must ask now: those that were silent, and all that run the release once the pause has ended.
    pub fn witnesses<'a>(&self, sites: &[Evidence<'a>], now_ms: u64) -> Vec<&'a str> {
        let is_due = self.pause_end_ms().is_some_and(|end_ms| now_ms >= end_ms);
        let is_needed = |site: &Evidence<'_>| is_due || self.silent.contains(site.name);
        sites.iter().filter(|site| site.is_healthy() && is_needed(site)).map(|site| site.name).collect()
    }

    /// Whether all sites are admitted, and no pause remains.
    pub(super) fn is_at_end(&self) -> bool {
        self.step().is_none_or(|step| step.percent == 100 && step.soak_s == 0)
    }

    /// Whether it should become the stable release. Without waves, the first success decides that.
    pub(super) fn has_passed(&self) -> bool {
        let has_waves = !self.release.plan().steps.is_empty();
        self.step().is_none() && (has_waves || (self.has_succeeded && !self.is_stopped()))
    }

    pub(super) fn start_wave(&mut self, wave: u8) {
        self.wave = wave;
        self.pause = None;
        self.is_waived = false;
    }

    /// Admits sites to the current wave, times its pause, and passes it.
    pub(super) fn advance(&mut self, tick: Tick<'_>, now_ms: u64) {
        // Each early return starts the pause again.
        let pause = self.pause.take();
        let Some(step) = self.step().filter(|_| !self.is_stopped() && !tick.is_paused) else { return };
        let is_available = |site: &&Evidence<'_>| {
            let is_coming = site.trial == Trial::Pending && site.presence == Presence::Active;
            site.is_in_group && (is_coming || site.is_healthy())
        };
        let (admitted, others): (Vec<&Evidence<'_>>, Vec<_>) = tick
            .sites
            .iter()
            .filter(is_available)
            .partition(|site| site.is_healthy() || self.admits(site.name, site.is_canary));
        if let Some(rank_max) = self.wider_rank(step, admitted.len(), &others) {
            // A wave consists of sites that are present at the time of the switch.
            if self.release.plan().is_window_open(now_ms) {
                self.rank_max = rank_max;
            }
            return;
        }
        // A wave in which no hook has succeeded proves nothing.
        if admitted.is_empty() && !self.is_waived {
            return self.halt_if_all_failed(tick.sites, now_ms);
        }
        if !admitted.iter().all(|site| site.is_healthy()) {
            return;
        }
        // The last hook has only just ended, and no site is left to admit.
        if self.is_at_end() {
            return self.start_wave(self.wave + 1);
        }
        let sites = admitted.iter().fold(0, |hash, site| hash ^ steps::rank(site.ended_ms, site.name));
        // A start in the future means that the clock was set back.
        let continued = pause.filter(|pause| pause.sites == sites && pause.since_ms <= now_ms);
        self.pause = continued.or(Some(Pause { since_ms: now_ms, sites }));
        let has_ended = continued.is_some() && self.pause_end_ms().is_some_and(|end_ms| now_ms >= end_ms);
        if has_ended && admitted.iter().all(|site| tick.confirmed.contains(site.name)) {
            self.start_wave(self.wave + 1);
        }
    }

    /// The rank that fills the wave, if it has too few sites.
    fn wider_rank(&self, step: Step, admitted: usize, others: &[&Evidence<'_>]) -> Option<u64> {
        let has_named_canaries = self.wave == 0 && self.release.plan().canaries.is_some();
        if has_named_canaries || self.is_waived {
            return None;
        }
        let wanted = step.group_size(admitted + others.len()).max(1);
        let mut ranks: Vec<u64> = others.iter().map(|site| rank(site.name)).collect();
        ranks.sort_unstable();
        ranks.into_iter().take(wanted.saturating_sub(admitted)).next_back()
    }

    /// Failures that are old, or within the budget, still halt a wave that has nothing else to show.
    fn halt_if_all_failed(&mut self, sites: &[Evidence<'_>], now_ms: u64) {
        let failed = sites.iter().filter(|site| site.trial == Trial::Failed && !self.excuses(site.name));
        let names: Vec<String> = failed.map(|site| site.name.to_owned()).collect();
        if !names.is_empty() {
            self.stop(HaltCause::HookFailed, names, now_ms);
        }
    }
}

/// The ranks are the same for every release. Each repeat of a halted one would otherwise reach other sites.
fn rank(site: &str) -> u64 {
    steps::rank(0, site)
}
