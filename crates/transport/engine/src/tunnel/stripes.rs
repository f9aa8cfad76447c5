//! Spreads the data of bulk connections over stripe lanes, because one TCP connection cannot fill a long path.
//!
//! A stripe lane takes the next full frame of a bulk connection whenever its socket has free space, so a slow lane gets
//! less. Everything else stays on the connection's home lane: control frames, the FIN, and data that does not fill a
//! frame. Interactive connections therefore never wait for a stripe lane. The sender records which lane carried each
//! frame, and retransmits only those frames if the lane fails.
use alloc::collections::VecDeque;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::TUNNEL_PAYLOAD_MAX;

use super::connection::Connection;
use super::lane::{Lane, LaneKind};
use super::transmit::data_frame;
use super::{ConnectionKey, Mux, Striping, TunnelLane};
use crate::invariant::Invariant as _;
use crate::io::{LaneEnd, Time};

/// The striping state of a multiplexer.
#[derive(Debug, Default)]
pub(super) struct Stripes {
    setting: Striping,
    /// The number of lanes that take data.
    active: usize,
    /// Connections with a frame for a stripe lane, served round-robin.
    queue: VecDeque<ConnectionKey>,
    /// The lane count to request from the peer.
    pub(super) request: Option<u16>,
    /// The lane count that the peer has requested.
    pub(super) peer_request: Option<u16>,
    /// When a stripe lane was last added, or carried data in either direction.
    pub(super) last_used: Time,
}

impl Stripes {
    /// Whether home lanes leave the full frames of bulk connections to the stripe lanes.
    pub(super) fn is_exclusive(&self) -> bool {
        self.active > 0 && self.setting.is_exclusive
    }

    /// Queues a connection if it has a frame for a stripe lane.
    pub(super) fn enqueue(&mut self, key: ConnectionKey, connection: &mut Connection) {
        if self.active > 0
            && connection.has_stripe_data()
            && !core::mem::replace(&mut connection.queued.stripe, true)
        {
            self.queue.push_back(key);
        }
    }

    pub(super) fn dequeue(&mut self, key: ConnectionKey) {
        self.queue.retain(|queued| *queued != key);
    }
}

/// The unacknowledged frames that a connection has sent on stripe lanes.
#[derive(Debug, Default)]
pub(super) struct StripedFrames {
    /// The offset and lane of each frame, ordered by offset. Each has a payload of [`TUNNEL_PAYLOAD_MAX`].
    sent: VecDeque<(u64, TunnelLane)>,
    /// The offsets of the frames whose lane has failed, in order.
    lost: VecDeque<u64>,
}

impl StripedFrames {
    pub(super) fn has_lost(&self) -> bool {
        !self.lost.is_empty()
    }

    /// Takes the offset of the next frame to retransmit.
    pub(super) fn take_lost(&mut self) -> Option<u64> {
        self.lost.pop_front()
    }

    /// Forgets the frames that end at or before `acked`.
    pub(super) fn handle_ack(&mut self, acked: u64) {
        let is_acked = |offset: u64| offset + FRAME_BYTES <= acked;
        self.sent.drain(..self.sent.partition_point(|&(offset, _)| is_acked(offset)));
        self.lost.drain(..self.lost.partition_point(|&offset| is_acked(offset)));
    }

    fn record(&mut self, offset: u64, lane: TunnelLane) {
        self.sent.insert(self.sent.partition_point(|&(other, _)| other < offset), (offset, lane));
    }

    fn handle_lane_down(&mut self, lane: TunnelLane) {
        self.lost.extend(self.sent.iter().filter(|(_, carrier)| *carrier == lane).map(|(offset, _)| *offset));
        self.lost.make_contiguous().sort_unstable();
        self.sent.retain(|(_, carrier)| *carrier != lane);
    }
}

impl Mux {
    /// Adds an established stripe lane. The arguments are those of [`Self::handle_lane_up`].
    pub fn handle_stripe_up(&mut self, lane: TunnelLane, end: LaneEnd, instance: u64, now: Time) {
        self.check_incarnation(instance, now);
        self.lanes.insert(lane, Lane::new(LaneKind::Stripe, end, now));
        self.stripes.last_used = now;
        self.select_stripes();
    }

    /// Sets how this side sends bulk data. It always accepts striped data from the peer.
    pub fn set_striping(&mut self, setting: Striping) {
        if core::mem::replace(&mut self.stripes.setting, setting) != setting {
            self.select_stripes();
        }
    }

    /// Whether a bulk connection has unacknowledged data.
    #[must_use]
    pub fn wants_stripes(&self) -> bool {
        self.connections.values().any(Connection::is_bulk)
    }

    /// Asks the peer to dial stripe lanes until `lanes` are open. The request is lost if its lane fails.
    pub fn request_stripes(&mut self, lanes: u16) {
        self.stripes.request = Some(lanes);
    }

    /// Takes the number of stripe lanes that the peer last requested. The driver must limit it.
    pub fn take_stripe_request(&mut self) -> Option<u16> {
        self.stripes.peer_request.take()
    }

    /// The number of stripe lanes that take data.
    #[must_use]
    pub fn active_stripes(&self) -> usize {
        self.stripes.active
    }

    /// When a stripe lane was last added, or carried data in either direction.
    #[must_use]
    pub fn stripes_last_used(&self) -> Time {
        self.stripes.last_used
    }

    /// Queues the frames of a failed stripe lane for retransmission.
    pub(super) fn handle_stripe_down(&mut self, lane: TunnelLane) {
        for connection in self.connections.values_mut() {
            connection.out.striped.handle_lane_down(lane);
        }
        self.select_stripes();
    }

    /// Selects the lanes that take data. The oldest are preferred, because their congestion windows are open.
    pub(super) fn select_stripes(&mut self) {
        let mut active = 0;
        for lane in self.lanes.values_mut().filter(|lane| lane.kind == LaneKind::Stripe) {
            lane.takes_bulk = !lane.awaits_first_frame && active < usize::from(self.stripes.setting.lanes);
            active += usize::from(lane.takes_bulk);
        }
        self.stripes.active = active;
        for key in self.keys(Connection::has_data) {
            self.queue_data(key);
        }
    }

    /// Encodes the next data frame of a stripe lane.
    pub(super) fn next_striped(
        &mut self,
        lane: TunnelLane,
        now: Time,
        bytes: &mut [u8],
    ) -> Option<Result<usize, CodecError>> {
        loop {
            let key = self.stripes.queue.pop_front()?;
            let Some(connection) = self.connections.get_mut(&key).asserted() else { continue };
            connection.queued.stripe = false;
            // The home lane may have taken the data since the connection was queued.
            if !connection.has_stripe_data() {
                continue;
            }
            let (range, frame) = data_frame(&mut connection.out, key, LaneKind::Stripe, bytes);
            connection.out.striped.record(range.end - FRAME_BYTES, lane);
            self.stripes.last_used = now;
            self.queue_data(key);
            self.notify_if_drained(key, range);
            return Some(frame);
        }
    }
}

/// The payload of a frame on a stripe lane.
pub(super) const FRAME_BYTES: u64 = TUNNEL_PAYLOAD_MAX as u64;
