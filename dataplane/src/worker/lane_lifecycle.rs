//! The lifecycle of a worker's lanes, from the connector's handover to the last completion.
use std::time::Duration;

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::hello::{FEATURE_DEFERRAL, FEATURE_DICTIONARIES};
use dwcp_abi::wire::{Code, checksum};
use dwcp_engine::{Congestion, Input, LaneEnd, LaneId};
use dwcp_sys::proactor::{BufferId, Handle};
use dwcp_sys::socket::{Keepalive, set_keepalive, set_user_timeout};

use super::Worker;
use super::keepalive::is_replaceable;
use super::lane_state::{Keys, Lane, ReceiveState};
use super::pacing::TcpCounters;
use super::receive::CIPHER;
use crate::connector::{Direction, LaneReady};
use crate::dictionaries::Holder;
use crate::runtime_config::{Peer, RuntimeConfig};
use crate::tls_record::{Opener, Sealer};

/// An unused lane is closed after this much idle time.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// A peer that closes a lane this soon has refused it.
const EARLY_CLOSE: Duration = Duration::from_secs(1);
/// Replaces [`IDLE_MAX`] for a TCP lane that RDMA could replace.
const FALLBACK_IDLE_MAX: Duration = Duration::from_secs(1);
/// A connection is dead if sent bytes stay unacknowledged for this long (RFC 5482).
pub(super) const USER_TIMEOUT: Duration = Duration::from_secs(25);

impl Worker {
    /// Takes over a lane from the connector.
    pub(super) fn lane_ready(&mut self, ready: LaneReady) {
        let peer_name = ready.peer.clone();
        let keys = match ready.secrets.as_ref().map(keys).transpose() {
            Ok(keys) => keys,
            Err(error) => {
                tracing::error!(%error, "a lane's keys are unusable");
                return self.with_lane_pool(|keeper| keeper.down(&peer_name));
            }
        };
        let Some((id, inbound, outbound)) = self.allocate_lane(&ready) else {
            let should_warn = self.with_lane_pool(|keeper| {
                keeper.down(&peer_name);
                keeper.refused(&peer_name, self.now)
            });
            if should_warn {
                let peer = shown(&peer_name.0);
                tracing::warn!(%peer, "lane limit reached for this peer: see transport.max_streams");
            }
            return;
        };
        let rdma = ready.pair.is_some();
        let added = match ready.pair {
            Some(pair) => self.proactor.add_pair(ready.fd, pair),
            None => self.proactor.add(ready.fd),
        };
        let socket = match added {
            Ok(socket) => socket,
            Err(error) => {
                if rdma {
                    let why = format!("a worker cannot use the queue pair: {error}");
                    self.node.rdma.record_failure(&peer_name, &why, self.now);
                }
                tracing::error!(%error, "cannot register a lane's socket");
                self.free_lanes.push(id);
                self.free_small.extend([inbound, outbound]);
                return self.with_lane_pool(|keeper| keeper.down(&peer_name));
            }
        };
        self.watch_connection(socket);
        let peer = self.node.peer_id(&ready.peer);
        let encrypted = keys.is_some();
        let dialled = match ready.direction {
            Direction::Dialled => self.node.config().peer(&peer_name).map(|peer| peer.address.clone()),
            Direction::Accepted => None,
        };
        let incarnation = ready.incarnation.number();
        let takes_dictionaries = ready.features & FEATURE_DICTIONARIES != 0;
        let lane = Lane {
            peer,
            fingerprint: ready.fingerprint,
            peer_crc: checksum(&peer_name.0),
            socket,
            inbound,
            outbound,
            keys,
            reception: ReceiveState::Header { have: 0 },
            receiving: false,
            sending: None,
            closing: false,
            began: self.now,
            last_received: self.now,
            last_used: self.now,
            close_reason: String::new(),
            pacing: None,
            shares: 0,
            limits_unsent: false,
            congestion: Congestion::Bbr,
            chosen: self.now,
            tcp_counters: TcpCounters::default(),
            user_timeout: USER_TIMEOUT,
            rdma,
            features: ready.features,
            holder: takes_dictionaries.then(|| Holder::new(ready.fingerprint, incarnation)),
            dialled,
            incarnation: ready.incarnation,
        };
        self.lanes.insert(id, lane);
        self.stats.add(Counter::LanesOpened, 1);
        let end = match ready.direction {
            Direction::Dialled => LaneEnd::Dialled,
            Direction::Accepted => LaneEnd::Accepted,
        };
        self.node.set_peer_features(peer, ready.features);
        self.refuse_unsupported_jobs(peer);
        let accepts_urgent = ready.features & dwcp_abi::wire::hello::FEATURE_URGENT != 0;
        self.engine_input(Input::PeerFeatures { peer, accepts_urgent });
        self.expect_lane(peer);
        self.engine_input(Input::LaneUp { lane: id, peer, instance: incarnation, end });
        if ready.features & FEATURE_DEFERRAL != 0 {
            self.engine_input(Input::TakesDeferrals { lane: id });
        }
        self.receive_more(id);
        self.take_first_sample(id);
        // The handshake has measured the RTT, which determines the number of lanes.
        let span = self.pace_peer(peer);
        self.next_pace = self.next_pace.min(self.now + span);
        let lanes = self.lanes_of(peer);
        self.control.lane_up(&peer_name.0, lanes, encrypted);
        tracing::debug!(peer = %shown(&peer_name.0), lane = id.0, remote = %ready.remote, encrypted, rdma, "lane up");
    }

    /// Enables TCP keepalive and a user timeout, to detect a peer that disappears silently.
    fn watch_connection(&self, socket: Handle) {
        let Some(fd) = self.proactor.fd(socket) else { return };
        let keepalive =
            Keepalive { idle: Duration::from_secs(10), interval: Duration::from_secs(5), probes: 3 };
        let set = set_keepalive(&fd, keepalive).and_then(|()| set_user_timeout(&fd, USER_TIMEOUT));
        if let Err(error) = set {
            tracing::debug!(%error, "cannot set a lane's keepalive and user timeout");
        }
    }

    fn allocate_lane(&mut self, ready: &LaneReady) -> Option<(LaneId, BufferId, BufferId)> {
        let may = match ready.direction {
            Direction::Dialled => true,
            Direction::Accepted => may_open(self.lanes_of_incarnation(ready), self.free_lanes.len()),
        };
        if !may || self.free_small.len() < 2 {
            return None;
        }
        Some((self.free_lanes.pop()?, self.free_small.pop()?, self.free_small.pop()?))
    }

    /// Counts the lanes to the same incarnation of a peer. Those of an older one are about to be closed and must not
    /// block it.
    fn lanes_of_incarnation(&self, ready: &LaneReady) -> usize {
        let (peer, incarnation) = (self.node.peer_id(&ready.peer), ready.incarnation.number());
        self.lanes
            .values()
            .filter(|lane| lane.peer == peer && lane.incarnation.number() == incarnation)
            .count()
    }

    pub(super) fn lanes_of(&self, peer: dwcp_engine::PeerId) -> u16 {
        self.lanes.values().filter(|lane| lane.peer == peer && !lane.closing).count() as u16
    }

    /// Resends the lane count of each peer if control may have missed it.
    pub(super) fn resend_lane_counts(&mut self) {
        if !self.control.needs_lane_resync {
            return;
        }
        let plan = self.node.config();
        for peer in &plan.peers {
            let id = self.node.peer_id(&peer.name);
            let encrypted = self.lanes.values().any(|lane| lane.peer == id && lane.keys.is_some());
            let lanes = self.lanes_of(id);
            if !self.control.lane_count(&peer.name.0, lanes, encrypted) {
                // Retry at the next housekeeping.
                return;
            }
        }
        self.control.needs_lane_resync = false;
    }

    /// Starts closing a lane. Nothing more is sent or received, and the engine gets `LaneDown` after the last
    /// operation.
    pub(super) fn lose_lane(&mut self, id: LaneId, code: Code, why: &str) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        if !lane.closing {
            lane.closing = true;
            // A clean close is not reported as a problem, unless the lane had just opened.
            if code != Code::Ok || self.now.saturating_duration_since(lane.began) < EARLY_CLOSE {
                lane.close_reason.push_str(why);
            }
            let (socket, peer, rdma) = (lane.socket, lane.peer, lane.rdma);
            if code != Code::Ok {
                self.stats.add(Counter::LanesLost, 1);
                tracing::warn!(lane = id.0, code = ?code, why, rdma, "lane lost");
            }
            if rdma {
                self.record_rdma_result(socket, peer, code, why);
            }
            self.proactor.remove(socket);
            self.encoding.queue.forget_lane(id);
            self.decoding.queue.forget_lane(id);
            self.deferred.forget_lane(id);
            self.engine_input(Input::LaneClosing { lane: id });
        }
        self.finish_closing(id);
    }

    /// The peer has closed or reset a lane. On a retired lane, this side has asked for that.
    pub(super) fn peer_closed(&mut self, id: LaneId, code: Code, why: &str) {
        if self.engine.is_retired(id) {
            tracing::debug!(lane = id.0, "lane retired");
            return self.lose_lane(id, Code::Ok, "");
        }
        let is_new = |lane: &&Lane| self.now.saturating_duration_since(lane.began) < EARLY_CLOSE;
        if let Some(lane) = self.lanes.get(id).filter(is_new).filter(|lane| lane.dialled.is_some()) {
            let name = self.node.peer_name(lane.peer);
            self.with_lane_pool(|keeper| keeper.refused(&name, self.now));
        }
        self.engine_input(Input::PeerLeft { lane: id });
        self.lose_lane(id, code, why);
    }

    /// Records the end of an RDMA lane as a success or failure of RDMA to its peer.
    fn record_rdma_result(&mut self, socket: Handle, peer: dwcp_engine::PeerId, code: Code, why: &str) {
        let name = self.node.peer_name(peer);
        match self.proactor.pair_error(socket) {
            Some(error) => self.node.rdma.record_failure(&name, error, self.now),
            None if code == Code::Ok => return self.node.rdma.record_success(&name),
            // The peer went away, which is not a failure of RDMA.
            None if code == Code::Io => return,
            None => self.node.rdma.record_failure(&name, why, self.now),
        }
        self.stats.add(Counter::RdmaLanesLost, 1);
    }

    /// Releases a closing lane once it has no operation in progress.
    pub(super) fn finish_closing(&mut self, id: LaneId) {
        if !self.lanes.get(id).is_some_and(|lane| lane.closing && lane.is_quiet()) {
            return;
        }
        let Some(lane) = self.lanes.remove(id) else { return };
        self.tracer.forget_lane(id);
        self.free_small.extend([lane.inbound, lane.outbound]);
        self.free_lanes.push(id);
        let name = self.node.peer_name(lane.peer);
        let lifetime = self.now.saturating_duration_since(lane.began);
        self.with_lane_pool(|keeper| {
            keeper.down(&name);
            if lifetime >= EARLY_CLOSE {
                keeper.slot_freed(&name, self.now);
            }
        });
        let lanes = self.lanes_of(lane.peer);
        self.control.lane_down(&name.0, lanes, lane.keys.is_some(), lifetime, &lane.close_reason);
        self.engine_input(Input::LaneDown { lane: id });
    }

    /// Closes the lanes of peers that were removed, or whose identity or address has changed.
    pub(super) fn review_lanes(&mut self, plan: &RuntimeConfig) {
        let why = |lane: &Lane| match plan.peer(&self.node.peer_name(lane.peer)) {
            None => Some((Code::Forbidden, "the peer was removed from the configuration")),
            Some(peer) if peer.fingerprint != lane.fingerprint => {
                Some((Code::Forbidden, "the peer's identity has changed"))
            }
            // The old address may be dead, and TCP takes half a minute to detect that.
            Some(peer) if lane.dialled.as_ref().is_some_and(|address| *address != peer.address) => {
                Some((Code::Ok, "the peer's address has changed"))
            }
            Some(_) => None,
        };
        let lanes = self.lanes.iter().filter(|(_, lane)| !lane.closing);
        let outdated: Vec<_> = lanes.filter_map(|(id, lane)| Some((id, why(lane)?))).collect();
        for (id, (code, why)) in outdated {
            self.lose_lane(id, code, why);
        }
    }

    /// Closes lanes on a read, write or idle timeout.
    pub(super) fn check_lane_timeouts(&mut self) {
        self.apply_config();
        let plan = self.node.config();
        // The connector may have established a lane under the previous configuration.
        self.review_lanes(&plan);
        let read_timeout = Duration::from_millis(u64::from(plan.transport.read_timeout_ms));
        let write_timeout = Duration::from_millis(u64::from(plan.transport.write_timeout_ms));
        let mut late = Vec::new();
        for (id, lane) in self.lanes.iter().filter(|(_, lane)| !lane.closing) {
            let since = |instant| self.now.saturating_duration_since(instant);
            let Some(peer) = plan.peer(&self.node.peer_name(lane.peer)) else { continue };
            if lane.is_mid_frame() && since(lane.last_received) > read_timeout {
                late.push((id, Code::Timeout, "the peer stopped in the middle of a frame"));
            } else if lane.sending.is_some_and(|sending| since(sending.last_progress) > write_timeout) {
                late.push((id, Code::Timeout, "the peer is not reading"));
            } else if since(lane.last_used) > self.idle_max(lane, peer) && lane.sending.is_none() {
                late.push((id, Code::Ok, "nothing to do"));
            }
        }
        for (id, code, why) in late {
            if code == Code::Ok && self.engine.jobs() > 0 {
                continue;
            }
            self.lose_lane(id, code, why);
        }
    }

    /// The idle timeout. It is short for a lane that uses TCP only because RDMA failed.
    fn idle_max(&self, lane: &Lane, peer: &Peer) -> Duration {
        let is_fallback = !lane.rdma
            && is_replaceable(lane.dialled.is_some(), peer.stay_connected)
            && self.now.saturating_duration_since(lane.last_used) > FALLBACK_IDLE_MAX
            && self.node.rdma.is_retry_due(&peer.name, self.now);
        if is_fallback { FALLBACK_IDLE_MAX } else { IDLE_MAX }
    }

    pub(super) fn close_all_lanes(&mut self) {
        let lanes: Vec<LaneId> = self.lanes.iter().map(|(id, _)| id).collect();
        for id in lanes {
            self.lose_lane(id, Code::Ok, "the dataplane is stopping");
        }
    }

    pub(super) fn with_lane_pool<T>(&self, act: impl FnOnce(&mut crate::lane_pool::LanePool) -> T) -> T {
        act(&mut self.node.lane_pool.lock().unwrap_or_else(std::sync::PoisonError::into_inner))
    }
}

fn keys(secrets: &crate::tls_record::LaneSecrets) -> Result<Keys, crate::tls_record::RecordError> {
    let (sealer, opener) = (Sealer::new(&secrets.send)?, Opener::new(&secrets.receive)?);
    Ok(Keys { sealer, opener, start: CIPHER, end: CIPHER, spill: Vec::new(), taken: 0 })
}

/// Whether a peer with `lanes` lanes may open another while `free` slots are left. Each peer gets at most half of what
/// the others leave, so none can take all slots.
fn may_open(lanes: usize, free: usize) -> bool {
    lanes <= free
}

/// A name for the log.
pub(super) fn shown(name: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(name)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_greedy_peer_leaves_lanes_for_others() {
        // The smallest and largest lane limit of a worker.
        for (all, peers) in [(16, 4), (768, 9)] {
            let mut free = all;
            let mut taken = Vec::new();
            for _ in 0..peers {
                let mut lanes = 0;
                while may_open(lanes, free) && free > 0 {
                    (lanes, free) = (lanes + 1, free - 1);
                }
                taken.push(lanes);
            }
            assert!(taken[0] >= all / 2, "alone: {taken:?}");
            assert!(taken.iter().all(|&lanes| lanes > 0), "{taken:?}");
        }
    }
}
