//! Requests lanes from the connector: those that the engine wants, and those to peers with `stay_connected`. Such a
//! peer may have no address for this node, and starts its jobs on existing lanes.
use std::time::Duration;

use dwcp_abi::wire::FrameKind;
use dwcp_engine::{Input, PeerId};

use super::LaneIo;
use crate::connector::{DialRequest, PeerName, Purpose};
use crate::worker::context::Context;

impl LaneIo {
    /// Dials the lanes that are missing for the engine to have this many to a peer.
    pub(in crate::worker) fn request_lanes(&self, cx: &Context, peer: PeerId, lanes: u16) {
        let name = cx.node.peer_name(peer);
        // A peer without an address opens the lanes itself. The missing address is an error only while the peer has no
        // lane.
        let config = cx.node.config();
        let has_no_address = config.peer(&name).is_some_and(|peer| !config.can_dial(peer));
        cx.lane_pool().record_request(&name, lanes);
        if lanes > 0 && has_no_address && cx.lane_pool().lanes(&name).0 > 0 {
            return;
        }
        let missing = cx.lane_pool().want(&name, cx.worker, lanes, cx.now);
        self.dial(cx, &name, missing);
    }

    /// Dials the missing lanes of peers with `stay_connected`, and sends keepalives on one lane per peer unless another
    /// worker does. `has_job` returns whether a peer has started a job here.
    pub(in crate::worker) fn stay_connected(&self, cx: &mut Context, has_job: impl Fn(PeerId) -> bool) {
        let config = cx.node.config();
        for peer in config.peers.iter().filter(|peer| peer.stay_connected) {
            let id = cx.node.peer_id(&peer.name);
            // The peer cannot dial this node, so this node opens the lanes for the peer's job.
            let lanes = if has_job(id) { config.transport.initial_streams } else { 1 };
            let missing = cx.lane_pool().maintain(&peer.name, lanes, cx.now);
            self.dial(cx, &peer.name, missing);
            self.send_keepalive(cx, &peer.name, id);
        }
    }

    /// Requests the lanes that the lane pool has allowed.
    fn dial(&self, cx: &Context, peer: &PeerName, lanes: u16) {
        if lanes == 0 {
            return;
        }
        let request = DialRequest { peer: peer.clone(), lanes, token: 0, purpose: Purpose::Jobs };
        if self.connector.dial(request).is_err() {
            for _ in 0..lanes {
                cx.lane_pool().failed(peer, cx.now);
            }
        }
    }

    fn send_keepalive(&self, cx: &mut Context, name: &PeerName, peer: PeerId) {
        let first = self.lanes.of_jobs(peer).find(|lane| !lane.is_closing);
        let is_responsible = cx.lane_pool().sends_keepalives(name, cx.worker, first.is_some());
        let Some(lane) = first.filter(|_| is_responsible) else { return };
        if is_due(cx.now.saturating_duration_since(lane.last_used), lane.sending.is_some()) {
            cx.input(Input::SendFrame { lane: lane.info.id, kind: FrameKind::Ping, payload: &[0; 8] });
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

/// Send a keepalive after this much idle time, so that neither the peer nor a NAT drops the lane. If it is not
/// acknowledged, the connection fails and is redialled.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::super::lifecycle::IDLE_MAX;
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
