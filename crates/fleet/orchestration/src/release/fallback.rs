//! Chooses the tree to which a site returns from a release. Only the site's own results count, because a tree that works
//! at other sites may have failed at this one.
use super::catalog::Catalog;
use super::record::{Fate, Record, Release};
use super::trees::{Fallback, Tree, Trees};
use crate::order::{Ledger, OrderId};

impl Catalog {
    /// The value of [`Trees::proven`] after a site has switched to the release of `ledger`.
    pub fn proven_tree(&self, trees: &Trees, ledger: &Ledger) -> Option<Tree> {
        match &trees.worked {
            // No release has worked, so only the tree from before the first one can have.
            None => Some(Tree::default()),
            Some(worked) if worked.is(ledger.id, ledger.digest()) => trees.proven.clone(),
            Some(worked) if self.is_only_candidate(&trees.path, worked) => trees.proven.clone(),
            Some(worked) => Some(worked.clone()),
        }
    }

    /// Where a site goes if it switches to the release of `ledger`, and the hook fails.
    pub fn fallback(&self, trees: &Trees, ledger: &Ledger) -> Option<Fallback> {
        // A site that only repairs the release that has worked last stays on it.
        if trees.worked.as_ref().is_some_and(|worked| worked.order == ledger.id) {
            return None;
        }
        self.proven_tree(trees, ledger).or_else(|| trees.worked.clone()).map(Fallback::from)
    }

    /// Whether an exchange that undoes the order `reverted` returns to the previous tree, and not to a proven one.
    pub fn returns_to_previous(&self, trees: &Trees, reverted: OrderId) -> bool {
        // Undoing an exchange asks for the very tree that it has replaced.
        let is_exchange = self.order(reverted).is_some_and(|it| it.order.reverted().is_some());
        // The site has switched under version 0.6.0, so it knows only which trees have failed.
        let may_work = || !trees.kept.first().is_some_and(|digest| self.has_failed_with(trees, digest));
        is_exchange || (trees.proven.is_none() && may_work())
    }

    /// Whether the order of `ledger` aborts a candidate by delivering a tree again that has failed at a site. An operator can
    /// still ask for that tree, by repairing the site once the order has ended there.
    pub fn returns_to_failure(&self, trees: &Trees, ledger: &Ledger) -> bool {
        let Some(restored) = ledger.order.restored() else { return false };
        let has_ended = |fate| {
            let Some((group, _)) = self.release(ledger.id) else { return false };
            group
                .record
                .history
                .iter()
                .any(|it| it.rolled_back_by == Some(ledger.id) && it.fate == Some(fate))
        };
        // A rollback that also undoes the stable release has the target that its operator has chosen.
        let is_abort = has_ended(Fate::Aborted) && !has_ended(Fate::RolledBack);
        let is_running = trees.runs.as_ref().is_some_and(|tree| tree.is(ledger.id, Some(&restored.digest)));
        is_abort
            && !is_running
            && !trees.rejected.contains(&ledger.id)
            && self.has_failed_with(trees, &restored.digest)
    }

    fn has_failed_with(&self, trees: &Trees, digest: &str) -> bool {
        let has_digest = |id: &&OrderId| {
            let recorded = || self.release(**id)?.1.digest();
            self.order(**id).and_then(Ledger::digest).or_else(recorded) == Some(digest)
        };
        trees.rejected.iter().find(has_digest).is_some_and(|id| !trees.has_worked(*id, Some(digest)))
    }

    /// Whether a tree is or was a candidate, and has never been stable.
    fn is_only_candidate(&self, path: &str, tree: &Tree) -> bool {
        let was_stable = |record: &Record, release: &Release| match release.fate {
            Some(Fate::Superseded | Fate::RolledBack | Fate::Ended) => true,
            Some(Fate::Replaced | Fate::Aborted | Fate::Cancelled) => false,
            None => record.candidate_of(release.id).is_none(),
        };
        let mut is_candidate = false;
        for record in self.groups().iter().map(|group| &group.record).filter(|record| record.path == path) {
            for release in record.releases().filter(|release| tree.is(release.id, release.digest())) {
                if was_stable(record, release) {
                    return false;
                }
                is_candidate = true;
            }
        }
        is_candidate
    }
}

impl Trees {
    /// The trees to which the site may return from its current one, the best first. It may not have all of them.
    pub fn return_targets(&self) -> Vec<Tree> {
        let current = self.runs.as_ref().and_then(|tree| tree.digest.as_ref());
        let is_other = |tree: &&Tree| tree.digest.is_none() || tree.digest.as_ref() != current;
        let original = Tree::default();
        let mut targets: Vec<Tree> = Vec::new();
        // A candidate that has worked is the last resort of a site that had no tree before it.
        for tree in self.proven.iter().chain([&original]).chain(&self.worked).filter(is_other) {
            if targets.iter().all(|target| target.digest != tree.digest) {
                targets.push(tree.clone());
            }
        }
        targets
    }

    /// Whether the site knows that a tree has worked here, even if its hook has failed at another time.
    pub(super) fn has_worked(&self, order: OrderId, digest: Option<&str>) -> bool {
        self.worked.iter().chain(&self.proven).any(|tree| tree.is(order, digest))
    }
}
