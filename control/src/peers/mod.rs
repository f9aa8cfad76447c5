//! The status of each configured peer, derived from dataplane events. Events for unconfigured names are ignored, so the
//! dataplane cannot make the table grow.
pub(crate) mod path_list;
pub(crate) mod path_status;
pub(crate) mod usage;

use std::collections::BTreeMap;

use dwcp_abi::ipc::{LaneChange, PathDecision, PathReport, PathStats, TunnelPeerStats};
use dwcp_api::{BreakerState, PathLimit, PathMode, PeerPath, PeerState, PeerStats, Timestamp};
use dwcp_config::Config;
use dwcp_job_adapter::LossAdvice;

use crate::jobs::BreakerStats;
use crate::monitoring::history::{Allocation, Scope};
use crate::peers::path_list::PathList;
use crate::peers::path_status::LastDecision;
use crate::peers::usage::PathUsage;
use crate::util::{FromPolicy, Now};

/// All configured peers.
#[derive(Default)]
pub(crate) struct Peers {
    by_name: BTreeMap<String, PeerStatus>,
}

struct PeerStatus {
    address: String,
    further_addresses: Vec<String>,
    fingerprint: String,
    /// Lanes for transfers, by worker.
    lanes: BTreeMap<usize, u16>,
    tunnel_lanes: u16,
    /// The lane count when the dataplane detached. If the count is the same after a reattach, no change is recorded.
    lanes_before: u32,
    is_encrypted: bool,
    changed_ms: Option<u64>,
    /// The message and its time in Unix milliseconds. A new lane removes it, and so does traffic a minute later.
    last_error: Option<(String, u64)>,
    /// Like `last_error`, but it is never removed. Lanes through a faulty relay are replaced as often as they fail.
    retained_error: Option<(String, u64)>,
    is_failing: bool,
    path: Option<PeerPath>,
    path_list: PathList,
    last_decision: LastDecision,
    loss_advice: LossAdvice,
}

impl Peers {
    /// Applies a new peer list, preserving the status of peers that remain.
    pub(crate) fn handle_config(&mut self, config: &Config) {
        let mut before = std::mem::take(&mut self.by_name);
        for peer in &config.peers {
            let (address, fingerprint) = (peer.address.clone(), peer.identity.to_string());
            let mut status = match before.remove(&peer.name) {
                Some(status) if status.fingerprint == fingerprint => PeerStatus { address, ..status },
                _ => PeerStatus::new(address, fingerprint),
            };
            status.further_addresses.clone_from(&peer.addresses.0);
            self.by_name.insert(peer.name.clone(), status);
        }
    }

    /// Handles a lane opening or closing, or a repeated lane count. Returns true if this is the peer's first lane.
    pub(crate) fn handle_lane(&mut self, worker: usize, change: &LaneChange<'_>, now: Now) -> bool {
        let Ok(name) = std::str::from_utf8(change.peer) else { return false };
        let Some(status) = self.by_name.get_mut(name) else { return false };
        let had_none = status.total() == 0;
        let before = status.lanes.insert(worker, change.lanes).unwrap_or(0);
        let text = crate::util::clean(change.text);
        let is_back = change.up && status.total() <= status.lanes_before;
        let begins_to_fail = !text.is_empty() && !status.is_failing && status.state() != PeerState::Up;
        if before != change.lanes && !is_back || begins_to_fail {
            (status.changed_ms, status.lanes_before) = (Some(now.unix_ms), 0);
        }
        if change.up {
            (status.is_encrypted, status.is_failing) = (change.encrypted, false);
            if change.lanes > before {
                status.last_error = None;
            }
        } else if !text.is_empty() {
            status.last_error = Some((text, now.unix_ms));
            status.retained_error.clone_from(&status.last_error);
            status.is_failing = status.total() == 0 && status.tunnel_lanes == 0;
        }
        had_none && status.total() > 0
    }

    /// Updates the number of lanes for tunnels and pings. The first such lane shows that the peer is reachable.
    pub(crate) fn handle_tunnels(&mut self, stats: &TunnelPeerStats<'_>) {
        let Ok(name) = std::str::from_utf8(stats.peer) else { return };
        let Some(status) = self.by_name.get_mut(name) else { return };
        let before = std::mem::replace(&mut status.tunnel_lanes, stats.lanes);
        if before == 0 && stats.lanes > 0 {
            (status.is_failing, status.last_error) = (false, None);
        }
    }

    /// Records a path measurement.
    pub(crate) fn handle_path(&mut self, path: &PathStats<'_>, now: Now) {
        let Ok(name) = std::str::from_utf8(path.peer) else { return };
        let Some(status) = self.by_name.get_mut(name) else { return };
        if path.delivered_bytes_per_s > 0 {
            status
                .last_error
                .take_if(|(_, unix_ms)| now.unix_ms.saturating_sub(*unix_ms) >= ERROR_AGE_MS_MAX);
        }
        if status.loss_advice.handle_stats(path) {
            tracing::warn!(
                component = "path",
                peer = name,
                "{}, and {}",
                LossAdvice::TEXT,
                LossAdvice::SETTING
            );
        }
        let (limit, sender_limit) = crate::peers::path_status::limits(path);
        status.path = Some(PeerPath {
            mode: if path.internet { PathMode::Internet } else { PathMode::Datacenter },
            limit,
            sender_limit,
            rtt_us: path.rtt_us,
            rtt_min_us: path.rtt_min_us,
            resent_share: f64::from(path.resent_millionths) / 1e6,
            delivered_bytes_per_s: path.delivered_bytes_per_s,
            ceiling_bytes_per_s: Some(path.pacing_bytes_per_s).filter(|&rate| rate > 0),
            configured_bytes_per_s: Some(path.configured_bytes_per_s).filter(|&rate| rate > 0),
            congestion: Some(crate::util::clean(path.congestion)).filter(|name| !name.is_empty()),
            pacing: path_status::pacing_method(path),
            busy_lanes: path.busy,
            mode_transitions: path.transitions,
            measured_at: Timestamp::from_unix_ms(now.unix_ms),
        });
    }

    /// Records the report on one of a peer's paths.
    pub(crate) fn handle_path_report(&mut self, report: &PathReport<'_>) {
        let Ok(name) = std::str::from_utf8(report.peer) else { return };
        if let Some(status) = self.by_name.get_mut(name) {
            status.path_list.handle_report(report);
        }
    }

    /// Each peer's name and paths.
    pub(crate) fn path_lists(&self) -> impl Iterator<Item = (&str, &PathList)> {
        self.by_name.iter().map(|(name, status)| (name.as_str(), &status.path_list))
    }

    pub(crate) fn path_usage(&self, config: &Config) -> PathUsage {
        PathUsage::new(&config.transport.uplinks, &self.path_lists().collect::<Vec<_>>())
    }

    /// Logs an event for each change in a rate control decision.
    pub(crate) fn handle_decision(&mut self, decision: &PathDecision<'_>) {
        let Ok(name) = std::str::from_utf8(decision.peer) else { return };
        if let Some(status) = self.by_name.get_mut(name) {
            status.last_decision.follow(name, decision);
        }
    }

    /// Clears the configured limit from paths that the new allocations no longer limit.
    pub(crate) fn handle_allocations(&mut self, allocations: &[Allocation]) {
        let has_limit = |one: &&Allocation| match one.scope {
            Scope::Node | Scope::Peer => one.limits.is_some_and(|limits| limits.rate > 0),
            Scope::Class => one.name == "bulk" && one.limits.is_some_and(|limits| limits.flow_rate > 0),
        };
        if allocations.iter().filter(has_limit).any(|one| one.scope != Scope::Peer) {
            return;
        }
        for one in allocations.iter().filter(|one| one.scope == Scope::Peer && !has_limit(one)) {
            let path = self.by_name.get_mut(&one.name).and_then(|status| status.path.as_mut());
            let Some(path) = path.filter(|path| path.configured_bytes_per_s.is_some()) else { continue };
            path.configured_bytes_per_s = None;
            if path.limit == PathLimit::Configured {
                path.limit = PathLimit::Unknown;
            }
        }
    }

    /// The error of a peer that is down, if it is recent. An older error may have been fixed since.
    pub(crate) fn recent_error(&self, name: &str, now: Now) -> Option<&str> {
        let status = self.by_name.get(name).filter(|status| status.state() == PeerState::Down)?;
        let (text, unix_ms) = status.last_error.as_ref()?;
        (now.unix_ms.saturating_sub(*unix_ms) < ERROR_AGE_MS_MAX).then_some(text)
    }

    /// The latest error of a lane or dial since `since_ms`, even if the peer has had new lanes after it.
    pub(crate) fn error_since(&self, name: &str, since_ms: u64) -> Option<&str> {
        let (text, unix_ms) = self.by_name.get(name)?.retained_error.as_ref()?;
        (*unix_ms >= since_ms).then_some(text)
    }

    /// The last measurement of each path.
    pub(crate) fn paths(&self) -> BTreeMap<String, PeerPath> {
        self.by_name.iter().filter_map(|(name, status)| Some((name.clone(), status.path.clone()?))).collect()
    }

    /// Mode changes of all paths since the dataplane started.
    pub(crate) fn mode_transitions(&self) -> u64 {
        let paths = self.by_name.values().filter_map(|status| status.path.as_ref());
        paths.map(|path| u64::from(path.mode_transitions)).sum()
    }

    /// Resets the lane counts and the paths after the dataplane has detached.
    pub(crate) fn handle_detached(&mut self) {
        for status in self.by_name.values_mut() {
            status.lanes_before = status.total();
            status.lanes.clear();
            status.path_list = PathList::default();
            status.tunnel_lanes = 0;
            status.last_decision = LastDecision::default();
        }
    }

    /// Number of peers in `state`.
    pub(crate) fn count(&self, state: PeerState) -> usize {
        self.by_name.values().filter(|status| status.state() == state).count()
    }

    /// Sorted names of the peers that have a lane.
    pub(crate) fn up(&self) -> impl Iterator<Item = &str> {
        let up = self.by_name.iter().filter(|(_, status)| status.state() == PeerState::Up);
        up.map(|(name, _)| name.as_str())
    }

    /// Sorted names of all peers.
    pub(crate) fn names(&self) -> impl Iterator<Item = &str> {
        self.by_name.keys().map(String::as_str)
    }

    /// The configured name most similar to `name`.
    pub(crate) fn nearest(&self, name: &str) -> Option<String> {
        dwcp_config::nearest(name, self.names()).map(str::to_owned)
    }

    /// The status of every peer, for the API.
    pub(crate) fn stats(&self, breakers: &BTreeMap<String, BreakerStats>) -> Vec<PeerStats> {
        let state = |name: &String| {
            breakers.get(name).map_or(dwcp_resilience::BreakerState::Closed, |breaker| breaker.state)
        };
        let one = |(name, status): (&String, &PeerStatus)| {
            status.stats(name, BreakerState::from_policy(state(name)))
        };
        self.by_name.iter().map(one).collect()
    }
}

impl PeerStatus {
    fn new(address: String, fingerprint: String) -> Self {
        Self {
            address,
            further_addresses: Vec::new(),
            fingerprint,
            lanes: BTreeMap::new(),
            tunnel_lanes: 0,
            lanes_before: 0,
            is_encrypted: false,
            changed_ms: None,
            last_error: None,
            retained_error: None,
            is_failing: false,
            path: None,
            path_list: PathList::default(),
            last_decision: LastDecision::default(),
            loss_advice: LossAdvice::default(),
        }
    }

    fn total(&self) -> u32 {
        self.lanes.values().map(|lanes| u32::from(*lanes)).sum()
    }

    fn state(&self) -> PeerState {
        match (self.total() + u32::from(self.tunnel_lanes), self.is_failing) {
            (1.., _) => PeerState::Up,
            (0, true) if !self.path_list.has_alternative() => PeerState::Down,
            (0, _) => PeerState::Idle,
        }
    }

    fn stats(&self, name: &str, circuit_breaker: BreakerState) -> PeerStats {
        let last_error = self.last_error.as_ref();
        PeerStats {
            name: name.to_owned(),
            address: Some(self.address.clone()).filter(|address| !address.is_empty()),
            addresses: self.further_addresses.clone(),
            fingerprint: self.fingerprint.clone(),
            state: self.state(),
            circuit_breaker,
            lanes: self.total() + u32::from(self.tunnel_lanes),
            encrypted: (self.total() > 0).then_some(self.is_encrypted),
            changed_at: self.changed_ms.map(Timestamp::from_unix_ms),
            last_error: last_error.map(|(text, _)| text.clone()),
            last_error_at: last_error.map(|(_, unix_ms)| Timestamp::from_unix_ms(*unix_ms)),
            path: self.path.clone(),
            paths: self.path_list.shown().map(|path| path.report.clone()).collect(),
            forecast: None,
        }
    }
}

/// While a peer is needed, it is redialled repeatedly and each failure refreshes the error.
const ERROR_AGE_MS_MAX: u64 = 60_000;

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn paris() -> Peers {
        let identity = dwcp_config::Identity([1; 32]);
        let peer = dwcp_config::Peer { name: "paris".into(), identity, ..dwcp_config::Peer::default() };
        let mut peers = Peers::default();
        peers.handle_config(&Config { peers: vec![peer], ..Config::default() });
        peers
    }

    #[test]
    fn a_new_lane_removes_the_last_error_but_a_repeated_count_does_not() {
        let mut peers = paris();
        let errors = [(false, 0), (true, 2), (false, 1), (true, 1), (true, 2)].map(|(up, lanes)| {
            let text: &[u8] = if up { b"" } else { b"reset" };
            let change = LaneChange { peer: b"paris", up, lanes, encrypted: true, lifetime_ms: 0, text };
            peers.handle_lane(0, &change, Now { uptime: Duration::ZERO, unix_ms: 1_000 });
            peers.stats(&BTreeMap::new())[0].last_error.is_some()
        });
        assert_eq!(errors, [true, false, true, true, false]);
    }

    #[test]
    fn a_peer_that_tunnels_reach_is_not_down_and_its_last_error_has_an_age() {
        let mut peers = paris();
        let failed =
            LaneChange { peer: b"paris", up: false, lanes: 0, encrypted: false, lifetime_ms: 0, text: b"no" };
        let now = Now { uptime: Duration::ZERO, unix_ms: 1_000 };
        peers.handle_lane(0, &failed, now);
        assert_eq!(peers.count(PeerState::Down), 1);
        let states = [2, 0].map(|lanes| {
            peers.handle_tunnels(&TunnelPeerStats {
                peer: b"paris",
                lanes,
                rtt_us: 0,
                initiated_open: 0,
                accepted_open: 0,
                accepted: 0,
                refused: 0,
                bytes_sent: 0,
                bytes_received: 0,
                lanes_lost: 0,
            });
            // An additional lane fails to connect.
            if lanes > 0 {
                peers.handle_lane(0, &failed, now);
            }
            let stats = peers.stats(&BTreeMap::new()).remove(0);
            assert_eq!(stats.last_error_at, Some(Timestamp::from_unix_ms(1_000)));
            (stats.state, stats.lanes, stats.encrypted)
        });
        assert_eq!(states, [(PeerState::Up, 2, None), (PeerState::Idle, 0, None)]);
    }

    #[test]
    fn peer_error_expires_after_a_minute_or_when_a_lane_opens() {
        let mut peers = paris();
        let at = |unix_ms| Now { uptime: Duration::ZERO, unix_ms };
        let down =
            LaneChange { peer: b"paris", up: false, lanes: 0, encrypted: false, lifetime_ms: 0, text: b"no" };
        peers.handle_lane(0, &down, at(1_000));
        assert_eq!(peers.recent_error("paris", at(2_000)), Some("no"));
        assert_eq!(
            (peers.recent_error("berlin", at(2_000)), peers.recent_error("paris", at(70_000))),
            (None, None)
        );
        peers.handle_lane(0, &LaneChange { up: true, lanes: 1, text: b"", ..down }, at(2_000));
        assert_eq!(peers.recent_error("paris", at(2_000)), None);
    }

    #[test]
    fn removed_rate_limit_is_cleared_from_the_path() {
        let mut peers = paris();
        let measured = PathStats {
            peer: b"paris",
            internet: true,
            limit: dwcp_abi::ipc::PathLimit::Configured,
            rtt_us: 1,
            rtt_min_us: 1,
            resent_millionths: 0,
            delivered_bytes_per_s: 1_000,
            pacing_bytes_per_s: 0,
            is_paced_by_ebpf: true,
            busy: 1,
            transitions: 0,
            configured_bytes_per_s: 1_000,
            congestion: b"bbr",
        };
        peers.handle_path(&measured, Now { uptime: Duration::ZERO, unix_ms: 1_000 });
        let identity = dwcp_config::Identity([1; 32]);
        let peer = dwcp_config::Peer { name: "paris".into(), identity, ..dwcp_config::Peer::default() };
        let config = Config { peers: vec![peer], ..Config::default() };
        let limits = [(1_000, 0), (0, 1_000), (0, 0)].map(|(total, rate)| {
            peers.handle_allocations(&crate::monitoring::history::configured(&config, total, &[rate]));
            let path = peers.stats(&BTreeMap::new()).remove(0).path.unwrap();
            (path.limit, path.configured_bytes_per_s)
        });
        let holds = (PathLimit::Configured, Some(1_000));
        assert_eq!(limits, [holds, holds, (PathLimit::Unknown, None)]);
    }

    #[test]
    fn repeated_lane_count_is_not_a_change() {
        let mut peers = paris();
        let mut report = |lanes, unix_ms| {
            let (up, encrypted) = (lanes > 0, lanes > 0);
            let change = LaneChange { peer: b"paris", up, lanes, encrypted, lifetime_ms: 0, text: b"" };
            peers.handle_lane(0, &change, Now { uptime: Duration::ZERO, unix_ms });
            let stats = peers.stats(&BTreeMap::new()).remove(0);
            (stats.state, stats.lanes, stats.changed_at)
        };
        let at = |unix_ms| Some(Timestamp::from_unix_ms(unix_ms));
        assert_eq!(report(0, 1_000), (PeerState::Idle, 0, None));
        assert_eq!(report(32, 2_000), (PeerState::Up, 32, at(2_000)));
        assert_eq!(report(32, 3_000), (PeerState::Up, 32, at(2_000)));
        assert_eq!(report(0, 4_000), (PeerState::Idle, 0, at(4_000)));
    }
}
