//! Produces tunnel frames in priority order: pings, pongs and resets, then the connections' control frames, then data
//! round-robin.
use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{
    TUNNEL_FLAG_BLOCKED, TUNNEL_FLAG_OPENER, TUNNEL_HEADER_BYTES, TUNNEL_PAYLOAD_MAX, TunnelAck, TunnelKind,
    TunnelOpen, TunnelReset, tunnel_frame, write_tunnel_header,
};

use super::connection::{Connection, Opening, Outgoing};
use super::{ConnectionKey, Mux, Opener, TunnelLane};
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
        if let Some(number) = self.probes.pop_front() {
            self.probes_sent.insert(number, now);
            if self.probes_sent.len() > super::PROBES_MAX {
                self.probes_sent.pop_first();
            }
            return Some(write_tunnel_header(TunnelKind::Ping, 0, 0, super::PROBE | number, 0, bytes));
        }
        if let Some(reset) = self.resets.pop_front() {
            let payload = TunnelReset { code: reset.code, text: reset.text.as_bytes() };
            let frame =
                tunnel_frame(TunnelKind::Reset, flag(reset.key), reset.key.number, 0, &payload, bytes);
            lane.unconfirmed.push_back(reset);
            if lane.unconfirmed.len() > UNCONFIRMED_MAX {
                lane.unconfirmed.pop_front();
                lane.unconfirmed_before_ping = lane.unconfirmed_before_ping.saturating_sub(1);
            }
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
        loop {
            let lane = self.lanes.get_mut(&id)?;
            let key = lane.fresh.pop_front().or_else(|| lane.busy.pop_front())?;
            // The connection may have closed or moved since it was queued.
            let here = self.connections.get_mut(&key).filter(|connection| connection.lane == Some(id));
            let Some(connection) = here else { continue };
            let frame = connection.has_data().then(|| data(&mut connection.out, key, bytes)).flatten();
            if connection.has_data() {
                lane.busy.push_back(key);
            } else {
                connection.queued.data = false;
            }
            if frame.is_some() {
                return frame;
            }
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
        (incoming.acked_sent, incoming.credit_sent) = (incoming.received, credit);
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

/// Encodes a stream's next data frame, FIN or blocked signal.
fn data(out: &mut Outgoing, key: ConnectionKey, bytes: &mut [u8]) -> Option<Result<usize, CodecError>> {
    if out.may_end() {
        out.end_sent = true;
        return Some(write_tunnel_header(TunnelKind::Fin, flag(key), key.number, out.sent, 0, bytes));
    }
    let free_space = bytes.get_mut(TUNNEL_HEADER_BYTES..)?;
    let count = (out.sendable() as usize).min(TUNNEL_PAYLOAD_MAX).min(free_space.len());
    copy(out, count, free_space);
    let offset = out.sent;
    out.sent += count as u64;
    out.sent_max = out.sent_max.max(out.sent);
    let mut flags = flag(key);
    if out.is_blocked() {
        out.blocked_sent_at = Some(out.credit);
        flags |= TUNNEL_FLAG_BLOCKED;
    }
    Some(write_tunnel_header(TunnelKind::Data, flags, key.number, offset, count, bytes))
}

/// Copies `count` bytes, starting at the first unsent byte.
fn copy(out: &Outgoing, count: usize, target: &mut [u8]) {
    let at = (out.sent - out.acked) as usize;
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

/// Maximum number of unconfirmed resets that a lane remembers. A pong confirms their delivery.
const UNCONFIRMED_MAX: usize = 1024;
