//! The accuracy of the star model in virtual time: rates, delays, losses and counters against their exact values.
use super::*;
use crate::star::StarSnapshot;

const MS: u64 = 1_000_000;
const SECOND: u64 = 1_000 * MS;

fn topology(sites: usize, rules: &[(&str, &str)]) -> Topology {
    let mut topology = Topology::new(sites).unwrap();
    rules.iter().for_each(|(kind, rule)| topology.apply(kind, rule).unwrap());
    topology
}

/// A packet of full segments, 1,500 bytes each.
fn packet(from: usize, to: usize, segments: usize) -> Packet<()> {
    Packet { from, to, shape: Shape::new(52, 1_448, 1_448 * segments), content: () }
}

/// A sender with a constant rate.
#[derive(Clone, Copy)]
struct Flow {
    from: usize,
    to: usize,
    mbit_per_s: u64,
}

/// Runs the flows during one second, polls every `poll_ms`, and returns the Mbit that each flow delivered.
fn run_second(model: &mut Model<()>, second: u64, poll_ms: u64, flows: &[Flow]) -> Vec<f64> {
    let mut delivered = vec![0.0; flows.len()];
    for ms in second * 1_000..(second + 1) * 1_000 {
        for flow in flows {
            let segments = |ms: u64| ms * flow.mbit_per_s / 12;
            (segments(ms)..segments(ms + 1))
                .for_each(|_| model.handle_packet(ms * MS, packet(flow.from, flow.to, 1)));
        }
        if (ms + 1) % poll_ms == 0 {
            model.deliver((ms + 1) * MS, |packet, departure| {
                let flow = flows.iter().position(|flow| (flow.from, flow.to) == (packet.from, packet.to));
                delivered[flow.unwrap()] += f64::from(departure.count) * 0.012;
                true
            });
        }
    }
    delivered
}

/// The rate of each flow in Mbit/s, after the queues have filled.
fn rates(topology: &Topology, flows: &[Flow]) -> Vec<f64> {
    let mut model = Model::new(topology);
    run_second(&mut model, 0, 1, flows);
    run_second(&mut model, 1, 1, flows)
}

#[track_caller]
fn assert_near(found: f64, expected: f64) {
    assert!((found - expected).abs() <= 0.005 * expected + 0.012, "{found} instead of {expected}");
}

fn flow(from: usize, to: usize, mbit_per_s: u64) -> Flow {
    Flow { from, to, mbit_per_s }
}

#[test]
fn latency_is_the_sum_of_three_hops() {
    let rules = [
        ("up", "rate=12mbit,delay=1ms"),
        ("path", "rate=6mbit,delay=20ms"),
        ("path", "1-3:delay=50ms"),
        ("down", "rate=120mbit,delay=2ms"),
    ];
    for (to, path_ms) in [(1, 20), (2, 50)] {
        let mut model = Model::new(&topology(3, &rules));
        (0..2).for_each(|_| model.handle_packet(SECOND, packet(0, to, 1)));
        let mut times = Vec::new();
        while let Some(due_ns) = model.poll_timeout() {
            model.deliver(due_ns, |packet, departure| {
                times.push((packet.to, departure.count, due_ns - SECOND));
                true
            });
        }
        // Transmission takes 1 ms, 2 ms and 0.1 ms. The slowest hop spaces the segments.
        let first_ns = (1 + 1) * MS + (2 + path_ms) * MS + MS / 10 + 2 * MS;
        assert_eq!(times, [(to, 1, first_ns), (to, 1, first_ns + 2 * MS)]);
    }
}

#[test]
fn interleaved_packets_are_coalesced_for_a_bounded_time_and_stay_in_order() {
    // A segment takes 240 µs from the first two sites, and 1 ms from the third.
    let mut model = Model::new(&topology(4, &[("up", "rate=50mbit"), ("up", "3:rate=12mbit")]));
    (0..3).for_each(|from| model.handle_packet(0, packet(from, 3, 2)));
    model.handle_packet(0, packet(0, 3, 1));
    let mut runs = Vec::new();
    while let Some(due_ns) = model.poll_timeout() {
        model.deliver(due_ns, |packet, departure| {
            runs.push((packet.from, departure.count, due_ns / 1_000));
            true
        });
    }
    assert_eq!(runs, [(0, 2, 480), (1, 2, 480), (0, 1, 720), (2, 1, 1_400), (2, 1, 2_000)]);
}

#[test]
fn flows_share_the_uplink_of_their_sender_and_the_downlink_of_their_receiver() {
    let star = topology(5, &[("up", "rate=50mbit"), ("down", "rate=100mbit"), ("path", "delay=20ms")]);
    let fan_out = rates(&star, &[flow(0, 1, 40), flow(0, 2, 40), flow(3, 4, 40)]);
    assert_near(fan_out[0] + fan_out[1], 50.0);
    assert_near(fan_out[2], 40.0);
    let fan_in = rates(&star, &[flow(1, 0, 45), flow(2, 0, 45), flow(3, 0, 45), flow(0, 1, 45)]);
    assert_near(fan_in[..3].iter().sum(), 100.0);
    assert_near(fan_in[3], 45.0);
}

#[test]
fn a_cap_limits_only_its_pair() {
    let star = topology(3, &[("up", "rate=50mbit"), ("path", "delay=20ms"), ("path", "1-2:rate=5mbit")]);
    let found = rates(&star, &[flow(0, 1, 20), flow(1, 0, 20), flow(0, 2, 20)]);
    found.into_iter().zip([5.0, 5.0, 20.0]).for_each(|(found, expected)| assert_near(found, expected));
}

#[test]
fn thirteen_sites_send_at_their_full_rates() {
    let star = topology(13, &[("up", "rate=50mbit"), ("down", "rate=100mbit"), ("path", "delay=20ms")]);
    let ring: Vec<Flow> = (0..13).map(|site| flow(site, (site + 1) % 13, 60)).collect();
    rates(&star, &ring).into_iter().for_each(|rate| assert_near(rate, 50.0));
}

#[test]
fn rates_follow_a_trace_and_can_be_changed() {
    let mut star = topology(3, &[("up", "rate=40mbit,buffer=3000b"), ("up", "1:buffer=15000b")]);
    *star.spec_mut(Hop::Uplink(1)) =
        crate::Spec { trace: Some("0 30\n1 6\n2 0".parse().unwrap()), .."buffer=15000b".parse().unwrap() };
    let (mut model, flows) = (Model::new(&star), [flow(0, 2, 48), flow(1, 2, 48)]);
    let first = run_second(&mut model, 0, 1, &flows);
    model.set_rate(SECOND, Hop::Uplink(0), NonZeroU64::new(24_000_000).unwrap());
    let [second, third] = [1, 2].map(|second| run_second(&mut model, second, 1, &flows));
    for (found, expected) in
        [(first[0], 40.0), (third[0], 24.0), (first[1], 30.0), (second[1], 6.0), (third[1], 30.0)]
    {
        assert_near(found, expected);
    }
}

#[test]
fn every_segment_is_counted_once_and_every_packet_is_freed() {
    let rules = [
        ("up", "rate=50mbit,buffer=64kib"),
        ("path", "delay=20ms,jitter=2ms,reorder=1%@3ms"),
        ("path", "1-2:loss=10%"),
        ("path", "1-3:duplicate=10%"),
        ("down", "rate=20mbit,buffer=64kib"),
    ];
    let mut model = Model::new(&topology(3, &rules));
    let mut delivered = [0; 3];
    for ms in 0..5_000 {
        if ms < 4_000 {
            model.handle_packet(ms * MS, packet(0, 1 + ms as usize % 2, 5));
        }
        model.deliver(ms * MS, |packet, departure| {
            delivered[packet.to] += u64::from(departure.count);
            true
        });
    }
    let sites = model.counters();
    let SiteCounters { uplink, paths, .. } = &sites[0];
    assert_eq!((uplink.segments, uplink.delivered + uplink.dropped), (20_000, 20_000));
    assert_eq!(uplink.delivered_bytes, paths[1].bytes + paths[2].bytes);
    let share = |count: u64, to: usize| count as f64 / paths[to].segments as f64;
    assert!((0.09..0.11).contains(&share(paths[1].lost, 1)) && paths[2].lost == 0);
    assert!((0.09..0.11).contains(&share(paths[2].duplicated, 2)));
    for to in [1, 2] {
        let downlink = &sites[to].downlink;
        assert!(downlink.dropped > 0);
        assert_eq!((downlink.segments, downlink.delivered), (paths[to].delivered, delivered[to]));
        assert_eq!(downlink.delivered + downlink.dropped, downlink.segments);
    }
    assert_eq!(
        (model.free.len(), model.stored_segments, model.poll_timeout()),
        (model.packets.len(), 0, None)
    );
}

#[test]
fn late_polling_changes_no_outcome_and_voids_the_run() {
    let star = topology(3, &[("up", "rate=50mbit"), ("path", "delay=20ms,loss=1%"), ("down", "rate=30mbit")]);
    let [prompt, late] = [1, 10].map(|poll_ms| {
        let mut model = Model::new(&star);
        run_second(&mut model, 0, poll_ms, &[flow(0, 2, 60), flow(1, 2, 20)]);
        StarSnapshot { sites: model.counters(), ..StarSnapshot::default() }
    });
    let outcome = |snapshot: &StarSnapshot| {
        let downlink = &snapshot.sites[2].downlink;
        (downlink.delivered, downlink.dropped, downlink.queue.clone(), snapshot.sites[0].paths[2].lost)
    };
    assert_eq!(outcome(&prompt), outcome(&late));
    assert_eq!(prompt.void(), None);
    assert!(late.void().is_some_and(|reason| reason.contains("ms late")), "{:?}", late.void());
}

#[test]
fn a_packet_that_a_site_does_not_take_voids_the_run() {
    let mut model = Model::new(&topology(2, &[]));
    model.handle_packet(0, packet(0, 1, 3));
    model.deliver(0, |_, _| false);
    let snapshot = StarSnapshot { sites: model.counters(), ..StarSnapshot::default() };
    assert_eq!(snapshot.void().as_deref(), Some("void: the emulator could not carry 1 packets"));
}
