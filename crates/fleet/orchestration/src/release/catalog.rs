//! Combines the records, the sites' reports and the orders into the state from which every member decides.
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use super::adapter;
use super::evidence::Presence;
use super::machine::Event;
use super::record::{RECORD_PREFIX, Record, Release};
use super::trees::{TREES_PREFIX, Trees};
use crate::order::{Intent, Ledger, Ledgers, Membership, OrderId, RawRecord};

/// All releases of a cluster.
#[derive(Debug, Clone, Default)]
pub struct Catalog {
    groups: Vec<Group>,
    paths: BTreeMap<String, Place>,
    /// The orders in the records.
    recorded: Ledgers,
    /// Those orders, and the archived ones.
    known: Ledgers,
    /// For each candidate, the members that its order has selected at any time since this member started.
    receivers: BTreeMap<OrderId, BTreeSet<String>>,
    /// The archived releases that a restore of the cluster has removed from the records.
    lost: BTreeSet<OrderId>,
}

/// What belongs to one path.
#[derive(Debug, Clone, Default)]
struct Place {
    /// The indexes of the groups that have a stable release or a candidate.
    active: Vec<usize>,
    /// The indexes of the groups that hold sites.
    holding: Vec<usize>,
    /// The known atomic orders, the oldest first.
    orders: Vec<OrderId>,
    reports: BTreeMap<String, Trees>,
}

/// A record, and the sites that it selects.
#[derive(Debug, Clone)]
pub struct Group {
    /// The member that writes the record, and whose rights its orders use. It is empty if that member has left.
    pub author: String,
    /// Whether the record is stored.
    pub origin: Origin,
    /// The record, with all that has happened since it was stored.
    pub record: Record,
    /// The members that the selector matches, except for the source.
    pub sites: BTreeSet<String>,
    /// The members that the candidate names as its canaries.
    pub canaries: BTreeSet<String>,
}

/// Where the record of a group comes from.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// Its author has stored it.
    Stored,
    /// It is derived from the standing orders of an author that has not stored one.
    Derived,
    /// It stands for one atomic order that does not stay in force, and is never stored.
    Once,
}

/// The valid values in [`super::TABLE`], each with the name of its owner.
#[derive(Debug, Clone, Default)]
pub struct Stored {
    /// The authors' records.
    pub records: Vec<(String, Record)>,
    /// The sites' reports.
    pub reports: Vec<(String, Trees)>,
}

impl Stored {
    /// Parses the table. A malformed value counts as absent.
    pub fn decode(table: &[RawRecord<'_>]) -> Self {
        let mut stored = Self::default();
        // The owner key can replace any record, but it must not speak for a member.
        for &RawRecord { owner, key, value, .. } in table.iter().filter(|raw| !raw.is_by_owner_key) {
            if key.starts_with(RECORD_PREFIX) {
                stored.records.extend(Record::decode(key, value).map(|record| (owner.to_owned(), record)));
            } else if key.starts_with(TREES_PREFIX) && !owner.is_empty() {
                stored.reports.extend(Trees::decode(key, value).map(|trees| (owner.to_owned(), trees)));
            }
        }
        stored
    }

    /// Whether the record of a release's group is older than that release. An author deletes an order long after it has
    /// added the release to the record, so only a restore leaves such a record without the order.
    fn predates(&self, ledger: &Ledger) -> bool {
        let mut older =
            self.records.iter().filter(|(author, it)| *author == ledger.author && it.last_order < ledger.id);
        older.any(|(_, record)| {
            ledger.release_path().as_ref() == Some(&record.path)
                && ledger.order.selector().map(super::selector::canonical).as_ref() == Some(&record.selector)
        })
    }
}

impl Group {
    pub(super) fn new(author: String, origin: Origin, record: Record) -> Self {
        Self { author, origin, record, sites: BTreeSet::new(), canaries: BTreeSet::new() }
    }

    /// Whether both are the same group of one catalog.
    pub fn is(&self, other: &Self) -> bool {
        std::ptr::eq(self, other)
    }

    /// Whether the records alone show that the candidate is meant for a member, or that a wave has included it.
    pub(super) fn is_known_site(&self, name: &str) -> bool {
        let admitted = self.record.candidate.as_ref().and_then(|candidate| candidate.admitted.as_ref());
        self.sites.contains(name) || admitted.is_some_and(|admitted| admitted.contains(name))
    }

    fn select_sites(&mut self, known: &Ledgers, membership: &impl Membership) {
        let Some(release) = self.record.releases().next() else { return };
        let mut sites = match known.get(&release.id) {
            Some(ledger) if self.origin == Origin::Once => ledger.order.receivers.clone(),
            _ => membership.selected(&self.record.selector),
        };
        sites.retain(|name| membership.is_member(name) && !release.order.sources.contains(name));
        self.sites = sites.into_iter().collect();
        self.canaries =
            release.order.waves().canaries.iter().flat_map(|it| membership.selected(it)).collect();
    }
}

impl Catalog {
    /// Reads the state that follows this one. `recorded` has the orders in the records, and `archive` the earlier ones.
    #[must_use]
    pub fn read(
        &self,
        stored: Stored,
        recorded: Ledgers,
        archive: &Ledgers,
        membership: &impl Membership,
        now_ms: u64,
    ) -> Self {
        let unrecorded = archive.values().filter(|ledger| !recorded.contains_key(&ledger.id));
        let lost = BTreeSet::from_iter(unrecorded.filter(|it| stored.predates(it)).map(|it| it.id));
        // The author knows nothing of a lost release, so a replay of it would give this member another state.
        let known = archive.iter().filter(|(id, _)| !lost.contains(id)).chain(&recorded);
        let known = known.filter(|(_, it)| it.order.is_atomic());
        let known: Ledgers = known.map(|(id, ledger)| (*id, Arc::clone(ledger))).collect();
        let mut groups: Vec<Group> = stored
            .records
            .into_iter()
            .map(|(author, record)| Group::new(author, Origin::Stored, record))
            .collect();
        adapter::replay(&mut groups, &known, &recorded);
        let mut paths = BTreeMap::<String, Place>::new();
        let mut receivers = BTreeMap::new();
        for (index, group) in groups.iter_mut().enumerate() {
            group.select_sites(&known, membership);
            if !group.record.holds.is_empty() {
                paths.entry(group.record.path.clone()).or_default().holding.push(index);
            }
            if group.record.desired().is_some() {
                paths.entry(group.record.path.clone()).or_default().active.push(index);
            }
            if let Some(ledger) = group.record.candidate.as_ref().and_then(|it| recorded.get(&it.release.id))
            {
                let earlier = self.receivers.get(&ledger.id).into_iter().flatten();
                receivers.insert(ledger.id, earlier.chain(&ledger.order.receivers).cloned().collect());
            }
        }
        for ledger in known.values() {
            paths.entry(ledger.release_path().unwrap_or_default()).or_default().orders.push(ledger.id);
        }
        for (site, trees) in stored.reports {
            paths.entry(trees.path.clone()).or_default().reports.insert(site, trees);
        }
        let mut catalog = Self { groups, paths, recorded, known, receivers, lost };
        catalog.add_results(now_ms);
        for ledger in catalog.confined_orders() {
            catalog.replace_order(ledger);
        }
        catalog
    }

    /// As [`Self::read`], for the records and orders of one path. The earlier orders are those that this state knows.
    pub(super) fn read_at(
        &self,
        path: &str,
        stored: Stored,
        recorded: Ledgers,
        membership: &impl Membership,
        now_ms: u64,
    ) -> Self {
        let archive =
            self.orders_at(path, 0).map(|ledger| (ledger.id, Arc::clone(&self.known[&ledger.id]))).collect();
        Self { lost: self.lost.clone(), ..self.read(stored, recorded, &archive, membership, now_ms) }
    }

    /// The highest ID of an order that this state mentions.
    pub(super) fn last_order(&self) -> OrderId {
        let of_records = self.groups.iter().map(|group| &group.record.last_order);
        let of_reports =
            self.paths.values().flat_map(|place| place.reports.values()).map(|trees| &trees.last_order);
        self.known
            .keys()
            .chain(self.recorded.keys())
            .chain(of_records)
            .chain(of_reports)
            .copied()
            .max()
            .unwrap_or(0)
    }

    /// The state with ends that are not recorded yet. `complete` adds them to a ledger.
    #[must_use]
    pub fn with_ends(&self, complete: impl Fn(&Ledger) -> Ledger, now_ms: u64) -> Self {
        let mut catalog = self.clone();
        for (index, group) in self.groups.iter().enumerate() {
            for recorded in group.record.active().filter_map(|release| self.carrier(group, release)) {
                let mut ledger = complete(recorded);
                ledger.update_delivered(recorded.delivered.as_ref());
                let reports = &mut catalog.paths.entry(group.record.path.clone()).or_default().reports;
                // A site records its report together with its end, so an unrecorded end is newer than the report.
                for (site, end) in ledger.ends.iter().filter(|(site, _)| !recorded.ends.contains_key(*site)) {
                    if let Some(trees) = reports.get_mut(site) {
                        trees.handle_end(ledger.id, end);
                    }
                }
                catalog.groups[index].record.note(Event::Delivered(&ledger), now_ms);
                catalog.replace_order(ledger);
            }
        }
        catalog.add_results(now_ms);
        catalog
    }

    /// Every member counts the failed hooks itself, so a halt does not need the author.
    fn add_results(&mut self, now_ms: u64) {
        for index in 0..self.groups.len() {
            let group = &self.groups[index];
            if group.record.candidate.is_some() {
                let mut record = group.record.clone();
                let mut sites = self.evidence(group, |_| Presence::Active);
                // A site that halted by its own memory would wait for ever, because the author could not end that halt.
                sites.retain(|site| group.is_known_site(site.name));
                record.note(Event::Results(&sites), now_ms);
                self.groups[index].record = record;
            }
            let group = &self.groups[index];
            // Any number of rollbacks may follow the last release while one of its hooks still runs.
            let last_sent = group.record.last_sent().map(|release| release.id);
            let history = group.record.history.iter().enumerate();
            let ended = history.filter(|(age, release)| *age < 2 || Some(release.id) == last_sent);
            let recent = group.record.active().chain(ended.map(|(_, release)| release));
            let failures: Vec<_> =
                recent.map(|release| (release.id, self.failure(group, release, now_ms))).collect();
            for (id, failure) in failures {
                self.groups[index].record.note(Event::Failed(id, failure.as_ref()), now_ms);
            }
        }
    }

    fn replace_order(&mut self, ledger: Ledger) {
        let ledger = Arc::new(ledger);
        self.known.insert(ledger.id, Arc::clone(&ledger));
        self.recorded.insert(ledger.id, ledger);
    }

    /// The orders in the records. Those of releases lack the receivers that are held, or that follow another group.
    pub fn ledgers(&self) -> &Ledgers {
        &self.recorded
    }

    /// An atomic order from the records or the archive.
    pub fn order(&self, id: OrderId) -> Option<&Ledger> {
        self.known.get(&id).map(AsRef::as_ref)
    }

    /// The known atomic orders at a path that follow the order `after`, the oldest first.
    pub(super) fn orders_at<'a>(
        &'a self,
        path: &str,
        after: OrderId,
    ) -> impl Iterator<Item = &'a Ledger> + use<'a> {
        let ids = self.paths.get(path).map_or(&[][..], |place| &place.orders);
        ids[ids.partition_point(|id| *id <= after)..].iter().filter_map(|id| self.order(*id))
    }

    /// The order that delivers a release at present. A record can direct only the orders of its own author and path.
    pub fn carrier(&self, group: &Group, release: &Release) -> Option<&Ledger> {
        let ledger = self.recorded.get(&release.id)?;
        let is_own = ledger.author == group.author
            && ledger.order.from == release.order.from
            && ledger.order.into == release.order.into
            && ledger.order.is_atomic();
        (is_own && ledger.terms.intent != Intent::Cancel).then_some(ledger)
    }

    /// All groups, including those that have only a history.
    pub fn groups(&self) -> &[Group] {
        &self.groups
    }

    /// The group with the same author, path and selector as `record` would have.
    pub fn group(&self, author: &str, record: &Record) -> Option<&Group> {
        self.groups.iter().find(|it| {
            it.author == author && it.record.path == record.path && it.record.selector == record.selector
        })
    }

    /// The release that the order `id` carries or has carried, and its group.
    pub fn release(&self, id: OrderId) -> Option<(&Group, &Release)> {
        let author = self.order(id).map(|ledger| &ledger.author);
        let mut groups = self.groups.iter().filter(|group| author.is_none_or(|name| *name == group.author));
        groups.find_map(|group| Some((group, group.record.releases().find(|release| release.id == id)?)))
    }

    /// Whether a restore of the cluster has lost the release of this order. A site that runs it takes no earlier one.
    pub fn is_lost(&self, id: OrderId) -> bool {
        self.lost.contains(&id)
    }

    /// The paths that have a stable release or a candidate.
    pub fn paths(&self) -> impl Iterator<Item = &str> {
        self.paths.iter().filter(|(_, place)| !place.active.is_empty()).map(|(path, _)| path.as_str())
    }

    /// The groups at a path that have a stable release or a candidate.
    pub fn active_at<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Group> + use<'a> {
        self.paths.get(path).into_iter().flat_map(|place| &place.active).map(|index| &self.groups[*index])
    }

    /// The groups at a path that hold a site. They need not select it any more, because a hold follows its site.
    pub fn holders<'a>(&'a self, path: &'a str, site: &'a str) -> impl Iterator<Item = &'a Group> {
        let holding = self
            .paths
            .get(path)
            .into_iter()
            .flat_map(|place| &place.holding)
            .map(|index| &self.groups[*index]);
        // A member that takes a record over copies its holds, and cannot end them in the original.
        let is_taken_over = move |group: &Group| {
            let has_ended = group.record.desired().is_none() || group.author.is_empty();
            let is_successor =
                |other: &Group| !other.is(group) && other.record.selector == group.record.selector;
            has_ended && self.active_at(path).any(is_successor)
        };
        holding.filter(move |group| group.record.holds.contains_key(site) && !is_taken_over(group))
    }

    /// Whether the sites record their trees at a path. A single order concerns only its participants.
    pub fn wants_reports(&self, path: &str) -> bool {
        let has_releases = |it: &Group| it.origin == Origin::Stored && it.record.releases().next().is_some();
        self.groups.iter().any(|group| group.record.path == path && has_releases(group))
    }

    /// A site's recorded report. Versions up to 0.4.0 write none.
    pub fn report(&self, path: &str, site: &str) -> Option<&Trees> {
        self.paths.get(path)?.reports.get(site)
    }

    pub(super) fn reports<'a>(
        &'a self,
        path: &str,
    ) -> impl Iterator<Item = (&'a String, &'a Trees)> + use<'a> {
        self.paths.get(path).into_iter().flat_map(|place| &place.reports)
    }

    pub(super) fn was_receiver(&self, id: OrderId, site: &str) -> bool {
        self.receivers.get(&id).is_some_and(|names| names.contains(site))
    }

    /// What a site has at a path, according to its report and its later ends.
    pub fn trees(&self, path: &str, site: &str) -> Trees {
        match self.report(path, site) {
            Some(report) => self.with_later_ends(report.clone(), site),
            None => {
                with_ends(Trees { path: path.to_owned(), ..Trees::default() }, site, self.orders_at(path, 0))
            }
        }
    }

    /// The local edits that a site has reported for the tree that it runs.
    pub fn local_edits(&self, path: &str, site: &str) -> Option<&str> {
        let id = self.trees(path, site).runs?.order;
        let difference = self.order(id)?.ends.get(site)?.report.difference.as_ref()?;
        (difference.order == Some(id)).then_some(&difference.text)
    }

    /// Adds a site's ends that are newer than its report. Only orders in force count, because the others keep the results of
    /// an earlier machine with this name.
    pub fn with_later_ends(&self, report: Trees, site: &str) -> Trees {
        let later = self.orders_at(&report.path, report.last_order);
        with_ends(
            report,
            site,
            later.filter(|it| self.recorded.get(&it.id).is_some_and(|it| it.is_in_force())),
        )
    }
}

fn with_ends<'a>(mut trees: Trees, site: &str, orders: impl Iterator<Item = &'a Ledger>) -> Trees {
    for ledger in orders.filter(|ledger| !ledger.order.sources.iter().any(|source| source == site)) {
        if let Some(end) = ledger.ends.get(site) {
            trees.handle_end(ledger.id, end);
        }
    }
    trees
}
