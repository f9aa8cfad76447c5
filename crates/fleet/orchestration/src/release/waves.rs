//! The waves of a candidate. All sites load it at once, and its author admits a growing share of them to switch.
use std::collections::BTreeSet;

use super::candidate::{Candidate, HaltCause, Pause};
use super::evidence::{Evidence, Trial};
use crate::rollout::steps::{self, Step};

/// What the author knows at one moment.
#[derive(Debug, Clone, Copy)]
pub struct Tick<'a> {
    /// The state of each site.
    pub sites: &'a [Evidence<'a>],
    /// The sites that have just answered that they run the release. If the pause has ended, they were asked after its end.
    pub confirmed: &'a BTreeSet<String>,
    /// The time for which each of those sites is known to have run it without interruption.
    pub confirmed_ms: u64,
    /// Whether the candidate's order is paused.
    pub is_paused: bool,
}

impl Candidate {
    /// The current wave, unless the release has none or has passed them all.
    pub fn step(&self) -> Option<Step> {
        self.release.order.waves().steps.get(usize::from(self.wave)).copied()
    }

    /// Whether a site may switch at this time.
    pub fn lets_switch(&self, site: &str, is_canary: bool, now_ms: u64) -> bool {
        let is_halted = match self.halt_cause() {
            None => false,
            // A site that was cut off during its switch must complete it, because only its success lifts the halt.
            Some(HaltCause::Unreachable) => !self.silent.contains(site),
            Some(HaltCause::HookFailed) => true,
        };
        let is_open = self.held_at_ms.is_none() && self.release.order.window().is_open(now_ms);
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
        let has_waves = !self.release.order.waves().steps.is_empty();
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
        if self.is_stopped() || tick.is_paused {
            return;
        }
        let Some(step) = self.step() else { return };
        if !self.fill_wave(step, tick.sites, now_ms) {
            return;
        }
        let admitted: Vec<&Evidence<'_>> = tick.sites.iter().filter(|site| self.observes(site)).collect();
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
        if self.is_untested(tick.sites) {
            return;
        }
        let sites = admitted.iter().fold(0, |hash, site| hash ^ steps::rank(site.ended_ms, site.name));
        // A start in the future means that the clock was set back.
        let continued = pause.filter(|pause| pause.sites == sites && pause.since_ms <= now_ms);
        self.pause = continued.or(Some(Pause { since_ms: now_ms, sites }));
        let has_ended = continued.is_some() && self.pause_end_ms().is_some_and(|end_ms| now_ms >= end_ms);
        if !has_ended || !admitted.iter().all(|site| tick.confirmed.contains(site.name)) {
            return;
        }
        if tick.confirmed_ms >= step.soak_s.saturating_mul(1000) {
            self.start_wave(self.wave + 1);
        } else {
            // A site has restarted unnoticed, or the clock was set forward.
            self.pause = Some(Pause { since_ms: now_ms.saturating_sub(tick.confirmed_ms), sites });
        }
    }

    /// Whether the result of the current wave depends on a site.
    fn observes(&self, site: &Evidence<'_>) -> bool {
        site.is_in_group
            && (site.is_healthy() || (site.is_coming() && self.admits(site.name, site.is_canary)))
    }

    /// Whether the wave waits for an operator, because its sites have been given other releases.
    pub fn is_deserted(&self, sites: &[Evidence<'_>]) -> bool {
        let has_withdrawn = sites.iter().any(|site| site.trial == Trial::Withdrawn);
        let is_waiting =
            self.step().is_some_and(|step| step.percent < 100) && !self.is_waived && !self.is_stopped();
        has_withdrawn && is_waiting && !sites.iter().any(|site| self.observes(site))
    }

    /// Whether the wave has switched without running any hook, although the sites of the later waves have hooks.
    pub fn is_untested(&self, sites: &[Evidence<'_>]) -> bool {
        let mut switched = sites.iter().filter(|site| site.trial == Trial::Succeeded).peekable();
        let is_at_risk = |site: &Evidence<'_>| {
            site.is_in_group
                && site.has_hook == Some(true)
                && site.trial == Trial::Pending
                && !self.admits(site.name, site.is_canary)
        };
        switched.peek().is_some() && switched.all(|site| site.is_untested) && sites.iter().any(is_at_risk)
    }

    /// Failures that are old, or within the budget, still halt a wave that has nothing else to show.
    fn halt_if_all_failed(&mut self, sites: &[Evidence<'_>], now_ms: u64) {
        let failed = sites.iter().filter(|site| site.trial == Trial::Failed && !self.excuses(site.name));
        let names: Vec<String> = failed.map(|site| site.name.to_owned()).collect();
        if !names.is_empty() {
            self.stop(HaltCause::HookFailed, names, now_ms);
        } else if !self.silent.is_empty() {
            self.stop(HaltCause::Unreachable, self.silent.clone(), now_ms);
        }
    }
}
