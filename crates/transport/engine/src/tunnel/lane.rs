//! The tunnel's state per lane (send queues and liveness), and the assignment of connections to lanes.
use alloc::collections::VecDeque;

use super::connection::{Connection, Opening};
use super::{ConnectionKey, Mux, Opener, Reset, TunnelLane};
use crate::invariant::Invariant as _;
use crate::io::{LaneEnd, Time};

/// The frames that a lane carries.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum LaneKind {
    /// All kinds of frames. Each connection is assigned to one such lane.
    Home,
    /// Only the data of bulk connections, pings and pongs.
    Stripe,
}

/// An established lane.
#[derive(Debug)]
pub(super) struct Lane {
    pub(super) kind: LaneKind,
    /// This is a stripe lane on which this side sends data.
    pub(super) takes_bulk: bool,
    /// Number of connections assigned to this lane.
    pub(super) pinned: usize,
    /// Connections with pending control frames.
    pub(super) control: VecDeque<ConnectionKey>,
    /// Connections that have just become active. They get priority for one frame, which is enough to favour sparse
    /// flows over bulk flows (FQ-CoDel, RFC 8290 §4.2).
    pub(super) fresh: VecDeque<ConnectionKey>,
    /// The other active connections, served round-robin.
    pub(super) busy: VecDeque<ConnectionKey>,
    /// Pongs to send.
    pub(super) pongs: VecDeque<u64>,
    /// The number and send time of the outstanding ping.
    pub(super) ping: Option<(u64, Time)>,
    pub(super) wants_ping: bool,
    pub(super) pings: u64,
    /// Resets to send if the lane fails before a pong confirms its earlier frames. The first
    /// `unconfirmed_before_ping` of them preceded the outstanding ping.
    pub(super) unconfirmed: VecDeque<Reset>,
    pub(super) unconfirmed_before_ping: usize,
    pub(super) last_received: Time,
    pub(super) rtt_ns: Time,
    /// The connector's protocol forbids the acceptor to send before the dialler has.
    pub(super) awaits_first_frame: bool,
}

impl Lane {
    pub(super) fn new(kind: LaneKind, end: LaneEnd, now: Time) -> Self {
        Self {
            kind,
            takes_bulk: false,
            pinned: 0,
            control: VecDeque::new(),
            fresh: VecDeque::new(),
            busy: VecDeque::new(),
            pongs: VecDeque::new(),
            ping: None,
            // The acceptor waits for the dialler's first frame, so that frame must not wait for data.
            wants_ping: true,
            pings: 0,
            unconfirmed: VecDeque::new(),
            unconfirmed_before_ping: 0,
            last_received: now,
            rtt_ns: 0,
            awaits_first_frame: end == LaneEnd::Accepted,
        }
    }

    pub(super) fn handle_time(&mut self, now: Time, ping_after: Time) {
        let is_quiet = now.saturating_sub(self.last_received) >= ping_after || !self.unconfirmed.is_empty();
        self.wants_ping |= self.ping.is_none() && is_quiet;
    }

    /// Whether the ping, or the wait for the first frame, has timed out.
    pub(super) fn is_silent(&self, now: Time, silence_max: Time) -> bool {
        let waits = self.awaits_first_frame
            || self.ping.is_some_and(|(_, since)| now.saturating_sub(since) > silence_max);
        waits && now.saturating_sub(self.last_received) > silence_max
    }

    pub(super) fn await_confirmation(&mut self, reset: Reset) {
        self.unconfirmed.push_back(reset);
        if self.unconfirmed.len() > UNCONFIRMED_MAX {
            self.unconfirmed.pop_front();
            self.unconfirmed_before_ping = self.unconfirmed_before_ping.saturating_sub(1);
        }
    }

    pub(super) fn handle_pong(&mut self, number: u64, now: Time) {
        let Some((_, since)) = self.ping.take_if(|(expected, _)| *expected == number) else { return };
        self.rtt_ns = now.saturating_sub(since).max(1);
        self.unconfirmed.drain(..self.unconfirmed_before_ping.min(self.unconfirmed.len()));
        self.unconfirmed_before_ping = 0;
    }
}

impl Mux {
    /// Assigns a connection to the least loaded lane and retransmits its unacknowledged frames there. If there is no
    /// lane, the connection waits.
    pub(super) fn reassign_lane(&mut self, key: ConnectionKey) {
        let load = |lane: &Lane| (lane.fresh.len() + lane.busy.len(), lane.pinned);
        let lane: Option<TunnelLane> =
            self.usable_lanes().min_by_key(|(_, lane)| load(lane)).map(|(lane, _)| *lane);
        let Some(connection) = self.connections.get_mut(&key).asserted() else { return };
        connection.lane = lane;
        (connection.queued.data, connection.queued.control) = (false, false);
        connection.out.rewind();
        resend_control_frames(connection, key.opener);
        if let Some(lane) = lane.and_then(|lane| self.lanes.get_mut(&lane)) {
            lane.pinned += 1;
        }
        self.queue_control(key, |_| {});
        self.queue_data(key);
    }

    /// Home lanes on which this side may send.
    fn usable_lanes(&self) -> impl Iterator<Item = (&TunnelLane, &Lane)> {
        self.lanes.iter().filter(|(_, lane)| lane.kind == LaneKind::Home && !lane.awaits_first_frame)
    }

    pub(super) fn has_usable_lane(&self) -> bool {
        self.usable_lanes().next().is_some()
    }

    /// Assigns the connections that were waiting for a usable lane.
    pub(super) fn adopt_orphans(&mut self) {
        self.no_lane_since = None;
        for key in self.keys(|connection| connection.lane.is_none()) {
            self.reassign_lane(key);
        }
    }

    /// Lets `mark` set pending control frames, and queues the connection to send them.
    pub(super) fn queue_control(&mut self, key: ConnectionKey, mark: impl FnOnce(&mut Connection)) {
        let Some(connection) = self.connections.get_mut(&key) else { return };
        mark(connection);
        let Some(lane) = connection.lane.and_then(|lane| self.lanes.get_mut(&lane)) else { return };
        if connection.has_control_frames() && !core::mem::replace(&mut connection.queued.control, true) {
            lane.control.push_back(key);
        }
    }

    /// Queues a connection that has data, a FIN or a blocked signal to send.
    pub(super) fn queue_data(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(&key) else { return };
        self.stripes.enqueue(key, connection);
        let Some(lane) = connection.lane.and_then(|lane| self.lanes.get_mut(&lane)) else { return };
        if connection.has_home_data(self.stripes.is_exclusive())
            && !core::mem::replace(&mut connection.queued.data, true)
        {
            lane.fresh.push_back(key);
        }
    }
}

/// Marks the control frames that may have been lost with the previous lane for retransmission.
fn resend_control_frames(connection: &mut Connection, opener: Opener) {
    match (&connection.opening, opener) {
        (Opening::Requesting { .. }, _) => connection.pending.open = true,
        (Opening::Done, Opener::Peer) => connection.pending.accept = true,
        (Opening::Done, Opener::Local) | (Opening::Connecting, _) => {}
    }
    // There is nothing to acknowledge before the peer has accepted the connection.
    connection.pending.ack = !matches!(connection.opening, Opening::Requesting { .. });
}

/// Maximum number of unconfirmed resets that a lane remembers.
const UNCONFIRMED_MAX: usize = 1024;
