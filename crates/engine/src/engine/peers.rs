//! What is known of a peer: which of its processes speaks, its lanes at all workers, how long things take there, and
//! why it cannot be reached.
use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::wire::Code;

use super::Engine;
use super::ceiling::HeldBack;
use super::lanes::Lane;
use super::slow::Slow;
use super::stall::Usual;
use crate::io::{JobKey, LaneId, PeerId, Tell, Time};

#[derive(Debug, Default)]
pub(super) struct Peer {
    /// Of the process that the lanes lead to.
    pub(super) instance: Option<u64>,
    /// Lanes came or went: the jobs shall say again what may have got lost.
    pub(super) resync: bool,
    pub(super) lanes: Vec<LaneId>,
    /// Lanes that can take a task, longest idle first.
    pub(super) idle: VecDeque<LaneId>,
    /// Buffers for what it sends, until that is written or unpacked.
    pub(super) receive_buffers: usize,
    /// Buffers for what it is sent, until the kernel has that.
    pub(super) send_buffers: usize,
    /// Lanes on the other workers.
    pub(super) elsewhere: BTreeMap<u16, u16>,
    pub(super) wanted: u16,
    /// Lanes that are enough for the path; none = it is not known yet, or short.
    pub(super) enough: Option<u16>,
    /// Lanes that the ceiling of a short path is worth; none = there is no ceiling.
    pub(super) worth: Option<u16>,
    /// How long a ceiling may hold back what its lanes carry.
    pub(super) held_back: HeldBack,
    /// What the path carries in a round trip, in bytes; 0 = not known.
    pub(super) window: u64,
    /// Its path is slow, and how much may lie on the lanes.
    pub(super) slow: Option<Slow>,
    /// How long a chunk takes from its sending to its acknowledgement.
    pub(super) usual: Usual,
    /// The same of a full pack, which has to be durable before.
    pub(super) usual_pack: Usual,
    /// When the sending of the youngest task began that is acknowledged.
    pub(super) youngest: Time,
    /// Differences to what it has are worth looking for.
    pub(super) deltas: bool,
    /// Its latest handshake offered the urgent flag.
    pub(super) accepts_urgent: bool,
    /// When bytes went to it or came from it last.
    pub(super) alive: Time,
    /// Jobs with chunks or packs to send.
    pub(super) turns: VecDeque<JobKey>,
    /// Where the last task started, in bytes by weight.
    pub(super) clock: u64,
    /// It closed the lane itself that went last: no link is down.
    pub(super) has_left: bool,
    /// Why the last dial failed.
    pub(super) trouble: String,
}

impl Peer {
    /// Workers that have lanes to it.
    pub(super) fn workers(&self) -> u16 {
        let elsewhere = self.elsewhere.values().filter(|&&lanes| lanes > 0).count();
        elsewhere as u16 + u16::from(!self.lanes.is_empty())
    }

    pub(super) fn lanes_everywhere(&self) -> u16 {
        let elsewhere = self.elsewhere.values().fold(0u16, |sum, &lanes| sum.saturating_add(lanes));
        elsewhere.saturating_add(self.lanes.len() as u16)
    }

    /// Lanes that came up together may all be another worker's: what counts is that there are more than one.
    pub(super) fn is_met(&self) -> bool {
        self.lanes_everywhere() > 1
    }
}

impl Engine {
    /// Notes which process of the peer speaks. False when it is one that another has followed. When it is a new one,
    /// what the former one left on the wire is void, and so is what it knew of the jobs.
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
        // It may be an older version, which takes nothing ahead: that is heard with the first lane to it.
        state.window = 0;
        for lane in state.lanes.clone() {
            if self.lane_mut(lane).is_some_and(|lane| lane.instance != instance) {
                self.close_lane(lane, Code::Ok, "the peer was started anew");
            }
        }
        self.peer_restarted(peer);
        true
    }

    pub(super) fn tell_lanes(&mut self, peer: PeerId, lost: bool) {
        let Some(state) = self.peers.get(&peer) else { return };
        let (lanes, instance) = (state.lanes.len() as u16, state.instance.unwrap_or(0));
        let has_left = state.has_left;
        self.tell_others(&Tell::Lanes { peer, instance, lanes, lost, has_left });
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
        let was_met = state.is_met();
        state.resync |= lost || state.lanes_everywhere() == 0;
        state.elsewhere.insert(worker, lanes);
        state.has_left = has_left;
        let is_new = !was_met && state.is_met();
        self.rest_lanes(peer);
        if is_new {
            self.want_lanes_to(peer);
        }
    }

    /// Whether a lane of this worker leads to the peer and gets on.
    pub(super) fn has_lanes(&self, peer: PeerId) -> bool {
        self.any_lane(peer, |lane| !lane.late)
    }

    pub(super) fn any_lane(&self, peer: PeerId, is: impl Fn(&Lane) -> bool) -> bool {
        let is = |id: &LaneId| self.lane(*id).is_some_and(&is);
        self.peers.get(&peer).is_some_and(|peer| peer.lanes.iter().any(is))
    }

    pub(super) fn deltas_pay(&self, peer: PeerId) -> bool {
        self.peers.get(&peer).is_some_and(|peer| peer.deltas)
    }

    pub(super) fn dial_failed(&mut self, peer: PeerId, text: &str) {
        let state = self.peers.entry(peer).or_default();
        state.trouble.clear();
        state.trouble.push_str(text);
        if state.lanes_everywhere() == 0 {
            self.give_up_cancelled(peer);
        }
    }

    /// Why there is no lane to the peer, for a person.
    pub(super) fn trouble(&self, peer: PeerId) -> String {
        match self.peers.get(&peer).map(|peer| peer.trouble.as_str()) {
            Some(text) if !text.is_empty() => String::from(text),
            _ => String::from("the peer does not answer; see `dwcp peers` and the peer's log"),
        }
    }
}
