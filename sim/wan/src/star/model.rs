//! The sans-I/O model of a star. A segment enters the next hop at the exact time at which it leaves the previous one,
//! however late the driver polls. Only the delivery from a downlink can therefore be late.
//!
//! The receiving site coalesces the segments of a packet as a network card does (GRO), because each delivery costs
//! the kernel about the same whatever its size.
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::num::NonZeroU64;

use super::snapshot::SiteCounters;
use super::topology::{Hop, Topology};
use crate::direction::{Departure, Direction, PacketId};
use crate::packet::Shape;

/// The hops and the packets in flight. `T` is the content of a packet.
#[derive(Debug)]
pub(super) struct Model<T> {
    sites: usize,
    /// Indexed by [`Hop::index`].
    hops: Vec<Direction>,
    /// When uplinks and paths have a segment due. An entry is stale unless it equals the hop's entry in `armed_ns`.
    timers: BinaryHeap<Reverse<(u64, Hop)>>,
    armed_ns: Vec<Option<u64>>,
    /// Indexed by [`PacketId`].
    packets: Vec<Option<Stored<T>>>,
    free: Vec<PacketId>,
    stored_segments: u64,
    /// At most one per pair of sites.
    held: Vec<Held>,
}

/// A packet on its way from one site to another.
#[derive(Debug)]
pub(super) struct Packet<T> {
    pub(super) from: usize,
    pub(super) to: usize,
    pub(super) shape: Shape,
    pub(super) content: T,
}

#[derive(Debug)]
struct Stored<T> {
    packet: Packet<T>,
    /// Its segments that are in some hop, including duplicates.
    in_flight: u32,
}

/// Segments that have left a downlink and wait for the next segments of their packet.
#[derive(Debug)]
struct Held {
    from: usize,
    to: usize,
    run: Departure,
    until_ns: u64,
}

impl<T> Model<T> {
    pub(super) fn new(topology: &Topology) -> Self {
        let sites = topology.sites();
        let direction = |hop: Hop| {
            let seed = topology.seed ^ (hop.index(sites) as u64).wrapping_mul(0x9E37_79B9_7F4A_7C15);
            Direction::new(topology.spec(hop).clone(), topology.round_trip_ns(hop), seed)
        };
        let hops: Vec<Direction> = Hop::all(sites).map(direction).collect();
        let armed_ns = vec![None; hops.len()];
        Self {
            sites,
            hops,
            timers: BinaryHeap::new(),
            armed_ns,
            packets: Vec::new(),
            free: Vec::new(),
            stored_segments: 0,
            held: Vec::new(),
        }
    }

    /// Accepts a packet at its sender's uplink.
    pub(super) fn handle_packet(&mut self, now_ns: u64, packet: Packet<T>) {
        let hop = Hop::Uplink(packet.from);
        if self.stored_segments >= STORED_SEGMENTS_MAX {
            return self.hop(hop).count_refused();
        }
        let id = self.free.pop().unwrap_or_else(|| {
            self.packets.push(None);
            self.packets.len() as PacketId - 1
        });
        let in_flight = self.hop(hop).handle_packet(now_ns, id, &packet.shape);
        self.stored_segments += u64::from(packet.shape.segments());
        self.packets[id as usize] = Some(Stored { packet, in_flight });
        self.release(id, 0);
        self.arm(hop);
    }

    /// Passes every run of segments that is due to `deliver`, which returns whether the receiving site took it.
    pub(super) fn deliver(&mut self, now_ns: u64, mut deliver: impl FnMut(&Packet<T>, Departure) -> bool) {
        self.advance(now_ns);
        for hop in (0..self.sites).map(Hop::Downlink) {
            while let Some(departure) = self.hop(hop).poll_departure(now_ns) {
                self.coalesce(now_ns, departure, &mut deliver);
            }
        }
        while let Some(index) = self.held.iter().position(|held| held.until_ns <= now_ns) {
            self.flush(index, &mut deliver);
        }
    }

    /// A time at or before the next delivery, or `None` if nothing is in flight.
    pub(super) fn poll_timeout(&self) -> Option<u64> {
        let downlinks = (0..self.sites)
            .filter_map(|site| self.hops[Hop::Downlink(site).index(self.sites)].poll_timeout());
        let held = self.held.iter().map(|held| held.until_ns);
        downlinks.chain(held).chain(self.timers.peek().map(|timer| timer.0.0)).min()
    }

    /// Changes the rate of a hop for the segments that reach it after `now_ns`.
    pub(super) fn set_rate(&mut self, now_ns: u64, hop: Hop, rate_bits_per_s: NonZeroU64) {
        self.advance(now_ns);
        self.hop(hop).set_rate(rate_bits_per_s);
    }

    pub(super) fn counters(&self) -> Vec<SiteCounters> {
        let counters = |hop: Hop| self.hops[hop.index(self.sites)].counters().clone();
        let site = |from| SiteCounters {
            uplink: counters(Hop::Uplink(from)),
            paths: (0..self.sites).map(|to| counters(Hop::Path { from, to })).collect(),
            downlink: counters(Hop::Downlink(from)),
        };
        (0..self.sites).map(site).collect()
    }

    pub(super) fn hop(&mut self, hop: Hop) -> &mut Direction {
        &mut self.hops[hop.index(self.sites)]
    }

    /// Holds a run until the rest of its packet arrives, or until another packet of the same pair of sites does.
    fn coalesce(
        &mut self,
        now_ns: u64,
        run: Departure,
        deliver: &mut impl FnMut(&Packet<T>, Departure) -> bool,
    ) {
        let Packet { from, to, shape, .. } = self.stored(run.packet).packet;
        let mut new = Held { from, to, run, until_ns: now_ns + HOLD_NS };
        if let Some(index) = self.held.iter().position(|held| (held.from, held.to) == (from, to)) {
            let earlier = self.held[index].run;
            if (earlier.packet, earlier.first + earlier.count) == (run.packet, run.first) {
                new = self.held.swap_remove(index);
                new.run.count += run.count;
            } else {
                self.flush(index, deliver);
            }
        }
        self.held.push(new);
        if run.first + run.count == shape.segments() {
            self.flush(self.held.len() - 1, deliver);
        }
    }

    fn flush(&mut self, index: usize, deliver: &mut impl FnMut(&Packet<T>, Departure) -> bool) {
        let Held { to, run, .. } = self.held.swap_remove(index);
        if !deliver(&self.stored(run.packet).packet, run) {
            self.hop(Hop::Downlink(to)).count_refused();
        }
        self.release(run.packet, run.count.into());
    }

    /// Moves the segments that have left an uplink or a path to their next hop, in the order of their times.
    fn advance(&mut self, now_ns: u64) {
        while let Some(&Reverse((due_ns, hop))) = self.timers.peek()
            && due_ns <= now_ns
        {
            self.timers.pop();
            if self.armed_ns[hop.index(self.sites)].take_if(|armed_ns| *armed_ns == due_ns).is_none() {
                continue;
            }
            while let Some(departure) = self.hop(hop).poll_departure(due_ns) {
                self.forward(due_ns, hop, departure);
            }
            self.arm(hop);
        }
    }

    fn forward(&mut self, now_ns: u64, previous: Hop, departure: Departure) {
        let Departure { packet: id, first, count } = departure;
        let Packet { from, to, shape, .. } = self.stored(id).packet;
        let next = if previous == Hop::Uplink(from) { Hop::Path { from, to } } else { Hop::Downlink(to) };
        let direction = self.hop(next);
        let accepted: u32 =
            (0..count).map(|offset| direction.handle_segment(now_ns, id, &shape, first + offset)).sum();
        self.stored(id).in_flight += accepted;
        self.release(id, count.into());
        if next != Hop::Downlink(to) {
            self.arm(next);
        }
    }

    fn arm(&mut self, hop: Hop) {
        let Some(due_ns) = self.hop(hop).poll_timeout() else { return };
        let armed_ns = &mut self.armed_ns[hop.index(self.sites)];
        if armed_ns.is_none_or(|armed_ns| due_ns < armed_ns) {
            *armed_ns = Some(due_ns);
            self.timers.push(Reverse((due_ns, hop)));
        }
    }

    /// Records that segments have left a hop, and frees the packet after its last one.
    fn release(&mut self, id: PacketId, segments: u32) {
        self.stored(id).in_flight -= segments;
        if let Some(stored) = self.packets[id as usize].take_if(|stored| stored.in_flight == 0) {
            self.stored_segments -= u64::from(stored.packet.shape.segments());
            self.free.push(id);
        }
    }

    fn stored(&mut self, id: PacketId) -> &mut Stored<T> {
        self.packets[id as usize].as_mut().expect("a packet is stored while it has segments in flight")
    }
}

/// The longest wait for the next segments. A full segment takes 240 µs at 50 Mbit/s.
const HOLD_NS: u64 = 400_000;
/// About 750 MB. Only hops without a rate can hold this much.
const STORED_SEGMENTS_MAX: u64 = 500_000;

#[cfg(test)]
#[path = "model_tests.rs"]
mod tests;
