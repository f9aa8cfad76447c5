//! A rollback is a standing order that delivers an earlier release again, with that release's manifest.
use std::collections::BTreeSet;

use super::ledger::{Ledger, Ledgers};
use super::options::{Atomic, Options};
use super::record::{Order, OrderId, Role, Terms};
use super::release_plan::{ReleasePlan, Restored};
use super::standing::Keep;

impl Options {
    /// The order that this one rolls back or reverts.
    pub fn undone(&self) -> Option<OrderId> {
        self.release
            .restores
            .as_ref()
            .map(|target| target.replaces)
            .or(self.reverted().map(|reverted| reverted.id))
    }
}

/// The releases to which the sites of `current` can be rolled back, the newest first.
pub fn history<'a>(current: &Ledger, known: &'a Ledgers) -> impl Iterator<Item = &'a Ledger> {
    path_history(current, known).filter(|other| covers(other, current))
}

/// The other releases at the path of `current` that have reached a site of any group, the newest first.
pub fn path_history<'a>(current: &Ledger, known: &'a Ledgers) -> impl Iterator<Item = &'a Ledger> + use<'a> {
    let path = current.release_path();
    let id = current.id;
    known.values().rev().map(AsRef::as_ref).filter(move |other| {
        other.id != id
            && other.release_path() == path
            && (other.delivered.is_some() || other.done_receivers().next().is_some())
    })
}

/// The releases that a name, an order's ID or the start of a digest can mean for the sites of `current`. It returns the
/// newest order of each tree, so more than one result is an ambiguity.
pub fn find_releases<'a>(current: &'a Ledger, known: &'a Ledgers, wanted: &str) -> Vec<&'a Ledger> {
    let has_name = |it: &Ledger| it.order.options.release.name.as_deref() == Some(wanted);
    // A wider group may use the same names for its own builds.
    let has_own_name = |it: &Ledger| has_name(it) && has_same_selector(it, current);
    let has_id = |it: &Ledger| wanted.parse() == Ok(it.id);
    let has_digest = |it: &Ledger| {
        wanted.len() >= DIGEST_DIGITS_MIN
            && it.digest().is_some_and(|digest| digest.starts_with(&wanted.to_lowercase()))
    };
    // A name takes precedence, because it may consist of digits.
    let criteria: [&dyn Fn(&Ledger) -> bool; 4] = [&has_own_name, &has_name, &has_id, &has_digest];
    let mut results = criteria.into_iter().map(|matches| {
        let mut digests = BTreeSet::new();
        let releases = [current].into_iter().chain(history(current, known));
        releases.filter(|it| matches(it) && digests.insert(it.digest())).collect::<Vec<_>>()
    });
    results.find(|found| !found.is_empty()).unwrap_or_default()
}

/// Narrows a release to the sites for which no later one is in force. A rollback is the newest order at its
/// path, so it would otherwise take the other sites from their own group.
pub fn without_departed_sites(mut current: Ledger, ledgers: &Ledgers) -> Ledger {
    let path = current.release_path();
    let is_later = |it: &&Ledger| it.id > current.id && it.is_in_force() && it.release_path() == path;
    let later: Vec<&Ledger> = ledgers.values().map(AsRef::as_ref).filter(is_later).collect();
    // Any member can record an order, so that of another author counts only if the site has accepted it.
    let takes = |it: &Ledger, name: &str| {
        it.has_arrived_at(name) || it.author == current.author && it.role(name) == Some(Role::Receiver)
    };
    let mut remaining = current.order.receivers.clone();
    remaining.retain(|name| !later.iter().any(|it| takes(it, name)));
    if remaining.len() < current.order.receivers.len() {
        if let Some(keep) = &mut current.order.options.keep {
            keep.to = remaining.join(",");
        }
        current.order.receivers = remaining;
    }
    current
}

/// The release to which `current` is rolled back by default: the latest other one that all of its sites were meant to have.
pub fn previous_release<'a>(current: &Ledger, known: &'a Ledgers) -> Option<&'a Ledger> {
    // Reverting a rollback returns to what it has replaced.
    if let Some(undone) = current.order.options.undone() {
        return history(current, known).find(|earlier| earlier.id == undone);
    }
    let mut rejected: Vec<&str> = current.digest().into_iter().collect();
    for earlier in path_history(current, known).filter(|earlier| earlier.id < current.id) {
        let has_passed =
            !earlier.is_halted() && earlier.current_step().is_none_or(|step| step.percent == 100);
        if has_passed
            && covers(earlier, current)
            && earlier.digest().is_none_or(|digest| !rejected.contains(&digest))
        {
            return Some(earlier);
        }
        // A release of this group stays rejected even if its rollback has left out some sites.
        let undone = earlier.order.options.undone().and_then(|undone| known.get(&undone));
        rejected.extend(undone.filter(|undone| covers(undone, current)).and_then(|undone| undone.digest()));
    }
    None
}

/// The order that takes the sites of `current` to the release of `target`. There is none if only sites of version 0.3.0
/// have received that release, because they keep no manifests.
pub fn rollback_order(current: &Ledger, target: &Ledger, known: &Ledgers) -> Option<Order> {
    let digest = target.digest()?;
    // A site keeps the manifest of the last order that has delivered the tree.
    let repeats = history(current, known).filter(|other| other.digest() == Some(digest));
    let (sent, root) =
        repeats.chain([target]).find_map(|sent| Some((sent, sent.delivered.as_ref()?.root.clone()?)))?;
    let order = sent.order.options.release.restores.as_ref().map_or(sent.id, |restored| restored.order);
    let release = ReleasePlan {
        name: target.order.options.release.name.clone(),
        auto_repair: current.order.options.release.auto_repair,
        restores: Some(Restored { order, root, digest: digest.to_owned(), replaces: current.id }),
        ..ReleasePlan::default()
    };
    let receivers = current.order.receivers.clone();
    let to = current.order.selector().map_or_else(|| receivers.join(","), str::to_owned);
    // A source is never a receiver, so the earlier source cannot serve if it must be rolled back itself.
    let is_receiver = sent.order.sources.iter().any(|source| receivers.contains(source));
    Some(Order {
        sources: if is_receiver { current } else { sent }.order.sources.clone(),
        receivers,
        options: Options {
            atomic: Some(Atomic::default()),
            keep: Some(Keep { to, watched: None }),
            release,
            ..sent.order.options.clone()
        },
        terms: Terms { priority: current.terms.priority, ..Terms::default() },
        ..sent.order.clone()
    })
}

/// Whether `other` was released to every site of `current`.
fn covers(other: &Ledger, current: &Ledger) -> bool {
    if let (Some(theirs), Some(ours)) = (selector_items(other), selector_items(current)) {
        // A standing release is also meant for the sites that its selector has matched only later.
        let has_terms = theirs.iter().all(|item| item.contains('='));
        if theirs == ours || theirs.contains("all") || has_terms && theirs.is_subset(&ours) {
            return true;
        }
        // Two values of one label are two groups, even if the sites have moved from one to the other.
        let mut keys = BTreeSet::new();
        if theirs.union(&ours).filter_map(|item| item.split_once('=')).any(|(key, _)| !keys.insert(key)) {
            return false;
        }
    }
    let receivers = &current.order.receivers;
    !receivers.is_empty() && receivers.iter().all(|name| other.role(name) == Some(Role::Receiver))
}

fn has_same_selector(one: &Ledger, other: &Ledger) -> bool {
    one.order.selector().is_some() && selector_items(one) == selector_items(other)
}

/// The names or terms of a standing order's selector, whose sequence has no meaning.
fn selector_items(ledger: &Ledger) -> Option<BTreeSet<&str>> {
    Some(ledger.order.selector()?.split(',').collect())
}

/// The shortest start of a digest that identifies a release.
pub const DIGEST_DIGITS_MIN: usize = 8;
