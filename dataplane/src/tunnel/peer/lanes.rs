//! Frames from a peer's lanes to its core and back, and lanes that are lost over that.
use dwcp_engine::TunnelLane;

use super::Peer;
use crate::tunnel::lane::{Amount, LaneError};
use crate::tunnel::turn::Around;

impl Peer {
    pub(super) fn receive(&mut self, around: &mut Around<'_>) -> Amount {
        let mut amount = Amount::All;
        let ready: Vec<TunnelLane> =
            self.lanes.iter().filter(|(_, lane)| lane.readable).map(|(id, _)| *id).collect();
        for id in ready {
            let (Some(lane), mux) = (self.lanes.get_mut(&id), &mut self.mux) else { continue };
            let (coding, mut memory) = (&mut *around.coding, self.memories.get_mut(&id));
            let mut has_spoken = false;
            let taken = lane.receive(|frame| {
                has_spoken = true;
                if let Some(memory) = &mut memory
                    && memory.handle_frame(frame)?
                {
                    return Ok(());
                }
                let frame = coding.decode(frame, memory.as_deref_mut())?;
                Ok(mux.handle_frame(id, &frame, around.time)?)
            });
            lane.has_spoken |= has_spoken;
            match taken {
                Ok(Amount::All) => {}
                Ok(Amount::Part) => amount = Amount::Part,
                Err(error) => self.lose_lane(id, &error, around),
            }
        }
        amount
    }

    pub(super) fn transmit(&mut self, around: &mut Around<'_>) -> Amount {
        let mut amount = Amount::All;
        let ids: Vec<TunnelLane> =
            self.lanes.iter().filter(|(_, lane)| lane.writable).map(|(id, _)| *id).collect();
        for id in ids {
            let (Some(lane), mux) = (self.lanes.get_mut(&id), &mut self.mux) else { continue };
            let (coding, mut memory) = (&mut *around.coding, self.memories.get_mut(&id));
            let sent = lane.send(|bytes, is_pressed| {
                if let Some(length) = memory.as_mut().and_then(|memory| memory.poll_frame(bytes)) {
                    return Some(length);
                }
                let length = mux.poll_frame(id, around.time, bytes)?;
                // What is coded after a file leaves room in the socket, though the network is no faster for that.
                let is_pressed = is_pressed || memory.as_ref().is_some_and(|memory| memory.has_file(length));
                Some(if is_pressed { coding.encode(bytes, length, memory.as_deref_mut()) } else { length })
            });
            match sent {
                Ok(Amount::All) => {}
                Ok(Amount::Part) => amount = Amount::Part,
                Err(error) => self.lose_lane(id, &error, around),
            }
        }
        amount
    }

    /// Drops the retired lanes that the peer has not closed.
    pub(super) fn drop_overdue_lanes(&mut self, around: &mut Around<'_>) {
        while let Some((&id, _)) = self.lanes.iter().find(|(_, lane)| lane.is_overdue(around.now)) {
            self.lose_lane(id, &LaneError::Retired, around);
        }
    }

    fn lose_lane(&mut self, id: TunnelLane, error: &LaneError, around: &mut Around<'_>) {
        let connections = self.mux.connections().len();
        let is_dialled = self.dialled.contains(&id);
        let is_mute = self.lanes.get(&id).is_some_and(|lane| !lane.has_spoken);
        let is_clean = self.lanes.get(&id).is_some_and(|lane| lane.ends_cleanly(error));
        self.mux.handle_lane_down(id, around.time);
        self.forget_lane(id, around);
        if is_dialled {
            // Its other end has no reason to close it while it is there.
            self.is_missed = self.lanes.is_empty();
        }
        if is_dialled && is_mute {
            let reason = format!("the peer `{}` ends lanes before it says a word: {error}", self.name);
            self.rest(reason, around);
        }
        if connections == 0 || is_clean {
            return tracing::debug!(peer = %self.name, lane = id.0, %error, "tunnel lane down");
        }
        self.figures.lanes_lost += 1;
        tracing::warn!(peer = %self.name, lane = id.0, connections, %error, "tunnel lane lost; its connections go on");
    }

    /// Closes a lane that the core knows to be down.
    pub(super) fn forget_lane(&mut self, id: TunnelLane, around: &mut Around<'_>) {
        self.dialled.remove(&id);
        self.memories.remove(&id);
        if let Some(lane) = self.lanes.remove(&id) {
            around.sources.forget(lane.number);
        }
    }
}
