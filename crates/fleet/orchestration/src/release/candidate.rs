//! A candidate's failures and its halt. Only a success of the very sites that failed, or an operator, removes them.
use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::evidence::{Evidence, Trial};
use super::record::{Release, SITES_MAX};
use super::site_set::SiteSet;
use crate::order::Wave;

/// A release that has not passed all of its waves.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Candidate {
    /// The release.
    pub release: Release,
    /// The index of the current wave.
    pub wave: u8,
    /// The sites that the waves before the last one admit, and those that have left the group with the release. An author
    /// up to 0.5.0 records none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub admitted: Option<SiteSet>,
    /// Without `admitted`, the sites up to this rank are admitted. Only an author up to 0.5.0 has relied on it.
    pub rank_max: u64,
    /// Set once the sites of the wave have switched.
    pub pause: Option<Pause>,
    /// Whether the hook has succeeded at any site.
    pub has_succeeded: bool,
    /// The sites whose hooks have newly failed.
    pub failed: BTreeSet<String>,
    /// The sites that became unreachable after they began to switch.
    pub silent: BTreeSet<String>,
    /// The sites whose failure or silence an operator has accepted.
    pub excused: BTreeSet<String>,
    /// An operator has accepted more failures than `excused` can list, so failures no longer count.
    pub excuses_all: bool,
    /// An operator has resumed this wave, so it needs no success.
    pub is_waived: bool,
    /// Why no further site switches.
    pub halt: Option<Halt>,
    /// Since when an operator holds the waves, in milliseconds since the Unix epoch.
    pub held_at_ms: Option<u64>,
    /// The wave in the order's terms when the record was written. If the terms differ, another member has changed them.
    pub published: Wave,
    /// The stamp of the source at the submission. A later scan has the same one only if no file has been touched.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stamp: Option<u64>,
}

/// The pause of a wave.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub struct Pause {
    /// Its start by the author's clock, in milliseconds since the Unix epoch.
    pub since_ms: u64,
    /// A hash of the sites that it observes, and of their results. It starts again if those change.
    pub sites: u64,
}

/// Why and when a candidate has halted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Halt {
    /// What has happened.
    pub cause: HaltCause,
    /// The time in milliseconds since the Unix epoch.
    pub at_ms: u64,
    /// The sites that have caused it, and have not succeeded since.
    pub sites: BTreeSet<String>,
}

/// What has halted a candidate.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum HaltCause {
    /// More hooks have newly failed than the budget allows, or all hooks of a wave have failed.
    HookFailed,
    /// Silent sites have exceeded the rest of the budget.
    Unreachable,
}

impl Candidate {
    pub(super) fn new(release: Release) -> Self {
        Self {
            release,
            wave: 0,
            admitted: None,
            rank_max: 0,
            pause: None,
            has_succeeded: false,
            failed: BTreeSet::new(),
            silent: BTreeSet::new(),
            excused: BTreeSet::new(),
            excuses_all: false,
            is_waived: false,
            halt: None,
            held_at_ms: None,
            published: Wave::default(),
            stamp: None,
        }
    }

    /// The cause of the halt, if there is one.
    pub fn halt_cause(&self) -> Option<HaltCause> {
        self.halt.as_ref().map(|halt| halt.cause)
    }

    /// The number of sites that count against the budget.
    pub fn failures(&self) -> usize {
        self.failed.len() + self.silent.len()
    }

    /// Whether the author should abort it.
    pub fn needs_abort(&self) -> bool {
        self.release.order.auto_rollback() && self.halt_cause() == Some(HaltCause::HookFailed)
    }

    /// Whether a halt or an operator keeps further sites from switching.
    pub fn is_stopped(&self) -> bool {
        self.halt.is_some() || self.held_at_ms.is_some()
    }

    /// Adds the results of the sites' hooks. This only ever stops a release, so every member may do it by itself.
    pub(super) fn add_results(&mut self, sites: &[Evidence<'_>], now_ms: u64) {
        self.has_succeeded |= sites.iter().any(|site| site.trial == Trial::Succeeded);
        // A release without waves does not halt.
        if self.step().is_none() {
            return;
        }
        for site in sites.iter().filter(|site| site.trial == Trial::Failed && !site.fails_stable) {
            if !self.excuses(site.name) && self.failed.len() < SITES_MAX {
                self.silent.remove(site.name);
                self.failed.insert(site.name.to_owned());
            }
        }
        if self.failed.len() > self.budget() {
            self.stop(HaltCause::HookFailed, self.failed.clone(), now_ms);
        }
    }

    /// Adds the sites that have fallen silent with the release. If others took their places, a release that cuts a site off
    /// would reach them all.
    pub(super) fn add_silences(&mut self, sites: &[Evidence<'_>], now_ms: u64) {
        // No decision follows the last wave, unless it has a pause.
        if self.is_at_end() {
            return;
        }
        for site in sites.iter().filter(|site| site.is_silent()) {
            if !self.excuses(site.name) && !self.failed.contains(site.name) && self.failures() < SITES_MAX {
                self.silent.insert(site.name.to_owned());
            }
        }
        if self.failures() > self.budget() && self.halt_cause() != Some(HaltCause::HookFailed) {
            self.stop(HaltCause::Unreachable, self.silent.clone(), now_ms);
        }
    }

    /// Forgets the failures of the sites that now run the release, and lifts a halt that only they have caused.
    pub(super) fn remove_recovered(&mut self, sites: &[Evidence<'_>], confirmed: &BTreeSet<String>) {
        for site in sites.iter().filter(|site| site.is_healthy()) {
            // After a restart of the author, a dead site looks reachable for a moment, so a silent one must answer.
            if confirmed.contains(site.name) {
                self.silent.remove(site.name);
                self.excused.remove(site.name);
            } else if self.silent.contains(site.name) {
                continue;
            }
            self.failed.remove(site.name);
            if let Some(halt) = &mut self.halt {
                halt.sites.remove(site.name);
            }
        }
        self.halt.take_if(|halt| halt.sites.is_empty());
    }

    /// Accepts all failures so far on an operator's authority.
    pub(super) fn accept_failures(&mut self) {
        self.excused.append(&mut self.failed);
        self.excused.append(&mut self.silent);
        self.excused.extend(self.halt.take().into_iter().flat_map(|halt| halt.sites));
        if self.excused.len() >= SITES_MAX {
            self.excused.clear();
            self.excuses_all = true;
        }
    }

    /// Halts the waves. An existing halt keeps its time and its sites.
    pub(super) fn stop(&mut self, cause: HaltCause, sites: impl IntoIterator<Item = String>, now_ms: u64) {
        let halt = self.halt.get_or_insert(Halt { cause, at_ms: now_ms, sites: BTreeSet::new() });
        halt.cause = cause;
        for site in sites {
            if halt.sites.len() < SITES_MAX {
                halt.sites.insert(site);
            }
        }
        self.pause = None;
    }

    pub(super) fn excuses(&self, site: &str) -> bool {
        self.excuses_all || self.excused.contains(site)
    }

    fn budget(&self) -> usize {
        self.release.order.waves().max_failures.into()
    }
}
