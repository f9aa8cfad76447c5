//! Senders that share one link. Time advances in ticks, in each of which the link delivers what is due and the lanes send
//! what they may.
use std::num::NonZeroU64;

use dwcp_engine::RateController;
use dwcp_wan::direction::{Direction, PacketId};
use dwcp_wan::packet::Shape;

use crate::flow::{Flow, Sender, Totals, seconds};
use crate::lane::{Lane, SEGMENT_BYTES};
use crate::links::Link;

/// The position of a sender, in the order in which they were started.
pub type FlowId = usize;

/// A link and its senders.
#[derive(Debug)]
pub struct World {
    there: Direction,
    back: Direction,
    rtt_ns: u64,
    flows: Vec<Flow>,
    now_ns: u64,
}

impl World {
    /// An idle link. The seed decides its losses and jitter.
    #[must_use]
    pub fn new(link: &Link, seed: u64) -> Self {
        let rtt_ns = link.rtt_ns();
        Self {
            there: Direction::new(link.there.clone(), rtt_ns, seed),
            back: Direction::new(link.back.clone(), rtt_ns, !seed),
            rtt_ns,
            flows: Vec::new(),
            now_ns: 0,
        }
    }

    /// Starts a sender that always has data.
    pub fn start(&mut self, sender: Sender) -> FlowId {
        self.flows.push(Flow::new(sender, seconds(self.rtt_ns), self.now_ns));
        self.flows.len() - 1
    }

    /// Sets the rate at which a sender's application supplies data. It may be 0 or infinite.
    pub fn set_demand(&mut self, flow: FlowId, bytes_per_s: f64) {
        (self.flows[flow].demand, self.flows[flow].available) = (bytes_per_s / SEGMENT_BYTES as f64, 0.0);
    }

    /// Changes the rate of the bottleneck.
    pub fn set_rate(&mut self, bits_per_s: NonZeroU64) {
        self.there.set_rate(bits_per_s);
    }

    /// The rate controller of a sender; `None` for a plain connection.
    pub fn control(&mut self, flow: FlowId) -> Option<&mut RateController> {
        self.flows[flow].path.as_mut().map(|path| &mut path.control)
    }

    /// Advances the time, and returns what each sender has done meanwhile.
    pub fn run(&mut self, duration_s: f64) -> Vec<Totals> {
        let end_ns = self.now_ns + (duration_s * 1e9) as u64;
        let tick_ns = (self.rtt_ns / 8).clamp(TICK_NS_MIN, TICK_NS_MAX);
        let mut totals = vec![Totals::default(); self.flows.len()];
        while self.now_ns < end_ns {
            self.now_ns += tick_ns;
            self.deliver();
            self.send(seconds(tick_ns));
            if self.now_ns % RTT_SAMPLE_NS < tick_ns {
                totals
                    .iter_mut()
                    .zip(&self.flows)
                    .for_each(|(totals, flow)| totals.rtts.push(flow.latest_rtt));
            }
        }
        self.flows.iter_mut().zip(&mut totals).for_each(|(flow, totals)| flow.report(totals));
        totals
    }

    fn deliver(&mut self) {
        let now = seconds(self.now_ns);
        while let Some(departure) = self.there.poll_departure(self.now_ns) {
            let segment = Address::of(departure.packet);
            if let Some(number) = self.lane(segment).receive(segment.number, now) {
                self.back.handle_packet(self.now_ns, Address { number, ..segment }.id(), &ack_shape());
            }
        }
        while let Some(departure) = self.back.poll_departure(self.now_ns) {
            let ack = Address::of(departure.packet);
            self.lane(ack).acknowledge(ack.number, now);
            self.flows[ack.flow].latest_rtt = self.lane(ack).latest_rtt;
        }
    }

    fn send(&mut self, tick: f64) {
        let now = seconds(self.now_ns);
        let shape = Shape::new(HEADER_BYTES, SEGMENT_BYTES as u16, SEGMENT_BYTES as usize);
        let (flows, turn) = (self.flows.len(), (now / tick) as usize);
        // The order rotates, so that no flow or lane always finds the last room in a full buffer.
        for index in (0..flows).map(|index| (index + turn) % flows) {
            let flow = &mut self.flows[index];
            flow.available += flow.demand * tick;
            flow.control(self.now_ns);
            let lanes = flow.lanes.len();
            for position in (0..lanes).map(|position| (position + turn) % lanes) {
                let address = |number| Address { flow: index, lane: position, number }.id();
                let lane = &mut flow.lanes[position];
                if let Some(number) = lane.poll_ack(now) {
                    self.back.handle_packet(self.now_ns, address(number), &ack_shape());
                }
                let available = if position < flow.active { &mut flow.available } else { &mut 0.0 };
                for number in lane.send(now, tick, available) {
                    self.there.handle_packet(self.now_ns, address(number), &shape);
                }
            }
        }
    }

    fn lane(&mut self, address: Address) -> &mut Lane {
        &mut self.flows[address.flow].lanes[address.lane]
    }
}

/// Identifies a transmission or an ACK on the link.
#[derive(Debug, Clone, Copy)]
struct Address {
    flow: usize,
    lane: usize,
    number: u64,
}

impl Address {
    const fn of(id: PacketId) -> Self {
        Self { flow: (id >> 56) as usize, lane: (id >> 40) as u16 as usize, number: id & ((1 << 40) - 1) }
    }

    const fn id(self) -> PacketId {
        (self.flow as u64) << 56 | (self.lane as u64) << 40 | self.number
    }
}

fn ack_shape() -> Shape {
    Shape::new(HEADER_BYTES, 0, 0)
}

const HEADER_BYTES: u16 = 52;
const TICK_NS_MIN: u64 = 100_000;
const TICK_NS_MAX: u64 = 1_000_000;
const RTT_SAMPLE_NS: u64 = 20_000_000;
