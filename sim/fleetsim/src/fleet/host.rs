//! What a simulated core reads about its node.
use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use dwcp_cluster::{ClusterError, Finding, OwnerKey, Roster, RosterMember};
use dwcp_config::{Config, LocalClock};
use dwcp_consensus::ReplicaId;
use dwcp_member::mesh::{Member, Membership, Mesh, Roles};
use dwcp_member::ports::{Gossip, Host, PartTable, Replica, SILENT_AFTER};
use dwcp_member::swarm::{FoundDamage, OrderKey, PartStatus};

use super::dataplane::Part;

pub(crate) struct SimulatedHost {
    index: usize,
    config: Config,
    now_ms: Rc<Cell<u64>>,
    pub(super) clock_offset_ms: Cell<i64>,
    /// The roster from which the mesh was derived. Both survive a crash, as control's stored membership does.
    roster: RefCell<Arc<Roster>>,
    mesh: RefCell<Arc<Mesh>>,
    pub(crate) memory: RefCell<Memory>,
    /// The other members whose lanes this node refuses, because they need an upgrade.
    pub(super) outdated_versions: RefCell<BTreeMap<String, String>>,
}

/// What a crash erases.
#[derive(Default)]
pub(crate) struct Memory {
    started_ms: u64,
    /// When the node last reached a quorum.
    pub(super) contact_ms: Option<u64>,
    pub(super) facts: Rc<Facts>,
    /// The other members' gossip, by their index.
    pub(super) heard: BTreeMap<usize, Heartbeat>,
    pub(crate) parts: BTreeMap<OrderKey, Part>,
    /// The damage that parts have found, until the core takes it.
    pub(crate) damage: BTreeMap<String, FoundDamage>,
}

/// One member's values, by topic.
pub(super) type Facts = BTreeMap<String, Vec<u8>>;

#[derive(Clone)]
pub(super) struct Heartbeat {
    pub(super) sent_ms: u64,
    pub(super) received_ms: u64,
    pub(super) clock_offset_ms: i64,
    pub(super) facts: Rc<Facts>,
}

impl SimulatedHost {
    pub(super) fn new(index: usize, yaml: &str, now_ms: Rc<Cell<u64>>) -> Self {
        let config = dwcp_config::parse(yaml, "node.yaml").expect("a scenario's configuration is valid");
        let mesh = RefCell::new(Arc::new(Mesh::new(&config, Membership::default())));
        Self {
            index,
            config,
            now_ms,
            clock_offset_ms: Cell::new(0),
            roster: RefCell::default(),
            mesh,
            memory: RefCell::default(),
            outdated_versions: RefCell::default(),
        }
    }

    pub(super) fn now_ms(&self) -> u64 {
        self.now_ms.get()
    }

    pub(super) fn clear_memory(&self) {
        self.memory.replace(Memory { started_ms: self.now_ms(), ..Memory::default() });
    }

    pub(super) fn roster(&self) -> Arc<Roster> {
        Arc::clone(&self.roster.borrow())
    }

    pub(super) fn set_roster(&self, roster: &Arc<Roster>) {
        if Arc::ptr_eq(&self.roster.replace(Arc::clone(roster)), roster) {
            return;
        }
        let member = |listed: &RosterMember| Member {
            name: listed.name.clone(),
            fingerprint: listed.fingerprint,
            site: listed.site.clone(),
            region: listed.region.clone(),
            labels: listed.labels.clone(),
            data_address: listed.data_address.clone(),
            roles: Roles::of(listed, false),
            ..Member::default()
        };
        let membership =
            Membership { local: self.fingerprint(), members: roster.members.iter().map(member).collect() };
        self.mesh.replace(Arc::new(Mesh::new(&self.config, membership)));
    }

    fn age(&self, member: &RosterMember) -> Duration {
        let memory = self.memory.borrow();
        let heard_ms = memory.heard.get(&index_of(member)).map_or(memory.started_ms, |it| it.received_ms);
        Duration::from_millis(self.now_ms() - heard_ms)
    }
}

pub(super) fn index_of(member: &RosterMember) -> usize {
    member.replica.0.into()
}

/// Stands in for a signature, which would take most of a run's time.
fn signature(signer: &[u8; 32], domain: &str, bytes: &[u8]) -> [u8; 64] {
    let mut signature = [0; 64];
    blake3::Hasher::new_keyed(signer)
        .update(domain.as_bytes())
        .update(bytes)
        .finalize_xof()
        .fill(&mut signature);
    signature
}

impl Host for SimulatedHost {
    fn mesh(&self) -> Arc<Mesh> {
        Arc::clone(&self.mesh.borrow())
    }

    fn is_draining(&self) -> bool {
        false
    }

    fn is_stopping(&self) -> bool {
        false
    }

    fn is_restoring(&self) -> bool {
        false
    }

    fn has_records(&self) -> bool {
        true
    }

    fn membership_error(&self) -> ClusterError {
        ClusterError::NotMember
    }

    fn owner_key(&self, _: Option<&str>) -> Result<OwnerKey, ClusterError> {
        Err(ClusterError::Impossible("the simulated cluster has no owner key".into()))
    }

    fn local_clock(&self, now_ms: u64) -> LocalClock {
        LocalClock::utc(now_ms)
    }
}

impl Replica for SimulatedHost {
    fn id(&self) -> ReplicaId {
        ReplicaId(self.index as u16)
    }

    fn fingerprint(&self) -> [u8; 32] {
        let mut fingerprint = [1; 32];
        fingerprint[..2].copy_from_slice(&self.id().0.to_be_bytes());
        fingerprint
    }

    fn reached(&self) -> Vec<ReplicaId> {
        let is_reached = |member: &&RosterMember| {
            self.memory.borrow().heard.contains_key(&index_of(member)) && self.age(member) < SILENT_AFTER
        };
        self.roster().members.iter().filter(is_reached).map(|member| member.replica).collect()
    }

    fn duplicates(&self) -> Vec<String> {
        Vec::new()
    }

    fn outdated(&self) -> Option<Finding> {
        None
    }

    fn missing_quorum(&self) -> Option<String> {
        let is_recent = |contact_ms| Duration::from_millis(self.now_ms() - contact_ms) < SILENT_AFTER;
        (!self.memory.borrow().contact_ms.is_some_and(is_recent))
            .then(|| "the cluster has no quorum".to_owned())
    }

    fn is_failing(&self) -> bool {
        false
    }

    fn sign(&self, domain: &str, bytes: &[u8]) -> [u8; 64] {
        signature(&self.fingerprint(), domain, bytes)
    }

    fn is_signed_by(&self, member: &RosterMember, domain: &str, bytes: &[u8], signed: &[u8; 64]) -> bool {
        signature(&member.fingerprint, domain, bytes) == *signed
    }
}

impl Gossip for SimulatedHost {
    fn publish(&self, topic: &str, value: Vec<u8>) -> Result<(), String> {
        if value.len() > dwcp_crdt::VALUE_BYTES_MAX {
            return Err("the fact is too large".to_owned());
        }
        let facts = &mut self.memory.borrow_mut().facts;
        if facts.get(topic) != Some(&value) {
            Rc::make_mut(facts).insert(topic.to_owned(), value);
        }
        Ok(())
    }

    fn retract(&self, topic: &str) {
        let facts = &mut self.memory.borrow_mut().facts;
        if facts.contains_key(topic) {
            Rc::make_mut(facts).remove(topic);
        }
    }

    fn visit_facts(&self, topic: &str, visit: &mut dyn FnMut(&str, Duration, &[u8])) {
        let memory = self.memory.borrow();
        for member in &self.roster().members {
            if index_of(member) == self.index {
                memory
                    .facts
                    .get(topic)
                    .into_iter()
                    .for_each(|value| visit(&member.name, Duration::ZERO, value));
            } else if let Some(value) = memory.heard.get(&index_of(member)).and_then(|it| it.facts.get(topic))
            {
                visit(&member.name, self.age(member), value);
            }
        }
    }

    fn ages(&self) -> BTreeMap<String, Duration> {
        let roster = self.roster();
        let others = roster.members.iter().filter(|member| index_of(member) != self.index);
        others.map(|member| (member.name.clone(), self.age(member))).collect()
    }

    fn absences(&self, _: &[ReplicaId]) -> BTreeMap<String, Duration> {
        self.ages()
    }

    fn outdated_versions(&self) -> BTreeMap<String, String> {
        self.outdated_versions.borrow().clone()
    }

    fn clock_offsets(&self) -> BTreeMap<String, i64> {
        let memory = self.memory.borrow();
        let offset = |member: &RosterMember| {
            let heartbeat = memory.heard.get(&index_of(member))?;
            Some((member.name.clone(), heartbeat.clock_offset_ms - self.clock_offset_ms.get()))
        };
        self.roster().members.iter().filter_map(offset).collect()
    }
}

impl PartTable for SimulatedHost {
    fn status(&self, key: OrderKey) -> Option<PartStatus> {
        self.memory.borrow().parts.get(&key)?.status.clone()
    }

    fn statuses(&self) -> Vec<(OrderKey, PartStatus)> {
        self.memory
            .borrow()
            .parts
            .iter()
            .filter_map(|(key, part)| Some((*key, part.status.clone()?)))
            .collect()
    }

    fn take_damage(&self) -> BTreeMap<String, FoundDamage> {
        std::mem::take(&mut self.memory.borrow_mut().damage)
    }
}
