//! Coordinates both sides when a lane comes up or closes, here or on another worker, and when a peer restarts.
use dwcp_abi::wire::ErrorCode;

use super::Engine;
use super::lanes::{NewLane, Sending};
use crate::invariant::Invariant as _;
use crate::io::{LaneEnd, LaneId, PathId, PeerId, WorkerMessage};

/// The content of [`WorkerMessage::Lanes`].
#[derive(Debug, Clone, Copy)]
pub(super) struct LaneReport {
    pub(super) peer: PeerId,
    pub(super) instance: u64,
    pub(super) lanes: u16,
    pub(super) lost: bool,
    pub(super) has_left: bool,
}

impl Engine {
    pub(super) fn lane_up(&mut self, lane: LaneId, path: PathId, instance: u64, end: LaneEnd) {
        let peer = path.peer;
        let current = self.peer_instance(peer, instance);
        self.cx.lanes.insert(lane, NewLane { path, instance, end }, self.cx.now);
        self.cx.peers.path_mut(path).lanes += 1;
        let state = self.cx.peers.get_or_insert(peer);
        state.dial_error.clear();
        state.has_left = false;
        let had_multiple_lanes = state.has_multiple_lanes();
        state.resync |= state.total_lanes() == 0;
        state.lanes.push(lane);
        let is_new = !had_multiple_lanes && state.has_multiple_lanes();
        self.send.update_standby_lanes(&mut self.cx, peer);
        self.cx.broadcast_lanes(peer, false);
        if !current {
            return self.cx.close_lane(
                lane,
                ErrorCode::Ok,
                "the peer has restarted since the lane was opened",
            );
        }
        // The accepting side sends nothing until it has received a frame.
        self.send.send_first_ping(&mut self.cx, lane);
        if is_new {
            self.send.want_lanes_to(&mut self.cx, peer);
        }
        self.send.requeue_delegated(peer);
        self.cx.mark_idle(lane);
        self.send.pump(&mut self.cx, peer);
    }

    /// Something was received on a lane.
    pub(super) fn on_lane_activity(&mut self, id: LaneId) {
        let now = self.cx.now;
        let Some(lane) = self.cx.lanes.get_mut(id).asserted() else { return };
        lane.last_seen = now;
        if core::mem::replace(&mut lane.silent, false) {
            let peer = lane.peer;
            self.cx.send_next(id);
            self.send.update_standby_lanes(&mut self.cx, peer);
            self.send.pump(&mut self.cx, peer);
        }
    }

    pub(super) fn lane_down(&mut self, id: LaneId) {
        let Some(lane) = self.cx.lanes.remove(id).asserted() else { return };
        // The driver may reuse the ID before it executes the queued outputs for this lane.
        self.cx.outputs.discard_for(id);
        self.receive.remove_lane(&mut self.cx, id, &lane);
        if let (Sending::Task(task), true) = (lane.sending, lane.acknowledged_early) {
            self.send.task_sent(&mut self.cx, task, 0);
            self.send.task_acknowledged(&mut self.cx, task);
        }
        self.cx.peers.path_mut(lane.path).lanes -= 1;
        let peer = self.cx.peers.get_or_insert(lane.peer);
        peer.lanes.retain(|&other| other != id);
        peer.idle.retain(|&other| other != id);
        peer.resync = true;
        peer.has_left = lane.left;
        // A peer that is now the only one may take all buffers.
        self.receive.grant_buffers(&mut self.cx);
        for task in lane.ready {
            self.send.return_task(&mut self.cx, task);
        }
        for unacked in lane.unacknowledged {
            self.send.return_task(&mut self.cx, unacked.task);
        }
        self.send.update_standby_lanes(&mut self.cx, lane.peer);
        self.cx.broadcast_lanes(lane.peer, true);
        if !self.cx.has_lanes(lane.peer) {
            self.send.return_delegated(&mut self.cx, lane.peer);
            self.send.announce_all_work(&mut self.cx, lane.peer);
        }
        self.send.pump_all(&mut self.cx);
    }

    /// Records the peer's incarnation, and returns false if it is stale. A new incarnation invalidates the previous
    /// one's lanes and jobs.
    fn peer_instance(&mut self, peer: PeerId, instance: u64) -> bool {
        let state = self.cx.peers.get_or_insert(peer);
        if let Some(known) = state.instance
            && known >= instance
        {
            return known == instance;
        }
        if state.instance.replace(instance).is_none() {
            return true;
        }
        state.resync = true;
        for lane in state.lanes.clone() {
            if self.cx.lanes.get_mut(lane).is_some_and(|lane| lane.instance != instance) {
                self.cx.close_lane(lane, ErrorCode::Ok, "the peer restarted");
            }
        }
        self.peer_restarted(peer);
        true
    }

    /// Another worker's lanes changed.
    pub(super) fn lanes_elsewhere(&mut self, worker: u16, report: LaneReport) {
        let LaneReport { peer, instance, lanes, lost, has_left } = report;
        self.peer_instance(peer, instance);
        let state = self.cx.peers.get_or_insert(peer);
        let had_multiple_lanes = state.has_multiple_lanes();
        state.resync |= lost || state.total_lanes() == 0;
        state.elsewhere.insert(worker, lanes);
        state.has_left = has_left;
        let is_new = !had_multiple_lanes && state.has_multiple_lanes();
        self.send.update_standby_lanes(&mut self.cx, peer);
        if is_new {
            self.send.want_lanes_to(&mut self.cx, peer);
        }
    }

    pub(super) fn dial_failed(&mut self, peer: PeerId, text: &str) {
        let state = self.cx.peers.get_or_insert(peer);
        state.dial_error.clear();
        state.dial_error.push_str(text);
        if state.total_lanes() == 0 {
            self.send.abort_cancelled(&mut self.cx, peer);
        }
    }

    /// Records a peer's feature bits. All workers are notified, because a job's home may have no lane.
    pub(super) fn set_peer_features(&mut self, peer: PeerId, features: u64) {
        self.cx.peers.get_or_insert(peer).features = features;
        self.cx.outputs.broadcast(&WorkerMessage::PeerFeatures { peer, features });
    }

    /// Records whether deltas to a peer are worthwhile. A home worker without lanes cannot measure that, and it sends
    /// `JobOpen` as soon as it learns of another worker's first lane, so this message must precede that report.
    pub(super) fn set_deltas(&mut self, peer: PeerId, worthwhile: bool) {
        if core::mem::replace(&mut self.cx.peers.get_or_insert(peer).deltas, worthwhile) != worthwhile {
            self.cx.outputs.broadcast_first(&WorkerMessage::Deltas { peer, worthwhile });
        }
    }

    /// Handles a peer restart. The new incarnation knows none of the jobs that the previous one accepted.
    fn peer_restarted(&mut self, peer: PeerId) {
        // The peer's job IDs may restart too, so stored final frames no longer apply.
        self.cx.jobs.forget_finished(|job| job.peer == peer);
        self.send.peer_restarted(&mut self.cx, peer);
        self.receive.peer_restarted(&mut self.cx, peer);
    }
}
