//! Moves frames between a peer's lanes and its core, and handles lane failures.
use dwcp_abi::wire::TunnelKind;
use dwcp_engine::TunnelLane;
use dwcp_engine::paths::Ending;

use super::Peer;
use super::stripes::STRIPES_IDLE_MAX;
use crate::tunnel::event_loop::LoopContext;
use crate::tunnel::lane::{LaneError, Progress};

impl Peer {
    pub(super) fn receive(&mut self, cx: &mut LoopContext<'_>) -> Progress {
        let mut progress = Progress::Done;
        let ready: Vec<TunnelLane> =
            self.lanes.iter().filter(|(_, lane)| lane.readable).map(|(id, _)| *id).collect();
        for id in ready {
            let (Some(lane), mux) = (self.lanes.get_mut(&id), &mut self.mux) else { continue };
            let (compressor, context) = (&mut *cx.compressor, self.contexts.entry(id).or_default());
            let mut has_received = false;
            let mut has_data = false;
            let taken = lane.receive(|frame| {
                has_received = true;
                has_data |= !matches!(frame.header.kind, TunnelKind::Ping | TunnelKind::Pong);
                let frame = compressor.decode(frame, context)?;
                Ok(mux.handle_frame(id, &frame, cx.time)?)
            });
            lane.has_received |= has_received;
            if has_data {
                lane.data_received_at = Some(cx.now);
            }
            match taken {
                Ok(Progress::Done) => {}
                Ok(Progress::More) => progress = Progress::More,
                Err(error) => self.lose_lane(id, &error, cx),
            }
        }
        progress
    }

    pub(super) fn transmit(&mut self, cx: &mut LoopContext<'_>) -> Progress {
        let mut progress = Progress::Done;
        let ids: Vec<TunnelLane> =
            self.lanes.iter().filter(|(_, lane)| lane.writable).map(|(id, _)| *id).collect();
        for id in ids {
            let (Some(lane), mux) = (self.lanes.get_mut(&id), &mut self.mux) else { continue };
            let (compressor, context) = (&mut *cx.compressor, self.contexts.entry(id).or_default());
            let sent = lane.send(|bytes, has_backpressure| {
                let length = mux.poll_frame(id, cx.time, bytes)?;
                Some(if has_backpressure { compressor.encode(bytes, length, context) } else { length })
            });
            match sent {
                Ok(Progress::Done) => {}
                Ok(Progress::More) => progress = Progress::More,
                Err(error) => self.lose_lane(id, &error, cx),
            }
        }
        progress
    }

    /// Drops the retired lanes that the peer has not closed.
    pub(super) fn drop_overdue_lanes(&mut self, cx: &mut LoopContext<'_>) {
        while let Some((&id, _)) = self.lanes.iter().find(|(_, lane)| lane.is_overdue(cx.now)) {
            self.lose_lane(id, &LaneError::Retired, cx);
        }
    }

    fn lose_lane(&mut self, id: TunnelLane, error: &LaneError, cx: &mut LoopContext<'_>) {
        let connections = self.mux.connections().len();
        let is_dialled = self.dialled.contains(&id);
        let is_silent = self.lanes.get(&id).is_some_and(|lane| !lane.has_received);
        let is_stripe = self.lanes.get(&id).is_some_and(|lane| lane.is_stripe);
        // The peer closes stripe lanes that are idle or over its limit.
        let is_unused = is_stripe && (is_silent || self.stripes_idle_for(cx) > STRIPES_IDLE_MAX / 2);
        let is_clean = is_unused || self.lanes.get(&id).is_some_and(|lane| lane.ends_cleanly(error));
        let ending = if is_dialled && is_silent {
            Ending::Refused
        } else if is_clean {
            Ending::Closed
        } else {
            Ending::Lost
        };
        self.lanes.entry(id).and_modify(|lane| lane.lease.ending = ending);
        self.mux.handle_lane_down(id, cx.time);
        self.remove_lane(id, cx);
        if is_dialled && !is_stripe {
            // A running peer has no reason to close a lane that this node dialled.
            self.lost_last_lane = !self.has_lane();
        }
        if is_dialled && is_silent && !is_stripe {
            let reason = format!("the peer `{}` closes lanes without sending anything: {error}", self.name);
            self.dial_failed(reason, cx);
        }
        if connections == 0 || is_clean {
            return tracing::debug!(peer = %self.name, lane = id.0, %error, "tunnel lane down");
        }
        self.stats.lanes_lost += 1;
        tracing::warn!(peer = %self.name, lane = id.0, connections, %error, "tunnel lane lost; its connections continue");
    }

    /// Closes a lane that the core already considers down.
    pub(super) fn remove_lane(&mut self, id: TunnelLane, cx: &mut LoopContext<'_>) {
        self.dialled.remove(&id);
        self.contexts.remove(&id);
        if let Some(lane) = self.lanes.remove(&id) {
            cx.poller.remove(lane.number);
        }
    }
}
