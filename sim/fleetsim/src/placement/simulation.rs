//! A cluster of members with pools, which runs under the oracle's observation.
use std::cell::{Cell, Ref, RefCell};
use std::rc::Rc;

use dwcp_cluster::{RecordId, RecordPut, RecordWrite};
use dwcp_member::fleet::orders::OrderError;
use dwcp_member::ports::Replica as _;
use dwcp_orchestration::placement::{DATASETS, Entry, Rule};

use super::Report;
use super::commands::Command;
use super::dataplane::{PoolDataplane, Storage};
use super::oracle::{Oracle, Truth};
use super::pool::Pool;
use crate::fleet::{Event, Layout, World};

/// The members, their pools and the oracle.
pub struct Simulation {
    /// The members, and everything between them.
    pub world: World,
    pub(super) storage: Rc<RefCell<Storage>>,
    pub(super) oracle: Oracle,
    /// When the records last changed.
    written_ms: u64,
}

/// The result of a command. It is empty while the command runs, or if its node has crashed.
pub(super) type Pending = Rc<Cell<Option<Result<(), OrderError>>>>;

impl Simulation {
    /// Starts a member for each size of a pool. Pairs of members share a site. Every third site is in the region `us`, so
    /// `n4` is the first member there, and the others are in `eu`.
    pub fn new(seed: u64, pool_bytes: &[u64]) -> Self {
        let pools = pool_bytes.iter().map(|&size_bytes| Pool { size_bytes, ..Pool::default() }).collect();
        let storage = Rc::new(RefCell::new(Storage { pools, events: Vec::new(), received_bytes: 0 }));
        let config =
            |bytes| format!("{FLEET}\nexports: [{{name: pool, path: /pool, pool: {bytes}, members: all}}]");
        let configs: Vec<String> = pool_bytes.iter().map(config).collect();
        let dataplane = Rc::new(PoolDataplane(Rc::clone(&storage)));
        let mut world = World::new(seed, Layout::ManyVoters, &configs, dataplane);
        world.cluster.change_members(|members| {
            for (index, member) in members.iter_mut().enumerate() {
                member.site = format!("site-{}", index / 2);
                member.region = if index / 2 % 3 == 2 { "us" } else { "eu" }.to_owned();
            }
        });
        Self { world, storage, oracle: Oracle::default(), written_ms: 0 }
    }

    /// Lets time pass.
    pub fn run(&mut self, seconds: u64) {
        let end_ms = self.world.now_ms() + seconds * 1000;
        self.observe();
        while self.world.step_until(end_ms) {
            self.observe();
        }
    }

    /// Runs until no record has changed and no part has been declared for 10 s, but for at most an hour.
    pub fn settle(&mut self) {
        let mut active_ms = self.world.now_ms();
        let limit_ms = active_ms + 3_600_000;
        while self.world.now_ms() < limit_ms.min(active_ms + QUIET_MS) {
            self.run(1);
            let has_parts = self.world.nodes.iter().any(|node| !node.host.memory.borrow().parts.is_empty());
            active_ms = if has_parts { self.world.now_ms() } else { active_ms.max(self.written_ms) };
        }
    }

    /// Runs an operator's command to its end. Returns `None` if the node is off, or crashes first.
    pub fn command(&mut self, member: usize, command: Command) -> Option<Result<(), OrderError>> {
        let result = self.begin(member, command);
        while Rc::strong_count(&result) > 1 && self.world.step_until(u64::MAX) {
            self.observe();
        }
        result.take()
    }

    /// The rules of the data sets, oldest first.
    pub fn rules(&self) -> Vec<Rule> {
        let records = self.world.cluster.records();
        let mut entries: Vec<_> = records.table(DATASETS).collect();
        entries.sort_by_key(|record| record.serial);
        let parse = |record: &dwcp_cluster::Record| serde_json::from_slice::<Entry>(&record.value).ok();
        entries.into_iter().filter_map(parse).map(|entry| entry.rule).collect()
    }

    /// The members that have an intact copy on disk.
    pub fn holders(&self, rule: &Rule) -> Vec<usize> {
        Truth { world: &self.world, pools: &self.pools() }.intact(rule)
    }

    /// What the oracle has found so far.
    pub fn report(&self) -> &Report {
        &self.oracle.report
    }

    /// Makes one piece of a copy wrong.
    pub fn damage_copy(&mut self, member: usize, rule: &Rule, piece: u32) {
        self.judge(|oracle, truth| oracle.handle_loss(truth, rule, member));
        if let Some(copy) = self.storage.borrow_mut().pools[member].copies.get_mut(&rule.directory()) {
            copy.pieces &= !(1 << piece);
        }
    }

    /// Removes a copy's directory behind its holder's back.
    pub fn lose_copy(&mut self, member: usize, rule: &Rule) {
        self.judge(|oracle, truth| oracle.handle_loss(truth, rule, member));
        self.storage.borrow_mut().pools[member].copies.remove(&rule.directory());
    }

    /// Takes a member out of the cluster, as the last step of `dwcp cluster leave` does.
    pub fn remove_member(&mut self, member: usize) {
        self.judge(|oracle, truth| oracle.handle_leave(truth, member));
        let name = self.world.nodes[member].name.clone();
        self.world.cluster.change_members(|members| members.retain(|listed| listed.name != name));
        self.world.crash(member);
    }

    pub(super) fn begin(&mut self, member: usize, command: Command) -> Pending {
        self.world.trace(format_args!("n{member}: {command:?}"));
        self.world.begin(member, async move |fleet| command.send(fleet).await)
    }

    /// Writes a record in a member's name, without its core. Each member sees the record within a second.
    pub(super) fn put(
        &mut self,
        member: usize,
        table: &'static str,
        key: &str,
        value: &impl serde::Serialize,
    ) {
        let id = RecordId::new(table, self.world.nodes[member].host.fingerprint(), key);
        let value = serde_json::to_vec(value).expect("a record can be encoded");
        let write = RecordWrite { puts: vec![RecordPut { id, value }], ..RecordWrite::default() };
        self.world.cluster.write(member, write).expect("a member may write its own records");
    }

    pub(super) fn pools(&self) -> Ref<'_, [Pool]> {
        Ref::map(self.storage.borrow(), |storage| &storage.pools[..])
    }

    pub(super) fn judge<T>(&mut self, judge: impl FnOnce(&mut Oracle, Truth<'_>) -> T) -> T {
        judge(&mut self.oracle, Truth { world: &self.world, pools: &self.storage.borrow().pools })
    }

    /// Shows the oracle what the last step has done. A step commits at most one write.
    fn observe(&mut self) {
        for event in std::mem::take(&mut self.world.events) {
            if let Event::Wrote(member) = event {
                self.written_ms = self.world.now_ms();
                self.judge(|oracle, truth| oracle.handle_write(truth, member));
            }
        }
        let events = std::mem::take(&mut self.storage.borrow_mut().events);
        for event in events {
            self.judge(|oracle, truth| oracle.handle_event(truth, event));
        }
    }
}

/// The times are far shorter than the defaults, so that a run of some minutes has repairs and scrubs.
const FLEET: &str = "fleet: {repair_after: 20s, scrub_interval: 150s, scrub_rate: 1000Gbps}";
const QUIET_MS: u64 = 10_000;
