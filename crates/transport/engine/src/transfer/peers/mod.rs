//! The table of peers, and the state of each: its incarnation, its lanes on all workers, its paths and its last dial
//! error.
mod ack_window;
pub(super) mod inflight_limit;
pub(super) mod latency;
pub(super) mod pacing_delay;
mod path;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;
use core::ops::Bound;

use dwcp_abi::wire::{CHUNK_BYTES, EARLY_PACKS_MAX, EARLY_PACKS_MIN};

use crate::io::{LaneId, PathId, PathRole, PeerId, Time};
pub(super) use path::Path;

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

    pub(super) fn path(&self, id: PathId) -> Option<&Path> {
        self.get(id.peer)?.path(id)
    }

    /// The state of a path, which is created if necessary.
    pub(super) fn path_mut(&mut self, id: PathId) -> &mut Path {
        let peer = self.get_or_insert(id.peer);
        let known = peer.paths.iter().position(|path| path.id == id);
        let position = known.unwrap_or_else(|| {
            // A path without lanes may no longer exist. If it does, the driver describes it again with its next lane.
            peer.paths.retain(|path| path.lanes > 0);
            let role = if peer.paths.is_empty() { PathRole::Main } else { PathRole::Held };
            peer.paths.push(Path::new(id, role));
            peer.paths.len() - 1
        });
        &mut peer.paths[position]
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

    /// Whether a file's changed pages arrive sooner than both nodes could compute its signature. Rate control does not
    /// measure a path that keeps up with the sender, so an unmeasured one counts as fast if it is a local network.
    pub(super) fn is_faster_than_signing(&self, peer: PeerId) -> bool {
        let is_fast = |path: &Path| match path.facts.bytes_per_s {
            Some(rate) => rate >= FAST_BYTES_PER_S,
            None => (1..LOCAL_RTT_NS).contains(&path.facts.rtt_ns),
        };
        self.get(peer).is_some_and(|peer| peer.current_paths().any(is_fast))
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
        let targets: u64 = state.current_paths().filter_map(|path| path.target_lanes).map(u64::from).sum();
        targets.min(state.total_lanes().into())
    }

    /// The number of a job's packs to send before the receiver replies: as many as the path carries until the reply
    /// arrives.
    pub(super) fn speculative_packs_max(&self, peer: PeerId) -> u64 {
        let packs = self.speculative_window(peer) / u64::from(CHUNK_BYTES);
        (EARLY_PACKS_MIN + packs).min(EARLY_PACKS_MAX)
    }

    /// The bandwidth-delay product plus a margin.
    pub(super) fn speculative_window(&self, peer: PeerId) -> u64 {
        let window = self
            .peers
            .get(&peer)
            .and_then(|peer| peer.current_paths().map(|path| path.window).reduce(u64::saturating_add))
            .unwrap_or(0);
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
    pub(super) paths: Vec<Path>,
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
    pub(super) fn path(&self, id: PathId) -> Option<&Path> {
        self.paths.iter().find(|path| path.id == id)
    }

    /// The paths that carry tasks, or else those that did.
    pub(super) fn current_paths(&self) -> impl Iterator<Item = &Path> + Clone {
        let is_any_in_use = self.paths.iter().any(Path::is_in_use);
        self.paths.iter().filter(move |path| path.is_in_use() || !is_any_in_use)
    }

    /// Whether this worker has lanes on several paths.
    pub(super) fn has_several_paths(&self) -> bool {
        self.paths.iter().filter(|path| path.lanes > 0).count() > 1
    }

    /// Whether a round trip costs significant time.
    pub(super) fn is_far(&self) -> bool {
        self.current_paths().any(|path| path.target_lanes.is_some())
    }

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

const FAST_BYTES_PER_S: u64 = 100_000_000;
const LOCAL_RTT_NS: Time = 2_000_000;
/// Maximum bytes of a job's objects that are sent speculatively in full.
pub(super) const SPECULATIVE_BYTES_MAX: u64 = 16 << 20;
