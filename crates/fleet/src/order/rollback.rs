//! A rollback is a standing order that delivers an earlier release again, with that release's manifest.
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

/// The other releases at the path of `current` that have reached a site, the newest first.
pub fn history<'a>(current: &Ledger, known: &'a Ledgers) -> impl Iterator<Item = &'a Ledger> + use<'a> {
    let path = current.release_path();
    let id = current.id;
    known.values().rev().map(AsRef::as_ref).filter(move |other| {
        other.id != id
            && other.release_path() == path
            && (other.delivered.is_some() || other.done_receivers().next().is_some())
    })
}

/// The release to which `current` is rolled back by default: the latest other one that most of its sites were meant to have.
pub fn previous_release<'a>(current: &Ledger, known: &'a Ledgers) -> Option<&'a Ledger> {
    // Reverting a rollback returns to what it has replaced.
    if let Some(undone) = current.order.options.undone() {
        return history(current, known).find(|earlier| earlier.id == undone);
    }
    let mut rejected: Vec<&str> = current.digest().into_iter().collect();
    for earlier in
        history(current, known).filter(|earlier| earlier.id < current.id && has_same_sites(current, earlier))
    {
        let has_passed =
            !earlier.is_halted() && earlier.current_step().is_none_or(|step| step.percent == 100);
        if has_passed && earlier.digest().is_none_or(|digest| !rejected.contains(&digest)) {
            return Some(earlier);
        }
        rejected.extend(earlier.order.options.undone().and_then(|undone| known.get(&undone)?.digest()));
    }
    None
}

/// The order that takes the sites of `current` to the release of `target`. There is none if only sites of version 0.3.0
/// have received that release, because they keep no manifests.
pub fn rollback_order(current: &Ledger, target: &Ledger, known: &Ledgers) -> Option<Order> {
    let digest = target.digest()?;
    // A site keeps the manifest of the last order that has delivered the tree.
    let repeats = history(current, known)
        .filter(|other| other.digest() == Some(digest) && has_same_sites(current, other));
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

/// A release to a few canaries is not the previous release of all the others.
fn has_same_sites(current: &Ledger, other: &Ledger) -> bool {
    if current.order.selector().is_some() && current.order.selector() == other.order.selector() {
        return true;
    }
    let receivers = &current.order.receivers;
    2 * receivers.iter().filter(|name| other.role(name) == Some(Role::Receiver)).count() > receivers.len()
}
