//! Handles received tunnel frames. All input is untrusted: a peer can terminate its own connections and lanes, but
//! affect nothing else.
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    ErrorCode, TUNNEL_FLAG_BLOCKED, TUNNEL_FLAG_COMPRESSED, TUNNEL_FLAG_OPENER, TUNNEL_TARGET_MAX,
    TUNNEL_TEXT_MAX, TunnelAck, TunnelFrame, TunnelHeader, TunnelKind, TunnelOpen, TunnelReset,
};

use super::connection::{Connection, Opening};
use super::lane::LaneKind;
use super::{ConnectionKey, Mux, Opener, TunnelEvent, TunnelLane, Violation};
use crate::invariant::Invariant as _;
use crate::io::Time;

impl Mux {
    /// Processes a frame received on a lane.
    ///
    /// # Errors
    /// Returns a [`Violation`] if the peer broke the protocol. The lane must then be closed.
    pub fn handle_frame(
        &mut self,
        lane: TunnelLane,
        frame: &TunnelFrame<'_>,
        now: Time,
    ) -> Result<(), Violation> {
        let Some(state) = self.lanes.get_mut(&lane) else { return Ok(()) };
        state.last_received = now;
        let is_first = core::mem::take(&mut state.awaits_first_frame);
        let header = &frame.header;
        if header.flags & TUNNEL_FLAG_COMPRESSED != 0 {
            return Err(Violation::Order("unexpected compressed frame"));
        }
        let kind = state.kind;
        match (kind, header.kind) {
            (LaneKind::Stripe, TunnelKind::Data) => self.stripes.last_used = now,
            (LaneKind::Stripe, TunnelKind::Ping | TunnelKind::Pong) | (LaneKind::Home, _) => {}
            (LaneKind::Stripe, _) => return Err(Violation::Order("control frame on a stripe lane")),
        }
        match kind {
            LaneKind::Home if is_first => self.adopt_orphans(),
            LaneKind::Stripe if is_first => self.select_stripes(),
            LaneKind::Home | LaneKind::Stripe => {}
        }
        let Some(state) = self.lanes.get_mut(&lane).asserted() else { return Ok(()) };
        // The flag is set by the side that opened the connection, which here is the peer.
        let opener = if header.flags & TUNNEL_FLAG_OPENER != 0 { Opener::Peer } else { Opener::Local };
        let key = ConnectionKey { opener, number: header.connection };
        match header.kind {
            TunnelKind::Ping => {
                if state.pongs.len() >= PONGS_MAX {
                    return Err(Violation::Order("too many pending pings"));
                }
                state.pongs.push_back(header.offset);
            }
            TunnelKind::Pong if header.offset & super::PROBE != 0 => {
                let number = header.offset & !super::PROBE;
                if let Some((_, since)) = self.probes_sent.remove(&number) {
                    let rtt_ns = now.saturating_sub(since).max(1);
                    self.events.push_back(TunnelEvent::Probed { number, rtt_ns });
                }
            }
            TunnelKind::Pong => state.handle_pong(header.offset, now),
            TunnelKind::Open => self.handle_open(key, frame.payload)?,
            TunnelKind::Accept => self.handle_accept(key),
            TunnelKind::Data => self.handle_data(key, kind, header, frame.payload),
            TunnelKind::Fin => self.handle_end(key, header.offset),
            TunnelKind::Ack => self.handle_ack(key, header.offset, TunnelAck::decode(frame.payload)?.credit),
            TunnelKind::Reset => self.handle_reset(key, TunnelReset::decode(frame.payload)?),
            TunnelKind::Stripes => {
                self.stripes.peer_request = Some(u16::try_from(header.offset).unwrap_or(u16::MAX));
            }
        }
        Ok(())
    }

    fn handle_open(&mut self, key: ConnectionKey, payload: &[u8]) -> Result<(), Violation> {
        let open = TunnelOpen::decode(payload)?;
        if key.opener != Opener::Peer || open.target.len() > TUNNEL_TARGET_MAX {
            return Err(Violation::Order("open request with an invalid connection number or target"));
        }
        if let Some(connection) = self.connections.get(&key) {
            // The peer repeated `Open` after losing a lane, and our reply may have been lost too.
            let accepted = matches!(connection.opening, Opening::Done);
            self.queue_control(key, |connection| connection.pending.accept = accepted);
            return Ok(());
        }
        if !self.seen.insert(key.number) {
            self.reply_to_unknown(key);
        } else if self.count(Opener::Peer) >= self.limits.connections_max {
            let limit = self.limits.connections_max;
            let text = alloc::format!("the peer has reached its limit of {limit} tunnelled connections");
            self.queue_reset(key, ErrorCode::Busy, &text);
        } else {
            let mut connection = Connection::new(Opening::Connecting);
            connection.out.credit = open.credit;
            self.insert(key, connection);
            self.events.push_back(TunnelEvent::Requested { key, target: open.target.to_vec() });
        }
        Ok(())
    }

    fn handle_accept(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(&key) else { return self.reply_to_unknown(key) };
        if matches!(connection.opening, Opening::Requesting { .. }) {
            connection.opening = Opening::Done;
            self.events.push_back(TunnelEvent::Opened { key });
        }
    }

    fn handle_data(&mut self, key: ConnectionKey, lane: LaneKind, header: &TunnelHeader, payload: &[u8]) {
        let Some(connection) = self.connections.get_mut(&key) else { return self.reply_to_unknown(key) };
        let incoming = &mut connection.incoming;
        let (before, end) = (incoming.buffer.received(), header.offset.saturating_add(payload.len() as u64));
        if end > incoming.credit_sent || incoming.final_offset.is_some_and(|last| end > last) {
            return self.abort(key, "data beyond the window, or after the end of the stream");
        }
        incoming.is_striped |= lane == LaneKind::Stripe;
        incoming.buffer.insert(header.offset, payload);
        if incoming.is_fragmented() {
            return self.abort(key, "data with too many gaps");
        }
        let received = incoming.buffer.received();
        let is_late = received - incoming.acked_sent >= ACK_AFTER.min(incoming.window / 4);
        if header.flags & TUNNEL_FLAG_BLOCKED != 0 {
            self.grow_window(key, end);
        }
        if is_late {
            self.queue_control(key, |connection| connection.pending.ack = true);
        }
        if received > before {
            self.delayed_acks = true;
            self.notify_readable(key);
            self.end_if_complete(key);
        }
    }

    /// Doubles the window of a peer that signalled at `offset` that it is blocked, provided that the local reader keeps
    /// up. Data that waits behind a gap does not count against the reader.
    fn grow_window(&mut self, key: ConnectionKey, offset: u64) {
        let Some(connection) = self.connections.get_mut(&key).asserted() else { return };
        let (incoming, limits) = (&mut connection.incoming, &self.limits);
        let (window_max, total) = if incoming.is_striped && incoming.window >= limits.window_max {
            (limits.striped_window_max, &mut self.striped_total)
        } else {
            (limits.window_max, &mut self.grown_total)
        };
        let more = incoming.window.min(window_max.saturating_sub(incoming.window));
        let keeps_up = incoming.buffer.unread_bytes() <= incoming.window / 2;
        if keeps_up && offset >= incoming.grown_until && more > 0 && *total + more <= limits.windows_total_max
        {
            incoming.window += more;
            *total += more;
            // A striping sender signals before it is blocked. Data beyond the previous credit shows that it knows the
            // new window.
            incoming.grown_until =
                if incoming.is_striped { incoming.credit_sent + 1 } else { incoming.credit() };
            self.queue_control(key, |connection| connection.pending.ack = true);
        }
    }

    fn handle_end(&mut self, key: ConnectionKey, offset: u64) {
        let Some(connection) = self.connections.get_mut(&key) else { return self.reply_to_unknown(key) };
        let incoming = &mut connection.incoming;
        if !(incoming.buffer.highest()..=incoming.credit_sent).contains(&offset)
            || incoming.final_offset.replace(offset).is_some_and(|end| end != offset)
        {
            return self.abort(key, "the end of the stream does not follow its last byte");
        }
        self.end_if_complete(key);
    }

    /// Ends the incoming stream if its FIN and all of its data have arrived.
    fn end_if_complete(&mut self, key: ConnectionKey) {
        let Some(connection) = self.connections.get_mut(&key).asserted() else { return };
        let incoming = &mut connection.incoming;
        let received = incoming.buffer.received();
        if incoming.final_offset != Some(received) {
            return;
        }
        let is_new = incoming.end.replace(received).is_none();
        self.queue_control(key, |connection| connection.pending.ack = true);
        if is_new {
            self.notify_readable(key);
        }
    }

    fn handle_ack(&mut self, key: ConnectionKey, offset: u64, credit: u64) {
        let Some(connection) = self.connections.get_mut(&key) else { return self.reply_to_unknown(key) };
        let out = &mut connection.out;
        let acks_end = out.end.is_some_and(|end| offset == end + 1);
        let offset = offset - u64::from(acks_end);
        if offset > out.sent_max {
            return self.abort(key, "acknowledgement of data that was never sent");
        }
        out.end_acked |= acks_end;
        let freed = offset.saturating_sub(out.acked);
        out.buffer.drain(..freed as usize);
        out.acked = out.acked.max(offset);
        out.sent = out.sent.max(out.acked);
        out.striped.handle_ack(out.acked);
        if out.buffer.is_empty() {
            out.burst_start = out.acked;
        }
        out.end_sent |= out.end_acked;
        out.credit = out.credit.max(credit);
        self.buffered_total -= freed;
        if self.send_capacity(key) > 0 {
            self.notify_writable(key);
        }
        self.queue_data(key);
        self.close_if_finished(key);
    }

    fn handle_reset(&mut self, key: ConnectionKey, reset: TunnelReset<'_>) {
        let Some(connection) = self.connections.get_mut(&key) else {
            if key.opener == Opener::Peer {
                // Ignore the connection's `Open` if it arrives later on a slower lane.
                self.seen.insert(key.number);
            }
            return;
        };
        if reset.code == ErrorCode::Ok && connection.is_closing() {
            // The peer acknowledged our FIN and removed the connection, but the acknowledgement was lost.
            let out = &mut connection.out;
            self.buffered_total -= out.buffer.len() as u64;
            out.buffer.clear();
            out.acked = out.end.unwrap_or(out.acked);
            out.striped.handle_ack(out.acked);
            (out.sent, out.end_sent, out.end_acked) = (out.acked, true, true);
            connection.incoming.end_acked = true;
            return self.close_if_finished(key);
        }
        let text: String = String::from_utf8_lossy(reset.text).chars().filter(|c| !c.is_control()).collect();
        self.end(key, reset.code, &text[..text.floor_char_boundary(TUNNEL_TEXT_MAX)]);
    }

    /// Replies to a frame for an unknown connection, so that the peer does not wait for it.
    fn reply_to_unknown(&mut self, key: ConnectionKey) {
        if self.closed.contains(&key) {
            self.queue_reset(key, ErrorCode::Ok, "");
        } else {
            self.queue_reset(key, ErrorCode::Again, "the peer no longer knows this connection");
        }
    }

    fn abort(&mut self, key: ConnectionKey, why: &'static str) {
        self.end(key, ErrorCode::Protocol, why);
        self.queue_reset(key, ErrorCode::Protocol, why);
    }

    /// The keys of all open connections, for the driver's shutdown.
    #[must_use]
    pub fn connections(&self) -> Vec<ConnectionKey> {
        self.connections.keys().copied().collect()
    }
}

/// Maximum number of pending pongs per lane.
const PONGS_MAX: usize = super::PROBES_MAX + 16;
/// An acknowledgement is sent immediately after this many bytes, so that the peer can free its buffer.
const ACK_AFTER: u64 = 64 * 1024;
