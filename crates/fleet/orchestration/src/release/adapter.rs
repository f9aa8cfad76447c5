//! Translates between orders and records. Versions 0.3.0 and 0.4.0 have stored only orders, with the waves in their terms.
//!
//! Every reader replays the orders that a record does not include yet. That adds a new release, whose ID is not known until
//! its order is recorded. Starting from an empty record, it also migrates the releases of an older author.
use std::collections::BTreeMap;

use super::candidate::Candidate;
use super::catalog::{Catalog, Group, Origin, Stored};
use super::evidence::Evidence;
use super::machine::Event;
use super::record::{Record, Release};
use super::selector::canonical;
use crate::order::{Intent, Ledger, Ledgers, Membership, OrderId, Wave};

/// Applies all known orders to the groups, and adds the groups that have no stored record.
pub(super) fn replay(groups: &mut Vec<Group>, known: &Ledgers, recorded: &Ledgers) {
    let identity = |it: &Group| [&it.author, &it.record.path, &it.record.selector].map(String::clone);
    let mut indexes: BTreeMap<_, _> = groups.iter().map(identity).zip(0..).collect();
    for ledger in known.values() {
        let Some(path) = ledger.release_path() else { continue };
        let Some(selector) = ledger.order.selector() else {
            groups.push(single(ledger, path));
            continue;
        };
        let index =
            *indexes.entry([ledger.author.clone(), path.clone(), canonical(selector)]).or_insert_with(|| {
                groups.push(Group::new(ledger.author.clone(), Origin::Derived, Record::new(path, selector)));
                groups.len() - 1
            });
        add_order(&mut groups[index], ledger);
    }
    // A rollback cancels the orders that it replaces, so the cancellations count only now.
    for group in groups.iter_mut() {
        note_cancellations(group, recorded);
    }
    for ledger in known.values() {
        note_undoing(groups, ledger, recorded);
    }
}

/// The group of an order with `--atomic` alone.
fn single(ledger: &Ledger, path: String) -> Group {
    let mut group = Group::new(ledger.author.clone(), Origin::Once, Record::new(path, ""));
    group.record.note(Event::Submitted(ledger), ledger.order.created_ms);
    group
}

fn add_order(group: &mut Group, ledger: &Ledger) {
    let record = &mut group.record;
    let at_ms = ledger.last_end_ms().unwrap_or(ledger.order.created_ms);
    let is_new = ledger.id > record.last_order;
    if is_new {
        record.note(Event::Submitted(ledger), at_ms);
    }
    record.note(Event::Delivered(ledger), at_ms);
    if record.candidate_of(ledger.id).is_some() {
        record.note(Event::Moved(ledger), at_ms);
    }
    if is_new {
        // Whether the next order finds this release stable depends on its successes.
        record.note(Event::Results(&Evidence::successes(ledger)), at_ms);
    }
    if group.origin != Origin::Derived {
        return;
    }
    // An upgrade must change no tree, so two rules of 0.4.0 apply: old failures halt too, and the newest order wins.
    if is_halted_by_terms(ledger) {
        record.note(Event::Halted(ledger), at_ms);
    }
    if let Some(stable) = &mut record.stable {
        stable.precedence = stable.id;
    }
}

fn note_cancellations(group: &mut Group, recorded: &Ledgers) {
    let active: Vec<OrderId> = group.record.active().map(|release| release.id).collect();
    for id in active {
        let ledger = recorded.get(&id);
        let is_cancelled = match ledger {
            _ if group.record.candidate_of(id).is_some() => ledger.is_none_or(|it| !it.is_in_force()),
            Some(ledger) => ledger.terms.intent == Intent::Cancel,
            // A stable release outlives its source and its author, so that the sites can deliver it again.
            None => group.origin != Origin::Stored,
        };
        if group.record.candidate_of(id).is_some()
            && is_cancelled
            && ledger.is_some_and(|it| it.terms.is_aborted)
        {
            group.record.note(Event::Abort("the owner key"), 0);
        } else if is_cancelled {
            group.record.note(Event::Cancelled(id), 0);
        }
    }
}

/// Marks a release that an exchange, or the rollback of another record, has undone.
fn note_undoing(groups: &mut [Group], ledger: &Ledger, recorded: &Ledgers) {
    let Some(id) = ledger.order.undone() else { return };
    // Any member could name an order as undone, so that counts only once the order has ended.
    let is_open = recorded.get(&id).is_some_and(|undone| undone.is_open());
    let has_failed = ledger.state().is_final() && ledger.done_receivers().next().is_none();
    if is_open || has_failed {
        return;
    }
    let selector = ledger.order.selector().map(canonical);
    for group in groups {
        let Some(undone) = group.record.releases().find(|release| release.id == id) else { continue };
        // Neither a rollback of some sites nor another delivery of the same tree rejects a release.
        let is_whole =
            group.origin == Origin::Once || selector.as_ref().is_none_or(|it| *it == group.record.selector);
        if is_whole && (ledger.digest().is_none() || ledger.digest() != undone.digest()) {
            group.record.note(Event::Undone { id, by: ledger.id }, 0);
        }
    }
}

/// The rule by which version 0.4.0 halts.
fn is_halted_by_terms(ledger: &Ledger) -> bool {
    ledger.current_step().is_some()
        && ledger.failed_hooks().count() > ledger.terms.wave.accepted_failures.into()
}

impl Catalog {
    /// The releases as far as orders alone tell them. A member lists these until it has read the records.
    pub fn from_orders(ledgers: &Ledgers, archive: &Ledgers) -> Self {
        Self::default().read(Stored::default(), ledgers.clone(), archive, &Receivers(ledgers), 0)
    }

    /// Whether a site has recorded the ends of its parts without a report of its trees, as versions up to 0.4.0 have.
    pub fn is_older(&self, path: &str, site: &str) -> bool {
        self.report(path, site).is_none()
            && self.orders_at(path, 0).any(|ledger| ledger.ends.contains_key(site))
    }

    /// The group whose latest release `orders revert` means by an order: that order, or a repeat of it for the same sites.
    /// There is none if other releases have replaced it, because a rollback would replace them too.
    pub fn reverted_group(&self, ledger: &Ledger) -> Option<&Group> {
        let path = ledger.release_path()?;
        let release = Release::of(ledger);
        let is_meant = |group: &&Group| {
            if group.record.path != path {
                return false;
            }
            let Some(latest) = group.record.latest() else { return false };
            let Some(order) = self.order(latest.id).filter(|order| order.author == group.author) else {
                return false;
            };
            let is_repeat = latest.id > ledger.id
                && latest.has_tree_of(&release)
                && order.order.undone().is_none()
                && order.order.receivers == ledger.order.receivers;
            let is_in_force = self.carrier(group, latest).is_some_and(Ledger::is_in_force);
            let is_replaced =
                || group.sites.iter().any(|site| self.trees(&path, site).last_order > latest.id);
            (latest.id == ledger.id || is_repeat) && (is_in_force || !is_replaced())
        };
        self.groups().iter().filter(is_meant).max_by_key(|group| group.record.last_order)
    }
}

/// Resolves each selector to the receivers that its latest order has.
struct Receivers<'a>(&'a Ledgers);

impl Membership for Receivers<'_> {
    fn is_member(&self, _: &str) -> bool {
        true
    }

    fn selected(&self, selector: &str) -> Vec<String> {
        let latest =
            self.0.values().rfind(|it| it.order.selector().map(canonical).as_deref() == Some(selector));
        latest.map(|ledger| ledger.order.receivers.clone()).unwrap_or_default()
    }

    fn is_signed_by_owner(&self, _: &[u8], _: &[u8; 64]) -> bool {
        false
    }
}

impl Candidate {
    /// Takes over what another member has changed in the order's terms. Terms never move a wave back.
    pub(super) fn follow_terms(&mut self, ledger: &Ledger) {
        let terms = ledger.terms.wave;
        let has_accepted = terms.accepted_failures > self.published.accepted_failures
            || terms.accepted_losses > self.published.accepted_losses;
        let has_advanced = terms.step > self.wave;
        if has_advanced {
            self.start_wave(terms.step);
        }
        if (has_accepted || has_advanced) && !is_halted_by_terms(ledger) {
            self.failed.extend(ledger.failed_hooks().map(str::to_owned));
            self.accept_failures();
            self.is_waived = !has_advanced;
        }
        self.rank_max = self.rank_max.max(terms.rank_max);
        self.published = terms;
    }

    /// This state in the order's terms. Another member resumes a halted release by raising the accepted failures there.
    pub(super) fn as_terms(&self, ledger: &Ledger) -> Wave {
        let is_tolerant = self.step().is_some() && self.halt.is_none();
        let accepted_failures = if is_tolerant { ledger.failed_hooks().count() as u16 } else { 0 };
        Wave { step: self.wave, rank_max: 0, accepted_failures, accepted_losses: 0 }
    }
}
