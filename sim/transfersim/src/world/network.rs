//! Simulated lanes. A lane is two byte streams between two workers, each with a delay, bandwidth and window. It may
//! stall in one direction or break at any byte, and its two ends notice that at different times.
use std::ops::RangeInclusive;
use std::rc::Rc;

use dwcp_engine::paths::{LaneCounters, LaneWatch, Ticket};
use dwcp_engine::{LaneEnd, LaneId, PeerId, Time};

use super::{Event, World};
use crate::node::Lane;
use crate::op::Completion;
use crate::scenario::MS;

/// The network's state of a lane.
#[derive(Debug)]
pub(super) struct Connection {
    pub(super) ends: [End; 2],
    pub(super) directions: [Direction; 2],
    pub(super) dead: bool,
    pub(super) link: usize,
}

impl Connection {
    /// What the kernel at one end would report.
    pub(super) fn counters(&self, side: usize, rtt_ns: Time) -> LaneCounters {
        let Direction { sent_bytes, acked_bytes, cut, .. } = self.directions[side];
        // A frame arrives at once here, whereas TCP acknowledges a slow one continuously.
        let is_broken = cut.or(self.directions[1 - side].cut).is_some();
        LaneCounters {
            acked_bytes,
            arrived_bytes: acked_bytes,
            received_bytes: self.directions[1 - side].arrived_bytes,
            unacked_bytes: if is_broken { sent_bytes - acked_bytes } else { 0 },
            rtt_ns,
        }
    }
}

/// One end of a connection.
#[derive(Debug, Clone, Copy)]
pub(super) struct End {
    pub(super) node: usize,
    pub(super) epoch: u32,
    pub(super) worker: usize,
    pub(super) lane: LaneId,
}

/// One direction of a connection. The direction with index N carries what end N sends.
#[derive(Debug, Default)]
pub(super) struct Direction {
    /// Added to the scenario's delay, so that frames on different lanes are reordered.
    extra_delay: Time,
    busy_until: Time,
    last_arrival: Time,
    /// Bytes that were sent and that the receiver has not read yet.
    in_transit: u64,
    waiting: Option<Vec<u8>>,
    /// Nothing arrives after this time.
    cut: Option<Time>,
    swallowed: bool,
    sent_bytes: u64,
    arrived_bytes: u64,
    acked_bytes: u64,
}

impl World {
    /// Creates the lane that the first node has dialled.
    pub(super) fn connect(&mut self, nodes: [usize; 2], link: usize, tickets: [Ticket; 2]) {
        let [node, peer] = nodes;
        let connection = self.connections.len();
        let mut ends = [None; 2];
        for (side, (here, there)) in [(node, peer), (peer, node)].into_iter().enumerate() {
            let worker = self.rng.below(self.nodes[here].workers.len() as u64) as usize;
            let lane = Lane {
                connection,
                side,
                peer: PeerId(there as u16),
                ticket: tickets[side],
                watch: LaneWatch::default(),
                announced: false,
                up: false,
                closing: false,
                gone: false,
                sending: None,
                begun: Vec::new(),
                inbox: std::collections::VecDeque::new(),
                task: None,
                buffer: None,
            };
            let lane = self.nodes[here].workers[worker].add_lane(lane);
            ends[side] = Some(End { node: here, epoch: self.nodes[here].epoch, worker, lane });
            let instance = self.nodes[there].instance;
            let after = side as u64 * self.rng.below(2 * self.scenario.delay + MS);
            self.after(after, Event::Up { connection, side, instance });
        }
        if let [Some(first), Some(second)] = ends {
            let extra_delay = self.rng.below(4) * self.rng.below(self.scenario.delay);
            let directions = [(); 2].map(|()| Direction { extra_delay, ..Direction::default() });
            self.connections.push(Connection { ends: [first, second], directions, dead: false, link });
        }
    }

    /// Completes the handshake at one end.
    pub(super) fn up(&mut self, connection: usize, side: usize, instance: u64) {
        let end = self.connections[connection].ends[side];
        let Some(lane) = self.end_lane(connection, side) else { return };
        lane.announced = true;
        let path = lane.ticket.path;
        let lane = end.lane;
        let end_kind = if side == 0 { LaneEnd::Dialled } else { LaneEnd::Accepted };
        self.complete(end.node, end.worker, Completion::LaneUp { lane, path, instance, end: end_kind });
    }

    /// The lane at this end, if its process is still running and has not released it.
    pub(super) fn end_lane(&mut self, connection: usize, side: usize) -> Option<&mut Lane> {
        let end = self.connections[connection].ends[side];
        let node = &mut self.nodes[end.node];
        if !node.up || node.epoch != end.epoch {
            return None;
        }
        let lane = node.workers[end.worker].lane_mut(end.lane)?;
        (lane.connection == connection).then_some(lane)
    }

    /// Starts a send. `Sent` follows when the simulated kernel has accepted all bytes.
    pub(super) fn transmit(&mut self, connection: usize, side: usize, bytes: Vec<u8>) {
        let direction = &mut self.connections[connection].directions[side];
        if direction.in_transit > self.scenario.window {
            direction.waiting = Some(bytes);
        } else {
            self.push_out(connection, side, bytes);
        }
    }

    fn push_out(&mut self, connection: usize, side: usize, bytes: Vec<u8>) {
        let length = bytes.len() as u64;
        let link = self.connections[connection].link;
        self.link_bytes[link] += length;
        let rate = self.scenario.lane_bytes_per_s(link);
        let now = self.now;
        let delay = self.scenario.delay;
        let direction = &mut self.connections[connection].directions[side];
        let delay = delay + direction.extra_delay;
        let start = direction.busy_until.max(now);
        let end = start + length * 1_000_000_000 / rate;
        (direction.busy_until, direction.in_transit) = (end, direction.in_transit + length);
        direction.sent_bytes += length;
        let to_end = self.rng.below(end - now + 1);
        // The send completes during transmission, almost immediately, or even after the peer has responded.
        let sent = match self.rng.below(10) {
            0..=4 => to_end,
            5..=7 => self.rng.below(10_000),
            _ => end - now + self.rng.below(6 * delay + 10 * MS),
        };
        self.after(sent, Event::Sent { connection, side });
        let bytes = Rc::new(bytes);
        let mut at = 0;
        while at < bytes.len() {
            let rest = bytes.len() - at;
            let part = if self.rng.chance(700) { rest } else { self.rng.between(1, rest as u64) as usize };
            let time = start + (at + part) as u64 * 1_000_000_000 / rate + delay;
            let direction = &mut self.connections[connection].directions[side];
            direction.last_arrival = direction.last_arrival.max(time);
            let time = direction.last_arrival;
            let range = at..at + part;
            self.at(time, Event::Arrive { connection, side, bytes: bytes.clone(), range });
            at += part;
        }
    }

    pub(super) fn sent(&mut self, connection: usize, side: usize) {
        let end = self.connections[connection].ends[side];
        let Some(lane) = self.end_lane(connection, side) else { return };
        let Some((bytes, buffer)) = lane.sending.take() else { return };
        let id = end.lane;
        if let Some(buffer) = buffer {
            self.nodes[end.node].workers[end.worker].busy.remove(&buffer);
        }
        self.complete(end.node, end.worker, Completion::Sent { lane: id, bytes });
    }

    pub(super) fn arrive(&mut self, connection: usize, side: usize, bytes: &[u8]) {
        let now = self.now;
        let is_acked = self.connections[connection].directions[1 - side].cut.is_none_or(|cut| now <= cut);
        let direction = &mut self.connections[connection].directions[side];
        if direction.cut.is_some_and(|cut| now > cut) {
            direction.swallowed = true;
            return;
        }
        direction.arrived_bytes += bytes.len() as u64;
        if is_acked {
            direction.acked_bytes = direction.arrived_bytes;
        }
        let end = self.connections[connection].ends[1 - side];
        let Some(lane) = self.end_lane(connection, 1 - side) else { return };
        if lane.closing {
            return;
        }
        lane.inbox.extend(bytes);
        let id = end.lane;
        self.complete(end.node, end.worker, Completion::Arrived { lane: id });
    }

    /// Opens the window after the receiver has read `bytes`.
    pub(super) fn taken(&mut self, connection: usize, receiver: usize, bytes: u64) {
        let side = 1 - receiver;
        let window = self.scenario.window;
        let direction = &mut self.connections[connection].directions[side];
        direction.in_transit -= bytes;
        if direction.in_transit <= window
            && let Some(waiting) = direction.waiting.take()
        {
            self.push_out(connection, side, waiting);
        }
    }

    /// Breaks a connection. Data in flight is lost from a random point on, and each end is notified within `spread`.
    pub(super) fn kill(&mut self, connection: usize, spread: Time) {
        if std::mem::replace(&mut self.connections[connection].dead, true) {
            return;
        }
        for side in 0..2 {
            let left = self.rng.below(3 * self.scenario.delay + MS);
            let cut = self.now + left;
            let direction = &mut self.connections[connection].directions[side];
            direction.cut = Some(direction.cut.map_or(cut, |earlier| earlier.min(cut)));
            let after = self.rng.below(spread + 1);
            self.after(after, Event::Notice { connection, side });
        }
    }

    /// Stalls one direction. The connection times out after a random delay in the range `seconds`.
    pub(super) fn stall_direction(&mut self, connection: usize, seconds: RangeInclusive<u64>) {
        let side = self.rng.below(2) as usize;
        let now = self.now;
        let direction = &mut self.connections[connection].directions[side];
        direction.cut = Some(direction.cut.map_or(now, |earlier| earlier.min(now)));
        let after = self.rng.between(seconds.start() * 1000, seconds.end() * 1000) * MS;
        self.after(after, Event::Kill { connection });
    }

    /// Stalls both directions. The connection times out after 15 to 25 s.
    pub(super) fn blackhole(&mut self, connection: usize) {
        let now = self.now;
        for direction in &mut self.connections[connection].directions {
            direction.cut = Some(direction.cut.map_or(now, |earlier| earlier.min(now)));
        }
        let after = self.rng.between(15_000, 25_000) * MS;
        self.after(after, Event::Kill { connection });
    }

    /// Notifies one end that the connection is broken.
    pub(super) fn notice(&mut self, connection: usize, side: usize) {
        let end = self.connections[connection].ends[side];
        let finishes = self.rng.chance(300);
        let Some(lane) = self.end_lane(connection, side) else { return };
        if lane.closing {
            return;
        }
        if !lane.announced {
            let ticket = lane.ticket;
            self.nodes[end.node].release(self.now, ticket);
            self.nodes[end.node].workers[end.worker].lanes[end.lane.0 as usize] = None;
            return;
        }
        lane.closing = true;
        self.complete(end.node, end.worker, Completion::LaneClosing { lane: end.lane });
        if finishes {
            self.sent(connection, side);
        }
        let after = self.rng.below(100 * MS);
        self.after(after, Event::Down { connection, side });
    }

    /// Called when the last operation of a closing lane has ended.
    pub(super) fn down(&mut self, connection: usize, side: usize) {
        let end = self.connections[connection].ends[side];
        let Some(lane) = self.end_lane(connection, side) else { return };
        let (sending, buffer) = (lane.sending.take(), lane.buffer.take());
        let ticket = lane.ticket;
        self.nodes[end.node].release(self.now, ticket);
        let worker = &mut self.nodes[end.node].workers[end.worker];
        for buffer in sending.and_then(|(_, buffer)| buffer).into_iter().chain(buffer) {
            worker.busy.remove(&buffer);
        }
        self.complete(end.node, end.worker, Completion::LaneDown { lane: end.lane });
    }

    /// Closes a lane at the engine's request.
    pub(super) fn close(&mut self, connection: usize, side: usize) {
        let Some(lane) = self.end_lane(connection, side) else { return };
        if lane.closing {
            return;
        }
        lane.closing = true;
        let after = self.rng.below(100 * MS);
        self.after(after, Event::Down { connection, side });
        let spread = 2 * self.scenario.delay + 500 * MS;
        self.kill(connection, spread);
    }
}
