//! Connects a peer's tunnel lanes to the path table. If the table gives a lane up, the core moves its connections to
//! another lane, and they stay open.
use std::time::Duration;

use dwcp_engine::PathId;
use dwcp_engine::paths::LaneDecision;

use super::Peer;
use crate::network::tcp_control::{discard_on_close, lane_counters};
use crate::tunnel::event_loop::LoopContext;

impl Peer {
    /// The path that carries the bulk of the tunnels' data.
    pub(in crate::tunnel) fn path(&self) -> Option<PathId> {
        self.lanes.values().max_by_key(|lane| lane.is_stripe).map(|lane| lane.lease.path())
    }

    /// Reports what the lanes have delivered, and sends the pings that show whether their paths work.
    pub(super) fn watch_paths(&mut self, cx: &mut LoopContext<'_>) {
        if cx.now < self.observed_at + OBSERVATION_INTERVAL {
            return;
        }
        self.observed_at = cx.now;
        let is_awaited =
            self.lanes.values().filter_map(|lane| lane.data_received_at).any(|at| cx.now < at + AWAITED_FOR);
        for (&id, lane) in &mut self.lanes {
            if let Some(counters) = lane_counters(lane.stream()) {
                lane.lease.observe(counters);
            }
            if !lane.is_stripe && lane.lease.needs_ping(is_awaited) {
                self.mux.ping(id);
            }
        }
        self.follow_verdicts(cx);
    }

    pub(in crate::tunnel) fn follow_verdicts(&mut self, cx: &mut LoopContext<'_>) {
        let had_lane = self.has_lane();
        let mut closing = Vec::new();
        for (&id, lane) in &mut self.lanes {
            match lane.lease.decision() {
                LaneDecision::Use | LaneDecision::Hold => {}
                LaneDecision::Replaced if lane.is_encrypted() => lane.is_replaced = true,
                LaneDecision::Replaced | LaneDecision::Removed => closing.push(id),
                LaneDecision::Failed => {
                    discard_on_close(lane.stream());
                    self.stats.lanes_lost += u64::from(!self.sockets.is_empty());
                    closing.push(id);
                }
            }
        }
        for id in closing {
            self.mux.handle_lane_down(id, cx.time);
            self.remove_lane(id, cx);
        }
        // The peer may have connections on those lanes, and no address at which it could dial this node.
        if had_lane && !self.has_lane() {
            self.lost_last_lane = true;
            if !self.sockets.is_empty() {
                self.last_used = cx.now;
            }
        }
    }
}

const OBSERVATION_INTERVAL: Duration = Duration::from_millis(100);
/// For this long after data has arrived, silence may mean that the path has failed. Idle tunnels cost no extra pings.
const AWAITED_FOR: Duration = Duration::from_secs(1);
