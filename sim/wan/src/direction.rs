//! The sans-I/O model of one direction of a link. Packets of one or more segments arrive, and each segment is delivered
//! at its due time or dropped. The caller passes in monotonic time in nanoseconds.
//!
//! The bottleneck is a single virtual clock: a segment finishes transmission at `busy = max(busy, arrival) + size /
//! rate` and is delivered `delay` later. The queue holds `(busy - now) * rate` bytes, and a segment that does not fit
//! in the buffer is dropped. With a trace, the integral of the rate takes the place of these products.
use std::collections::{BinaryHeap, VecDeque};
use std::num::NonZeroU64;

use crate::counters::Counters;
use crate::loss::Losses;
use crate::packet::Shape;
use crate::policer::Policer;
use crate::rng::Rng;
use crate::spec::Spec;
use crate::trace::Trace;

/// Identifies a packet until its last segment is delivered. The driver assigns IDs sequentially.
pub type PacketId = u64;

/// Consecutive segments of one packet that are due now.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Departure {
    /// The packet.
    pub packet: PacketId,
    /// Index of the first segment, from 0.
    pub first: u16,
    /// Number of segments.
    pub count: u16,
}

/// One direction of a link.
#[derive(Debug)]
pub struct Direction {
    spec: Spec,
    round_trip_ns: u64,
    scaled_trace: Option<Trace>,
    buffer_bytes: Option<u64>,
    /// When the bottleneck will have drained its queue.
    busy_until_ns: u64,
    /// Larger segments are dropped as in an outage.
    segment_bytes_max: u64,
    policer: Option<Policer>,
    losses: Losses,
    duplicates: Rng,
    reorders: Rng,
    jitter: Jitter,
    /// Segments in flight, in delivery order.
    in_order: VecDeque<InFlight>,
    /// Reordered and duplicated segments.
    out_of_order: BinaryHeap<std::cmp::Reverse<InFlight>>,
    counters: Counters,
}

impl Direction {
    /// Creates an idle direction. `round_trip_ns` sizes a buffer that is specified in BDPs.
    #[must_use]
    pub fn new(spec: Spec, round_trip_ns: u64, seed: u64) -> Self {
        Self {
            round_trip_ns,
            scaled_trace: spec.scaled_trace(),
            buffer_bytes: spec.buffer_bytes(round_trip_ns),
            busy_until_ns: 0,
            segment_bytes_max: u64::MAX,
            policer: spec.policing.map(Policer::new),
            losses: Losses::new(spec.loss, Rng::new(seed, 1)),
            duplicates: Rng::new(seed, 2),
            reorders: Rng::new(seed, 3),
            jitter: Jitter::new(spec.jitter_ns, Rng::new(seed, 4)),
            in_order: VecDeque::new(),
            out_of_order: BinaryHeap::new(),
            counters: Counters::default(),
            spec,
        }
    }

    /// Accepts a packet. Returns how many segments will be delivered, including duplicates.
    pub fn handle_packet(&mut self, now_ns: u64, packet: PacketId, shape: &Shape) -> u32 {
        (0..shape.segments()).map(|segment| self.handle_segment(now_ns, packet, shape, segment)).sum()
    }

    /// Accepts one segment of a packet. Returns how often it will be delivered: 0, 1, or 2 if it is duplicated.
    pub fn handle_segment(&mut self, now_ns: u64, packet: PacketId, shape: &Shape, segment: u16) -> u32 {
        let size_bytes = shape.segment_bytes(segment);
        self.counters.segments += 1;
        self.counters.bytes += size_bytes;
        // Draw from each random stream once per segment, whatever its outcome.
        let is_lost = self.losses.next();
        let is_doubled = self.spec.duplicate > 0.0 && self.duplicates.happens(self.spec.duplicate);
        let held_ns = self
            .spec
            .reorder
            .filter(|reorder| self.reorders.happens(reorder.probability))
            .map(|r| r.delay_ns);
        let is_down = self.spec.outages.iter().any(|outage| outage.covers(now_ns));
        if is_down || size_bytes > self.segment_bytes_max {
            self.counters.outage += 1;
            return 0;
        }
        let Some(through_ns) = self.pass_bottleneck(now_ns, size_bytes) else {
            self.counters.dropped += 1;
            return 0;
        };
        if is_lost {
            self.counters.lost += 1;
            return 0;
        }
        let recorded_ns = self.spec.delays.as_ref().map_or(0, |delays| delays.at(through_ns));
        let due_ns = through_ns + self.spec.delay_ns + recorded_ns + self.jitter.at(through_ns);
        let flight = InFlight { due_ns, packet, segment, size_bytes: size_bytes as u16 };
        self.counters.reordered += u64::from(held_ns.is_some());
        match held_ns {
            Some(held_ns) => {
                self.out_of_order.push(std::cmp::Reverse(InFlight { due_ns: due_ns + held_ns, ..flight }))
            }
            None => self.enqueue(flight),
        }
        if is_doubled {
            self.counters.duplicated += 1;
            self.out_of_order.push(std::cmp::Reverse(flight));
        }
        1 + u32::from(is_doubled)
    }

    /// Changes the rate, or the mean rate of a trace. Queued segments keep their departure times. An existing buffer
    /// keeps its size, as a router's would.
    pub fn set_rate(&mut self, rate_bits_per_s: NonZeroU64) {
        self.spec.rate_bits_per_s = Some(rate_bits_per_s.get());
        self.scaled_trace = self.spec.scaled_trace();
        self.buffer_bytes = self.buffer_bytes.or_else(|| self.spec.buffer_bytes(self.round_trip_ns));
    }

    /// Drops all further segments that have more than `bytes`, including their IP header.
    pub fn set_segment_bytes_max(&mut self, bytes: u64) {
        self.segment_bytes_max = bytes;
    }

    /// Returns the next segments that are due. Call it until it returns `None` whenever time advances.
    pub fn poll_departure(&mut self, now_ns: u64) -> Option<Departure> {
        let first = self.next_due(now_ns)?;
        self.leave(now_ns, first);
        let mut departure = Departure { packet: first.packet, first: first.segment, count: 1 };
        // Merge consecutive due segments of the same packet.
        while let Some(next) = self.peek()
            && next.due_ns <= now_ns
            && next.packet == departure.packet
            && u32::from(next.segment) == u32::from(departure.first) + u32::from(departure.count)
            && let Some(next) = self.next_due(now_ns)
        {
            self.leave(now_ns, next);
            departure.count += 1;
        }
        Some(departure)
    }

    /// When the next segment is due, or `None` if nothing is in flight.
    #[must_use]
    pub fn poll_timeout(&self) -> Option<u64> {
        self.peek().map(|flight| flight.due_ns)
    }

    /// The counters so far.
    #[must_use]
    pub fn counters(&self) -> &Counters {
        &self.counters
    }

    /// Counts a discarded multicast packet.
    pub fn count_multicast(&mut self) {
        self.counters.multicast += 1;
    }

    /// Counts a packet that the emulator could not forward.
    pub fn count_refused(&mut self) {
        self.counters.refused += 1;
    }

    /// Returns when a segment that arrives now finishes transmission, or `None` if the policer or a full buffer drops it.
    fn pass_bottleneck(&mut self, now_ns: u64, size_bytes: u64) -> Option<u64> {
        if self.policer.as_mut().is_some_and(|policer| !policer.admit(now_ns, size_bytes)) {
            return None;
        }
        let start_ns = self.busy_until_ns.max(now_ns);
        let waiting_ns = start_ns - now_ns;
        let (waiting_bytes, end_ns) = match (&self.scaled_trace, self.spec.rate_bits_per_s.map(u128::from)) {
            (Some(trace), _) => {
                (trace.bytes_between(now_ns, start_ns), trace.end_of_transmission_ns(start_ns, size_bytes))
            }
            (None, Some(rate_bits_per_s)) => {
                let time_ns = u128::from(size_bytes) * 8 * NS_PER_S / rate_bits_per_s;
                (u128::from(waiting_ns) * rate_bits_per_s / (8 * NS_PER_S), start_ns + time_ns as u64)
            }
            (None, None) => return Some(now_ns),
        };
        if self.buffer_bytes.is_some_and(|room| waiting_bytes + u128::from(size_bytes) > u128::from(room)) {
            return None;
        }
        self.counters.queue.add(waiting_ns);
        self.counters.idle_ns += now_ns.saturating_sub(self.busy_until_ns);
        self.busy_until_ns = end_ns;
        Some(end_ns)
    }

    /// Jitter does not reorder: a segment is never delivered before its predecessor.
    fn enqueue(&mut self, mut flight: InFlight) {
        if let Some(last) = self.in_order.back() {
            flight.due_ns = flight.due_ns.max(last.due_ns);
        }
        self.in_order.push_back(flight);
    }

    fn peek(&self) -> Option<&InFlight> {
        let stray = self.out_of_order.peek().map(|stray| &stray.0);
        match (self.in_order.front(), stray) {
            (Some(lined), Some(stray)) if stray.due_ns < lined.due_ns => Some(stray),
            (None, stray) => stray,
            (lined, _) => lined,
        }
    }

    fn next_due(&mut self, now_ns: u64) -> Option<InFlight> {
        let lined = self.in_order.front().map_or(u64::MAX, |flight| flight.due_ns);
        let stray = self.out_of_order.peek().map_or(u64::MAX, |stray| stray.0.due_ns);
        if lined.min(stray) > now_ns {
            return None;
        }
        if stray < lined { self.out_of_order.pop().map(|stray| stray.0) } else { self.in_order.pop_front() }
    }

    fn leave(&mut self, now_ns: u64, flight: InFlight) {
        self.counters.delivered += 1;
        self.counters.delivered_bytes += u64::from(flight.size_bytes);
        self.counters.late.add(now_ns - flight.due_ns);
    }
}

/// A segment in flight, ordered by due time.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct InFlight {
    due_ns: u64,
    packet: PacketId,
    segment: u16,
    size_bytes: u16,
}

/// Jitter: an extra delay that is interpolated linearly between random points, slowly enough not to reorder.
#[derive(Debug)]
struct Jitter {
    max_ns: u64,
    rng: Rng,
    /// The current interval, as its start and end (time, value).
    from: (u64, f64),
    to: (u64, f64),
}

impl Jitter {
    fn new(max_ns: u64, rng: Rng) -> Self {
        Self { max_ns, rng, from: (0, 0.0), to: (0, 0.0) }
    }

    fn at(&mut self, now_ns: u64) -> u64 {
        if self.max_ns == 0 {
            return 0;
        }
        let step_ns = JITTER_STEP_NS_MIN.max(2 * self.max_ns);
        // After an idle period, skip the points that were never used.
        if now_ns >= self.to.0 + step_ns {
            self.to.0 = now_ns;
        }
        if now_ns >= self.to.0 {
            self.from = self.to;
            self.to = (self.from.0 + step_ns, self.rng.share() * self.max_ns as f64);
        }
        let share = (now_ns - self.from.0) as f64 / step_ns as f64;
        (self.from.1 + (self.to.1 - self.from.1) * share) as u64
    }
}

const NS_PER_S: u128 = 1_000_000_000;
const JITTER_STEP_NS_MIN: u64 = 10_000_000;

#[cfg(test)]
#[path = "direction_tests.rs"]
mod tests;
