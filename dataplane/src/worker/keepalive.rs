//! Keeps lanes open to peers with `stay_connected`. Such a peer may have no address for this node, and starts its jobs
//! on existing lanes.
use std::time::Duration;

use dwcp_abi::wire::FrameKind;
use dwcp_engine::{Input, PeerId};

use super::Worker;
use crate::connector::PeerName;

/// Send a keepalive after this much idle time, so that neither the peer nor a NAT drops the lane. If it is not
/// acknowledged, the connection fails and is redialled.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

impl Worker {
    /// Dials missing lanes, and sends keepalives on one lane per peer unless another worker does.
    pub(super) fn stay_connected(&mut self) {
        let plan = self.node.config();
        for peer in plan.peers.iter().filter(|peer| peer.stay_connected) {
            let id = self.node.peer_id(&peer.name);
            // The peer cannot dial more lanes for a job that it has started here.
            let is_used = self.grants.keys().any(|job| job.peer == id);
            let most = if is_used { plan.transport.initial_streams } else { 1 };
            let missing = self.with_lane_pool(|keeper| keeper.maintain(&peer.name, most, self.now));
            self.dial(&peer.name, missing);
            self.send_keepalive(&peer.name, id);
        }
    }

    fn send_keepalive(&mut self, name: &PeerName, peer: PeerId) {
        let first = self.lanes.iter().find(|(_, lane)| lane.peer == peer && !lane.closing);
        let is_kept =
            self.with_lane_pool(|keeper| keeper.sends_keepalives(name, self.index, first.is_some()));
        let Some((id, lane)) = first.filter(|_| is_kept) else { return };
        let idle = self.now.saturating_duration_since(lane.last_used);
        if is_due(idle, lane.sending.is_some()) {
            self.engine_input(Input::SendFrame { lane: id, kind: FrameKind::Ping, payload: &[0; 8] });
        }
    }
}

fn is_due(idle: Duration, is_sending: bool) -> bool {
    idle > KEEPALIVE_INTERVAL && !is_sending
}

/// Whether a lane may be closed early to be replaced by a better one. Only the dialler does so, and not for a
/// persistent lane, which would be redialled and closed again immediately.
pub(super) fn is_replaceable(is_dialled: bool, stays_connected: bool) -> bool {
    is_dialled && !stays_connected
}

#[cfg(test)]
mod tests {
    use super::super::lane_lifecycle::IDLE_MAX;
    use super::*;

    #[test]
    fn keepalives_are_sent_before_the_idle_timeout() {
        assert!(is_due(IDLE_MAX / 2, false));
        assert!(!is_due(Duration::ZERO, false), "an active lane needs no keepalive");
        assert!(!is_due(IDLE_MAX, true), "a keepalive does not help if the peer is not reading");
    }

    #[test]
    fn a_persistent_lane_is_not_replaced_by_either_side() {
        assert!(is_replaceable(true, false));
        assert!(!is_replaceable(true, true), "this end keeps it");
        assert!(!is_replaceable(false, false), "the peer may keep it");
    }
}
