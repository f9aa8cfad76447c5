//! A hub and its sites around the production rules. The members share the records, and a transfer takes one step.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::site::Site;
use crate::order::tests::order;
use crate::order::{
    Atomic, End, Intent, Keep, Ledger, Ledgers, Location, Membership, Order, OrderId, ReleasePlan,
};
use crate::release::{
    Catalog, Event, Group, Presence, Record, Refusal, Release, Stored, Tick, Trigger, Update, Verdict,
};

pub(super) const HUB: &str = "paris";
pub(super) const PATH: &str = "data/live";

#[derive(Default)]
pub(super) struct World {
    pub(super) sites: Vec<Site>,
    pub(super) now_ms: u64,
    pub(super) catalog: Catalog,
    /// The orders in the records. An order's size stands for its tree.
    pub(super) orders: Ledgers,
    pub(super) archive: Ledgers,
    /// The stored records, by their selectors.
    pub(super) records: BTreeMap<String, Record>,
    last_order: OrderId,
}

impl Membership for Vec<Site> {
    fn is_member(&self, name: &str) -> bool {
        name == HUB || self[index_of(name)].is_member
    }

    fn selected(&self, selector: &str) -> Vec<String> {
        self.iter().filter(|site| site.matches(selector)).map(|site| site.name.clone()).collect()
    }

    fn is_signed_by_owner(&self, _: &[u8], _: &[u8; 64]) -> bool {
        false
    }
}

impl World {
    pub(super) fn new(sites: usize) -> Self {
        Self { sites: (0..sites).map(Site::new).collect(), ..Self::default() }
    }

    /// Derives the catalog, as each member does after a change of the records or the roster.
    pub(super) fn read(&mut self) {
        for ledger in self.orders.values_mut().filter(|ledger| ledger.is_in_force()) {
            let receivers = self.sites.selected(ledger.order.selector().unwrap());
            if receivers != ledger.order.receivers {
                let ledger = Arc::make_mut(ledger);
                ledger.ends.retain(|name, _| receivers.contains(name));
                ledger.order.receivers = receivers;
            }
        }
        let members = self.sites.iter().filter(|site| site.is_member);
        let stored = Stored {
            records: self.records.values().map(|record| (HUB.to_owned(), record.clone())).collect(),
            reports: members.map(|site| (site.name.clone(), site.trees.clone())).collect(),
        };
        self.catalog =
            self.catalog.read(stored, self.orders.clone(), &self.archive, &self.sites, self.now_ms);
    }

    pub(super) fn group(&self, selector: &str) -> Option<&Group> {
        self.catalog.group(HUB, &Record::new(PATH.into(), selector))
    }

    pub(super) fn verdicts(&self) -> Vec<Verdict<'_>> {
        self.catalog.groups().iter().flat_map(|group| self.catalog.verdicts(group, self.now_ms)).collect()
    }

    pub(super) fn order(&self, selector: &str, tree: u64, plan: ReleasePlan) -> Order {
        let mut order = Order {
            from: Location::Export("builds/out/".into()),
            into: Location::Export(PATH.into()),
            receivers: self.sites.selected(selector),
            bytes: tree,
            ..order()
        };
        order.options.atomic = Some(Atomic::default());
        order.options.keep = Some(Keep { to: selector.into(), watched: None });
        order.options.release = plan;
        order
    }

    pub(super) fn submit(&mut self, order: Order) -> OrderId {
        order.check(HUB).unwrap();
        if let Some(update) = self.catalog.submission(HUB, &order, self.now_ms) {
            self.write(update);
        }
        self.add_order(order)
    }

    /// Records an order alone, as version 0.4.0 does.
    pub(super) fn add_order(&mut self, order: Order) -> OrderId {
        self.last_order += 1;
        let mut ledger = Ledger {
            id: self.last_order,
            author: HUB.into(),
            key: String::new(),
            terms: order.terms,
            order,
            revision: 0,
            ends: BTreeMap::new(),
            delivered: None,
        };
        ledger.update_delivered(None);
        self.orders.insert(ledger.id, Arc::new(ledger));
        self.read();
        self.last_order
    }

    pub(super) fn edit_order(&mut self, id: OrderId, edit: impl FnOnce(&mut Ledger)) {
        edit(Arc::make_mut(self.orders.get_mut(&id).unwrap()));
    }

    pub(super) fn cancel(&mut self, id: OrderId) {
        self.edit_order(id, |ledger| ledger.terms.intent = Intent::Cancel);
        self.read();
    }

    /// Returns whether there was a site and a manifest for the rollback.
    pub(super) fn roll_back(&mut self, selector: &str, target: &Release) -> bool {
        let order = self.catalog.rollback_order(self.group(selector).unwrap(), target);
        order.filter(|order| !order.receivers.is_empty()).map(|order| self.submit(order)).is_some()
    }

    pub(super) fn abort(&mut self, selector: &str) -> Result<(), Refusal> {
        let record =
            self.group(selector).map(|group| &group.record).filter(|record| record.candidate.is_some());
        match record.ok_or(Refusal::NoCandidate)?.stable.clone() {
            Some(stable) if self.roll_back(selector, &stable) => Ok(()),
            _ => self.apply(selector, Event::Abort),
        }
    }

    pub(super) fn apply(&mut self, selector: &str, event: Event<'_>) -> Result<(), Refusal> {
        let before = &self.group(selector).ok_or(Refusal::NoCandidate)?.record;
        let mut record = before.clone();
        record
            .apply(event, self.now_ms)
            .inspect_err(|_| assert_eq!(record, *before, "a refusal changes nothing"))?;
        self.write(self.catalog.update(HUB, record));
        self.read();
        Ok(())
    }

    /// One round of the author for one record. Returns whether it has written anything.
    pub(super) fn run_author(&mut self, selector: &str) -> bool {
        let Some(group) = self.group(selector) else { return false };
        let mut record = self.catalog.maintained(group, |name| self.sites.is_member(name), self.now_ms);
        if let Some(candidate) = &group.record.candidate {
            let site = |name: &str| &self.sites[index_of(name)];
            let presence = |name: &str| if site(name).looks_up { Presence::Active } else { Presence::Absent };
            let sites = self.catalog.evidence(group, presence);
            let witnesses = candidate.witnesses(&sites, self.now_ms).into_iter();
            let confirmed: BTreeSet<String> = witnesses
                .filter(|name| site(name).confirms(candidate.release.id))
                .map(str::to_owned)
                .collect();
            record
                .apply(
                    Event::Tick(Tick { sites: &sites, confirmed: &confirmed, is_paused: false }),
                    self.now_ms,
                )
                .unwrap();
        }
        let update = self.catalog.update(HUB, record);
        if self.records.get(selector) != Some(&update.record) || !update.changes.is_empty() {
            self.write(update);
            self.read();
            return true;
        }
        let needs_abort =
            update.record.stable.is_some() && update.record.candidate.is_some_and(|it| it.needs_abort());
        needs_abort && self.abort(selector).is_ok()
    }

    /// One round of a site, which the others see after [`Self::read`]. Returns whether it has written anything.
    pub(super) fn run_site(&mut self, index: usize, trigger: Trigger) -> bool {
        let site = &mut self.sites[index];
        let trees = site.trees.clone();
        let written = site.run(&self.catalog, self.now_ms, trigger);
        let has_written = written.is_some() || site.trees != trees;
        if let Some((id, end)) = written {
            self.set_end(index, id, end);
        }
        has_written
    }

    pub(super) fn set_end(&mut self, index: usize, id: OrderId, end: Option<End>) {
        let name = self.sites[index].name.clone();
        self.edit_order(id, |ledger| {
            ledger.ends.remove(&name);
            ledger.ends.extend(end.map(|end| (name, end)));
            if ledger.delivered.is_none() {
                ledger.update_delivered(None);
            }
        });
    }

    /// Runs the author and all sites until nothing changes.
    pub(super) fn settle(&mut self) {
        for _ in 0..30 {
            let mut has_changed = false;
            for selector in Vec::from_iter(self.records.keys().cloned()) {
                has_changed |= self.run_author(&selector);
            }
            for index in 0..self.sites.len() {
                has_changed |= self.run_site(index, Trigger::Retry);
            }
            self.read();
            if !has_changed {
                return;
            }
        }
        panic!("the records keep changing");
    }

    /// Deletes the records of the ended orders.
    pub(super) fn archive_orders(&mut self) {
        self.archive.extend(self.orders.extract_if(.., |_, ledger| !ledger.is_open()));
        self.read();
    }

    /// Leaves the hub with the replicated records alone.
    pub(super) fn restore_hub(&mut self) {
        self.orders.retain(|_, ledger| ledger.is_open());
        self.archive.clear();
        self.catalog = Catalog::default();
        for record in self.records.values_mut() {
            *record = Record::decode(&record.key(), &record.encode()).expect("a stored record is valid");
        }
        // A hub that has just started counts every site as reachable.
        self.sites.iter_mut().for_each(|site| site.looks_up = true);
        self.read();
    }

    fn write(&mut self, update: Update) {
        for (id, change) in update.changes {
            self.edit_order(id, |ledger| ledger.terms = change.terms);
        }
        self.records.insert(update.record.selector.clone(), update.record);
    }
}

/// A site's name is its index.
pub(super) fn index_of(name: &str) -> usize {
    name.parse().unwrap()
}
