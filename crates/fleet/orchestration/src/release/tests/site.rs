//! A site's disk and hook, and the steps that control takes on the rules' decisions.
use std::collections::BTreeSet;

use super::world::PATH;
use crate::order::{End, Ledger, OrderId, Outcome, Report, Role};
use crate::release::{Catalog, Check, Fallback, Found, Remedy, Tree, Trees, Trigger};

#[derive(Debug, Clone, Default)]
pub(super) struct Site {
    pub(super) name: String,
    /// Its only label, as a term of a selector.
    pub(super) label: &'static str,
    pub(super) is_member: bool,
    pub(super) is_up: bool,
    /// Whether gossip shows it as reachable, which lags.
    pub(super) looks_up: bool,
    /// Its hook fails with every tree.
    pub(super) is_broken: bool,
    /// Its hook fails with these trees.
    pub(super) rejects: BTreeSet<u64>,
    pub(super) disk: Disk,
    /// Whether its last hook has succeeded.
    pub(super) is_serving: bool,
    /// All of its switches, except for its own returns.
    pub(super) switches: Vec<Switch>,
    pub(super) trees: Trees,
    /// The order whose part may run in place.
    repairs: Option<OrderId>,
}

#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Disk {
    /// 0 stands for no tree.
    pub(super) tree: u64,
    pub(super) order: OrderId,
    /// The marker is that of the site's own return, and not that of the order.
    has_returned: bool,
    pub(super) is_edited: bool,
    pub(super) kept: Vec<u64>,
}

#[derive(Debug, Clone, Copy)]
pub(super) struct Switch {
    pub(super) order: OrderId,
    pub(super) tree: u64,
    pub(super) at_ms: u64,
    pub(super) has_failed: bool,
    /// The part has run in place, and has deleted local data.
    pub(super) has_deleted: bool,
}

impl Site {
    pub(super) fn new(index: usize) -> Self {
        Self {
            name: format!("{index:04}"),
            label: "land=fr",
            is_member: true,
            is_up: true,
            looks_up: true,
            trees: Trees { path: PATH.into(), ..Trees::default() },
            ..Self::default()
        }
    }

    pub(super) fn matches(&self, selector: &str) -> bool {
        self.is_member && selector.split(',').any(|item| ["all", self.label, &self.name].contains(&item))
    }

    pub(super) fn set_up(&mut self, is_up: bool) {
        self.is_up = is_up;
        self.looks_up = is_up;
    }

    /// Its answer if the author asks whether it runs an order's release.
    pub(super) fn confirms(&self, id: OrderId) -> bool {
        self.is_up && self.is_serving && matches!(self.found(id), Found::Intact | Found::Edited(_))
    }

    /// Takes one step, and returns the order whose end it writes or deletes.
    pub(super) fn run(
        &mut self,
        catalog: &Catalog,
        now_ms: u64,
        trigger: Trigger,
    ) -> Option<(OrderId, Option<End>)> {
        let assignment = catalog.assign(&self.name, &self.trees, now_ms, |_| true).filter(|_| self.is_up)?;
        if let Some(target) = assignment.target.and_then(|offer| offer.carrier) {
            let is_unfinished = |it: &Ledger| {
                it.is_in_force()
                    && it.role(&self.name) == Some(Role::Receiver)
                    && !it.ends.contains_key(&self.name)
            };
            let spared = assignment.spared_order(&self.name);
            let mut earlier = catalog.ledgers().range(..target.id).map(|(_, it)| it);
            if let Some(skipped) = earlier.find(|it| Some(it.id) != spared && is_unfinished(it)) {
                let mut end = End::new(Outcome::Withdrawn, now_ms, "skipped");
                end.report.replaced_by = Some(target.id);
                return Some((skipped.id, Some(end)));
            }
            if is_unfinished(target) && assignment.may_switch {
                return Some((target.id, Some(self.arrive(target, &assignment.pinned(&self.trees), now_ms))));
            }
        }
        let is_held = assignment.held_at_ms.is_some();
        assignment.checked_orders(&self.name).into_iter().find_map(|id| {
            let ledger = catalog.order(id)?;
            let check =
                Check { ledger, end: ledger.ends.get(&self.name)?, found: &self.found(id), trigger, is_held };
            self.check(check, catalog, now_ms)
        })
    }

    fn check(&mut self, check: Check<'_>, catalog: &Catalog, now_ms: u64) -> Option<(OrderId, Option<End>)> {
        let Check { ledger, end, trigger, .. } = check;
        self.report_disk();
        match check.remedy(catalog) {
            remedy @ (Remedy::Reopen | Remedy::Repair) => {
                self.repairs = (remedy == Remedy::Repair).then_some(ledger.id);
                Some((ledger.id, None))
            }
            Remedy::Report(_)
                if trigger == Trigger::Repair && (end.report.has_hook_failed || !self.trees.is_working) =>
            {
                Some((ledger.id, Some(self.run_hook(ledger.id, now_ms))))
            }
            Remedy::Report(reported) => (*reported != *end).then_some((ledger.id, Some(*reported))),
        }
    }

    pub(super) fn found(&self, id: OrderId) -> Found {
        match &self.disk {
            Disk { tree: 0, .. } => Found::Missing,
            Disk { order, has_returned, .. } if *order != id || *has_returned => Found::Other(*order),
            Disk { is_edited: true, .. } => Found::Edited("1 added".into()),
            _ => Found::Intact,
        }
    }

    pub(super) fn run_hook(&mut self, id: OrderId, now_ms: u64) -> End {
        self.is_serving = self.accepts();
        self.end(id, now_ms)
    }

    fn arrive(&mut self, ledger: &Ledger, pinned: &[String], now_ms: u64) -> End {
        let tree = ledger.order.bytes;
        let fallback = self.trees.fallback(&Tree { order: ledger.id, digest: Some(digest(tree)) });
        let is_repeat = self.disk.tree == tree && !self.disk.is_edited;
        let has_deleted =
            self.repairs.take() == Some(ledger.id) && matches!(self.found(ledger.id), Found::Edited(_));
        self.exchange(tree, ledger.id, pinned);
        let mut end = if is_repeat && self.trees.is_working {
            self.end(ledger.id, now_ms)
        } else {
            self.run_hook(ledger.id, now_ms)
        };
        self.switches.push(Switch {
            order: ledger.id,
            tree,
            at_ms: now_ms,
            has_failed: !self.is_serving,
            has_deleted,
        });
        if let Some(Fallback::Worked(worked)) =
            fallback.filter(|_| ledger.order.options.release.auto_rollback && !self.is_serving)
            && let Some(earlier) =
                self.disk.kept.iter().copied().find(|kept| Some(digest(*kept)) == worked.digest)
        {
            self.exchange(earlier, worked.order, pinned);
            self.disk.has_returned = true;
            self.is_serving = self.accepts();
            self.trees.is_working = self.is_serving;
            end.report.has_returned = true;
        }
        end
    }

    /// Switches, and keeps one earlier tree beside the pinned ones.
    fn exchange(&mut self, tree: u64, order: OrderId, pinned: &[String]) {
        let earlier = [self.disk.tree].into_iter().chain(self.disk.kept.iter().copied());
        let earlier = earlier.filter(|kept| ![0, tree].contains(kept)).enumerate();
        let kept =
            earlier.filter(|(age, kept)| *age == 0 || pinned.contains(&digest(*kept))).map(|(_, kept)| kept);
        self.disk = Disk { tree, order, kept: kept.collect(), ..Disk::default() };
        self.report_disk();
    }

    fn report_disk(&mut self) {
        let runs = (self.disk.tree > 0)
            .then(|| Tree { order: self.disk.order, digest: Some(digest(self.disk.tree)) });
        self.trees.handle_disk(runs, self.disk.kept.iter().copied().map(digest).collect());
    }

    fn accepts(&self) -> bool {
        !self.is_broken && !self.rejects.contains(&self.disk.tree)
    }

    fn end(&mut self, id: OrderId, now_ms: u64) -> End {
        let digest = Some(digest(self.disk.tree));
        let report =
            Report { digest: digest.clone(), has_hook_failed: !self.is_serving, ..Report::default() };
        let outcome = if self.is_serving { Outcome::Done } else { Outcome::Failed };
        let end = End { outcome, manifest: digest, report, ..End::done(now_ms) };
        self.trees.handle_hook(id, &end);
        end
    }
}

pub(super) fn digest(tree: u64) -> String {
    format!("{tree:08}").repeat(8)
}
