//! Shares scarce buffers among peers. A peer holds a buffer until it has sent the announced task or read the outgoing
//! one, and it may be arbitrarily slow. No peer therefore gets all buffers while others are connected: the last free
//! buffer is reserved for a peer that has none. If slow peers hold all buffers, one is reclaimed from the peer with the
//! most. As many peers as there are buffers can thus make progress regardless of the others, and a peer that makes
//! progress loses nothing.
use core::cmp::Reverse;

use dwcp_abi::wire::Code;

use super::Engine;
use super::lanes::{Incoming, Lane, Sending};
use super::peers::Peer;
use crate::io::{BufferId, LaneId, Output, PeerId, Time};

/// A peer may hold at most this many buffers for each one that remains free.
const HELD_PER_FREE_MAX: usize = 4;
/// A lane that holds a buffer for longer than this is slow.
const HOLD_TIMEOUT: Time = 3_000_000_000;
const BUFFER_HOGGED: &str = "the lane held a buffer for too long while other peers waited";

impl Engine {
    /// Frees a receive buffer.
    pub(super) fn release_receive(&mut self, peer: PeerId, buffer: BufferId) {
        self.peers.entry(peer).or_default().receive_buffers -= 1;
        self.free_receive.push(buffer);
        self.feed_starving();
    }

    /// Gives free buffers to the lanes that wait for one.
    pub(super) fn feed_starving(&mut self) {
        let now = self.now;
        while let Some(&buffer) = self.free_receive.last() {
            let Some(id) = self.next_starving() else { return };
            let Some(lane) = self.lane_mut(id) else { continue };
            if lane.closing || lane.incoming != Incoming::Starving {
                continue;
            }
            // The lane was waiting for us until now, so restart its idle timer.
            (lane.incoming, lane.last_seen) = (Incoming::Into(buffer), now);
            let peer = lane.peer;
            self.free_receive.pop();
            self.peers.entry(peer).or_default().receive_buffers += 1;
            self.outputs.push_back(Output::Receive { lane: id, buffer });
        }
    }

    /// Dequeues the next lane to get a buffer: the longest-waiting lane of the peer with the fewest buffers.
    fn next_starving(&mut self) -> Option<LaneId> {
        let waiting = self.starving.iter().enumerate().filter_map(|(position, &id)| {
            let peer = self.lane(id)?.peer;
            let stalled = self.stores.stalled_operations(|of| of == peer);
            Some((self.peers.get(&peer)?.receive_buffers.saturating_sub(stalled), position, peer))
        });
        let (has, position, peer) = waiting.min()?;
        if !self.may_have_more(peer, has, self.free_receive.len()) {
            return None;
        }
        self.starving.remove(position)
    }

    /// Whether a send buffer is available for a peer.
    pub(super) fn has_send_buffer(&self, peer: PeerId) -> bool {
        let has = self.peers.get(&peer).map_or(0, |peer| peer.send_buffers);
        let stalled = self.reads.stalled_operations(|of| of == peer);
        self.may_have_more(peer, has.saturating_sub(stalled), self.free_send.len())
    }

    pub(super) fn take_send(&mut self, peer: PeerId) -> Option<BufferId> {
        let buffer = self.free_send.pop()?;
        self.peers.entry(peer).or_default().send_buffers += 1;
        Some(buffer)
    }

    /// Frees a send buffer whose data the kernel has accepted, or that is no longer needed.
    pub(super) fn release_send(&mut self, peer: PeerId, buffer: Option<BufferId>) {
        let Some(buffer) = buffer else { return };
        self.peers.entry(peer).or_default().send_buffers -= 1;
        self.free_send.push(buffer);
        self.hash_known();
    }

    /// Whether a peer that holds `has` buffers may take one of the `free` ones. A sole peer may take all.
    fn may_have_more(&self, peer: PeerId, has: usize, free: usize) -> bool {
        let Some(left) = free.checked_sub(1) else { return false };
        has == 0
            || has <= left * HELD_PER_FREE_MAX
            || !self.peers.iter().any(|(&other, state)| other != peer && !state.lanes.is_empty())
    }

    /// Whether all receive buffers are taken while a peer that has none needs one.
    pub(super) fn waits_for_receive_buffer(&self) -> bool {
        let has_none = |&id: &LaneId| {
            let lane = self.lane(id).filter(|lane| !lane.closing);
            lane.and_then(|lane| self.peers.get(&lane.peer)).is_some_and(|peer| peer.receive_buffers == 0)
        };
        self.free_receive.is_empty() && self.starving.iter().any(has_none)
    }

    /// Frees a buffer for a peer that has none, at the expense of a slow lane.
    pub(super) fn take_buffers_back(&mut self) {
        if self.waits_for_receive_buffer() {
            let since = |lane: &Lane| matches!(lane.incoming, Incoming::Into(_)).then_some(lane.last_seen);
            // Buffers that wait for storage do not count against a lane.
            let has = |peer: &Peer| {
                peer.lanes.iter().filter(|&&id| self.lane(id).and_then(since).is_some()).count()
            };
            if let Some(id) = self.slowest(since, has) {
                self.close_lane(id, Code::Timeout, BUFFER_HOGGED);
            }
        }
        if self.free_send.is_empty() && self.waits_for_send_buffer() {
            self.take_send_back();
        }
    }

    /// Reclaims a send buffer. Unstarted tasks are withdrawn before a lane is closed, because they only need to be read
    /// again, and a peer on a bad link may have no other lane on this worker.
    fn take_send_back(&mut self) {
        let has = |peer: &Peer| peer.send_buffers;
        if let Some(id) = self.slowest(|lane| (!lane.ready.is_empty()).then_some(lane.last_progress), has) {
            self.take_back(id);
            self.offer(id);
        }
        let is_sending = |lane: &Lane| lane.assigned > 0 && lane.sending != Sending::Nothing;
        if self.free_send.is_empty()
            && let Some(id) = self.slowest(|lane| is_sending(lane).then_some(lane.last_progress), has)
        {
            self.close_lane(id, Code::Timeout, BUFFER_HOGGED);
        }
    }

    /// Finds the slowest lane of the peer with the most buffers. Returns `None` unless all lanes with a buffer are
    /// slow, since otherwise one will be free soon. `since` returns when a lane took its buffer. A peer's last buffer
    /// is never reclaimed.
    fn slowest(&self, since: impl Fn(&Lane) -> Option<Time>, has: impl Fn(&Peer) -> usize) -> Option<LaneId> {
        let mut slowest: Option<((Reverse<usize>, Time), LaneId)> = None;
        for (lane, id) in self.lanes.iter().zip(0..) {
            let Some((lane, since)) = lane.as_ref().and_then(|lane| Some((lane, since(lane)?))) else {
                continue;
            };
            if lane.closing || self.now.saturating_sub(since) <= HOLD_TIMEOUT {
                return None;
            }
            let has = self.peers.get(&lane.peer).map_or(0, &has);
            let rank = (Reverse(has), since);
            if has > 1 && slowest.is_none_or(|(first, _)| rank < first) {
                slowest = Some((rank, LaneId(id)));
            }
        }
        slowest.map(|(_, id)| id)
    }
}
