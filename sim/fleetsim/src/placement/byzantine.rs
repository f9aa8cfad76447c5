//! The attacks of a Byzantine member. It runs the real core on a dataplane that reports false results, so it records its
//! claims, vouches for them, reads from other holders and accuses them. It also writes records that no core would write.
use dwcp_orchestration::order::{Dataset, DatasetTask, Kind, Location, ORDERS, Order};
use dwcp_orchestration::placement::{DATASETS, Entry, Rule, hex};

use super::Simulation;
use super::pool::{Copy, root};

/// An order for a data set that the Byzantine member writes without asking its participants.
#[derive(Debug, Clone)]
pub enum ForgedOrder {
    /// This holder should pass its copy on to the Byzantine member.
    PassOn(usize),
    /// This holder should serve a fetch of the Byzantine member.
    Fetch(usize),
    /// These members should receive a copy from the Byzantine member, which thereby becomes their partner.
    Supply(Vec<usize>),
}

impl Simulation {
    /// Makes a member claim a copy of which it has no piece. Its core records the copy after its next listing.
    pub fn claim_copy(&mut self, member: usize, rule: &Rule) {
        self.world.trace(format_args!("n{member} claims a copy of {}", rule.name));
        let verified_ms = Some(self.world.nodes[member].unix_ms());
        let pool = &mut self.storage.borrow_mut().pools[member];
        pool.is_byzantine = true;
        pool.copies.insert(rule.directory(), Copy { verified_ms, ..Copy::empty(rule.clone()) });
    }

    /// Makes a member list another member's data set as removed.
    pub fn forge_removal(&mut self, member: usize, rule: &Rule) {
        self.world.trace(format_args!("n{member} forges the removal of {}", rule.name));
        let entry = Entry {
            rule: rule.clone(),
            manifest: None,
            removed_ms: Some(0),
            amendment: None,
            is_from_rescan: false,
        };
        self.put(member, DATASETS, &rule.id(), &entry);
    }

    /// Makes a member write an order.
    pub fn forge_order(&mut self, member: usize, rule: &Rule, forged: &ForgedOrder) {
        self.world.trace(format_args!("n{member} forges an order for {}: {forged:?}", rule.name));
        let id = rule.id();
        let records = self.world.cluster.records();
        let serials = records.table(DATASETS).filter(|record| record.key == id).map(|record| record.serial);
        let serial = serials.min().expect("the data set is listed");
        let names = |members: &[usize]| members.iter().map(|it| self.world.nodes[*it].name.clone()).collect();
        let dataset = Dataset { name: rule.name.clone(), id: serial, manifest: Some(hex(&root(&rule.name))) };
        let pass_on = |source: usize, receivers: &[usize]| Order {
            kind: Kind::DataSet(dataset.clone(), DatasetTask::Repair),
            sources: names(&[source]),
            from: Location::Pool,
            receivers: names(receivers),
            into: Location::Pool,
            options: Default::default(),
            bytes: rule.bytes,
            entries: rule.files,
            coded_thousandths: 1000,
            created_ms: self.world.nodes[member].unix_ms(),
            terms: Default::default(),
        };
        let order = match forged {
            ForgedOrder::PassOn(holder) => pass_on(*holder, &[member]),
            ForgedOrder::Fetch(holder) => Order {
                kind: Kind::DataSet(dataset.clone(), DatasetTask::Fetch(Default::default())),
                into: Location::Local(format!("/fetched/{}/", rule.name)),
                ..pass_on(*holder, &[member])
            },
            ForgedOrder::Supply(receivers) => pass_on(member, receivers),
        };
        self.put(member, ORDERS, &format!("forged-{}", self.world.cluster.revision), &order);
        // Its own core would refuse the order, and could end it before any other member has read it.
        self.world.nodes[member].is_cut = true;
        self.world.schedule(OFFLINE_MS, move |world| world.nodes[member].is_cut = false);
    }
}

const OFFLINE_MS: u64 = 2000;
