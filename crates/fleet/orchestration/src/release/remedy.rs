//! What a site does if its disk differs from a release in which its part has ended.
use super::catalog::Catalog;
use super::trees::Trees;
use crate::order::{Difference, End, Ledger, OrderId, Outcome, Report};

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
    /// It deletes its end, and so runs its part again. Any local data stays on its disk.
    Reopen,
    /// The same, but the part restores the current tree, and saves the edited and added entries beside it.
    Repair,
    /// It runs the candidate of this order, which was given up. The release has failed here, so it returns to an earlier tree.
    Return(OrderId),
}

/// One comparison of a site's disk with a release.
#[derive(Debug, Clone, Copy)]
pub struct Check<'a> {
    /// The release's order.
    pub ledger: &'a Ledger,
    /// The end of the site's part.
    pub end: &'a End,
    /// What the disk has.
    pub found: &'a Found,
    /// Why the site has looked.
    pub trigger: Trigger,
    /// Whether an operator holds the site.
    pub is_held: bool,
    /// What the site runs, and which trees have worked or failed there.
    pub trees: &'a Trees,
}

impl Check<'_> {
    /// Decides what the site does.
    pub fn remedy(&self, catalog: &Catalog) -> Remedy {
        let Self { ledger, end, found, .. } = *self;
        let mut has_returned = end.report.has_returned;
        if let Found::Other(id) = *found
            && self.avoids_release()
        {
            let is_given_up = catalog.is_given_up(id) && catalog.yields(id, ledger.id);
            // A site without an earlier tree tries only once.
            if is_given_up && !self.is_held && self.trees.abandoned != Some(id) {
                return Remedy::Return(id);
            }
            has_returned |= end.report.has_hook_failed && id < ledger.id && !is_given_up;
        } else if ledger.keeps_parts() && self.should_reopen(catalog) {
            let is_asked = self.trigger == Trigger::Repair || ledger.order.auto_repair();
            return if is_asked && matches!(found, Found::Edited(_)) {
                Remedy::Repair
            } else {
                Remedy::Reopen
            };
        }
        let differs = |text: &str, order| Some(Difference { text: text.to_owned(), order });
        let difference = match found {
            Found::Other(id) if *id > ledger.id => differs("it has the release of a later order", Some(*id)),
            _ if !end.has_arrived() || has_returned => None,
            Found::Intact | Found::Unlisted => None,
            Found::Edited(edits) => differs(&format!("local edits: {edits}"), Some(ledger.id)),
            Found::Other(id) => {
                differs("it has another release, perhaps from a backup", Some(*id).filter(|id| *id > 0))
            }
            Found::Missing => differs("the release or its marker was removed", None),
            Found::Unreadable(error) => differs(&format!("the release cannot be checked: {error}"), None),
        };
        Remedy::Report(Box::new(
            End { report: Report { difference, has_returned, ..end.report.clone() }, ..end.clone() }
                .sanitized(),
        ))
    }

    /// Whether the release has failed here and is not known to have worked. Only a repair then switches to it again.
    fn avoids_release(&self) -> bool {
        let Self { ledger, end, trees, .. } = *self;
        let was_skipped = end.report.replaced_by.is_some();
        let has_failed = end.report.has_hook_failed || (was_skipped && trees.rejected.contains(&ledger.id));
        has_failed
            && !trees.has_worked(ledger.id, ledger.digest())
            && ledger.keeps_parts()
            && self.trigger != Trigger::Repair
    }

    fn should_reopen(&self, catalog: &Catalog) -> bool {
        let Self { ledger, end, found, trigger, is_held, .. } = *self;
        let was_skipped = end.report.replaced_by.is_some();
        if end.outcome == Outcome::Withdrawn && !was_skipped {
            return false;
        }
        if trigger == Trigger::Repair {
            return !end.has_arrived() || *found != Found::Intact;
        }
        if is_held {
            return false;
        }
        let may_retry = trigger == Trigger::Retry;
        // Version 0.3.0 has left neither an inventory nor the IDs of its orders.
        let has_inventory = end.report.digest.is_some();
        let has_just_failed = self.trees.failed == Some(ledger.id) || !end.has_arrived();
        match found {
            // The site runs a release that was given up, and this one has worked here, or was never tried.
            Found::Other(id)
                if *id > ledger.id
                    && catalog.is_given_up(*id)
                    && catalog.yields(*id, ledger.id)
                    && !has_just_failed =>
            {
                true
            }
            // Each attempt would interrupt the application again.
            Found::Other(_) if end.report.has_returned => false,
            // Only a command takes a site back from a release that an operator has sent later, and has not given up.
            Found::Other(id) if *id > ledger.id && !catalog.yields(*id, ledger.id) => false,
            Found::Unreadable(_) => false,
            _ if was_skipped => true,
            // If too few sites were ready, each retry on its own would fail again.
            _ if !end.has_arrived() => {
                may_retry && (ledger.order.ready_percent() == 0 || ledger.delivered.is_some())
            }
            Found::Intact => false,
            Found::Edited(_) => may_retry && ledger.order.auto_repair(),
            Found::Unlisted | Found::Other(_) => has_inventory,
            Found::Missing => true,
        }
    }
}
