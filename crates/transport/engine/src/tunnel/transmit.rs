//! Produces tunnel frames in priority order: pings, pongs and resets, then the connections' control frames, then data
//! round-robin.
use core::ops::Range;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{
    TUNNEL_FLAG_BLOCKED, TUNNEL_FLAG_OPENER, TUNNEL_HEADER_BYTES, TunnelAck, TunnelKind, TunnelOpen,
    TunnelReset, tunnel_frame, write_tunnel_header,
};

use super::connection::{Connection, Opening, Outgoing, UNSENT_BYTES_MAX};
use super::lane::LaneKind;
use super::stripes::FRAME_BYTES;
use super::{ConnectionKey, Mux, Opener, TunnelLane};
use crate::invariant::Invariant as _;
use crate::io::Time;

impl Mux {
    /// Writes a lane's next frame into `bytes`, which must fit the largest frame, and returns its length. Returns
    /// `None` if there is nothing to send.
    pub fn poll_frame(&mut self, lane: TunnelLane, now: Time, bytes: &mut [u8]) -> Option<usize> {
        // Our own frames always fit.
        self.next_frame(lane, now, bytes).and_then(Result::ok)
    }

    fn next_frame(
        &mut self,
        id: TunnelLane,
        now: Time,
        bytes: &mut [u8],
    ) -> Option<Result<usize, CodecError>> {
        let lane = self.lanes.get_mut(&id).filter(|lane| !lane.awaits_first_frame)?;
        if core::mem::take(&mut lane.wants_ping) {
            lane.pings += 1;
            lane.ping = Some((lane.pings, now));
            lane.unconfirmed_before_ping = lane.unconfirmed.len();
            return Some(write_tunnel_header(TunnelKind::Ping, 0, 0, lane.pings, 0, bytes));
        }
        if let Some(number) = lane.pongs.pop_front() {
            return Some(write_tunnel_header(TunnelKind::Pong, 0, 0, number, 0, bytes));
        }
        if lane.kind == LaneKind::Stripe {
            return if lane.takes_bulk { self.next_striped(id, now, bytes) } else { None };
        }
        if let Some(lanes) = self.stripes.request.take() {
            return Some(write_tunnel_header(TunnelKind::Stripes, 0, 0, lanes.into(), 0, bytes));
        }
        if let Some(number) = self.probes.pop_front() {
            self.probes_sent.insert(number, (id, now));
            if self.probes_sent.len() > super::PROBES_MAX {
                self.probes_sent.pop_first();
            }
            return Some(write_tunnel_header(TunnelKind::Ping, 0, 0, super::PROBE | number, 0, bytes));
        }
        if let Some(reset) = self.resets.pop_front() {
            let payload = TunnelReset { code: reset.code, text: reset.text.as_bytes() };
            let frame =
                tunnel_frame(TunnelKind::Reset, flag(reset.key), reset.key.number, 0, &payload, bytes);
            lane.await_confirmation(reset);
            return Some(frame);
        }
        self.next_control_frame(id, bytes).or_else(|| self.next_data(id, bytes))
    }

    fn next_control_frame(&mut self, id: TunnelLane, bytes: &mut [u8]) -> Option<Result<usize, CodecError>> {
        while let Some(&key) = self.lanes.get(&id)?.control.front() {
            let here = self.connections.get_mut(&key).filter(|connection| connection.lane == Some(id));
            let frame = here.and_then(|connection| control_frame(connection, key, bytes));
            match frame {
                // The connection stays queued, because it may have more control frames.
                Some(frame) => {
                    self.close_if_finished(key);
                    return Some(frame);
                }
                None => {
                    self.lanes.get_mut(&id)?.control.pop_front();
                    if let Some(connection) =
                        self.connections.get_mut(&key).filter(|connection| connection.lane == Some(id))
                    {
                        connection.queued.control = false;
                    }
                }
            }
        }
        None
    }

    fn next_data(&mut self, id: TunnelLane, bytes: &mut [u8]) -> Option<Result<usize, CodecError>> {
        let is_exclusive = self.stripes.is_exclusive();
        loop {
            let lane = self.lanes.get_mut(&id)?;
            let key = lane.fresh.pop_front().or_else(|| lane.busy.pop_front())?;
            // The connection may have closed or moved since it was queued.
            let here = self.connections.get_mut(&key).filter(|connection| connection.lane == Some(id));
            let Some(connection) = here else { continue };
            if !connection.has_home_data(is_exclusive) {
                connection.queued.data = false;
                self.stripes.enqueue(key, connection);
                continue;
            }
            let out = &mut connection.out;
            let (range, frame) = if out.may_end() {
                out.end_sent = true;
                (0..0, write_tunnel_header(TunnelKind::Fin, flag(key), key.number, out.sent, 0, bytes))
            } else {
                data_frame(out, key, LaneKind::Home, bytes)
            };
            if connection.has_home_data(is_exclusive) {
                lane.busy.push_back(key);
            } else {
                connection.queued.data = false;
            }
            self.notify_if_drained(key, range);
            return Some(frame);
        }
    }

    /// Asks for more data if sending the offsets in `sent` has reduced the unsent data to half of its limit.
    pub(super) fn notify_if_drained(&mut self, key: ConnectionKey, sent: Range<u64>) {
        let Some(connection) = self.connections.get(&key).asserted() else { return };
        if sent.contains(&connection.out.written().wrapping_sub(UNSENT_BYTES_MAX / 2)) {
            self.notify_writable(key);
        }
    }
}

/// Encodes a connection's next control frame.
fn control_frame(
    connection: &mut Connection,
    key: ConnectionKey,
    bytes: &mut [u8],
) -> Option<Result<usize, CodecError>> {
    let pending = &mut connection.pending;
    let credit = connection.incoming.credit();
    if core::mem::take(&mut pending.open) {
        let Opening::Requesting { target, .. } = &connection.opening else { return None };
        let open = TunnelOpen { credit, target };
        return Some(tunnel_frame(TunnelKind::Open, flag(key), key.number, 0, &open, bytes));
    }
    if core::mem::take(&mut pending.accept) {
        return Some(write_tunnel_header(TunnelKind::Accept, flag(key), key.number, 0, 0, bytes));
    }
    if core::mem::take(&mut pending.ack) {
        let incoming = &mut connection.incoming;
        (incoming.acked_sent, incoming.credit_sent) = (incoming.buffer.received(), credit);
        incoming.end_acked = incoming.end.is_some();
        let offset = incoming.acknowledged();
        return Some(tunnel_frame(
            TunnelKind::Ack,
            flag(key),
            key.number,
            offset,
            &TunnelAck { credit },
            bytes,
        ));
    }
    None
}

/// Encodes a stream's next retransmission, data or blocked signal. Returns the offsets of its payload too.
pub(super) fn data_frame(
    out: &mut Outgoing,
    key: ConnectionKey,
    lane: LaneKind,
    bytes: &mut [u8],
) -> (Range<u64>, Result<usize, CodecError>) {
    let range = match out.striped.take_lost() {
        // The peer may have received the first part in an earlier frame with other boundaries.
        Some(offset) => offset.max(out.acked)..offset + FRAME_BYTES,
        None => {
            let offset = out.sent;
            out.sent += out.sendable().min(FRAME_BYTES);
            out.sent_max = out.sent_max.max(out.sent);
            offset..out.sent
        }
    };
    let count = (range.end - range.start) as usize;
    copy(out, range.start, &mut bytes[TUNNEL_HEADER_BYTES..][..count]);
    let mut flags = flag(key);
    if out.is_blocked() && range.end == out.sent {
        out.blocked_sent_at = Some(out.credit);
        flags |= TUNNEL_FLAG_BLOCKED;
    }
    // A sender that waited until it was blocked would leave its lanes idle for an RTT after every loss.
    if lane == LaneKind::Stripe && out.is_window_half_used() {
        flags |= TUNNEL_FLAG_BLOCKED;
    }
    let frame = write_tunnel_header(TunnelKind::Data, flags, key.number, range.start, count, bytes);
    (range, frame)
}

/// Fills `target` with the stream's bytes from `offset` on.
fn copy(out: &Outgoing, offset: u64, target: &mut [u8]) {
    let (at, count) = ((offset - out.acked) as usize, target.len());
    let (front, back) = out.buffer.as_slices();
    let first = front.get(at..).unwrap_or_default();
    let first = &first[..first.len().min(count)];
    target[..first.len()].copy_from_slice(first);
    let at = at.saturating_sub(front.len());
    let rest = count - first.len();
    target[first.len()..count].copy_from_slice(&back[at..at + rest]);
}

fn flag(key: ConnectionKey) -> u8 {
    match key.opener {
        Opener::Local => TUNNEL_FLAG_OPENER,
        Opener::Peer => 0,
    }
}
