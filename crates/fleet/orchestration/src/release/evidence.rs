//! What is known about a candidate at each site.
use std::collections::BTreeSet;

use super::catalog::{Catalog, Group};
use super::trees::Trees;
use crate::order::{End, Ledger, OrderId, Role};

/// One site's evidence.
#[derive(Debug, Clone, Copy)]
pub struct Evidence<'a> {
    /// The member's name.
    pub name: &'a str,
    /// Whether the candidate is meant for it at present, or it has kept its place. A failure counts in any case.
    pub is_in_group: bool,
    /// Whether the selector of the canaries matches it.
    pub is_canary: bool,
    /// How the candidate has fared there.
    pub trial: Trial,
    /// When its part ended by its own clock, or 0. The time only tells one attempt from another.
    pub ended_ms: u64,
    /// Its hook has failed with the stable release too, so its failure is not new.
    pub fails_stable: bool,
    /// It has recorded that it is about to switch, or that it has.
    pub has_begun: bool,
    /// Whether its export has a hook. A site up to 0.5.0 does not report that.
    pub has_hook: Option<bool>,
    /// No hook has run with its current tree.
    pub is_untested: bool,
    /// Whether the author reaches it.
    pub presence: Presence,
}

/// How a candidate has fared at a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trial {
    /// The site has not finished.
    Pending,
    /// It could not get the release, or no longer has it.
    Skipped,
    /// It had a place in a wave, and an operator has given it another release. It proves nothing, but it keeps that place,
    /// because the candidate may be the reason.
    Withdrawn,
    /// Its hook has failed.
    Failed,
    /// It runs the release, and its hook has succeeded.
    Succeeded,
}

/// What gossip tells about a site.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Presence {
    /// It is reachable. Unless it has finished, it loads the release, waits for its turn, or switches.
    Active,
    /// It is reachable, but full or misconfigured. The waves go on without it.
    Blocked,
    /// It is unreachable.
    Absent,
    /// It became unreachable after it began to switch.
    Lost,
}

impl<'a> Evidence<'a> {
    /// The sites at which an order has succeeded.
    pub(super) fn successes(ledger: &'a Ledger) -> Vec<Self> {
        let names = ledger.done_receivers().filter(|name| !ledger.ends[*name].report.has_hook_failed);
        let success = |name| Self {
            name,
            is_in_group: true,
            is_canary: false,
            trial: Trial::Succeeded,
            ended_ms: 0,
            fails_stable: false,
            has_begun: true,
            has_hook: None,
            is_untested: false,
            presence: Presence::Active,
        };
        names.map(success).collect()
    }

    /// Whether it can switch, or is doing so.
    pub(super) fn is_coming(&self) -> bool {
        self.trial == Trial::Pending
            && (self.presence == Presence::Active || (self.presence == Presence::Blocked && self.has_begun))
    }

    pub(super) fn is_healthy(&self) -> bool {
        self.trial == Trial::Succeeded && matches!(self.presence, Presence::Active | Presence::Blocked)
    }

    /// Whether the release may have cut the site off.
    pub(super) fn is_silent(&self) -> bool {
        match self.trial {
            Trial::Succeeded => !self.is_healthy(),
            Trial::Pending => self.presence == Presence::Lost,
            Trial::Skipped | Trial::Withdrawn | Trial::Failed => false,
        }
    }
}

impl Catalog {
    /// The evidence for a group's candidate: that of its sites, and of those that have left the group with it.
    pub fn evidence<'a>(
        &'a self,
        group: &'a Group,
        presence: impl Fn(&str) -> Presence,
    ) -> Vec<Evidence<'a>> {
        let record = &group.record;
        let Some(candidate) = &record.candidate else { return Vec::new() };
        let Some(ledger) = self.carrier(group, &candidate.release) else { return Vec::new() };
        let stable = record.stable.as_ref().and_then(|stable| self.order(stable.id));
        let departed = self.reports(&record.path).filter(|(_, trees)| {
            trees.has_tried(ledger.id)
                || trees.rejected.contains(&ledger.id)
                || trees.switching == Some(ledger.id)
        });
        let has_place = |name: &&String| {
            group.canaries.contains(*name) || candidate.admitted.as_ref().is_some_and(|it| it.contains(name))
        };
        let withdrawn: BTreeSet<&String> = group
            .sites
            .iter()
            .filter(has_place)
            .filter(|name| self.is_taken(group, &candidate.release, name))
            .collect();
        let names: BTreeSet<&String> = ledger
            .order
            .receivers
            .iter()
            .chain(departed.map(|(name, _)| name))
            .chain(withdrawn.iter().copied())
            .collect();
        let describe = |name: &'a String| {
            let report = self.report(&record.path, name);
            let is_in_group = ledger.role(name) == Some(Role::Receiver) || withdrawn.contains(name);
            let trial = match (ledger.ends.get(name), report) {
                // The site has gone on to the release of another group.
                (Some(end), Some(trees))
                    if !end.report.has_hook_failed
                        && !trees.has_tried(ledger.id)
                        && trees.last_order >= ledger.id =>
                {
                    if end.has_arrived() {
                        Trial::Withdrawn
                    } else {
                        Trial::Skipped
                    }
                }
                (Some(end), _) => Trial::of(ledger.id, end),
                // A site deletes its end if it leaves the group or tries again, but its report stays.
                (None, Some(trees)) if trees.rejected.contains(&ledger.id) => Trial::Failed,
                // The site returns from a later release that was removed. It cannot take part until that order has ended
                // there, and another site must not take its place meanwhile.
                (None, Some(trees))
                    if trees.last_order > ledger.id
                        && !trees.has_tried(ledger.id)
                        && has_place(&name)
                        && presence(name) != Presence::Active =>
                {
                    Trial::Withdrawn
                }
                (None, _) => Trial::Pending,
            };
            let trial =
                if trial != Trial::Failed && withdrawn.contains(name) { Trial::Withdrawn } else { trial };
            let is_canary = group.canaries.contains(name);
            // A site may announce its switch just after it has lost its place. It then sees that, and does not switch.
            let has_announced =
                |trees: &Trees| trees.switching == Some(ledger.id) && candidate.admits(name, is_canary);
            let has_begun = report.is_some_and(|trees| trees.has_tried(ledger.id) || has_announced(trees));
            Evidence {
                name,
                is_in_group,
                is_canary,
                trial,
                ended_ms: ledger.ends.get(name).map_or(0, |end| end.at_ms),
                fails_stable: stable
                    .and_then(|it| it.ends.get(name))
                    .is_some_and(|end| end.report.has_hook_failed),
                has_begun,
                has_hook: report.and_then(|trees| trees.has_hook),
                is_untested: report.is_some_and(|trees| trees.is_untested),
                presence: match presence(name) {
                    // Gossip forgets a switch if the author restarts.
                    Presence::Absent if has_begun => Presence::Lost,
                    presence => presence,
                },
            }
        };
        // Any member can write a report, so that of a member outside the group counts only if it was ever a receiver.
        let counts = |name: &&String| group.is_known_site(name) || self.was_receiver(ledger.id, name);
        names.into_iter().filter(counts).map(describe).collect()
    }
}

impl Trial {
    /// What the end of a site's part in the order `id` shows.
    pub fn of(id: OrderId, end: &End) -> Self {
        // Local edits do not count against a release, because an application may make them at every site.
        let is_in_place =
            end.report.difference.as_ref().is_none_or(|difference| difference.order == Some(id));
        if end.report.has_hook_failed {
            Self::Failed
        } else if end.has_arrived() && is_in_place {
            Self::Succeeded
        } else {
            Self::Skipped
        }
    }
}
