//! Connects a worker's lanes to the path table: it reports what they deliver, follows the table's decisions, and sends
//! the pings and keepalives that show whether a path works.
use std::time::Duration;

use dwcp_abi::wire::{ErrorCode, FrameKind};
use dwcp_engine::paths::{LaneDecision, Requester, Usage};
use dwcp_engine::{Input, PeerId};

use super::LaneIo;
use super::lane::{CloseReason, Lane};
use crate::worker::codec::Codec;
use crate::worker::context::Context;

impl LaneIo {
    pub(in crate::worker) fn observe_paths(&mut self, cx: &Context) {
        self.lanes.open_mut().for_each(|lane| lane.observe(cx));
    }

    /// Closes the lanes that the table has given up, and pings the paths that it has doubts about.
    pub(in crate::worker) fn follow_verdicts(&mut self, cx: &mut Context, codec: &mut Codec) {
        let mut closing = Vec::new();
        for lane in self.lanes.open_mut() {
            let decision = lane.lease.decision();
            // The pacer tells the engine which paths it may use.
            if std::mem::replace(&mut lane.decision, decision) != decision {
                self.pacer.schedule(cx.now);
            }
            let reason = match decision {
                LaneDecision::Use | LaneDecision::Hold => continue,
                LaneDecision::Replaced => CloseReason::new(ErrorCode::Ok, "a better path works again"),
                // The old address may be dead, and TCP takes half a minute to detect that.
                LaneDecision::Removed => CloseReason::new(ErrorCode::Ok, "the peer's address has changed"),
                LaneDecision::Failed => {
                    lane.socket.discard_on_close(&cx.proactor);
                    CloseReason::new(ErrorCode::Timeout, "its path is down")
                }
            };
            closing.push((lane.info.id, reason));
        }
        for (id, reason) in closing {
            self.close(cx, codec, id, reason);
        }
        for path in self.lanes.paths() {
            // The lanes take turns, so that one lost packet cannot silence the path.
            let free = self.lanes.of_jobs(path).filter(|lane| lane.sending.is_none());
            let Some(lane) = free.min_by_key(|lane| lane.last_used) else { continue };
            if lane.lease.needs_ping(lane.decision == LaneDecision::Use && cx.engine.has_job_with(path.peer))
            {
                lane.ping(cx);
            }
        }
    }

    /// Serves the peers with `stay_connected`. Such a peer may have no address for this node, and starts its jobs on
    /// existing lanes. `has_job` returns whether a peer has started a job here.
    pub(in crate::worker) fn stay_connected(&self, cx: &mut Context, has_job: impl Fn(PeerId) -> bool) {
        let config = cx.node.config();
        for peer in config.peers.iter().filter(|peer| peer.stay_connected) {
            let id = cx.node.peer_id(&peer.name);
            // The size of the job is not known here, so the lanes double for as long as it lasts.
            let lanes = if has_job(id) {
                cx.job_lanes(id).saturating_mul(2).min(config.transport.initial_streams)
            } else {
                0
            };
            cx.node
                .paths
                .with(|table, now| table.want(now, id, Usage::Jobs, Requester::Peer(cx.worker), lanes));
            for path in self.lanes.paths().into_iter().filter(|path| path.peer == id) {
                let Some(lane) = self.lanes.of_jobs(path).next() else { continue };
                let is_responsible = cx.node.paths.with(|table, _| table.claim_keepalives(path, cx.worker));
                let is_idle = lane.sending.is_none()
                    && cx.now.saturating_duration_since(lane.last_used) > KEEPALIVE_INTERVAL;
                if is_responsible && is_idle {
                    lane.ping(cx);
                }
            }
        }
    }
}

impl Lane {
    pub(super) fn observe(&mut self, cx: &Context) {
        self.lease.observe(self.socket.lane_counters(&cx.proactor));
    }

    fn ping(&self, cx: &mut Context) {
        cx.input(Input::SendFrame { lane: self.info.id, kind: FrameKind::Ping, payload: &[0; 8] });
    }
}

/// Send a keepalive after this much idle time, so that neither the peer nor a NAT drops the lane. If it is not
/// acknowledged, the connection fails and is redialled.
const KEEPALIVE_INTERVAL: Duration = Duration::from_secs(10);

const _: () = assert!(KEEPALIVE_INTERVAL.as_secs() * 2 < super::lifecycle::IDLE_MAX.as_secs());
