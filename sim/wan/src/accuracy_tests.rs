//! Accuracy tests of the link model in virtual time: RTT, throughput at saturation and loss rate. `tests/tests/wan`
//! uses real sockets to measure the error that the thread, devices and kernel add.
use crate::direction::Direction;
use crate::emulator::LinkSpec;
use crate::packet::Shape;
use crate::relay::QUANTUM_NS;

/// Maximum excess over the configured RTT.
const ERROR_NS_MAX: u64 = 250_000;

#[test]
fn rtt_is_accurate_including_relay_quantum() {
    for round_trip_ms in [10, 50, 100, 200] {
        let one_way_us = round_trip_ms * 500;
        let [mut there, mut back] = directions(&format!("rate=1gbit,delay={one_way_us}us"), 1);
        there.handle_packet(0, 0, &segments(1));
        back.handle_packet(there.poll_timeout().unwrap(), 0, &ack_packet());
        let taken_ns = back.poll_timeout().unwrap();
        let error_ns = taken_ns.checked_sub(round_trip_ms * 1_000_000);
        // In each direction, the relay may sleep for a quantum before it sees a packet.
        let is_exact = error_ns.is_some_and(|error_ns| error_ns + 2 * QUANTUM_NS <= ERROR_NS_MAX);
        assert!(is_exact, "{round_trip_ms} ms took {taken_ns} ns");
    }
}

/// 1448 of the 1500 bytes of each segment are payload.
#[test]
fn goodput_is_link_rate_minus_headers() {
    let mut stream = Stream::new("rate=1gbit,delay=5ms,buffer=2bdp", 1_200);
    stream.run_until(100_000_000);
    let before = stream.arrived;
    stream.run_until(1_100_000_000);
    let share = ((stream.arrived - before) * PAYLOAD_BYTES * 8) as f64 / 1e9;
    assert!((share - 0.965).abs() < 0.002, "{share:.4} of the rate");
    assert_eq!(stream.there.counters().dropped, 0);
}

#[test]
fn loss_rate_is_accurate_for_any_seed() {
    for seed in 1..=10 {
        let [mut there, _] = directions("loss=1%", seed);
        for packet in 0..4_000 {
            there.handle_packet(packet, packet, &segments(20));
        }
        let counters = there.counters();
        assert_eq!(counters.segments, 80_000);
        assert!((720..=880).contains(&counters.lost), "seed {seed}: {} of 80000", counters.lost);
    }
}

/// A backlogged connection with a fixed window. Both endpoints respond immediately.
struct Stream {
    there: Direction,
    back: Direction,
    now_ns: u64,
    /// Segments sent, delivered and acknowledged.
    sent: u64,
    arrived: u64,
    acknowledged: u64,
}

impl Stream {
    fn new(link: &str, window: u64) -> Self {
        let [there, back] = directions(link, 1);
        let mut stream = Self { there, back, now_ns: 0, sent: 0, arrived: 0, acknowledged: 0 };
        stream.send(window);
        stream
    }

    /// Sends in packets as large as the kernel's. Each packet's ID is its first segment number.
    fn send(&mut self, count: u64) {
        let end = self.sent + count;
        while self.sent < end {
            let together = (end - self.sent).min(SEGMENTS_PER_PACKET);
            self.there.handle_packet(self.now_ns, self.sent, &segments(together));
            self.sent += together;
        }
    }

    /// Polls the link once per quantum, as the relay does while packets flow.
    fn run_until(&mut self, end_ns: u64) {
        while self.now_ns < end_ns {
            self.now_ns += QUANTUM_NS;
            while let Some(run) = self.there.poll_departure(self.now_ns) {
                self.arrived += u64::from(run.count);
                // An ACK's packet ID is the cumulative number of segments received.
                self.back.handle_packet(self.now_ns, self.arrived, &ack_packet());
            }
            while let Some(ack) = self.back.poll_departure(self.now_ns) {
                let known = std::mem::replace(&mut self.acknowledged, ack.packet);
                self.send(ack.packet - known);
            }
        }
    }
}

fn directions(link: &str, seed: u64) -> [Direction; 2] {
    let link = LinkSpec::both_ways(link).unwrap();
    let round_trip_ns = link.round_trip_ns();
    [link.there, link.back].map(|spec| Direction::new(spec, round_trip_ns, seed))
}

/// A packet of `count` full segments.
fn segments(count: u64) -> Shape {
    Shape::new(HEADER_BYTES, PAYLOAD_BYTES as u16, (count * PAYLOAD_BYTES) as usize)
}

fn ack_packet() -> Shape {
    Shape::new(HEADER_BYTES, 0, 0)
}

/// IP and TCP headers with the timestamp option.
const HEADER_BYTES: u16 = 52;
const PAYLOAD_BYTES: u64 = 1_448;
const SEGMENTS_PER_PACKET: u64 = 44;
