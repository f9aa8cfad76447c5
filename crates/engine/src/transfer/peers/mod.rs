//! The table of peers, and the state of each: its incarnation, its lanes on all workers, its path and its last dial
//! error.
mod ack_window;
pub(super) mod inflight_limit;
pub(super) mod latency;
pub(super) mod pacing_delay;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use dwcp_abi::wire::{CHUNK_BYTES, EARLY_PACKS_MAX, EARLY_PACKS_MIN};

use crate::io::{LaneId, PeerId, Time};
use ack_window::AckWindow;
use inflight_limit::{InflightLimit, PathFacts};
use latency::LatencyEstimator;
use pacing_delay::PacingDelay;

/// The peers that this worker knows. An entry is never removed.
#[derive(Debug, Default)]
pub(super) struct PeerTable {
    peers: BTreeMap<PeerId, Peer>,
}

impl PeerTable {
    pub(super) fn get(&self, peer: PeerId) -> Option<&Peer> {
        self.peers.get(&peer)
    }

    pub(super) fn get_mut(&mut self, peer: PeerId) -> Option<&mut Peer> {
        self.peers.get_mut(&peer)
    }

    pub(super) fn get_or_insert(&mut self, peer: PeerId) -> &mut Peer {
        self.peers.entry(peer).or_default()
    }

    pub(super) fn len(&self) -> usize {
        self.peers.len()
    }

    pub(super) fn ids(&self) -> impl Iterator<Item = PeerId> {
        self.peers.keys().copied()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (PeerId, &Peer)> {
        self.peers.iter().map(|(&id, peer)| (id, peer))
    }

    /// The peer that follows `last` in round-robin order.
    pub(super) fn next_after(&self, last: Option<PeerId>) -> Option<PeerId> {
        let after = last.map_or(Bound::Unbounded, Bound::Excluded);
        self.peers.range((after, Bound::Unbounded)).map(|(&id, _)| id).next().or_else(|| self.ids().next())
    }

    /// A peer's lane count across all workers.
    pub(super) fn lanes_of(&self, peer: PeerId) -> u16 {
        self.get(peer).map_or(0, Peer::total_lanes)
    }

    pub(super) fn needs_resync(&self, peer: PeerId) -> bool {
        self.get(peer).is_some_and(|peer| peer.resync)
    }

    pub(super) fn clear_resync(&mut self) {
        self.peers.values_mut().for_each(|peer| peer.resync = false);
    }

    pub(super) fn deltas_are_worthwhile(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.deltas)
    }

    /// The error message for a peer without lanes.
    fn unreachable_reason(&self, peer: PeerId) -> String {
        match self.peers.get(&peer).map(|peer| peer.dial_error.as_str()) {
            Some(text) if !text.is_empty() => String::from(text),
            _ => String::from("the peer does not answer; see `dwcp peers` and the peer's log"),
        }
    }

    /// The error message for a job whose peer is silent.
    pub(super) fn timeout_reason(&self, peer: PeerId) -> String {
        if self.lanes_of(peer) > 0 {
            return String::from(
                "the peer is connected but does not respond about this job; see the peer's log",
            );
        }
        self.unreachable_reason(peer)
    }

    /// When bytes were last exchanged with a peer. This postpones job timeouts but not liveness queries, because only a
    /// reply shows that the peer still has the job.
    pub(super) fn last_activity(&self, peer: PeerId) -> Time {
        self.peers.get(&peer).map_or(0, |peer| peer.alive)
    }

    /// Whether there is no lane because the peer closed them. It will then reconnect soon, or has restarted and lost
    /// its jobs.
    pub(super) fn has_left(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.has_left && peer.total_lanes() == 0)
    }

    /// The number of lanes that share the last part of a job's work. It is 0 on a short path, because an extra round
    /// trip costs almost nothing there.
    pub(super) fn lanes_that_share(&self, peer: PeerId) -> u64 {
        let Some(state) = self.peers.get(&peer) else { return 0 };
        state.target_lanes.map_or(0, |target_lanes| u64::from(target_lanes.min(state.total_lanes())))
    }

    /// The number of a job's packs to send before the receiver replies: as many as the path carries until the reply
    /// arrives.
    pub(super) fn speculative_packs_max(&self, peer: PeerId) -> u64 {
        let packs = self.speculative_window(peer) / u64::from(CHUNK_BYTES);
        (EARLY_PACKS_MIN + packs).min(EARLY_PACKS_MAX)
    }

    /// The bandwidth-delay product plus a margin.
    pub(super) fn speculative_window(&self, peer: PeerId) -> u64 {
        let window = self.peers.get(&peer).map_or(0, |peer| peer.window);
        window.saturating_add(window / 4).min(SPECULATIVE_BYTES_MAX)
    }
}

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// The incarnation that the lanes are connected to.
    pub(super) instance: Option<u64>,
    /// Lanes came up or failed, so the jobs must retransmit frames that may have been lost.
    pub(super) resync: bool,
    pub(super) lanes: Vec<LaneId>,
    /// Lanes that can take a task, longest idle first.
    pub(super) idle: VecDeque<LaneId>,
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
    pub(super) path: PathFacts,
    pub(super) ack_window: AckWindow,
    /// The in-flight limit, if the path is slow.
    pub(super) inflight_limit: Option<InflightLimit>,
    /// The time from sending a chunk to its acknowledgement.
    pub(super) latency: LatencyEstimator,
    /// The same for a full pack, which is acknowledged only once it is unpacked.
    pub(super) pack_latency: LatencyEstimator,
    /// The latest send time among the acknowledged tasks.
    pub(super) newest_acked_at: Time,
    /// Computing deltas for this peer is worthwhile.
    pub(super) deltas: bool,
    /// The feature bits of its latest handshake.
    pub(super) features: u64,
    /// When bytes were last exchanged with the peer.
    pub(super) alive: Time,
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

    pub(super) fn total_lanes(&self) -> u16 {
        let elsewhere = self.elsewhere.values().fold(0u16, |sum, &lanes| sum.saturating_add(lanes));
        elsewhere.saturating_add(self.lanes.len() as u16)
    }

    /// Whether there are at least two lanes. Lanes that came up together may all belong to other workers.
    pub(super) fn has_multiple_lanes(&self) -> bool {
        self.total_lanes() > 1
    }
}

/// Maximum bytes of a job's objects that are sent speculatively in full.
pub(super) const SPECULATIVE_BYTES_MAX: u64 = 16 << 20;
