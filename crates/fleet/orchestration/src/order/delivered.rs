//! Which tree an atomic order has delivered, and to which receivers.
use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::ledger::Ledger;
use super::record::{End, Role};

/// The tree that a release has delivered.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Delivered {
    /// The digest of its names and contents in hexadecimal.
    pub digest: String,
    /// The root of its manifest in hexadecimal. A revert has none.
    pub root: Option<String>,
}

impl Ledger {
    /// The path of the release at each receiver, if the order is one.
    pub fn release_path(&self) -> Option<String> {
        if self.order.is_atomic() { self.order.arrival_path() } else { None }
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

    /// The receivers whose hooks have failed.
    pub fn failed_hooks(&self) -> impl Iterator<Item = &str> {
        self.ends.iter().filter(|(_, end)| end.report.has_hook_failed).map(|(name, _)| name.as_str())
    }

    /// Whether a receiver has switched to another tree than most. That happens if the source has lost its manifest, and
    /// has hashed changed files.
    pub fn has_other_content(&self, end: &End) -> bool {
        // In a revert, each site returns to its own previous tree.
        self.order.reverted().is_none()
            && end.report.digest.as_deref().zip(self.digest()).is_some_and(|(own, most)| own != most)
    }
}

/// The tree that most receivers report. The `known` one counts as a report and wins a tie, so it outlasts their repairs.
fn delivered(ledger: &Ledger, known: Option<&Delivered>) -> Option<Delivered> {
    if let Some(target) = ledger.order.restored() {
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
