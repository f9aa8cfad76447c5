//! Which release a site should have, and what it does if its disk has something else.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ledger::{Ledger, Ledgers};
use super::record::{End, Intent, OrderId, Outcome, Role};
use super::report::{Difference, Report};

/// The tree that a release has delivered.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Delivered {
    /// The digest of its names and contents in hexadecimal.
    pub digest: String,
    /// The root of its manifest in hexadecimal. A revert has none.
    pub root: Option<String>,
}

/// What a site has found on its disk.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Found {
    /// The order's release.
    Intact,
    /// That release, with these local edits.
    Edited(String),
    /// That release, without the inventory that would show edits.
    Unlisted,
    /// The release of another order. The ID is 0 if it is not known.
    Other(OrderId),
    /// No release.
    Missing,
    /// The destination cannot be read, for this reason.
    Unreadable(String),
}

/// Why a site compares its disk with the desired release.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Trigger {
    /// It does so periodically.
    Check,
    /// The same, and its back-off allows another attempt after a failure or an edit.
    Retry,
    /// An operator has asked for a repair.
    Repair,
}

/// What a site does after such a comparison.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Remedy {
    /// It records this end, unless that is recorded already.
    Report(Box<End>),
    /// It deletes its end, and so runs its part again.
    Reopen,
}

impl Ledger {
    /// The path of the release at each receiver, if the order is one.
    pub fn release_path(&self) -> Option<String> {
        self.order.options.atomic.and_then(|_| self.order.arrival_path())
    }

    /// Derives the delivered tree from the ends, and from the tree that was `known` before.
    pub fn update_delivered(&mut self, known: Option<&Delivered>) {
        self.delivered = delivered(self, known);
    }

    /// The digest of the release, if it is known.
    pub fn digest(&self) -> Option<&str> {
        self.delivered.as_ref().map(|delivered| delivered.digest.as_str())
    }

    /// Whether a receiver has the whole tree, or has had it.
    pub fn has_arrived_at(&self, name: &str) -> bool {
        self.ends.get(name).is_some_and(End::has_arrived) && self.role(name) == Some(Role::Receiver)
    }

    /// Whether a receiver has switched to another tree than most. That happens if the source has lost its manifest, and
    /// has hashed changed files.
    pub fn has_other_content(&self, end: &End) -> bool {
        end.report.digest.as_deref().zip(self.digest()).is_some_and(|(own, most)| own != most)
    }
}

/// The releases that were not cancelled or replaced, by their paths. The newest is first.
pub fn releases_by_path(ledgers: &Ledgers) -> BTreeMap<String, Vec<&Ledger>> {
    let mut releases = BTreeMap::<_, Vec<_>>::new();
    for ledger in ledgers.values().rev().filter(|ledger| ledger.terms.intent != Intent::Cancel) {
        if let Some(path) = ledger.release_path() {
            releases.entry(path).or_default().push(&**ledger);
        }
    }
    releases
}

/// The release that a site should have, given those of one path: the newest that selects the site.
pub fn desired<'a>(releases: &[&'a Ledger], site: &str) -> Option<&'a Ledger> {
    let mut own = releases.iter().copied().filter(|ledger| ledger.role(site) == Some(Role::Receiver));
    // A failed release is still what the operator wants, but a revert fails if the operator was mistaken.
    let counts = |ledger: &&Ledger| {
        ledger.order.options.reverted().is_none() || ledger.ends.get(site).is_none_or(End::has_arrived)
    };
    own.clone().find(counts).or_else(|| own.next())
}

/// Decides what a site does about a desired release in which its part has ended.
pub fn remedy(ledger: &Ledger, end: &End, found: &Found, trigger: Trigger) -> Remedy {
    if ledger.keeps_parts() && should_reopen(ledger, end, found, trigger) {
        return Remedy::Reopen;
    }
    let differs = |text: &str, order| Some(Difference { text: text.to_owned(), order });
    let difference = match found {
        Found::Other(id) if *id > ledger.id => differs("it has the release of a later order", Some(*id)),
        _ if !end.has_arrived() => None,
        Found::Intact | Found::Unlisted => None,
        Found::Edited(edits) => differs(&format!("local edits: {edits}"), Some(ledger.id)),
        Found::Other(id) => {
            differs("it has another release, perhaps from a backup", Some(*id).filter(|id| *id > 0))
        }
        Found::Missing => differs("the release or its marker was removed", None),
        Found::Unreadable(error) => differs(&format!("the release cannot be checked: {error}"), None),
    };
    Remedy::Report(Box::new(
        End { report: Report { difference, ..end.report.clone() }, ..end.clone() }.sanitized(),
    ))
}

fn should_reopen(ledger: &Ledger, end: &End, found: &Found, trigger: Trigger) -> bool {
    let was_skipped = end.report.replaced_by.is_some();
    if end.outcome == Outcome::Withdrawn && !was_skipped {
        return false;
    }
    if trigger == Trigger::Repair {
        return !end.has_arrived() || *found != Found::Intact;
    }
    let may_retry = trigger == Trigger::Retry;
    // Version 0.3.0 has left neither an inventory nor the IDs of its orders.
    let has_inventory = end.report.digest.is_some();
    match found {
        // Only a command takes a site back from a release that an operator has sent later.
        Found::Other(id) if *id > ledger.id => false,
        Found::Unreadable(_) => false,
        _ if was_skipped => true,
        // If too few sites were ready, each retry on its own would fail again.
        _ if !end.has_arrived() => {
            may_retry && (ledger.order.options.ready_percent() == 0 || ledger.delivered.is_some())
        }
        Found::Intact => false,
        Found::Edited(_) => may_retry && ledger.order.options.release.auto_repair,
        Found::Unlisted | Found::Other(_) => has_inventory,
        Found::Missing => true,
    }
}

/// The tree that most receivers report. The `known` one counts as a report and wins a tie, so it outlasts their repairs.
fn delivered(ledger: &Ledger, known: Option<&Delivered>) -> Option<Delivered> {
    if let Some(target) = &ledger.order.options.release.restores {
        return Some(Delivered { digest: target.digest.clone(), root: Some(target.root.clone()) });
    }
    let reported = ledger
        .ends
        .values()
        .filter_map(|end| Some(Delivered { digest: end.report.digest.clone()?, root: end.manifest.clone() }));
    let mut votes = BTreeMap::<Delivered, usize>::new();
    for tree in reported.chain(known.cloned()) {
        *votes.entry(tree).or_default() += 1;
    }
    votes.into_iter().max_by_key(|(tree, count)| (*count, Some(tree) == known)).map(|(tree, _)| tree)
}
