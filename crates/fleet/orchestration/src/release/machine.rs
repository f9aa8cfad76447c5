//! The state machine of a [`Record`]. It has no clock and no I/O.
use std::cmp::Reverse;
use std::collections::BTreeSet;

use super::candidate::{Candidate, HaltCause};
use super::evidence::Evidence;
use super::failure::Failure;
use super::record::{Fate, Record, Release, SITES_MAX};
use super::waves::Tick;
use crate::order::{Ledger, OrderId};

/// Something that changes a record.
#[derive(Debug, Clone, Copy)]
pub enum Event<'a> {
    /// Another release is about to be submitted, so the candidate must give way.
    Supersede,
    /// A rollback of another group's release is about to be submitted for these sites, and must take them from that group.
    Restart,
    /// An order for this destination was recorded. A rollback is stable at once, and any other release is the candidate.
    Submitted(&'a Ledger),
    /// An order's sites may have reported its tree.
    Delivered(&'a Ledger),
    /// An order was cancelled, or a candidate's source has failed.
    Cancelled(OrderId),
    /// An order outside this record has undone a release.
    Undone {
        /// The release's order.
        id: OrderId,
        /// The order that has undone it.
        by: OrderId,
    },
    /// Another member, or a version without records, has moved the waves in the candidate's order.
    Moved(&'a Ledger),
    /// A version without records has halted the candidate's order.
    Halted(&'a Ledger),
    /// The results of the sites' hooks, as any member knows them.
    Results(&'a [Evidence<'a>]),
    /// The author looks at the sites.
    Tick(Tick<'a>),
    /// An operator accepts the failures and starts the next wave.
    Promote,
    /// An operator accepts the failures and admits all sites.
    PromoteFully,
    /// An operator accepts the failures that have halted the current wave.
    Resume,
    /// What is known about the failure of this order's release.
    Failed(OrderId, Option<&'a Failure>),
    /// This operator gives the candidate up, even after its cancellation. Its sites return to the stable release.
    Abort(&'a str),
    /// An operator stops the waves.
    HoldWaves,
    /// An operator lets them continue.
    UnholdWaves,
    /// An operator keeps sites on their present trees.
    Hold(&'a BTreeSet<String>),
    /// Those sites follow the releases again.
    Unhold(&'a BTreeSet<String>),
    /// An operator removes all releases and holds.
    Remove,
}

/// Why an operator's event does not apply. The record is then unchanged.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum Refusal {
    /// The event needs a candidate.
    #[error("there is no candidate")]
    NoCandidate,
    /// A promotion would replace the stable release with one that no site has.
    #[error("every site is admitted already, and none has switched yet")]
    NotArrived,
    /// Only an operator who ends a hold may let further sites switch.
    #[error("an operator holds the waves")]
    Held,
    /// The record cannot list the holds.
    #[error("at most {SITES_MAX} sites can be held; give the sites a label that the release does not select")]
    TooManyHolds,
}

impl Record {
    /// Applies an event at a time in milliseconds since the Unix epoch.
    ///
    /// # Errors
    /// The event does not apply to this state.
    pub fn apply(&mut self, event: Event<'_>, now_ms: u64) -> Result<(), Refusal> {
        match event {
            Event::Supersede => self.supersede(),
            Event::Restart => self.restart(),
            Event::Submitted(ledger) => self.submit(ledger),
            Event::Delivered(ledger) => self.note_tree(ledger),
            Event::Cancelled(id) => self.cancel(id),
            Event::Undone { id, by } => {
                for release in self.releases_mut().filter(|release| release.id == id) {
                    release.rolled_back_by.get_or_insert(by);
                }
            }
            Event::Moved(ledger) => self.candidate_mut()?.follow_terms(ledger),
            Event::Halted(ledger) => {
                let sites = ledger.failed_hooks().map(str::to_owned);
                self.candidate_mut()?.stop(HaltCause::HookFailed, sites, now_ms);
            }
            Event::Results(sites) => self.candidate_mut()?.add_results(sites, now_ms),
            Event::Tick(tick) => {
                let candidate = self.candidate_mut()?;
                candidate.remove_recovered(tick.sites, tick.confirmed);
                candidate.add_results(tick.sites, now_ms);
                candidate.add_silences(tick.sites, now_ms);
                candidate.advance(tick, now_ms);
            }
            Event::Promote => self.promote(1)?,
            Event::PromoteFully => self.promote(u8::MAX)?,
            Event::Resume => {
                let candidate = self.candidate_mut()?;
                if candidate.halt.is_some() {
                    candidate.accept_failures();
                    candidate.is_waived = true;
                }
            }
            Event::Failed(id, failure) => {
                for release in self.releases_mut().filter(|release| release.id == id) {
                    release.failure = failure.cloned();
                }
            }
            Event::Abort(operator) => self.abort(operator)?,
            Event::HoldWaves => {
                let candidate = self.candidate_mut()?;
                candidate.held_at_ms.get_or_insert(now_ms);
                candidate.pause = None;
            }
            Event::UnholdWaves if self.waves_held_at_ms.is_some() => self.waves_held_at_ms = None,
            Event::UnholdWaves => self.candidate_mut()?.held_at_ms = None,
            Event::Hold(sites) => self.hold(sites, now_ms)?,
            Event::Unhold(sites) => self.holds.retain(|site, _| !sites.contains(site)),
            // `last_order` stays, because readers would otherwise derive the releases from their orders again.
            Event::Remove => {
                *self = Self { last_order: self.last_order, ..Self::new(self.path.clone(), &self.selector) };
            }
        }
        if self.candidate.as_ref().is_some_and(Candidate::has_passed) {
            self.make_stable();
        }
        Ok(())
    }

    /// Applies an event that reports a fact, and so has no one to refuse.
    pub(super) fn note(&mut self, event: Event<'_>, now_ms: u64) {
        // A fact about a candidate may arrive after the candidate has become stable.
        let _outdated = self.apply(event, now_ms);
    }

    fn candidate_mut(&mut self) -> Result<&mut Candidate, Refusal> {
        self.candidate.as_mut().ok_or(Refusal::NoCandidate)
    }

    /// Removes the candidate, but keeps the hold of its waves for the next one.
    fn take_candidate(&mut self) -> Option<Candidate> {
        let candidate = self.candidate.take()?;
        self.waves_held_at_ms = candidate.held_at_ms;
        Some(candidate)
    }

    fn abort(&mut self, operator: &str) -> Result<(), Refusal> {
        let is_cancelled = self.latest().is_some_and(|latest| latest.fate == Some(Fate::Cancelled));
        let release = match self.take_candidate() {
            Some(candidate) => candidate.release,
            None if is_cancelled => self.history.remove(0),
            None => return Err(Refusal::NoCandidate),
        };
        let rolled_back_by = self.stable.as_ref().map(|stable| stable.id);
        self.retire(
            Release { rolled_back_by, ended_by: Some(operator.to_owned()), ..release },
            Fate::Aborted,
        );
        Ok(())
    }

    fn supersede(&mut self) {
        // Such a candidate only waits for its slowest sites, and the others must not go back.
        let has_won = |it: &Candidate| it.is_at_end() && it.has_succeeded && !it.is_stopped();
        if self.candidate.as_ref().is_some_and(has_won) {
            self.make_stable();
        } else if let Some(candidate) = self.take_candidate() {
            self.retire(candidate.release, Fate::Replaced);
        }
    }

    /// A rollback inherits the precedence of the stable release. Without one, it has its own, which is the highest.
    fn restart(&mut self) {
        self.supersede();
        if let Some(stable) = self.stable.take() {
            self.retire(stable, Fate::Superseded);
        }
    }

    fn submit(&mut self, ledger: &Ledger) {
        self.last_order = ledger.id;
        let operator = self.submitted_by.take();
        let stamp = self.submitted_stamp.take();
        let mut release = Release { created_by: operator.clone(), ..Release::of(ledger) };
        let is_once = ledger.order.selector().is_none();
        if release.order.restored().is_none() && !is_once {
            self.supersede();
            self.candidate = Some(Candidate {
                held_at_ms: self.waves_held_at_ms.take(),
                stamp,
                ..Candidate::new(release)
            });
            return;
        }
        let rolled_back_by = Some(ledger.id);
        if let Some(candidate) = self.take_candidate() {
            self.retire(
                Release { rolled_back_by, ended_by: operator.clone(), ..candidate.release },
                Fate::Aborted,
            );
        }
        if let Some(stable) = self.stable.take() {
            release.precedence = stable.precedence;
            // Delivering the stable tree again is no verdict against that tree.
            if stable.has_tree_of(&release) {
                self.retire(stable, Fate::Superseded);
            } else {
                self.retire(Release { rolled_back_by, ended_by: operator, ..stable }, Fate::RolledBack);
            }
        }
        self.stable = Some(release);
    }

    fn note_tree(&mut self, ledger: &Ledger) {
        for release in self.releases_mut().filter(|release| release.id == ledger.id) {
            release.has_arrived |= ledger.done_receivers().next().is_some();
            if ledger.delivered.is_some() {
                release.tree.clone_from(&ledger.delivered);
            }
        }
    }

    fn cancel(&mut self, id: OrderId) {
        if self.candidate_of(id).is_some()
            && let Some(candidate) = self.take_candidate()
        {
            self.retire(candidate.release, Fate::Cancelled);
        }
        // An abort needs the stable release even without its order, which version 0.4.0 cancels for each candidate.
        if self.candidate.is_none()
            && let Some(stable) = self.stable.take_if(|it| it.id == id)
        {
            self.retire(stable, Fate::Ended);
        }
    }

    /// Moves on by up to `waves` waves. Only a promotion in the last wave makes the candidate stable.
    fn promote(&mut self, waves: u8) -> Result<(), Refusal> {
        let candidate = self.candidate_mut()?;
        if candidate.held_at_ms.is_some() {
            return Err(Refusal::Held);
        }
        let last = candidate.release.order.waves().steps.len().saturating_sub(1) as u8;
        let is_last = candidate.wave >= last;
        if is_last && candidate.release.has_arrived {
            self.make_stable();
            return Ok(());
        }
        if is_last && !candidate.is_stopped() {
            return Err(Refusal::NotArrived);
        }
        candidate.accept_failures();
        candidate.start_wave(candidate.wave.saturating_add(waves).min(last));
        Ok(())
    }

    fn hold(&mut self, sites: &BTreeSet<String>, now_ms: u64) -> Result<(), Refusal> {
        let added: Vec<&String> = sites.iter().filter(|site| !self.holds.contains_key(*site)).collect();
        if self.holds.len() + added.len() > SITES_MAX {
            return Err(Refusal::TooManyHolds);
        }
        self.holds.extend(added.into_iter().map(|site| (site.clone(), now_ms)));
        Ok(())
    }

    fn make_stable(&mut self) {
        let Some(candidate) = self.take_candidate() else { return };
        if let Some(previous) = self.stable.replace(candidate.release) {
            self.retire(previous, Fate::Superseded);
        }
    }

    fn retire(&mut self, release: Release, fate: Fate) {
        self.history.push(Release { fate: Some(fate), ..release });
        self.history.sort_by_key(|release| Reverse(release.id));
        if self.history.len() <= HISTORY_MAX {
            return;
        }
        // A series of bad candidates and aborts must not push out the trees to which an operator may roll back.
        let is_dispensable = |index: &usize| {
            let release = &self.history[*index];
            let is_target = |it: &Release| it.fate == Some(Fate::Superseded);
            let mut newer = self.history[..*index].iter();
            !is_target(release) || newer.any(|it| is_target(it) && it.has_tree_of(release))
        };
        let dropped = (HISTORY_MAX / 2..=HISTORY_MAX).rfind(is_dispensable);
        self.history.remove(dropped.unwrap_or(HISTORY_MAX));
    }
}

/// Every member stores the record, and gets it again after each change.
const HISTORY_MAX: usize = 10;
