//! This node's CRDT replica, its peers and the statistics of their exchanges. The gossip task updates it; the HTTP API,
//! metrics and health checks read it.
use std::collections::{BTreeMap, VecDeque};
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::time::Duration;

use dwcp_api::{ClusterNodeState, ClusterState, ExchangeStats, NodeFreshness};
use dwcp_cluster::{Latency, LocalMember, Role, Roster, RosterMember};
use dwcp_config::Sync as Settings;
use dwcp_consensus::ReplicaId;
use dwcp_crdt::{Input, NodeId, Now, Output, RejectReason, Replica, Star};

use super::{GossipHealth, GossipStats, clocks, node_state, versions};
use crate::monitoring::stats::monotonic_ns;

/// One member.
#[derive(Debug, Clone)]
pub(super) struct GossipMember {
    pub(super) id: NodeId,
    pub(super) replica: ReplicaId,
    pub(super) name: String,
    address: String,
    since_ns: u64,
    /// When the member was last found without a connection.
    unreached_ns: u64,
    is_reached: bool,
    /// When a message from this member was last refused because of clock skew.
    refused_ns: Option<u64>,
}

impl GossipMember {
    pub(super) fn is_voter(&self) -> bool {
        Role::of(self.replica) == Role::Voter
    }
}

/// This node's gossip state.
#[derive(Debug)]
pub(crate) struct GossipState {
    pub(super) replica: Replica,
    /// The state of the non-voters. On a non-voter, it has that of the voters too, and `replica` has only this node's.
    pub(super) star: Star,
    pub(super) me: NodeId,
    pub(super) is_voter: bool,
    /// The roster from which `members` was made.
    roster: Arc<Roster>,
    /// The voters that are connected to this node.
    hubs: Vec<NodeId>,
    /// The messages of `star` that have not been sent.
    outbox: Vec<(NodeId, Vec<u8>)>,
    /// The index in `members` of each ID.
    indices: BTreeMap<NodeId, usize>,
    latency: Latency,
    /// The latest latencies, so that the reported quantiles reflect current conditions.
    recent: VecDeque<Duration>,
    /// Sorted by replica ID.
    pub(super) members: Vec<GossipMember>,
    /// The members that need an upgrade. They are found once in each round, because every order asks for them.
    pub(super) outdated_versions: BTreeMap<String, String>,
    settings: Settings,
}

impl GossipState {
    /// Returns `None` if the roster does not include this node.
    pub(crate) fn new(local: &LocalMember, settings: &Settings) -> Option<Self> {
        let me = id(local.roster().by_replica(local.me)?);
        Some(Self { is_voter: local.is_voter(), ..Self::of_voter(me, settings) })
    }

    fn of_voter(me: NodeId, settings: &Settings) -> Self {
        Self {
            replica: new_replica(me, settings, now()),
            star: Star::new(me, RandomState::new().hash_one(monotonic_ns()))
                .with_essential_keys(node_state::is_essential),
            me,
            is_voter: true,
            roster: Arc::default(),
            hubs: Vec::new(),
            outbox: Vec::new(),
            indices: BTreeMap::new(),
            latency: Latency::default(),
            recent: VecDeque::new(),
            members: Vec::new(),
            outdated_versions: BTreeMap::new(),
            settings: settings.clone(),
        }
    }

    /// Records the latency of a completed exchange.
    fn observe(&mut self, took: Duration) {
        self.latency.observe(took);
        self.recent.truncate(RECENT_MAX - 1);
        self.recent.push_front(took);
    }

    /// A quantile of the recent latencies, in seconds; `None` before the first exchange.
    fn quantile_s(&self, per_mille: usize) -> Option<f64> {
        let mut sorted: Vec<Duration> = self.recent.iter().copied().collect();
        sorted.sort_unstable();
        let index = (sorted.len() * per_mille).div_ceil(1000).saturating_sub(1);
        sorted.get(index).map(Duration::as_secs_f64)
    }

    /// Applies the current connections and settings.
    pub(crate) fn follow(&mut self, local: &LocalMember, settings: &Settings) {
        self.follow_roster(local.roster());
        let reached = local.reached();
        for entry in &mut self.members {
            entry.is_reached = reached.binary_search(&entry.replica).is_ok();
            if !entry.is_reached {
                entry.unreached_ns = monotonic_ns();
            }
        }
        self.outdated_versions = versions::outdated(self);
        self.replica.set_interval(settings.sync_interval.as_nanos() as u64);
        self.settings = settings.clone();
    }

    /// Applies the member list if it has changed.
    pub(crate) fn follow_roster(&mut self, roster: Arc<Roster>) {
        if Arc::ptr_eq(&roster, &self.roster) {
            return;
        }
        let now_ns = monotonic_ns();
        let entry = |member: &RosterMember| {
            let id = id(member);
            let before = self.member(id);
            GossipMember {
                id,
                replica: member.replica,
                name: member.name.clone(),
                address: member.address.clone(),
                // A member with a new role needs time to be heard in that role.
                since_ns: before.filter(|it| it.replica == member.replica).map_or(now_ns, |it| it.since_ns),
                unreached_ns: before.map_or(now_ns, |entry| entry.unreached_ns),
                is_reached: before.is_some_and(|entry| entry.is_reached),
                refused_ns: before.and_then(|entry| entry.refused_ns),
            }
        };
        let members = roster.members.iter().map(entry).collect();
        self.set_members(members);
        self.star.subscribe(roster.is_partial.then(|| self.others().map(|entry| entry.id).collect()));
        self.roster = roster;
    }

    /// Whether this non-voter has received the state of all members.
    pub(crate) fn has_all_members(&self) -> bool {
        !self.roster.is_partial && self.star.has_caught_up()
    }

    fn set_members(&mut self, members: Vec<GossipMember>) {
        self.indices = members.iter().enumerate().map(|(index, entry)| (entry.id, index)).collect();
        self.star.set_members(members.iter().map(|entry| (entry.id, entry.is_voter())).collect());
        self.members = members;
        self.set_peers();
    }

    fn set_peers(&mut self) {
        let peers = self.members.iter().filter(|entry| self.is_in_replica(entry));
        let peers: Vec<NodeId> = peers.map(|entry| entry.id).collect();
        // This input never fails.
        let _ = self.replica.handle(now(), Input::Members(&peers));
    }

    /// Replaces the replica if the clock has been corrected since it was far ahead, because the others would refuse its
    /// timestamps until that time comes. The next round publishes this node's state again.
    pub(crate) fn recover_from_clock_step(&mut self, now: Now) {
        if self.replica.is_ahead_of(now) {
            tracing::warn!(component = "ass", "the clock has gone back; gossip starts again");
            self.replica = new_replica(self.me, &self.settings, now);
            self.members.iter_mut().for_each(|entry| entry.since_ns = now.monotonic_ns);
            self.set_peers();
        }
    }

    fn member(&self, id: NodeId) -> Option<&GossipMember> {
        self.members.get(*self.indices.get(&id)?)
    }

    fn index_of(&self, replica: ReplicaId) -> Option<usize> {
        self.members.binary_search_by_key(&replica, |entry| entry.replica).ok()
    }

    /// Whether a member's state is in `replica` instead of `star`.
    fn is_in_replica(&self, entry: &GossipMember) -> bool {
        entry.id == self.me || self.is_voter && entry.is_voter()
    }

    /// A member's value for a key, which is given without the member's prefix.
    pub(super) fn value(&self, entry: &GossipMember, key: &str) -> Option<&[u8]> {
        if !self.is_in_replica(entry) {
            return self.star.get(entry.id, key.as_bytes());
        }
        node_state::value(self.replica.store(), entry.id, key)
    }

    /// Handles a message from a member that was authenticated by its certificate.
    pub(crate) fn handle_message(&mut self, from: ReplicaId, bytes: &[u8]) {
        let Some(index) = self.index_of(from) else { return };
        let entry = &mut self.members[index];
        let result = if Star::is_message(bytes) {
            self.star.set_wall_clock(now().wall_ms);
            let result = self.star.handle_message(monotonic_ns(), entry.id, bytes);
            self.outbox.extend(self.star.reply(monotonic_ns(), entry.id));
            self.outbox.extend(self.star.flush(monotonic_ns(), &self.hubs));
            result
        } else {
            self.replica.handle(now(), Input::Message { from: entry.id, bytes })
        };
        let Err(error) = result else { return };
        let member = &entry.name;
        if error == RejectReason::Future && entry.refused_ns.replace(monotonic_ns()).is_none() {
            tracing::warn!(component = "ass", member, %error, "message refused; later ones may be refused too");
        } else {
            tracing::debug!(component = "ass", member, %error, "message refused");
        }
    }

    /// Starts the next exchange.
    pub(crate) fn handle_timeout(&mut self) {
        // This input never fails.
        let _ = self.replica.handle(now(), Input::Timeout);
    }

    /// Says whether this node needs the facts of others promptly.
    pub(crate) fn set_busy(&mut self, is_busy: bool) {
        self.star.set_busy(is_busy);
    }

    /// Starts the next exchange with the `neighbours`, if the cluster has non-voters.
    pub(crate) fn start_star_round(&mut self, neighbours: &[ReplicaId]) {
        self.hubs.clear();
        if self.members.last().is_none_or(GossipMember::is_voter) {
            return;
        }
        self.update_own_row();
        let connected = neighbours.iter().filter_map(|replica| self.members.get(self.index_of(*replica)?));
        let connected: Vec<&GossipMember> = connected.collect();
        let ids: Vec<NodeId> = connected.iter().map(|entry| entry.id).collect();
        self.hubs = connected.iter().filter(|it| it.is_voter()).map(|it| it.id).collect();
        self.outbox.extend(self.star.round(monotonic_ns(), &ids));
    }

    /// Passes this node's changes on to the voters before the next round.
    pub(crate) fn flush(&mut self) {
        self.update_own_row();
        self.outbox.extend(self.star.flush(monotonic_ns(), &self.hubs));
    }

    fn update_own_row(&mut self) {
        let store = self.replica.store();
        let prefix = node_state::prefix(self.me);
        let bytes_sent = self.own_bytes_sent().to_le_bytes();
        let own = node_state::entries(store, self.me, &prefix);
        self.star.set_own(own.chain([(node_state::BYTES_SENT, &bytes_sent[..])]));
        self.star.set_wall_clock(now().wall_ms);
    }

    /// Sends the pending messages and records completed exchanges.
    pub(crate) fn dispatch_outputs(&mut self, local: &LocalMember) {
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Send { to, bytes } => self.outbox.push((to, bytes)),
                Output::Synchronised { took_ns, .. } => self.observe(Duration::from_nanos(took_ns)),
            }
        }
        for (to, bytes) in std::mem::take(&mut self.outbox) {
            if let Some(member) = self.member(to) {
                local.send_gossip(member.replica, bytes);
            }
        }
    }

    /// When a member was last heard of, if it ever was.
    fn heard_ns(&self, entry: &GossipMember, now_ns: u64) -> Option<u64> {
        if self.is_in_replica(entry) {
            self.replica.changed_ns(entry.id)
        } else {
            self.star.heard_ns(entry.id, now_ns)
        }
    }

    /// The time since the last update from a member.
    pub(super) fn age(&self, entry: &GossipMember, now_ns: u64) -> Duration {
        let last_seen_ns = self.heard_ns(entry, now_ns).unwrap_or(entry.since_ns);
        Duration::from_nanos(now_ns.saturating_sub(last_seen_ns))
    }

    /// The same, but for a member in the sorted list `reached` at most the time since it returned.
    pub(super) fn absence(&self, entry: &GossipMember, reached: &[ReplicaId], now_ns: u64) -> Duration {
        let age = self.age(entry, now_ns);
        let connected_for = Duration::from_nanos(now_ns.saturating_sub(entry.unreached_ns));
        if reached.binary_search(&entry.replica).is_ok() { age.min(connected_for) } else { age }
    }

    /// The bytes that all voters have sent, or on a non-voter those that it has sent itself.
    fn own_bytes_sent(&self) -> u64 {
        u64::try_from(self.replica.store().count(node_state::BYTES_SENT)).unwrap_or(0)
    }

    /// The bytes that all members have sent.
    fn bytes_sent(&self) -> u64 {
        let count = |entry: &GossipMember| {
            let bytes =
                self.star.get(entry.id, node_state::BYTES_SENT).and_then(|bytes| bytes.try_into().ok());
            bytes.map_or(0, u64::from_le_bytes)
        };
        let remote = self.members.iter().filter(|entry| !self.is_in_replica(entry));
        // Each voter reports the sum of all voters.
        let voters = remote.clone().filter(|entry| entry.is_voter()).map(count).max().unwrap_or(0);
        let non_voters = remote.filter(|entry| !entry.is_voter()).map(count);
        non_voters.chain([voters]).fold(self.own_bytes_sent(), u64::saturating_add)
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &GossipMember> {
        self.members.iter().filter(|entry| entry.id != self.me)
    }

    /// The members whose faults count against this node's health. A non-voter does not answer for other non-voters.
    pub(super) fn monitored(&self) -> impl Iterator<Item = &GossipMember> {
        self.others().filter(|entry| self.is_voter || entry.is_voter())
    }

    /// Evaluates gossip health. One unreachable member is not a fault of this node. Gossip is stale if a connected
    /// member sends no updates, or if no member sends any.
    pub(super) fn health(&self, now_ns: u64) -> GossipHealth {
        let late_after = self.settings.max_staleness + self.settings.convergence_timeout;
        let late: Vec<&GossipMember> =
            self.monitored().filter(|entry| self.age(entry, now_ns) > late_after).collect();
        let is_recent = |at_ns: u64| Duration::from_nanos(now_ns.saturating_sub(at_ns)) <= late_after;
        let refused = late.iter().filter(|entry| entry.refused_ns.is_some_and(is_recent));
        let refused: Vec<&str> = refused.map(|entry| entry.name.as_str()).collect();
        if !refused.is_empty() {
            let names = refused.join(", ");
            return GossipHealth::Stale(format!(
                "messages are refused: compare the clocks of this node and {names}"
            ));
        }
        if let Some(fault) = clocks::fault(self) {
            return GossipHealth::Stale(fault);
        }
        // It is normal for all non-voters to be offline.
        let has_other_voters = self.others().any(GossipMember::is_voter);
        if has_other_voters && self.others().all(|entry| self.age(entry, now_ns) > late_after) {
            return GossipHealth::Stale(
                "no updates from any other member; see `dwcp status` on them, and check that sync.enabled is set"
                    .into(),
            );
        }
        if let Some(entry) = late.iter().find(|entry| entry.is_reached) {
            let (name, seconds) = (&entry.name, self.age(entry, now_ns).as_secs());
            return GossipHealth::Stale(format!(
                "{name} is connected but has sent no update for {seconds} s; see `dwcp status` on it"
            ));
        }
        let was_seen = |entry: &GossipMember| self.heard_ns(entry, now_ns).is_some();
        if late.is_empty() && has_other_voters && !self.others().any(was_seen) {
            return GossipHealth::Starting;
        }
        GossipHealth::Fresh
    }

    pub(super) fn stats(&self, now_ns: u64) -> GossipStats {
        let age = |entry: &GossipMember| (entry.name.clone(), self.age(entry, now_ns).as_secs_f64());
        let (entries, tombstones, bytes) = self.replica.store().size();
        GossipStats {
            latency: self.latency,
            quantiles: [(0.5, 500), (0.9, 900), (0.99, 990)]
                .map(|(quantile, per_mille)| (quantile, self.quantile_s(per_mille))),
            exchanges: self.replica.stats(),
            entries,
            tombstones,
            bytes,
            ages: self.others().map(age).collect(),
        }
    }

    /// The state for the API.
    pub(super) fn state(&self, now_ns: u64) -> ClusterState {
        let exchanges = self.replica.stats();
        let (entries, _, bytes) = self.replica.store().size();
        ClusterState {
            schema: ClusterState::SCHEMA,
            enabled: true,
            carried_bytes: self.bytes_sent(),
            exchange: Some(ExchangeStats {
                interval_seconds: self.settings.sync_interval.as_secs_f64(),
                latency_seconds_p50: self.quantile_s(500),
                latency_seconds_p99: self.quantile_s(990),
                answered: exchanges.answered,
                unanswered: exchanges.unanswered,
                compared: exchanges.compared,
                refused: exchanges.refused,
                entries: entries as u64,
                bytes: bytes as u64,
            }),
            nodes: self.members.iter().map(|entry| self.node(entry, now_ns)).collect(),
        }
    }

    fn node(&self, entry: &GossipMember, now_ns: u64) -> ClusterNodeState {
        let is_own = entry.id == self.me;
        let was_seen = is_own || self.heard_ns(entry, now_ns).is_some();
        let age = if is_own { Duration::ZERO } else { self.age(entry, now_ns) };
        let published = if self.is_in_replica(entry) {
            node_state::parse(node_state::entries(
                self.replica.store(),
                entry.id,
                &node_state::prefix(entry.id),
            ))
        } else {
            node_state::parse(self.star.entries(entry.id))
        };
        ClusterNodeState {
            name: entry.name.clone(),
            replica: entry.replica.0,
            address: entry.address.clone(),
            freshness: match was_seen {
                true if age <= self.settings.max_staleness => NodeFreshness::Fresh,
                true => NodeFreshness::Stale,
                false => NodeFreshness::Unheard,
            },
            age_seconds: was_seen.then_some(age.as_secs_f64()),
            presence: published.presence,
            report: published.report,
            baseline_names: published.baselines,
        }
    }
}

const RECENT_MAX: usize = 512;

/// A member's writer ID in the CRDT. Its keys change with every admission, so a member that rejoins is a new writer.
fn id(member: &RosterMember) -> NodeId {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(&member.signing_key).as_bytes();
    NodeId(u64::from_le_bytes([a, b, c, d, e, f, g, h]))
}

fn new_replica(me: NodeId, settings: &Settings, now: Now) -> Replica {
    Replica::new(dwcp_crdt::Settings::new(me, settings.sync_interval.as_nanos() as u64), now)
}

/// The monotonic and wall-clock time.
pub(crate) fn now() -> Now {
    let since = std::time::SystemTime::now().duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
    Now { monotonic_ns: monotonic_ns(), wall_ms: since.as_millis() as u64 }
}

#[cfg(test)]
impl GossipState {
    /// The state of the member at position `me` of `names`. The members' IDs count from 1.
    pub(super) fn for_test(names: &[&str], me: usize) -> Self {
        let member = |name: &str, id: u16| GossipMember {
            id: NodeId(id.into()),
            replica: ReplicaId(id),
            name: name.to_owned(),
            address: String::new(),
            since_ns: 0,
            unreached_ns: 0,
            is_reached: true,
            refused_ns: None,
        };
        let members: Vec<GossipMember> = names.iter().zip(1..).map(|(name, id)| member(name, id)).collect();
        let mut state = Self::of_voter(members[me].id, &dwcp_config::Config::default().sync);
        state.set_members(members);
        state
    }
}

#[cfg(test)]
mod tests {
    use dwcp_crdt::Output;

    use super::*;

    #[test]
    fn clock_skew_is_reported() {
        let mut gossip = GossipState::for_test(&["oslo", "rome"], 0);
        let late_after = gossip.settings.max_staleness + gossip.settings.convergence_timeout;
        let ahead = Now { wall_ms: now().wall_ms + 120_000, ..now() };
        let mut wrong = Replica::new(dwcp_crdt::Settings::new(NodeId(2), 1), ahead);
        wrong.handle(ahead, Input::Members(&[NodeId(1), NodeId(2)])).unwrap();
        wrong.put(ahead, b"presence", b"here").unwrap();
        wrong.handle(ahead, Input::Timeout).unwrap();
        let Some(Output::Send { bytes, .. }) = wrong.poll_output() else { panic!("expected a request") };
        let later_ns = monotonic_ns() + late_after.as_nanos() as u64;
        gossip.handle_message(ReplicaId(2), &bytes);
        let why = "messages are refused: compare the clocks of this node and rome";
        assert_eq!(gossip.health(later_ns), GossipHealth::Stale(why.into()));
    }

    #[test]
    fn a_clock_is_named_only_if_its_offset_is_measured() {
        let health = |offsets_s: [i64; 4]| {
            let mut hub = GossipState::for_test(&["hub", "shop"], 0);
            let mut shop = Star::new(NodeId(2), 1);
            shop.set_members([(NodeId(1), true), (NodeId(2), false)].into());
            for offset_s in offsets_s {
                shop.set_wall_clock(now().wall_ms.saturating_add_signed(offset_s * 1000));
                hub.handle_message(ReplicaId(2), &shop.round(0, &[NodeId(1)])[0].1);
            }
            format!("{:?}", hub.health(u64::MAX))
        };
        assert!(health([-9000; 4]).contains("the clock of shop is 150 minutes behind"));
        assert!(!health([-9000, 0, -9000, -9000]).contains("clock"), "delayed messages show no offset");
    }

    #[test]
    fn a_silent_non_voter_does_not_degrade_another() {
        let mut shop = GossipState::for_test(&["shop", "kiosk"], 0);
        shop.members[1].replica = ReplicaId(200);
        assert_ne!(shop.health(u64::MAX), GossipHealth::Fresh);
        shop.is_voter = false;
        assert_eq!(shop.health(u64::MAX), GossipHealth::Fresh);
    }

    #[test]
    fn a_member_that_has_just_returned_is_not_absent_before_its_first_heartbeat() {
        let mut oslo = GossipState::for_test(&["oslo", "rome"], 0);
        oslo.members[1].since_ns = 0;
        oslo.members[1].unreached_ns = 59_000_000_000;
        let rome = &oslo.members[1];
        assert_eq!(oslo.absence(rome, &[], 60_000_000_000).as_secs(), 60);
        assert_eq!(oslo.absence(rome, &[rome.replica], 60_000_000_000).as_secs(), 1);
    }

    #[test]
    fn a_member_is_heard_again_after_its_clock_is_corrected() {
        let [mut oslo, mut rome] = [0, 1].map(|me| GossipState::for_test(&["oslo", "rome"], me));
        let ahead = Now { wall_ms: now().wall_ms + 600_000, ..now() };
        rome.replica.put(ahead, b"presence", b"early").unwrap();
        let mut is_heard = |rome: &mut GossipState| {
            rome.replica.put(now(), b"presence", b"here").unwrap();
            oslo.handle_timeout();
            let Some(Output::Send { bytes, .. }) = oslo.replica.poll_output() else { panic!("no request") };
            rome.handle_message(ReplicaId(1), &bytes);
            let Some(Output::Send { bytes, .. }) = rome.replica.poll_output() else { panic!("no response") };
            oslo.handle_message(ReplicaId(2), &bytes);
            oslo.replica.changed_ns(NodeId(2)).is_some()
        };
        rome.recover_from_clock_step(ahead);
        assert!(!is_heard(&mut rome));
        rome.recover_from_clock_step(now());
        assert!(is_heard(&mut rome));
    }
}
