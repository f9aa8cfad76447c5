//! Multiplexes the tunnelled connections with one peer over a few lanes. Each byte stream has its own flow control,
//! does not block the others, and survives the loss of a lane. The dataplane's tunnel thread and the simulation in
//! `crates/transport/engine/tests/tunnel` drive it; it uses no socket or clock.
//!
//! Unlike the rest of this crate, it holds payload: writes range from one byte to megabytes, and unacknowledged data
//! must be buffered for retransmission.
//!
//! **Ordering.** This side sends the frames of a connection on one *home lane*, so they arrive in order. If that lane
//! fails, the connection moves to another and restarts at the last acknowledged byte. Duplicate bytes are recognized by
//! their offset. Only the data of bulk connections also travels on other lanes ([`stripes`]), and the receiver restores
//! its order ([`reassembly`]).
mod connection;
mod events;
mod id_window;
mod lane;
mod reassembly;
mod receive;
mod stripes;
mod transmit;

use alloc::collections::{BTreeMap, VecDeque};
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::wire::{ErrorCode, TUNNEL_INITIAL_WINDOW, TUNNEL_TARGET_MAX, TUNNEL_TEXT_MAX};

use crate::invariant::Invariant as _;
use crate::io::{LaneEnd, Time};
use connection::{Connection, Opening};
pub use events::{ConnectionKey, Opener, Striping, TunnelEvent, TunnelLane, TunnelLimits, Violation};
use id_window::IdWindow;
use lane::{Lane, LaneKind};
use stripes::Stripes;

/// All tunnelled connections with one peer.
#[derive(Debug, Default)]
pub struct Mux {
    limits: TunnelLimits,
    lanes: BTreeMap<TunnelLane, Lane>,
    connections: BTreeMap<ConnectionKey, Connection>,
    /// Number of the next connection that this end opens.
    next_number: u32,
    /// Connection numbers that the peer has used.
    seen: IdWindow,
    /// The incarnation of the peer that this state belongs to.
    instance: Option<u64>,
    /// When the last usable lane was lost, while there is none.
    no_lane_since: Option<Time>,
    events: VecDeque<TunnelEvent>,
    /// Resets to send.
    resets: VecDeque<Reset>,
    /// Connections that recently closed cleanly. The peer may not know that yet.
    closed: VecDeque<ConnectionKey>,
    stripes: Stripes,
    /// Sum of the receive windows' growth up to `window_max`.
    grown_total: u64,
    /// Sum of their growth beyond it. It has a separate limit, so that striped connections cannot starve the others.
    striped_total: u64,
    /// When to free the unused buffer memory of idle connections.
    shrink_at: Time,
    /// Sum of all send buffers.
    buffered_total: u64,
    /// Some acknowledgements are being delayed.
    delayed_acks: bool,
    /// RTT probes that wait to be sent. `probes_sent` holds the lanes and send times of those in flight.
    probes: VecDeque<u64>,
    probes_sent: BTreeMap<u64, (TunnelLane, Time)>,
}

/// A reset to send.
#[derive(Debug, Clone)]
struct Reset {
    key: ConnectionKey,
    code: ErrorCode,
    text: String,
}

impl Mux {
    /// Creates an empty multiplexer. `first` is the number of the first connection that this side opens. It must exceed
    /// all numbers that this process has used with the peer, because the peer remembers them.
    #[must_use]
    pub fn new(limits: TunnelLimits, first: u32) -> Self {
        Self { limits, next_number: first, ..Self::default() }
    }

    /// Adds an established home lane. `instance` is the peer's incarnation; a new one has lost all connections.
    pub fn handle_lane_up(&mut self, lane: TunnelLane, end: LaneEnd, instance: u64, now: Time) {
        self.check_incarnation(instance, now);
        self.lanes.insert(lane, Lane::new(LaneKind::Home, end, now));
        if end == LaneEnd::Dialled {
            self.adopt_orphans();
        }
    }

    fn check_incarnation(&mut self, instance: u64, now: Time) {
        if self.instance.replace(instance).is_some_and(|before| before != instance) {
            self.handle_peer_restart(now);
        }
    }

    /// Handles a restart of the peer. Connections that have only sent `Open` repeat it, with their remaining timeout.
    fn handle_peer_restart(&mut self, now: Time) {
        for key in self.keys(|connection| !connection.may_reopen()) {
            self.end(key, ErrorCode::Again, "the peer's dataplane restarted");
        }
        let stale: Vec<TunnelLane> = self.lanes.keys().copied().collect();
        for lane in stale {
            self.handle_lane_down(lane, now);
            self.events.push_back(TunnelEvent::Stale { lane });
        }
        // The peer's connection numbers restart too.
        self.seen = IdWindow::default();
        self.resets.clear();
        self.closed.clear();
        self.stripes = Stripes::default();
    }

    /// Removes a lane, and retransmits on other lanes whatever may have been lost with it.
    pub fn handle_lane_down(&mut self, lane: TunnelLane, now: Time) {
        let Some(lost) = self.lanes.remove(&lane) else { return };
        if lost.kind == LaneKind::Stripe {
            return self.handle_stripe_down(lane);
        }
        let unanswered = self.probes_sent.extract_if(.., |_, (sent_on, _)| *sent_on == lane);
        for (number, _) in unanswered.collect::<Vec<_>>() {
            self.probe(number);
        }
        for reset in lost.unconfirmed {
            self.queue_reset(reset.key, reset.code, &reset.text);
        }
        for key in self.keys(|connection| connection.lane == Some(lane)) {
            self.reassign_lane(key);
        }
        // The lost lane may have carried the peer's reset of any connection, even of one that we send on another lane.
        // An acknowledgement makes the peer repeat the reset if it no longer knows the connection.
        for key in self.keys(|connection| connection.lane.is_some()) {
            self.queue_control(key, |connection| connection.pending.ack = true);
        }
        if !self.has_usable_lane() {
            self.no_lane_since = self.no_lane_since.or(Some(now));
        }
    }

    /// Opens a connection to `target`, a `host:port` that the peer resolves. Data may be written immediately.
    ///
    /// # Errors
    /// Returns [`ErrorCode::Busy`] at the connection limit, and [`ErrorCode::Protocol`] if the target is too long.
    pub fn open(&mut self, target: &[u8], now: Time) -> Result<ConnectionKey, ErrorCode> {
        if target.len() > TUNNEL_TARGET_MAX {
            return Err(ErrorCode::Protocol);
        }
        if self.count(Opener::Local) >= self.limits.connections_max {
            return Err(ErrorCode::Busy);
        }
        let key = ConnectionKey { opener: Opener::Local, number: self.next_number };
        self.next_number = self.next_number.checked_add(1).unwrap_or(1);
        if self.connections.contains_key(&key) {
            return Err(ErrorCode::Busy);
        }
        // The `Open` frame tells the peer how much it may send. This side may initially send the window that every
        // acceptor grants.
        let mut connection = Connection::new(Opening::Requesting { target: target.to_vec(), since: now });
        connection.out.credit = TUNNEL_INITIAL_WINDOW;
        connection.pending.open = true;
        self.insert(key, connection);
        // Without a lane, start the timeout now, so that the connection does not wait forever for the peer.
        if !self.has_usable_lane() {
            self.no_lane_since = self.no_lane_since.or(Some(now));
        }
        Ok(key)
    }

    /// Accepts a connection that the peer requested, after the driver has connected to its target.
    pub fn accept(&mut self, key: ConnectionKey) {
        self.queue_control(key, |connection| {
            connection.opening = Opening::Done;
            connection.pending.accept = true;
        });
        self.queue_data(key);
    }

    /// Aborts a connection in both directions, and sends the reason to the peer.
    pub fn reset(&mut self, key: ConnectionKey, code: ErrorCode, text: &str) {
        if self.remove(key).is_some() {
            self.queue_reset(key, code, text);
        }
    }

    /// Prepares for shutdown by silently dropping unanswered requests. The peer repeats them to our next incarnation.
    pub fn drop_unanswered(&mut self) {
        for key in self.keys(Connection::is_unanswered) {
            self.remove(key);
        }
    }

    /// The number of bytes that [`Self::write`] would accept now.
    #[must_use]
    pub fn send_capacity(&self, key: ConnectionKey) -> usize {
        let Some(connection) = self.connections.get(&key) else { return 0 };
        let own = connection.out.free_space(self.limits.striped_window_max);
        // If the total limit is reached, each connection may still buffer one initial window.
        let crowded = self.buffered_total >= self.limits.windows_total_max;
        let least = (TUNNEL_INITIAL_WINDOW as usize).saturating_sub(connection.out.buffer.len());
        if crowded { own.min(least) } else { own }
    }

    /// Buffers as many bytes for the peer as fit, and returns their number.
    pub fn write(&mut self, key: ConnectionKey, bytes: &[u8]) -> usize {
        let count = bytes.len().min(self.send_capacity(key));
        let Some(connection) = self.connections.get_mut(&key) else { return 0 };
        if connection.out.end.is_some() || count == 0 {
            return 0;
        }
        connection.out.buffer.extend(&bytes[..count]);
        self.buffered_total += count as u64;
        self.queue_data(key);
        count
    }

    /// Finishes the sending direction.
    pub fn finish(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(&key) else { return };
        let out = &mut connection.out;
        if out.end.is_none() {
            out.end = Some(out.acked + out.buffer.len() as u64);
            self.queue_data(key);
        }
    }

    /// The first contiguous part of the received data that has not been consumed.
    #[must_use]
    pub fn readable(&self, key: ConnectionKey) -> &[u8] {
        self.connections.get(&key).map_or(&[], |connection| connection.incoming.buffer.readable())
    }

    /// Marks `count` bytes of [`Self::readable`] as consumed.
    pub fn consume(&mut self, key: ConnectionKey, count: usize) {
        let Some(connection) = self.connections.get_mut(&key) else { return };
        let incoming = &mut connection.incoming;
        incoming.buffer.consume(count);
        if incoming.needs_window_update() {
            self.queue_control(key, |connection| connection.pending.ack = true);
        }
    }

    /// Whether the peer has finished its direction and all data has been consumed. Returns true only once per
    /// connection. Call it when [`Self::readable`] is empty, and forward the end of the stream.
    pub fn take_end(&mut self, key: ConnectionKey) -> bool {
        let Some(connection) = self.connections.get_mut(&key) else { return false };
        let incoming = &mut connection.incoming;
        if incoming.end.is_none() || incoming.buffer.held_bytes() > 0 || incoming.end_taken {
            return false;
        }
        incoming.end_taken = true;
        self.close_if_finished(key);
        true
    }

    /// Measures the RTT on the next lane that sends. If that lane fails, the probe is sent again.
    pub fn probe(&mut self, number: u64) {
        self.probes.push_back(number & !PROBE);
        if self.probes.len() > PROBES_MAX {
            self.probes.pop_front();
        }
    }

    /// Sends a ping on a lane, unless one is outstanding.
    pub fn ping(&mut self, lane: TunnelLane) {
        if let Some(lane) = self.lanes.get_mut(&lane) {
            lane.wants_ping |= lane.ping.is_none();
        }
    }

    /// Returns the next pending event.
    pub fn poll_event(&mut self) -> Option<TunnelEvent> {
        let event = self.events.pop_front()?;
        if let TunnelEvent::Readable { key } | TunnelEvent::Writable { key } = event
            && let Some(connection) = self.connections.get_mut(&key)
        {
            match event {
                TunnelEvent::Readable { .. } => connection.readable_notified = false,
                _ => connection.writable_notified = false,
            }
        }
        Some(event)
    }

    /// Whether an event is pending. [`Self::poll_frame`] can cause events too.
    #[must_use]
    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Runs the timers: delayed acknowledgements, pings, and timeouts of lanes and connections.
    pub fn handle_time(&mut self, now: Time) {
        if core::mem::take(&mut self.delayed_acks) {
            for key in self.keys(|connection| connection.incoming.needs_ack()) {
                self.queue_control(key, |connection| connection.pending.ack = true);
            }
        }
        if now >= self.shrink_at {
            self.shrink_at = now + SHRINK_INTERVAL;
            self.connections.values_mut().for_each(Connection::shrink_if_idle);
        }
        let (ping_after, silence_max) = (self.limits.ping_after, self.limits.silence_max);
        let mut silent = Vec::new();
        for (&id, lane) in &mut self.lanes {
            lane.handle_time(now, ping_after);
            if lane.is_silent(now, silence_max) {
                silent.push(id);
            }
        }
        for lane in silent {
            self.handle_lane_down(lane, now);
            self.events.push_back(TunnelEvent::LaneTimedOut { lane });
        }
        if let Some(alone) = self.no_lane_since {
            // A connection that is opened during an outage gets the full timeout too.
            let alone_max = self.limits.no_lane_timeout;
            let since = |connection: &Connection| connection.requested_at().max(alone);
            for key in self.keys(|connection| now.saturating_sub(since(connection)) > alone_max) {
                self.end(key, ErrorCode::Timeout, "timed out with no lane to the peer");
            }
        }
        let late = self.keys(|connection| connection.has_open_timed_out(now, self.limits.open_timeout));
        for key in late {
            self.end(key, ErrorCode::Timeout, "timed out waiting for the peer to connect to the target");
            self.queue_reset(key, ErrorCode::Timeout, "timed out waiting for the reply");
        }
    }

    /// Whether delayed acknowledgements are pending, so that [`Self::handle_time`] should be called soon.
    #[must_use]
    pub fn has_delayed_acks(&self) -> bool {
        self.delayed_acks
    }

    /// The number of connections that `opener` opened.
    #[must_use]
    pub fn count(&self, opener: Opener) -> usize {
        self.connections.keys().filter(|key| key.opener == opener).count()
    }

    /// The number of established lanes.
    #[must_use]
    pub fn lanes(&self) -> usize {
        self.lanes.len()
    }

    /// The lowest of the lanes' latest RTTs in nanoseconds, or 0 if none has been measured.
    #[must_use]
    pub fn rtt_ns(&self) -> Time {
        self.lanes.values().map(|lane| lane.rtt_ns).filter(|&rtt| rtt > 0).min().unwrap_or(0)
    }

    /// Bytes buffered for all connections, in both directions.
    #[must_use]
    pub fn held_bytes(&self) -> u64 {
        let incoming = self.connections.values().map(|connection| connection.incoming.buffer.held_bytes());
        self.buffered_total + incoming.sum::<u64>()
    }

    fn insert(&mut self, key: ConnectionKey, connection: Connection) {
        self.connections.insert(key, connection);
        self.reassign_lane(key);
    }

    /// Removes a connection and releases its buffers.
    fn remove(&mut self, key: ConnectionKey) -> Option<Connection> {
        let connection = self.connections.remove(&key)?;
        let window = connection.incoming.window;
        let striped = window.saturating_sub(self.limits.window_max.max(TUNNEL_INITIAL_WINDOW));
        self.striped_total -= striped;
        self.grown_total -= window - striped - TUNNEL_INITIAL_WINDOW;
        if connection.queued.stripe {
            self.stripes.dequeue(key);
        }
        self.buffered_total -= connection.out.buffer.len() as u64;
        if let Some(lane) = connection.lane.and_then(|lane| self.lanes.get_mut(&lane)) {
            lane.pinned -= 1;
        }
        Some(connection)
    }

    /// Removes a connection and notifies the driver.
    fn end(&mut self, key: ConnectionKey, code: ErrorCode, text: &str) {
        let Some(connection) = self.remove(key).asserted() else { return };
        let text = String::from(text);
        self.events.push_back(match connection.opening {
            Opening::Requesting { .. } => TunnelEvent::Refused { key, code, text },
            Opening::Connecting | Opening::Done => TunnelEvent::Reset { key, code, text },
        });
    }

    fn queue_reset(&mut self, key: ConnectionKey, code: ErrorCode, text: &str) {
        if self.resets.iter().any(|reset| reset.key == key) {
            return;
        }
        let text = String::from(&text[..text.floor_char_boundary(TUNNEL_TEXT_MAX)]);
        self.resets.push_back(Reset { key, code, text });
        // This happens only if the peer sends invalid requests faster than it reads, so dropping a reset is acceptable.
        if self.resets.len() > RESETS_MAX {
            self.resets.pop_front();
        }
    }

    /// Removes the connection if both directions have finished and are acknowledged.
    fn close_if_finished(&mut self, key: ConnectionKey) {
        if !self.connections.get(&key).is_some_and(Connection::is_finished) {
            return;
        }
        let Some(connection) = self.remove(key).asserted() else { return };
        // The peer keeps the connection until it receives our last acknowledgement, which we can no longer repeat. A
        // reset without an error has the same meaning, so it is sent if the acknowledgement may not arrive.
        match connection.lane.and_then(|lane| self.lanes.get_mut(&lane)) {
            Some(lane) if !connection.has_control_frames() => {
                lane.await_confirmation(Reset { key, code: ErrorCode::Ok, text: String::new() });
            }
            // The acknowledgement was waiting for its retransmission.
            _ => self.queue_reset(key, ErrorCode::Ok, ""),
        }
        self.closed.push_back(key);
        if self.closed.len() > CLOSED_MAX {
            self.closed.pop_front();
        }
        self.events.push_back(TunnelEvent::Closed { key });
    }

    fn keys(&self, wanted: impl Fn(&Connection) -> bool) -> Vec<ConnectionKey> {
        self.connections.iter().filter(|(_, connection)| wanted(connection)).map(|(key, _)| *key).collect()
    }

    fn notify_readable(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(&key).asserted() else { return };
        if !core::mem::replace(&mut connection.readable_notified, true) {
            self.events.push_back(TunnelEvent::Readable { key });
        }
    }

    fn notify_writable(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(&key).asserted() else { return };
        if !core::mem::replace(&mut connection.writable_notified, true) {
            self.events.push_back(TunnelEvent::Writable { key });
        }
    }
}

/// Distinguishes the pings of RTT probes from keepalive pings.
const PROBE: u64 = 1 << 63;
/// Maximum number of queued probes, and of probes in flight.
const PROBES_MAX: usize = 64;
/// Maximum number of queued resets.
const RESETS_MAX: usize = 4096;
/// Maximum number of cleanly closed connections to remember.
const CLOSED_MAX: usize = 1024;
/// A connection that has been idle for this many nanoseconds frees its unused buffer memory.
const SHRINK_INTERVAL: Time = 5_000_000_000;
