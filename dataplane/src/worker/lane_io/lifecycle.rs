//! Opens and closes lanes, enforces their timeouts, and reports their number to control.
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::ErrorCode;
use dwcp_engine::paths::{Ending, LaneDecision};
use dwcp_engine::{Input, LaneId};

use super::LaneIo;
use super::lane::{CloseReason, Keys, Lane, Slot};
use super::pacing::report_configured_rate;
use super::pieces::PieceLane;
use crate::connector::{Direction, LaneReady, PeerName, Purpose};
use crate::network::paths::PathLease;
use crate::runtime_config::{Peer, RuntimeConfig};
use crate::shared::PieceLaneUp;
use crate::worker::codec::{Codec, CodecPolicy, LaneInfo};
use crate::worker::context::Context;

impl LaneIo {
    /// Takes over a lane for jobs from the connector, or drops it and logs why. The engine learns of it in
    /// [`Self::start`].
    pub(in crate::worker) fn add(
        &mut self,
        cx: &mut Context,
        ready: LaneReady,
        lease: PathLease,
    ) -> Option<LaneInfo> {
        let info = self.open(cx, ready, lease)?.info;
        cx.node.set_peer_features(info.peer, info.features);
        Some(info)
    }

    /// Takes over a swarm lane from the connector, and starts it. If that fails, the swarm thread may dial again.
    pub(in crate::worker) fn add_piece_lane(&mut self, cx: &mut Context, ready: LaneReady, lease: PathLease) {
        let LaneReady { direction, token, .. } = ready;
        let path = lease.path();
        let peer = ready.peer.clone();
        let Some(lane) = self.open(cx, ready, lease) else {
            if direction == Direction::Dialled {
                cx.swarms.dial_failed(token, "a worker has no free lane".to_owned());
            }
            return;
        };
        let (pieces, events) = PieceLane::new(direction, cx.now);
        let counters = Arc::clone(&pieces.counters);
        lane.pieces = Some(Box::new(pieces));
        let info = lane.info;
        let is_encrypted = lane.is_encrypted();
        cx.control.lane_up(&peer.0, self.lanes.count_open(info.peer), is_encrypted);
        let up =
            PieceLaneUp { peer, path, direction, token, worker: cx.worker, id: info.id, counters, events };
        self.start_piece_lane(cx, up);
    }

    /// Logs why if it does not take the lane over.
    fn open(&mut self, cx: &mut Context, ready: LaneReady, mut lease: PathLease) -> Option<&mut Lane> {
        lease.ending = Ending::Refused;
        let keys = ready.secrets.as_ref().map(Keys::new).transpose();
        let keys = keys.inspect_err(|error| tracing::error!(%error, "a lane's keys are unusable")).ok()?;
        let Some(slot) = self.allocate(cx, &ready) else {
            if ready.purpose == Purpose::Jobs && self.limit_warnings.begin(cx.clock.nanoseconds(cx.now)) {
                tracing::warn!(peer = %ready.peer, "lane limit reached for this peer: see transport.max_streams");
            }
            return None;
        };
        let Some(mut lane) = Lane::open(cx, slot, ready, lease, keys) else {
            self.free(slot);
            return None;
        };
        lane.lease.ending = Ending::Closed;
        self.has_local_lanes |= lane.local.is_some();
        cx.stats.add(Counter::LanesOpened, 1);
        Some(self.lanes.insert(lane))
    }

    /// Gives a new lane to the engine and starts receiving on it.
    pub(in crate::worker) fn start(&mut self, cx: &mut Context, policy: &mut CodecPolicy, info: &LaneInfo) {
        let LaneInfo { id, peer, features, .. } = *info;
        cx.input(Input::PeerFeatures { peer, features });
        let Some(path) = self.lanes.get_mut(id).map(|lane| lane.path()) else { return };
        if self.lanes.of_jobs(path).count() == 1 {
            // The engine needs the rate before it assigns the first tasks.
            report_configured_rate(cx, path);
            // This path may take over from another, whose lanes should get no further task.
            self.lanes.open_mut().for_each(|lane| lane.decision = lane.lease.decision());
            if self.lanes.of_peer(peer).any(|lane| lane.decision != LaneDecision::Use) {
                self.pacer.schedule(cx.now);
            }
        }
        let Some(lane) = self.lanes.get_mut(id) else { return };
        cx.input(Input::LaneUp { lane: id, path, instance: lane.incarnation.number(), end: lane.end });
        lane.receive_more(cx);
        lane.socket.start_sampling(&cx.proactor);
        let is_encrypted = lane.is_encrypted();
        // The handshake has measured the RTT, which determines the number of lanes.
        let interval = self.pacer.pace_path(cx, &mut self.lanes, policy, path);
        self.pacer.schedule(cx.now + interval);
        cx.control.lane_up(&cx.node.peer_name(peer).0, self.lanes.count_open(peer), is_encrypted);
    }

    fn allocate(&mut self, cx: &Context, ready: &LaneReady) -> Option<Slot> {
        // The lanes of an older incarnation of the peer are about to be closed and must not block this one. A
        // peer's orders must not block its jobs either.
        let is_sibling = |lane: &&Lane| {
            lane.incarnation.number() == ready.incarnation.number()
                && lane.pieces.is_some() == (ready.purpose == Purpose::Swarm)
        };
        let is_allowed = match ready.direction {
            Direction::Dialled => true,
            Direction::Accepted => {
                let siblings = self.lanes.of_peer(cx.node.peer_id(&ready.peer)).filter(is_sibling).count();
                may_open(siblings, self.free_ids.len())
            }
        };
        if !is_allowed || self.free_small.len() < 2 {
            return None;
        }
        Some(Slot {
            id: self.free_ids.pop()?,
            inbound: self.free_small.pop()?,
            outbound: self.free_small.pop()?,
        })
    }

    fn free(&mut self, slot: Slot) {
        self.free_ids.push(slot.id);
        self.free_small.extend([slot.inbound, slot.outbound]);
    }

    /// Starts closing a lane. Nothing more is sent or received, and the engine gets `LaneDown` after the last
    /// operation.
    pub(super) fn close(&mut self, cx: &mut Context, codec: &mut Codec, id: LaneId, mut reason: CloseReason) {
        let Some(lane) = self.lanes.get_mut(id) else { return };
        let is_new = cx.now.saturating_duration_since(lane.established) < EARLY_CLOSE;
        if lane.pieces.is_some() {
            // Either side ends a link by closing its lanes.
            reason.code = if reason.is_by_peer { ErrorCode::Ok } else { reason.code };
        } else if reason.is_by_peer && cx.engine.is_retired(id) {
            // This side has asked the peer to close the lane.
            tracing::debug!(lane = id.0, "lane retired");
            reason = CloseReason::new(ErrorCode::Ok, "");
        } else if reason.is_by_peer {
            if is_new && lane.dialled.is_some() {
                lane.lease.ending = Ending::Refused;
            }
            cx.input(Input::PeerLeft { lane: id });
        }
        if !std::mem::replace(&mut lane.is_closing, true) {
            lane.observe(cx);
            if reason.code != ErrorCode::Ok && lane.lease.ending == Ending::Closed {
                lane.lease.ending = Ending::Lost;
            }
            if reason.code != ErrorCode::Ok
                && let Some(relay) = lane.relay()
            {
                reason.text = format!("{} (through the relay `{relay}`)", reason.text).into();
            }
            let (code, why, rdma) = (reason.code, &*reason.text, lane.socket.is_rdma());
            if code != ErrorCode::Ok {
                cx.stats.add(Counter::LanesLost, 1);
            }
            // The failure of a path is logged once for all its lanes.
            if code != ErrorCode::Ok && lane.decision != LaneDecision::Failed {
                tracing::warn!(lane = id.0, code = ?code, why, rdma, "lane lost");
            }
            if rdma {
                record_rdma_result(cx, lane, &reason);
            }
            cx.proactor.remove(lane.socket.handle());
            if let Some(pieces) = &lane.pieces {
                pieces.report_closed(cx, why);
                // Control shows the error in the order if the receiver then makes no progress.
                if code != ErrorCode::Ok && lane.relay().is_some() {
                    lane.close_reason.push_str(why);
                }
                // The other flows get its share.
                self.pacer.schedule(cx.now);
            } else {
                // A clean close is not reported as a problem, unless the lane had just opened.
                if (code != ErrorCode::Ok || is_new) && lane.decision != LaneDecision::Replaced {
                    lane.close_reason.push_str(why);
                }
                codec.remove_lane(id);
                cx.input(Input::LaneClosing { lane: id });
            }
        }
        self.release_if_idle(cx, id);
    }

    /// Releases a closing lane once it has no operation in progress.
    pub(super) fn release_if_idle(&mut self, cx: &mut Context, id: LaneId) {
        let Some(lane) = self.lanes.remove_if_closed(id) else { return };
        cx.tracer.forget_lane(id);
        self.free(lane.slot());
        let name = cx.node.peer_name(lane.info.peer);
        let lifetime = cx.now.saturating_duration_since(lane.established);
        let remaining = self.lanes.count_open(lane.info.peer);
        cx.control.lane_down(&name.0, remaining, lane.is_encrypted(), lifetime, &lane.close_reason);
        if lane.pieces.is_some() {
            return;
        }
        if self.lanes.of_jobs(lane.path()).next().is_none() {
            cx.node.paths.with(|table, _| table.release_keepalives(lane.path(), cx.worker));
            // Another path may become the main one.
            self.pacer.schedule(cx.now);
        }
        cx.input(Input::LaneDown { lane: id });
    }

    pub(in crate::worker) fn close_all(&mut self, cx: &mut Context, codec: &mut Codec) {
        let ids: Vec<LaneId> = self.lanes.all().map(|lane| lane.info.id).collect();
        for id in ids {
            self.close(cx, codec, id, CloseReason::new(ErrorCode::Ok, "the dataplane is stopping"));
        }
    }

    pub(in crate::worker) fn apply_config(
        &mut self,
        cx: &mut Context,
        codec: &mut Codec,
        config: &RuntimeConfig,
    ) {
        // Set the rates in this iteration, before anything more is sent.
        self.pacer.schedule(cx.now);
        self.close_outdated(cx, codec, config);
    }

    /// Closes the lanes of peers that were removed, or whose identity has changed.
    fn close_outdated(&mut self, cx: &mut Context, codec: &mut Codec, config: &RuntimeConfig) {
        let reason = |lane: &Lane| match config.peer(&cx.node.peer_name(lane.info.peer)) {
            None => {
                Some(CloseReason::new(ErrorCode::Forbidden, "the peer was removed from the configuration"))
            }
            Some(peer) if peer.fingerprint != lane.fingerprint => {
                Some(CloseReason::new(ErrorCode::Forbidden, "the peer's identity has changed"))
            }
            Some(_) => None,
        };
        let outdated: Vec<_> =
            self.lanes.open().filter_map(|lane| Some((lane.info.id, reason(lane)?))).collect();
        for (id, reason) in outdated {
            self.close(cx, codec, id, reason);
        }
    }

    /// Closes lanes on a read, write or idle timeout.
    pub(in crate::worker) fn check_timeouts(&mut self, cx: &mut Context, codec: &mut Codec) {
        let config = cx.node.config();
        // The connector may have established a lane under the previous configuration.
        self.close_outdated(cx, codec, &config);
        let expired = self.lanes.open().filter_map(|lane| Some((lane.info.id, expiry(cx, &config, lane)?)));
        for (id, reason) in expired.collect::<Vec<_>>() {
            // Idle lanes stay open while the worker has a job.
            if reason.code != ErrorCode::Ok || cx.engine.jobs() == 0 {
                self.close(cx, codec, id, reason);
            }
        }
    }

    /// Reports to control that a peer cannot be dialled or has not responded.
    pub(in crate::worker) fn report_unreachable(&self, cx: &mut Context, name: &PeerName, text: &str) {
        let lanes = self.lanes.count_open(cx.node.peer_id(name));
        cx.control.lane_down(&name.0, lanes, false, Duration::ZERO, text);
    }

    /// Resends the lane count of each peer if control may have missed it.
    pub(in crate::worker) fn resend_counts(&self, cx: &mut Context) {
        if !cx.control.needs_lane_resync() {
            return;
        }
        for peer in &cx.node.config().peers {
            let id = cx.node.peer_id(&peer.name);
            let is_encrypted = self.lanes.of_peer(id).any(Lane::is_encrypted);
            if !cx.control.lane_count(&peer.name.0, self.lanes.count_open(id), is_encrypted) {
                // Retry at the next housekeeping.
                return;
            }
        }
        cx.control.on_lanes_resynced();
    }
}

/// The timeout that a lane has exceeded, if any.
fn expiry(cx: &Context, config: &RuntimeConfig, lane: &Lane) -> Option<CloseReason> {
    // An attached lane has no counters that show partial progress. Its owner watches the channel that carries it.
    if lane.is_attached {
        return None;
    }
    let peer = config.peer(&cx.node.peer_name(lane.info.peer))?;
    let since = |instant: Instant| cx.now.saturating_duration_since(instant);
    let read_timeout = Duration::from_millis(u64::from(config.transport.read_timeout_ms));
    let write_timeout = Duration::from_millis(u64::from(config.transport.write_timeout_ms));
    if lane.receive_state.is_mid_frame() && since(lane.last_received) > read_timeout {
        Some(CloseReason::new(ErrorCode::Timeout, "the peer stopped in the middle of a frame"))
    } else if lane.sending.is_some_and(|sending| since(sending.last_progress) > write_timeout) {
        Some(CloseReason::new(ErrorCode::Timeout, "the peer is not reading"))
    } else if lane.pieces.is_some() {
        // A swarm lane stays open as long as its link.
        None
    } else if since(lane.last_used) > idle_max(cx, lane, peer) && lane.sending.is_none() {
        Some(CloseReason::new(ErrorCode::Ok, "nothing to do"))
    } else {
        None
    }
}

/// The idle timeout. It is short for a lane that uses TCP only because RDMA failed.
fn idle_max(cx: &Context, lane: &Lane, peer: &Peer) -> Duration {
    // A persistent lane would be redialled and closed again immediately.
    let is_replaceable = lane.dialled.is_some() && !peer.stay_connected;
    let is_fallback = !lane.socket.is_rdma()
        && is_replaceable
        && cx.now.saturating_duration_since(lane.last_used) > FALLBACK_IDLE_MAX
        && cx.node.rdma.is_retry_due(&peer.name, cx.now);
    if is_fallback { FALLBACK_IDLE_MAX } else { IDLE_MAX }
}

/// Records the end of an RDMA lane as a success or failure of RDMA to its peer.
fn record_rdma_result(cx: &mut Context, lane: &Lane, reason: &CloseReason) {
    let name = cx.node.peer_name(lane.info.peer);
    match cx.proactor.pair_error(lane.socket.handle()) {
        Some(error) => cx.node.rdma.record_failure(&name, error, cx.now),
        None if reason.code == ErrorCode::Ok => return cx.node.rdma.record_success(&name),
        // The peer became unreachable, which is not a failure of RDMA.
        None if reason.code == ErrorCode::Io => return,
        None => cx.node.rdma.record_failure(&name, &reason.text, cx.now),
    }
    cx.stats.add(Counter::RdmaLanesLost, 1);
}

/// Whether a peer with `lanes` lanes may open another while `free` slots are left. Each peer gets at most half of what
/// the others leave, so none can take all slots.
fn may_open(lanes: usize, free: usize) -> bool {
    lanes <= free
}

/// An unused lane is closed after this much idle time.
pub(super) const IDLE_MAX: Duration = Duration::from_secs(60);
/// Replaces [`IDLE_MAX`] for a TCP lane that RDMA could replace.
const FALLBACK_IDLE_MAX: Duration = Duration::from_secs(1);
/// A peer that closes a lane this soon has refused it.
const EARLY_CLOSE: Duration = Duration::from_secs(1);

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
