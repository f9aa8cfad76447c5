//! Who gets the next buffer where there are few. A peer has one for as long as it takes to send what belongs there, or to
//! read what is in it, and may be as slow as it likes. So none gets them all while there are others: the last free one is
//! for a peer that has none. Where slow peers keep all of them, one of whoever has most is taken back for a peer that has
//! none. So as many peers as there are buffers get on, whatever the others do, and whoever gets on loses nothing.
use core::cmp::Reverse;

use dwcp_abi::wire::Code;

use super::Engine;
use super::lanes::{Incoming, Lane, Sending};
use super::peers::Peer;
use crate::io::{BufferId, LaneId, Output, PeerId, Time};

/// Most buffers of a peer for each one that it leaves to others.
const TIMES_LEFT: usize = 4;
/// A lane that keeps a buffer for longer is slow.
const PATIENCE: Time = 3_000_000_000;
const KEPT: &str = "it kept a buffer that other peers wait for";

impl Engine {
    /// What a peer has sent is done with.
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
            // Until now this end owed it a buffer.
            (lane.incoming, lane.heard) = (Incoming::Into(buffer), now);
            let peer = lane.peer;
            self.free_receive.pop();
            self.peers.entry(peer).or_default().receive_buffers += 1;
            self.outputs.push_back(Output::Receive { lane: id, buffer });
        }
    }

    /// Takes the lane off the list whose turn it is: of the peer that has fewest buffers, the one that waits longest.
    fn next_starving(&mut self) -> Option<LaneId> {
        let waiting = self.starving.iter().enumerate().filter_map(|(place, &id)| {
            let peer = self.lane(id)?.peer;
            let stalled = self.stores.stalled_operations(|of| of == peer);
            Some((self.peers.get(&peer)?.receive_buffers.saturating_sub(stalled), place, peer))
        });
        let (has, place, peer) = waiting.min()?;
        if !self.may_have_more(peer, has, self.free_receive.len()) {
            return None;
        }
        self.starving.remove(place)
    }

    /// Whether there is a buffer for what a peer is sent.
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

    /// What a peer is sent is with the kernel, or goes nowhere.
    pub(super) fn release_send(&mut self, peer: PeerId, buffer: Option<BufferId>) {
        let Some(buffer) = buffer else { return };
        self.peers.entry(peer).or_default().send_buffers -= 1;
        self.free_send.push(buffer);
        self.hash_known();
    }

    /// Whether a peer that has so many buffers gets another one while so many are free. Alone it may have all.
    fn may_have_more(&self, peer: PeerId, has: usize, free: usize) -> bool {
        let Some(left) = free.checked_sub(1) else { return false };
        has == 0
            || has <= left * TIMES_LEFT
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
            let since = |lane: &Lane| matches!(lane.incoming, Incoming::Into(_)).then_some(lane.heard);
            // What waits for a disk is no lane's fault.
            let has = |peer: &Peer| {
                peer.lanes.iter().filter(|&&id| self.lane(id).and_then(since).is_some()).count()
            };
            if let Some(id) = self.slowest(since, has) {
                self.close_lane(id, Code::Timeout, KEPT);
            }
        }
        if self.free_send.is_empty() && self.waits_for_send_buffer() {
            self.take_send_back();
        }
    }

    /// What a lane has yet to begin goes first: that is only read again, and a peer on a bad link may have no other lane
    /// here.
    fn take_send_back(&mut self) {
        let has = |peer: &Peer| peer.send_buffers;
        if let Some(id) = self.slowest(|lane| (!lane.ready.is_empty()).then_some(lane.got_on), has) {
            self.take_back(id);
            self.offer(id);
        }
        let is_sending = |lane: &Lane| lane.assigned > 0 && lane.sending != Sending::Nothing;
        if self.free_send.is_empty()
            && let Some(id) = self.slowest(|lane| is_sending(lane).then_some(lane.got_on), has)
        {
            self.close_lane(id, Code::Timeout, KEPT);
        }
    }

    /// The slowest lane of the peer that has most buffers, if all that have some are slow: otherwise one is free soon.
    /// `since` says of a lane that has one since when. Nobody's last one counts.
    fn slowest(&self, since: impl Fn(&Lane) -> Option<Time>, has: impl Fn(&Peer) -> usize) -> Option<LaneId> {
        let mut slowest: Option<((Reverse<usize>, Time), LaneId)> = None;
        for (lane, id) in self.lanes.iter().zip(0..) {
            let Some((lane, since)) = lane.as_ref().and_then(|lane| Some((lane, since(lane)?))) else {
                continue;
            };
            if lane.closing || self.now.saturating_sub(since) <= PATIENCE {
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
