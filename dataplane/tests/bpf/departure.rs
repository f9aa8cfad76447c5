//! Earliest departure times with `fq`: all connections of a class to one address together stay below its rate, and
//! so do all lanes of a path.
//!
//! The host kernel may lack `fq`, so `cargo xtask test --full` also runs this in the virtual machine, where
//! `DWCP_TEST_DEMANDS=fq,rdma` makes its absence a failure. `packets.rs` checks the exact spacing of packets, and that
//! each class and address has its own budget.
use std::{net::TcpListener, time::Instant};

use dwcp_abi::bpf::{Class, ClassPolicy, PathRates, uplink_aggregate};
use dwcp_dataplane::bpf::{EnforcedPath, Policy, Programs, Selector, flow_key};
use dwcp_engine::{PathId, PeerId};
use dwcp_sys::socket::tcp_stats;
use dwcp_testkit::until;

use crate::bpf::{
    pacing::{Stream, listen_at},
    support::{Pair, inside, ip, object_or_skip, options},
};

/// The class, destination address, number of connections and share of the rate of each aggregate.
const AGGREGATES: [(Class, &str, usize, f64); 3] = [
    (Class::Tunnel, "10.77.0.2:0", 4, 1.0),
    (Class::Tunnel, "10.77.0.3:0", 1, 1.0),
    (Class::Control, "10.77.0.2:0", 2, 0.5),
];

fn policy(ports: &[(Class, u16)], peer_bits_per_s: u64) -> Policy {
    let mut policy = Policy::default();
    let port = |&(class, port)| (class, Selector::Port { protocol: 6, port });
    policy.selectors = ports.iter().map(port).collect();
    for (class, _, _, part) in AGGREGATES {
        let peer_bytes_per_s = (peer_bits_per_s as f64 * part) as u64 / 8;
        // Before Linux 6.7, `fq` ignores the departure time of a packet with priority 7.
        let priority = if class == Class::Control { 7 } else { 0 };
        policy.classes[class as usize] = ClassPolicy { peer_bytes_per_s, priority, ..ClassPolicy::default() };
    }
    policy
}

/// Loads the programs on an interface with `fq`. Returns `None` if the test must be skipped.
fn load_with_fq(tag: &str) -> Option<(Pair, Programs)> {
    let demanded = std::env::var("DWCP_TEST_DEMANDS").is_ok_and(|demands| demands.contains("fq"));
    let Some(object) = object_or_skip() else {
        assert!(!demanded, "the object and root were promised");
        return None;
    };
    let pair =
        Pair::new(tag).inspect_err(|complaint| println!("skipped: no namespaces: {complaint}")).ok()?;
    if let Err(complaint) = pair.near_tc(&["qdisc", "replace", "dev", "v0", "root", "fq"]) {
        assert!(!demanded, "{complaint}");
        println!("skipped: this kernel has no fq: {complaint}");
        return None;
    }
    let load = move || Programs::load(options(object, Vec::new())).unwrap();
    let programs = inside(&pair.near, load).join().unwrap();
    Some((pair, programs))
}

#[test]
fn unpaced_lanes_share_the_rate_of_their_path_or_uplink() {
    const RATE: u64 = 500_000;
    let Some((pair, programs)) = load_with_fq("lane") else { return };
    assert!(programs.path_maps().is_none(), "the policy does not ask for it");
    let listeners = [(); 2].map(|()| listen_at(&pair, "10.77.0.2:0"));
    let ports = listeners.each_ref().map(|listener| (Class::Bulk, listener.local_addr().unwrap().port()));
    let pacing = Policy { paces_paths: true, ..policy(&ports, 0) };
    let programs = apply(&pair, programs, pacing.clone());
    let streams = listeners.map(|listener| Stream::start(&pair, listener));
    let lanes = || streams.iter().map(|stream| flow_key(stream.socket()).unwrap()).collect();
    let delivered = || streams.iter().map(Stream::delivered).sum::<u64>();
    let of_path = PathRates { path_bytes_per_s: 4 * RATE, ..PathRates::default() };
    let of_uplink = PathRates { uplink: uplink_aggregate(0), uplink_bytes_per_s: 2 * RATE, ..of_path };
    let mut path = EnforcedPath::new(programs.path_maps().unwrap(), PathId::first(PeerId(1)));
    for (rates, limit) in [(of_path, 4 * RATE), (of_uplink, 2 * RATE)] {
        // Only packets that are sent after the change count, however late the earlier ones arrive.
        let start = Instant::now();
        until("the program sees the lanes", || path.update(lanes(), rates));
        let sent: u64 = streams.iter().map(|stream| tcp_stats(stream.socket()).unwrap().sent_bytes).sum();
        until("three seconds of data are delivered", || delivered() >= sent + 3 * limit);
        assert!(start.elapsed().as_secs_f64() > 2.0, "{:?} at {limit} bytes per second", start.elapsed());
    }

    drop(path);
    let departures_after_a_while = || {
        let before = delivered();
        until("data is delivered", || delivered() > before + (1 << 20));
        programs.departures().unwrap()
    };
    let departures = departures_after_a_while();
    assert!(departures[0] > 0 && departures[1] == 0, "{departures:?} delayed and dropped");
    assert_eq!(departures_after_a_while(), departures);
    pair.near_tc(&["qdisc", "delete", "dev", "v0", "root"]).unwrap();
    assert!(apply(&pair, programs, pacing).path_maps().is_none(), "no interface has fq");
}

#[test]
fn connections_share_the_rate_of_their_class_at_their_address() {
    let Some((pair, mut programs)) = load_with_fq("edt") else { return };
    ip(&["-n", &pair.far, "address", "add", "10.77.0.3/24", "dev", "v1"]).unwrap();
    // The second rate is lower, so the upper bound also shows that a change takes effect.
    for rate in [20_000_000_u64, 8_000_000] {
        let (listeners, ports) = listen_all(&pair);
        programs = apply(&pair, programs, policy(&ports, rate));
        // Counting from before the first byte makes the bound hold however late the kernel sends queued packets.
        let start = Instant::now();
        let streams = start_all(&pair, listeners);
        for (streams, (class, address, count, part)) in streams.iter().zip(AGGREGATES) {
            let limit = rate as f64 * part / 8.0;
            // The limit applies to the wire: 66 bytes of headers for each 1448 of payload.
            let wire_bytes = || streams.iter().map(Stream::delivered).sum::<u64>() as f64 * 1514.0 / 1448.0;
            until("three seconds of data are delivered", || wire_bytes() >= 3.0 * limit);
            let bytes = wire_bytes();
            let allowed = limit * 1.02 * start.elapsed().as_secs_f64() + count as f64 * BURST_BYTES;
            assert!(
                bytes <= allowed,
                "{} to {address}: {bytes:.0} bytes, {allowed:.0} allowed",
                class.name()
            );
        }
    }
    let [delayed, dropped] = programs.departures().unwrap();
    assert!(delayed > 100 && dropped < delayed / 100, "{delayed} delayed, {dropped} dropped");
    assert!(programs.report().text().contains("departure\ton"), "{}", programs.report().text());

    // Without a rate, no packet is delayed.
    let (listeners, ports) = listen_all(&pair);
    let programs = apply(&pair, programs, policy(&ports, 0));
    let before = programs.departures().unwrap();
    let streams = start_all(&pair, listeners);
    until("data is delivered", || streams.iter().flatten().all(|stream| stream.delivered() > 1 << 20));
    assert_eq!(programs.departures().unwrap(), before);
}

/// The listeners of each aggregate, and the class of each port.
fn listen_all(pair: &Pair) -> ([Vec<TcpListener>; 3], Vec<(Class, u16)>) {
    let mut ports = Vec::new();
    let listeners = AGGREGATES.map(|(class, address, count, _)| {
        let listeners: Vec<_> = (0..count).map(|_| listen_at(pair, address)).collect();
        ports.extend(listeners.iter().map(|listener| (class, listener.local_addr().unwrap().port())));
        listeners
    });
    (listeners, ports)
}

fn start_all(pair: &Pair, listeners: [Vec<TcpListener>; 3]) -> [Vec<Stream>; 3] {
    listeners.map(|listeners| listeners.into_iter().map(|listener| Stream::start(pair, listener)).collect())
}

fn apply(pair: &Pair, mut programs: Programs, policy: Policy) -> Programs {
    let body = move || {
        programs.apply(&policy).unwrap();
        programs
    };
    inside(&pair.near, body).join().unwrap()
}

/// A packet leaves at the start of its time slot, so each connection can be one GSO packet ahead.
const BURST_BYTES: f64 = 65_536.0;
