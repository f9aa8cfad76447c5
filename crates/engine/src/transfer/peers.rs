//! The state of a peer: its incarnation, its lanes on all workers, its task latencies and its last dial error.
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::wire::Code;

use super::Engine;
use super::inflight_limit::InflightLimit;
use super::lanes::Lane;
use super::rate_cap::PacingDelay;
use super::stall::LatencyEstimator;
use crate::io::{JobKey, LaneId, PeerId, Time, WorkerMessage};

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The incarnation that the lanes are connected to.
    pub(super) instance: Option<u64>,
    /// Lanes came up or failed, so the jobs must retransmit frames that may have been lost.
    pub(super) resync: bool,
    pub(super) lanes: Vec<LaneId>,
    /// Lanes that can take a task, longest idle first.
    pub(super) idle: VecDeque<LaneId>,
    /// Receive buffers held by its tasks until they are written or unpacked.
    pub(super) receive_buffers: usize,
    /// Send buffers held for it until the kernel has accepted their data.
    pub(super) send_buffers: usize,
    /// Lanes on the other workers.
    pub(super) elsewhere: BTreeMap<u16, u16>,
    pub(super) wanted: u16,
    /// The lane count that fills the path, or `None` if the path is short or not yet known.
    pub(super) target_lanes: Option<u16>,
    /// The lane count that the rate limit of a short path can keep busy, or `None` without a limit.
    pub(super) useful_lanes: Option<u16>,
    /// How long the rate limit can delay a task.
    pub(super) pacing_delay: PacingDelay,
    /// The bandwidth-delay product in bytes, or 0 if unknown.
    pub(super) window: u64,
    /// The in-flight limit, if the path is slow.
    pub(super) inflight_limit: Option<InflightLimit>,
    /// The time from sending a chunk to its acknowledgement.
    pub(super) latency: LatencyEstimator,
    /// The same for a full pack, which is acknowledged only once it is durable.
    pub(super) pack_latency: LatencyEstimator,
    /// The send time of the most recently sent task that has been acknowledged.
    pub(super) youngest: Time,
    /// Computing deltas for this peer is worthwhile.
    pub(super) deltas: bool,
    /// Its latest handshake offered the urgent flag.
    pub(super) accepts_urgent: bool,
    /// When bytes were last exchanged with the peer.
    pub(super) alive: Time,
    /// Jobs with chunks or packs to send.
    pub(super) run_queue: VecDeque<JobKey>,
    /// The virtual time of fair queueing: the start tag of the last task.
    pub(super) clock: u64,
    /// The peer itself closed the most recently closed lane, so the network is not down.
    pub(super) has_left: bool,
    /// Why the last dial failed.
    pub(super) dial_error: String,
}

impl Peer {
    /// The number of workers that have lanes to the peer.
    pub(super) fn workers(&self) -> u16 {
        let elsewhere = self.elsewhere.values().filter(|&&lanes| lanes > 0).count();
        elsewhere as u16 + u16::from(!self.lanes.is_empty())
    }

    pub(super) fn lanes_everywhere(&self) -> u16 {
        let elsewhere = self.elsewhere.values().fold(0u16, |sum, &lanes| sum.saturating_add(lanes));
        elsewhere.saturating_add(self.lanes.len() as u16)
    }

    /// Whether there are at least two lanes. Lanes that came up together may all belong to other workers.
    pub(super) fn has_multiple_lanes(&self) -> bool {
        self.lanes_everywhere() > 1
    }
}

impl Engine {
    /// Records the peer's incarnation, and returns false if it is stale. A new incarnation invalidates the previous
    /// one's lanes and jobs.
    pub(super) fn peer_instance(&mut self, peer: PeerId, instance: u64) -> bool {
        let state = self.peers.entry(peer).or_default();
        if let Some(known) = state.instance
            && known >= instance
        {
            return known == instance;
        }
        if state.instance.replace(instance).is_none() {
            return true;
        }
        state.resync = true;
        // The new incarnation may be an older version without speculative sends. Its first lane will show that.
        state.window = 0;
        for lane in state.lanes.clone() {
            if self.lane_mut(lane).is_some_and(|lane| lane.instance != instance) {
                self.close_lane(lane, Code::Ok, "the peer restarted");
            }
        }
        self.peer_restarted(peer);
        true
    }

    pub(super) fn broadcast_lanes(&mut self, peer: PeerId, lost: bool) {
        let Some(state) = self.peers.get(&peer) else { return };
        let (lanes, instance) = (state.lanes.len() as u16, state.instance.unwrap_or(0));
        let has_left = state.has_left;
        self.broadcast(&WorkerMessage::Lanes { peer, instance, lanes, lost, has_left });
    }

    /// Another worker's lanes changed.
    pub(super) fn lanes_elsewhere(
        &mut self,
        worker: u16,
        (peer, instance): (PeerId, u64),
        lanes: u16,
        (lost, has_left): (bool, bool),
    ) {
        self.peer_instance(peer, instance);
        let state = self.peers.entry(peer).or_default();
        let had_multiple_lanes = state.has_multiple_lanes();
        state.resync |= lost || state.lanes_everywhere() == 0;
        state.elsewhere.insert(worker, lanes);
        state.has_left = has_left;
        let is_new = !had_multiple_lanes && state.has_multiple_lanes();
        self.update_standby_lanes(peer);
        if is_new {
            self.want_lanes_to(peer);
        }
    }

    /// Whether this worker has a lane to the peer that is not late.
    pub(super) fn has_lanes(&self, peer: PeerId) -> bool {
        self.any_lane(peer, |lane| !lane.late)
    }

    pub(super) fn any_lane(&self, peer: PeerId, is: impl Fn(&Lane) -> bool) -> bool {
        let is = |id: &LaneId| self.lane(*id).is_some_and(&is);
        self.peers.get(&peer).is_some_and(|peer| peer.lanes.iter().any(is))
    }

    pub(super) fn deltas_are_worthwhile(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.deltas)
    }

    pub(super) fn dial_failed(&mut self, peer: PeerId, text: &str) {
        let state = self.peers.entry(peer).or_default();
        state.dial_error.clear();
        state.dial_error.push_str(text);
        if state.lanes_everywhere() == 0 {
            self.give_up_cancelled(peer);
        }
    }

    /// The error message for a peer without lanes.
    pub(super) fn unreachable_reason(&self, peer: PeerId) -> String {
        match self.peers.get(&peer).map(|peer| peer.dial_error.as_str()) {
            Some(text) if !text.is_empty() => String::from(text),
            _ => String::from("the peer does not answer; see `dwcp peers` and the peer's log"),
        }
    }
}
