//! Plays an action forward on a copy of the releases at one path. The decisions are those of the real author and the real
//! sites. Only their disks and hooks are modelled, and those always succeed. The fleet's simulator compares the two.
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use super::assignment::{Assignment, Offer, is_trusted};
use super::catalog::{Catalog, Group, Origin, Stored};
use super::effect::{Effect, Operation, SiteChange, Situation, When, Work};
use super::evidence::Presence;
use super::machine::Event;
use super::record::Record;
use super::remedy::{Check, Found, Remedy, Trigger};
use super::trees::{Tree, Trees};
use super::update::Update;
use super::waves::Tick;
use crate::order::{
    End, Intent, Ledger, Ledgers, Membership, Order, OrderId, Outcome, Readiness, Role, State, Terms,
    readiness,
};

/// The copy of the state.
pub(super) struct Forecast<'a, M> {
    situation: &'a Situation<'a, M>,
    /// What every member would read from the three fields below, as of the last call of [`Self::read`].
    catalog: Rc<Catalog>,
    /// By their authors and selectors.
    records: BTreeMap<(String, String), Record>,
    reports: BTreeMap<String, Trees>,
    ledgers: Ledgers,
    next_id: OrderId,
    now_ms: u64,
    when: When,
    /// The changes at the time `when`, by site.
    changes: BTreeMap<String, SiteChange>,
    /// The sites with known local edits.
    edited: BTreeSet<String>,
}

impl<'a, M: Membership> Forecast<'a, M> {
    pub(super) fn new(catalog: &Catalog, situation: &'a Situation<'a, M>) -> Self {
        let path = situation.path;
        let stored =
            catalog.groups().iter().filter(|it| it.origin == Origin::Stored && it.record.path == path);
        let mut ledgers = catalog.ledgers().clone();
        ledgers.retain(|_, ledger| ledger.release_path().as_deref() == Some(path));
        for ledger in ledgers.values_mut().filter(|ledger| ledger.keeps_parts()) {
            // The catalog has removed the receivers that are held or follow another group, and the action may end either.
            let order = &mut Arc::make_mut(ledger).order;
            order.receivers = situation.membership.selected(order.selector().unwrap_or_default());
            order.receivers.retain(|name| !order.sources.contains(name));
        }
        let sites = catalog.active_at(path).flat_map(|group| &group.sites);
        let mut forecast = Self {
            situation,
            catalog: Rc::default(),
            records: stored
                .map(|it| ((it.author.clone(), it.record.selector.clone()), it.record.clone()))
                .collect(),
            reports: catalog.reports(path).map(|(site, trees)| (site.clone(), trees.clone())).collect(),
            ledgers,
            next_id: catalog.last_order().saturating_add(1),
            now_ms: situation.now_ms,
            when: When::Now,
            changes: BTreeMap::new(),
            edited: sites.filter(|site| catalog.local_edits(path, site).is_some()).cloned().collect(),
        };
        forecast.read_after(catalog);
        forecast
    }

    pub(super) fn run(mut self, operations: &[Operation<'_>]) -> Effect {
        for operation in operations {
            self.perform(operation);
        }
        self.read();
        self.settle();
        let after = Catalog::clone(&self.catalog);
        let mut changes = self.take_changes();
        while self.pass_time() {
            changes.extend(self.take_changes());
        }
        self.when = When::Recovery;
        self.settle();
        while self.pass_time() {}
        changes.extend(self.take_changes());
        Effect { changes, after }
    }

    fn take_changes(&mut self) -> Vec<SiteChange> {
        std::mem::take(&mut self.changes).into_values().collect()
    }

    fn read(&mut self) {
        self.read_after(&Rc::clone(&self.catalog));
    }

    fn read_after(&mut self, earlier: &Catalog) {
        let stored = Stored {
            records: self
                .records
                .iter()
                .map(|((author, _), record)| (author.clone(), record.clone()))
                .collect(),
            reports: self.reports.clone().into_iter().collect(),
        };
        let Situation { path, membership, .. } = *self.situation;
        self.catalog = Rc::new(earlier.read_at(path, stored, self.ledgers.clone(), membership, self.now_ms));
    }

    fn perform(&mut self, operation: &Operation<'_>) {
        let catalog = Rc::clone(&self.catalog);
        match operation {
            Operation::Change(seen, command) => {
                let Some(group) = catalog.group(&seen.author, &seen.record) else { return };
                let mut record = group.record.clone();
                record.note(command.event(""), self.now_ms);
                self.store(&group.author, catalog.update(&group.author, record));
            }
            Operation::Intend(id, intent) => self.change_terms(*id, |terms| terms.intent = *intent),
            Operation::AbortByTerms(id) => {
                self.change_terms(*id, |terms| {
                    *terms = Terms { intent: Intent::Cancel, is_aborted: true, ..*terms }
                });
            }
            Operation::Replace(order, replaced) => {
                self.submit(Order::clone(order));
                replaced.iter().for_each(|id| self.change_terms(*id, |terms| terms.intent = Intent::Cancel));
            }
            Operation::Revert(id) => {
                if let Some(order) =
                    catalog.order(*id).and_then(|it| catalog.revert_order(it, &BTreeMap::new()))
                {
                    self.submit(order);
                }
            }
            // A site decides alone, so thousands of these need only one reading.
            Operation::Repair(site, id) => return self.repair(&catalog, site, *id),
            Operation::RerunHook(site, id) => return self.rerun_hook(&catalog, site, *id),
        }
        self.read();
    }

    /// Returns whether the write changes anything.
    fn store(&mut self, author: &str, update: Update) -> bool {
        for (id, change) in &update.changes {
            self.change_terms(*id, |terms| *terms = change.terms);
        }
        let key = (author.to_owned(), update.record.selector.clone());
        let is_new = self.records.get(&key) != Some(&update.record);
        self.records.insert(key, update.record);
        is_new || !update.changes.is_empty()
    }

    fn change_terms(&mut self, id: OrderId, change: impl FnOnce(&mut Terms)) {
        if let Some(ledger) = self.ledgers.get_mut(&id) {
            change(&mut Arc::make_mut(ledger).terms);
        }
    }

    fn submit(&mut self, order: Order) {
        let author = self.situation.actor;
        if let Some(update) = self.catalog.submission(author, &order, self.now_ms) {
            self.store(author, update);
        }
        let mut ledger = Ledger {
            id: self.next_id,
            author: author.to_owned(),
            key: String::new(),
            terms: order.terms,
            order,
            revision: 0,
            ends: BTreeMap::new(),
            delivered: None,
        };
        ledger.update_delivered(None);
        self.ledgers.insert(ledger.id, Arc::new(ledger));
        self.next_id = self.next_id.saturating_add(1);
    }

    /// Lets the sites and the authors act until none has anything to do. Returns whether any had.
    fn settle(&mut self) -> bool {
        for round in 0..ROUNDS_MAX {
            let catalog = Rc::clone(&self.catalog);
            let sites: BTreeSet<&String> =
                catalog.active_at(self.situation.path).flat_map(|it| &it.sites).collect();
            let mut has_changed = false;
            for site in sites {
                has_changed |= self.run_site(&catalog, site);
            }
            // A real author also sees each result before it decides about the wave.
            if !has_changed {
                for group in
                    catalog.groups().iter().filter(|it| it.origin != Origin::Once && !it.author.is_empty())
                {
                    has_changed |= self.run_author(&catalog, group);
                }
            }
            if !has_changed {
                return round > 0;
            }
            self.read();
        }
        false
    }

    /// Moves on to the next end of a pause or start of a window at which anything happens. Returns false if there is none.
    fn pass_time(&mut self) -> bool {
        let mut times = Vec::new();
        for record in self.catalog.active_at(self.situation.path).map(|group| &group.record) {
            let pause = record.candidate.as_ref().and_then(|it| Some((it.pause_end_ms()?, it.wave)));
            times.extend(pause.map(|(at_ms, wave)| (at_ms, When::Pause { at_ms, wave })));
            let windows =
                record.active().filter_map(|release| release.order.window().next_start_ms(self.now_ms));
            times.extend(windows.map(|at_ms| (at_ms, When::Window(at_ms))));
        }
        times.retain(|(at_ms, _)| *at_ms > self.now_ms);
        times.sort_unstable();
        times.into_iter().any(|(at_ms, when)| {
            self.now_ms = at_ms;
            if self.when != When::Recovery {
                self.when = when;
            }
            self.settle()
        })
    }

    fn presence(&self, id: OrderId, site: &str) -> Presence {
        if self.when == When::Recovery { Presence::Active } else { (self.situation.presence)(id, site) }
    }

    fn run_author(&mut self, catalog: &Catalog, group: &Group) -> bool {
        let mut record =
            catalog.maintained(group, |site| self.situation.membership.is_member(site), self.now_ms);
        if let Some(candidate) = &group.record.candidate {
            let id = candidate.release.id;
            let sites = catalog.evidence(group, |site| self.presence(id, site));
            let confirmed =
                &candidate.witnesses(&sites, self.now_ms).into_iter().map(str::to_owned).collect();
            let is_paused = catalog.order(id).is_some_and(|ledger| ledger.terms.intent == Intent::Pause);
            record.note(
                Event::Tick(Tick { sites: &sites, confirmed, confirmed_ms: u64::MAX, is_paused }),
                self.now_ms,
            );
        }
        self.store(&group.author, catalog.update(&group.author, record))
    }

    fn assign<'c>(&self, catalog: &'c Catalog, site: &str, trees: &Trees) -> Option<Assignment<'c>> {
        let Situation { actor, author, .. } = *self.situation;
        let is_permitted = |offer: &Offer<'_>| is_trusted(offer, actor, site) || offer.group.author == author;
        catalog.assign(site, trees, self.now_ms, is_permitted)
    }

    /// Returns whether the site has done anything.
    fn run_site(&mut self, catalog: &Catalog, site: &str) -> bool {
        let trees = catalog.trees(self.situation.path, site);
        let Some(assignment) = self.assign(catalog, site, &trees) else { return false };
        let Some(ledger) = assignment.target.and_then(|offer| offer.carrier) else { return false };
        if self.presence(ledger.id, site) != Presence::Active {
            return false;
        }
        if ledger.ends.contains_key(site) {
            return self.check(catalog, site, ledger, Trigger::Check);
        }
        let is_due = assignment.may_switch
            && ledger.role(site) == Some(Role::Receiver)
            && ledger.state() == State::Running;
        if !is_due || !self.are_enough_ready(ledger) {
            return false;
        }
        self.switch(catalog, site, ledger, trees);
        true
    }

    fn are_enough_ready(&self, ledger: &Ledger) -> bool {
        if ledger.order.ready_percent() == 0 || ledger.done_receivers().next().is_some() {
            return true;
        }
        let ready =
            ledger.active_receivers().filter(|site| self.presence(ledger.id, site) == Presence::Active);
        readiness(ledger, &ready.map(str::to_owned).collect()) == Readiness::Reached
    }

    /// Compares the site's tree with an order in which its part has ended. Returns whether the site acts on the result.
    fn check(&mut self, catalog: &Catalog, site: &str, ledger: &Ledger, trigger: Trigger) -> bool {
        let Some(end) = ledger.ends.get(site) else { return false };
        let mut trees = catalog.trees(self.situation.path, site);
        let found = match &trees.runs {
            None => Found::Missing,
            Some(tree) if tree.order != ledger.id => Found::Other(tree.order),
            Some(_) if self.edited.contains(site) => Found::Edited(String::new()),
            Some(_) => Found::Intact,
        };
        let is_held = self.assign(catalog, site, &trees).is_some_and(|it| it.held_at_ms.is_some());
        match (Check { ledger, end, found: &found, trigger, is_held, trees: &trees }).remedy(catalog) {
            Remedy::Report(_) => return false,
            Remedy::Reopen | Remedy::Repair => self.set_end(ledger.id, site, None),
            Remedy::Return(id) => {
                trees.abandoned = Some(id);
                if let Some(target) = trees.return_targets().into_iter().find(|tree| may_have(&trees, tree)) {
                    self.exchange(site, &mut trees, target.clone(), target.order);
                    trees.handle_return_hook(true);
                }
                self.reports.insert(site.to_owned(), trees);
            }
        }
        true
    }

    fn repair(&mut self, catalog: &Catalog, site: &str, id: OrderId) {
        let Some(ledger) = catalog.order(id) else { return };
        let Some(end) = ledger.ends.get(site) else { return };
        // A request reaches only the sites that are there now.
        if self.presence(id, site) == Presence::Absent || self.check(catalog, site, ledger, Trigger::Repair) {
            return;
        }
        if end.report.has_hook_failed || !catalog.trees(self.situation.path, site).is_working {
            self.rerun_hook(catalog, site, id);
        }
    }

    fn rerun_hook(&mut self, catalog: &Catalog, site: &str, id: OrderId) {
        let Some(ledger) = catalog.order(id) else { return };
        let Some(end) = ledger.ends.get(site) else { return };
        if self.presence(id, site) == Presence::Absent {
            return;
        }
        if end.report.has_returned && ledger.keeps_parts() {
            return self.set_end(id, site, None);
        }
        let trees = catalog.trees(self.situation.path, site);
        if let Some(tree) = trees.runs.clone().filter(|tree| tree.order == id && end.has_arrived()) {
            self.note_change(site, Work::Hook, &trees, tree);
            self.finish(site, id, trees);
        }
    }

    /// Runs a site's part in an order to its end.
    fn switch(&mut self, catalog: &Catalog, site: &str, ledger: &Ledger, mut trees: Trees) {
        let id = ledger.id;
        let mut failure = End::new(Outcome::Failed, self.now_ms, "");
        if catalog.returns_to_failure(&trees, ledger) {
            failure.report.has_hook_failed = true;
            failure.report.has_returned = true;
            trees.handle_refusal(id);
            self.reports.insert(site.to_owned(), trees);
            return self.set_end(id, site, Some(failure));
        }
        let target = match ledger.order.reverted() {
            Some(reverted) => target_of_revert(catalog, &trees, reverted.id),
            None => Some(Tree {
                order: id,
                digest: catalog.release(id).and_then(|it| it.1.digest()).map(str::to_owned),
            }),
        };
        let Some(target) = target else { return self.set_end(id, site, Some(failure)) };
        let proven = catalog.proven_tree(&trees, ledger);
        if !trees.runs.as_ref().is_some_and(|tree| tree.is(id, target.digest.as_deref())) {
            self.exchange(site, &mut trees, target.clone(), id);
        } else if self.edited.remove(site) {
            self.note_change(site, Work::Restore, &trees, target.clone());
        } else if !trees.is_working {
            self.note_change(site, Work::Hook, &trees, target.clone());
        }
        trees.handle_switch(Tree { order: id, ..target }, trees.kept.clone(), proven);
        self.finish(site, id, trees);
    }

    /// Puts `target` in place, as the tree of the order `id`.
    fn exchange(&mut self, site: &str, trees: &mut Trees, target: Tree, id: OrderId) {
        self.note_change(site, Work::Switch, trees, target.clone());
        self.edited.remove(site);
        let replaced = trees.runs.as_ref().and_then(|tree| tree.digest.clone());
        let kept = replaced
            .into_iter()
            .chain(trees.kept.clone())
            .filter(|it| Some(it) != target.digest.as_ref())
            .collect();
        trees.handle_disk(Some(Tree { order: id, ..target }), kept);
    }

    /// Ends a site's part with a hook that has succeeded.
    fn finish(&mut self, site: &str, id: OrderId, mut trees: Trees) {
        let mut end = End::done(self.now_ms);
        end.report.digest = trees.runs.as_ref().and_then(|tree| tree.digest.clone());
        trees.switching = None;
        trees.handle_hook(id, &end);
        self.reports.insert(site.to_owned(), trees);
        self.set_end(id, site, Some(end));
    }

    fn set_end(&mut self, id: OrderId, site: &str, end: Option<End>) {
        let Some(ledger) = self.ledgers.get_mut(&id).map(Arc::make_mut) else { return };
        match end {
            Some(end) => ledger.ends.insert(site.to_owned(), end),
            None => ledger.ends.remove(site),
        };
    }

    fn note_change(&mut self, site: &str, work: Work, trees: &Trees, to: Tree) {
        let first = SiteChange {
            site: site.to_owned(),
            work,
            from: trees.runs.clone(),
            to: to.clone(),
            when: self.when,
        };
        let change = self.changes.entry(site.to_owned()).or_insert(first);
        change.work = change.work.max(work);
        change.to = to;
    }
}

/// The tree that a revert of the order `reverted` puts in place, unless the site refuses it.
fn target_of_revert(catalog: &Catalog, trees: &Trees, reverted: OrderId) -> Option<Tree> {
    if trees.runs.as_ref()?.order != reverted {
        return None;
    }
    if catalog.returns_to_previous(trees, reverted) {
        return Some(Tree { order: 0, digest: trees.kept.first().cloned() });
    }
    trees.return_targets().into_iter().find(|tree| may_have(trees, tree))
}

/// A site does not report whether it had a tree before its first release.
fn may_have(trees: &Trees, tree: &Tree) -> bool {
    tree.digest.as_ref().is_none_or(|digest| trees.kept.contains(digest))
}

/// Each of at most ten waves takes a few rounds. The limit matters only for records that a faulty member has made up.
const ROUNDS_MAX: usize = 100;
