//! This node's CRDT replica, its peers and the statistics of their exchanges. The gossip task updates it; the HTTP API,
//! metrics and health checks read it.
use std::collections::VecDeque;
use std::time::Duration;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::MemberInfo;
use dwcp_api::{ClusterNodeState, ClusterState, ExchangeStats, NodeFreshness};
use dwcp_cluster::{Latency, LocalMember};
use dwcp_config::Sync as Settings;
use dwcp_consensus::{Member, ReplicaId};
use dwcp_crdt::{Input, NodeId, Now, Output, RejectReason, Replica};

use super::{GossipHealth, GossipStats, node_state};
use crate::stats::monotonic_ns;

/// One member.
#[derive(Debug, Clone)]
pub(super) struct GossipMember {
    pub(super) id: NodeId,
    pub(super) replica: ReplicaId,
    pub(super) name: String,
    address: String,
    since_ns: u64,
    is_reached: bool,
    /// When a message from this member was last refused because of clock skew.
    refused_ns: Option<u64>,
}

/// This node's gossip state.
#[derive(Debug)]
pub(crate) struct GossipState {
    pub(super) replica: Replica,
    pub(super) me: NodeId,
    latency: Latency,
    /// The latest latencies, so that the reported quantiles reflect current conditions.
    recent: VecDeque<Duration>,
    pub(super) members: Vec<GossipMember>,
    settings: Settings,
}

impl GossipState {
    /// Returns `None` if the current epoch does not include this node.
    pub(crate) fn new(local: &LocalMember, settings: &Settings) -> Option<Self> {
        let epoch_config = local.view().epoch_config?;
        let me = id(epoch_config.members.iter().find(|member| member.replica == local.me)?);
        let interval_ns = settings.sync_interval.as_nanos() as u64;
        let replica = Replica::new(dwcp_crdt::Settings::new(me, interval_ns), now());
        let (latency, recent) = Default::default();
        Some(Self { replica, me, latency, recent, members: Vec::new(), settings: settings.clone() })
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

    /// Applies the current member list and settings.
    pub(crate) fn follow(&mut self, local: &LocalMember, settings: &Settings) {
        let reached = local.reached();
        let epoch_config = local.view().epoch_config;
        let now_ns = monotonic_ns();
        let entry = |member: &Member| {
            let about = MemberInfo::decode(&member.about).ok()?;
            let text = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
            let id = id(member);
            let before = self.members.iter().find(|entry| entry.id == id);
            Some(GossipMember {
                id,
                replica: member.replica,
                name: text(about.name),
                address: text(about.address),
                since_ns: before.map_or(now_ns, |entry| entry.since_ns),
                is_reached: reached.contains(&member.replica),
                refused_ns: before.and_then(|entry| entry.refused_ns),
            })
        };
        let members: Vec<GossipMember> =
            epoch_config.iter().flat_map(|epoch_config| &epoch_config.members).filter_map(entry).collect();
        if !members.iter().map(|entry| entry.id).eq(self.members.iter().map(|entry| entry.id)) {
            let ids: Vec<NodeId> = members.iter().map(|entry| entry.id).collect();
            // This input never fails.
            let _ = self.replica.handle(now(), Input::Members(&ids));
        }
        self.members = members;
        self.replica.set_interval(settings.sync_interval.as_nanos() as u64);
        self.settings = settings.clone();
    }

    fn replica_of(&self, id: NodeId) -> Option<ReplicaId> {
        self.members.iter().find(|entry| entry.id == id).map(|entry| entry.replica)
    }

    /// Handles a message from a member that was authenticated by its certificate.
    pub(crate) fn handle_message(&mut self, from: ReplicaId, bytes: &[u8]) {
        let Some(entry) = self.members.iter_mut().find(|entry| entry.replica == from) else { return };
        let Err(error) = self.replica.handle(now(), Input::Message { from: entry.id, bytes }) else { return };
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

    /// Sends the replica's pending messages and records completed exchanges.
    pub(crate) fn dispatch_outputs(&mut self, local: &LocalMember) {
        while let Some(output) = self.replica.poll_output() {
            match output {
                Output::Send { to, bytes } => {
                    if let Some(to) = self.replica_of(to) {
                        local.send_gossip(to, bytes);
                    }
                }
                Output::Synchronised { took_ns, .. } => self.observe(Duration::from_nanos(took_ns)),
            }
        }
    }

    /// The time since the last update from a member.
    pub(super) fn age(&self, entry: &GossipMember, now_ns: u64) -> Duration {
        let last_seen_ns = self.replica.changed_ns(entry.id).unwrap_or(entry.since_ns);
        Duration::from_nanos(now_ns.saturating_sub(last_seen_ns))
    }

    pub(super) fn others(&self) -> impl Iterator<Item = &GossipMember> {
        self.members.iter().filter(|entry| entry.id != self.me)
    }

    /// Evaluates gossip health. One unreachable member is not a fault of this node. Gossip is stale if a connected
    /// member sends no updates, or if no member sends any.
    pub(super) fn health(&self, now_ns: u64) -> GossipHealth {
        let late_after = self.settings.max_staleness + self.settings.convergence_timeout;
        let late: Vec<&GossipMember> =
            self.others().filter(|entry| self.age(entry, now_ns) > late_after).collect();
        let is_recent = |at_ns: u64| Duration::from_nanos(now_ns.saturating_sub(at_ns)) <= late_after;
        let refused = late.iter().filter(|entry| entry.refused_ns.is_some_and(is_recent));
        let refused: Vec<&str> = refused.map(|entry| entry.name.as_str()).collect();
        if !refused.is_empty() {
            let names = refused.join(", ");
            return GossipHealth::Stale(format!(
                "messages are refused: compare the clocks of this node and {names}"
            ));
        }
        // If this node's clock is wrong, the others refuse its messages without notifying it.
        if !late.is_empty() && late.len() == self.others().count() {
            return GossipHealth::Stale(
                "no updates from any other member; check the clocks, and that sync.enabled is set on them"
                    .into(),
            );
        }
        if let Some(entry) = late.iter().find(|entry| entry.is_reached) {
            let (name, seconds) = (&entry.name, self.age(entry, now_ns).as_secs());
            return GossipHealth::Stale(format!(
                "{name} is connected but has sent no update for {seconds} s; check its clock"
            ));
        }
        let was_seen = |entry: &GossipMember| self.replica.changed_ns(entry.id).is_some();
        if late.is_empty() && self.others().next().is_some() && !self.others().any(was_seen) {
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
            carried_bytes: u64::try_from(self.replica.store().count(node_state::BYTES_SENT)).unwrap_or(0),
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
        let was_seen = is_own || self.replica.changed_ns(entry.id).is_some();
        let age = if is_own { Duration::ZERO } else { self.age(entry, now_ns) };
        let published = node_state::published_by(self.replica.store(), entry.id);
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
fn id(member: &Member) -> NodeId {
    let [a, b, c, d, e, f, g, h, ..] = *blake3::hash(&member.keys.0).as_bytes();
    NodeId(u64::from_le_bytes([a, b, c, d, e, f, g, h]))
}

/// The monotonic and wall-clock time.
pub(super) fn now() -> Now {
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
            is_reached: true,
            refused_ns: None,
        };
        let members: Vec<GossipMember> = names.iter().zip(1..).map(|(name, id)| member(name, id)).collect();
        let ids: Vec<NodeId> = members.iter().map(|member| member.id).collect();
        let mut replica = Replica::new(dwcp_crdt::Settings::new(ids[me], 1), now());
        replica.handle(now(), Input::Members(&ids)).unwrap();
        let (latency, recent) = Default::default();
        Self { replica, me: ids[me], latency, recent, members, settings: dwcp_config::Config::default().sync }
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
}
