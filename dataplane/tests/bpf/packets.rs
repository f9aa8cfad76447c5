//! Single packets through `BPF_PROG_TEST_RUN`: counters, classes, priorities, departure times, the guard.
use std::{path::Path, sync::Mutex};

use aya::{
    Ebpf, Pod,
    maps::{Array, HashMap, PerCpuArray},
    programs::{SchedClassifier, TestRun as _, TestRunOptions},
};
use dwcp_abi::bpf::{
    COUNTERS_MAP, Class, ClassPolicy, Counter, DSCP_MAP, Direction, FLOWS_MAP, FQ_MAP, FRAGMENTS_MAP, Flow,
    FlowKey, FlowWords, GUARD_COUNTS_MAP, GUARD_MAP, GUARD_PROGRAM, GuardDecision, GuardRules, KNOWN_MAP,
    KNOWN_OVERFLOW_MAP, LOCAL_MAP, MALFORMED_MAP, MARKS_MAP, PATH_LANES_MAP, PATH_RATES_MAP, POLICY_MAP,
    POLICY_STATE_MAP, PORT_OWN, PORT_PEER, PORTS_MAP, PathRates, TUNNEL_DSCP, TUPLES_MAP, USES_DEPARTURE,
    USES_DSCP, USES_MARKS, USES_TUPLES, counter_index, fq_slot, gap_ns, known_slots, local_slots, mapped,
    path_aggregate, port_position, source_key, uplink_aggregate,
};

use dwcp_dataplane::bpf::tick_ns;
use dwcp_sys::clock::monotonic_ns;
use dwcp_testkit::until;

use crate::bpf::{
    frames::{Case, DSCP, Expected, cases},
    support::object_or_skip,
};

const TC_ACT_UNSPEC: u32 = u32::MAX;
const TC_ACT_SHOT: u32 = 2;
/// The loopback interface's index in every namespace.
const LOOPBACK: u32 = 1;
/// The length of the headers in a [`frame`] without tags.
const HEADER_BYTES: usize = 54;

struct Loaded(Ebpf);

/// Packet metadata, at the offsets of `struct __sk_buff` (include/uapi/linux/bpf.h).
#[derive(Default, Debug, PartialEq, Eq)]
struct SkbMetadata {
    mark: u32,
    priority: u32,
    interface: u32,
    departure_ns: u64,
}

impl SkbMetadata {
    fn bytes(&self) -> [u8; 192] {
        let mut bytes = [0; 192];
        bytes[8..12].copy_from_slice(&self.mark.to_ne_bytes());
        bytes[32..36].copy_from_slice(&self.priority.to_ne_bytes());
        bytes[40..44].copy_from_slice(&self.interface.to_ne_bytes());
        bytes[152..160].copy_from_slice(&self.departure_ns.to_ne_bytes());
        bytes
    }

    fn of(bytes: &[u8; 192]) -> Self {
        let word = |at: usize| u32::from_ne_bytes(bytes[at..at + 4].try_into().unwrap());
        let departure_ns = u64::from_ne_bytes(bytes[152..160].try_into().unwrap());
        Self { mark: word(8), priority: word(32), interface: word(40), departure_ns }
    }
}

impl Loaded {
    fn new(object: &Path) -> Self {
        let mut ebpf = Ebpf::load_file(object).expect("object loads");
        for name in [Direction::Ingress.program(), Direction::Egress.program(), GUARD_PROGRAM] {
            let program: &mut SchedClassifier = ebpf.program_mut(name).unwrap().try_into().unwrap();
            program.load().expect("verifier accepts");
        }
        let mut loaded = Self(ebpf);
        loaded.port(6, 7000, Class::Bulk);
        loaded
    }

    fn insert<K: Pod, V: Pod>(&mut self, map: &str, key: K, value: V) {
        let mut table: HashMap<_, K, V> = self.0.map_mut(map).unwrap().try_into().unwrap();
        table.insert(key, value, 0).unwrap();
    }

    fn set<V: Pod>(&mut self, map: &str, index: u32, value: V) {
        let mut table: Array<_, V> = self.0.map_mut(map).unwrap().try_into().unwrap();
        table.set(index, value, 0).unwrap();
    }

    fn port(&mut self, protocol: u8, port: u16, class: Class) {
        self.flagged_port(protocol, port, class, 0);
    }

    fn flagged_port(&mut self, protocol: u8, port: u16, class: Class, flags: u8) {
        let (word, shift) = port_position(protocol, port);
        self.set(PORTS_MAP, word, u64::from(class.number() as u8 | flags) << shift);
    }

    fn policy(&mut self, class: Class, policy: &ClassPolicy, uses: u64) {
        self.set(POLICY_MAP, class.number(), policy.words());
        self.set(POLICY_STATE_MAP, 0, [uses, 1_u64]);
    }

    /// Runs a program on a packet. Returns its return value and the resulting metadata.
    fn pass(&self, program: &str, packet: &[u8], metadata: &SkbMetadata) -> (u32, SkbMetadata) {
        let program: &SchedClassifier = self.0.program(program).unwrap().try_into().unwrap();
        let (given, mut got) = (metadata.bytes(), [0; 192]);
        let mut options = TestRunOptions::new();
        options.data_in = Some(packet);
        options.ctx_in = Some(&given);
        options.ctx_out = Some(&mut got);
        options.repeat = 1;
        let returned = program.test_run(options).expect("test run").return_value;
        (returned, SkbMetadata::of(&got))
    }

    fn totals(&self, map: &str, index: u32) -> u64 {
        let map: PerCpuArray<_, u64> = self.0.map(map).unwrap().try_into().unwrap();
        map.get(&index, 0).unwrap().iter().sum()
    }

    fn run(&self, direction: Direction, packet: &[u8]) {
        let program: &SchedClassifier = self.0.program(direction.program()).unwrap().try_into().unwrap();
        let mut options = TestRunOptions::new();
        options.data_in = Some(packet);
        options.repeat = 1;
        assert_eq!(program.test_run(options).expect("test run").return_value, TC_ACT_UNSPEC);
    }

    fn counter(&self, direction: Direction, class: Class) -> Counter {
        let map: aya::maps::PerCpuArray<_, [u64; 2]> = self.0.map(COUNTERS_MAP).unwrap().try_into().unwrap();
        let values = map.get(&counter_index(direction, class), 0).unwrap();
        values.iter().fold(Counter::default(), |sum, &[packets, bytes]| Counter {
            packets: sum.packets + packets,
            bytes: sum.bytes + bytes,
        })
    }

    fn odd(&self) -> u64 {
        let map: aya::maps::PerCpuArray<_, u64> = self.0.map(MALFORMED_MAP).unwrap().try_into().unwrap();
        map.get(&0, 0).unwrap().iter().sum()
    }
}

/// An Ethernet frame with these VLAN tags that carries TCP over IPv4 to `port`.
fn frame(tags: &[u16], port: u16) -> Vec<u8> {
    let mut bytes = vec![2; 12];
    for tag in tags {
        bytes.extend(tag.to_be_bytes());
        bytes.extend([0, 5]);
    }
    bytes.extend([0x08, 0x00]);
    let mut ip = [0_u8; 20];
    ip[0] = 0x45;
    ip[2..4].copy_from_slice(&60_u16.to_be_bytes());
    ip[8] = 64;
    ip[9] = 6;
    ip[12..20].copy_from_slice(&[10, 0, 0, 1, 10, 0, 0, 2]);
    bytes.extend(ip);
    let mut tcp = [0_u8; 40];
    tcp[..2].copy_from_slice(&40000_u16.to_be_bytes());
    tcp[2..4].copy_from_slice(&port.to_be_bytes());
    tcp[12] = 5 << 4;
    bytes.extend(tcp);
    bytes
}

#[test]
fn single_packets_are_counted_in_their_class() {
    let Some(object) = object_or_skip() else { return };
    let loaded = Loaded::new(&object);
    for tags in [&[][..], &[0x8100], &[0x88a8, 0x8100]] {
        loaded.run(Direction::Egress, &frame(tags, 7000));
    }
    assert_eq!(loaded.counter(Direction::Egress, Class::Bulk), Counter { packets: 3, bytes: 74 + 78 + 82 });
    loaded.run(Direction::Ingress, &frame(&[], 7001));
    assert_eq!(loaded.counter(Direction::Ingress, Class::Other), Counter { packets: 1, bytes: 74 });
    assert_eq!(loaded.counter(Direction::Ingress, Class::Bulk), Counter::default());
    assert_eq!(loaded.odd(), 0);
}

/// Packet counts: the TCP, UDP and DSCP classes, unclassified, fragments and malformed.
fn counted(loaded: &Loaded, direction: Direction) -> [u64; 6] {
    let [tcp, udp, dscp, other] = [Class::Bulk, Class::Tunnel, Class::Control, Class::Other]
        .map(|class| loaded.counter(direction, class).packets);
    [tcp, udp, dscp, other, loaded.totals(FRAGMENTS_MAP, 0), loaded.odd()]
}

#[test]
fn kernel_classifies_packets_as_the_host_parser_does() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.port(17, 7000, Class::Tunnel);
    loaded.set(DSCP_MAP, u32::from(DSCP), Class::Control.number());
    loaded.policy(Class::Other, &ClassPolicy::default(), USES_DSCP);
    for direction in Direction::ALL {
        for Case { name, bytes, expected } in cases() {
            let before = counted(&loaded, direction);
            loaded.run(direction, &bytes);
            let after = counted(&loaded, direction);
            let more: Vec<u64> = after.iter().zip(before).map(|(after, before)| after - before).collect();
            let expected = match expected {
                Expected::Ports(6) => [1, 0, 0, 0, 0, 0],
                Expected::Ports(_) => [0, 1, 0, 0, 0, 0],
                Expected::Ip => [0, 0, 1, 0, 0, 0],
                Expected::NotIp => [0, 0, 0, 1, 0, 0],
                Expected::Fragment => [0, 0, 0, 1, 1, 0],
                Expected::Odd => [0, 0, 0, 1, 0, 1],
            };
            assert_eq!(more, expected, "{name}, {}", direction.name());
        }
    }
}

#[test]
fn fragments_and_damaged_headers_are_other() {
    let Some(object) = object_or_skip() else { return };
    let loaded = Loaded::new(&object);
    let mut fragment = frame(&[], 7000);
    fragment[20] = 0x20;
    loaded.run(Direction::Ingress, &fragment);
    assert_eq!((loaded.counter(Direction::Ingress, Class::Other).packets, loaded.odd()), (1, 0));
    let mut damaged = frame(&[], 7000);
    damaged[14] = 0x41;
    loaded.run(Direction::Ingress, &damaged);
    loaded.run(Direction::Ingress, &frame(&[], 7000)[..40]);
    loaded.run(Direction::Ingress, &frame(&[0x8100; 3], 7000));
    assert_eq!((loaded.counter(Direction::Ingress, Class::Other).packets, loaded.odd()), (4, 3));
    assert_eq!(loaded.counter(Direction::Ingress, Class::Bulk), Counter::default());
}

/// The flow key of [`frame`] on egress.
fn connection(port: u16) -> FlowKey {
    let address = |bytes| mapped(u32::from_ne_bytes(bytes));
    FlowKey {
        local: address([10, 0, 0, 1]),
        remote: address([10, 0, 0, 2]),
        ports: FlowKey::join_ports(40000, port),
        protocol: 6,
    }
}

#[test]
fn classification_tables_apply_in_order_of_precedence() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    let bulk = |loaded: &Loaded, class| loaded.counter(Direction::Egress, class).packets;
    let egress = Direction::Egress.program();
    let marked = SkbMetadata { mark: 7, ..SkbMetadata::default() };
    loaded.insert(MARKS_MAP, 7_u32, Class::Control.number());
    loaded.insert(TUPLES_MAP, connection(7000).words(), Class::Consensus.number());
    loaded.set(DSCP_MAP, 46, Class::Tunnel.number());
    // The tables are not enabled yet.
    loaded.pass(egress, &frame(&[], 7000), &marked);
    assert_eq!(bulk(&loaded, Class::Bulk), 1);
    loaded.policy(Class::Other, &ClassPolicy::default(), USES_MARKS | USES_DSCP);
    loaded.pass(egress, &frame(&[], 7000), &marked);
    assert_eq!(bulk(&loaded, Class::Control), 1);
    loaded.policy(Class::Other, &ClassPolicy::default(), USES_MARKS | USES_DSCP | USES_TUPLES);
    loaded.pass(egress, &frame(&[], 7000), &marked);
    assert_eq!(bulk(&loaded, Class::Consensus), 1);
    let mut expedited = frame(&[0x8100], 9);
    expedited[19] = 46 << 2;
    loaded.pass(egress, &expedited, &SkbMetadata::default());
    assert_eq!(bulk(&loaded, Class::Tunnel), 1);
    // The same connection on ingress.
    let mut answer = frame(&[], 7000);
    answer[26..34].copy_from_slice(&[10, 0, 0, 2, 10, 0, 0, 1]);
    answer[34..38].copy_from_slice(&[7000_u16.to_be_bytes(), 40000_u16.to_be_bytes()].concat());
    loaded.pass(Direction::Ingress.program(), &answer, &SkbMetadata::default());
    assert_eq!(loaded.counter(Direction::Ingress, Class::Consensus).packets, 1);
}

#[test]
fn lanes_are_classified_by_peer_port_and_dscp() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.flagged_port(6, 9443, Class::Bulk, PORT_OWN | PORT_PEER);
    let count = |loaded: &Loaded, packet: &[u8]| {
        loaded.run(Direction::Egress, packet);
        [Class::Bulk, Class::Tunnel, Class::Other]
            .map(|class| loaded.counter(Direction::Egress, class).packets)
    };
    assert_eq!(count(&loaded, &frame(&[], 9443)), [0, 0, 1], "that port anywhere");
    let peer = connection(9443).remote;
    loaded.set(KNOWN_MAP, known_slots(&peer)[0], peer);
    assert_eq!(count(&loaded, &frame(&[], 9443)), [1, 0, 1]);
    let mut preferred = frame(&[], 9443);
    preferred[15] = TUNNEL_DSCP << 2;
    assert_eq!(count(&loaded, &preferred), [1, 1, 1]);
    // The peer's reply.
    let mut answer = frame(&[], 40000);
    answer[26..34].copy_from_slice(&[10, 0, 0, 2, 10, 0, 0, 1]);
    answer[34..36].copy_from_slice(&9443_u16.to_be_bytes());
    loaded.run(Direction::Ingress, &answer);
    assert_eq!(loaded.counter(Direction::Ingress, Class::Bulk).packets, 1);
}

#[test]
fn datagrams_of_a_class_are_in_the_flow_table() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.port(17, 4789, Class::Tunnel);
    let mut datagram = frame(&[], 4789);
    datagram[23] = 17;
    datagram[38..40].copy_from_slice(&40_u16.to_be_bytes());
    let egress = Direction::Egress.program();
    for _ in 0..3 {
        loaded.pass(egress, &datagram, &SkbMetadata::default());
    }
    let mut hostile_peer = datagram.clone();
    hostile_peer[36..38].copy_from_slice(&4790_u16.to_be_bytes());
    loaded.pass(egress, &hostile_peer, &SkbMetadata::default());
    let table: HashMap<_, [u32; 10], FlowWords> = loaded.0.map(FLOWS_MAP).unwrap().try_into().unwrap();
    let found: Vec<_> = table.iter().map(Result::unwrap).collect();
    let [(key, flow)] = found[..] else { panic!("{found:?}") };
    assert_eq!(FlowKey::from(key), FlowKey { protocol: 17, ..connection(4789) });
    let flow = Flow::from(flow);
    assert_eq!((flow.class, flow.packets_sent, flow.bytes_sent, flow.packets_received), (2, 3, 3 * 74, 0));
}

#[test]
fn a_class_has_its_priority() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.policy(Class::Bulk, &ClassPolicy { priority: 6, ..ClassPolicy::default() }, 0);
    let egress = Direction::Egress.program();
    let priority = |port| {
        loaded
            .pass(egress, &frame(&[], port), &SkbMetadata { priority: 2, ..SkbMetadata::default() })
            .1
            .priority
    };
    assert_eq!((priority(7000), priority(7001)), (6, 2));
}

#[test]
fn a_class_never_gets_the_priority_with_which_it_would_bypass_fq() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.port(6, 5000, Class::Tunnel);
    loaded.policy(Class::Bulk, &ClassPolicy { priority: 7, ..ClassPolicy::default() }, 0);
    // The first class sets the priority, the second has it from its socket, and the last port has no class.
    let priorities = |loaded: &Loaded| {
        [(7000, 0), (5000, 7), (22, 7)].map(|(port, priority)| {
            let metadata = SkbMetadata { priority, interface: LOOPBACK, ..SkbMetadata::default() };
            loaded.pass(Direction::Egress.program(), &frame(&[], port), &metadata).1.priority
        })
    };
    assert_eq!(priorities(&loaded), [7, 7, 7]);
    loaded.set(FQ_MAP, fq_slot(LOOPBACK), LOOPBACK);
    assert_eq!(priorities(&loaded), [6, 6, 7]);
}

#[test]
fn no_segment_overtakes_the_delayed_data_of_its_connection() {
    const FIN: u8 = 0x11;
    const ACK: u8 = 0x10;
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.set(FQ_MAP, fq_slot(LOOPBACK), LOOPBACK);
    let path = path_aggregate(1, 0);
    loaded.insert(PATH_LANES_MAP, connection(7000).words(), path);
    let departure = |loaded: &Loaded, port, flags, payload_bytes: usize| {
        let mut packet = frame(&[], port);
        packet.resize(HEADER_BYTES + payload_bytes, 0);
        packet[HEADER_BYTES - 7] = flags;
        let metadata = SkbMetadata { interface: LOOPBACK, ..SkbMetadata::default() };
        loaded.pass(Direction::Egress.program(), &packet, &metadata).1.departure_ns
    };
    // A packet without a time leaves at once, which is in order if the delayed one has left.
    let follows = |at_ns: u64, earlier_ns| at_ns >= earlier_ns || at_ns == 0 && monotonic_ns() >= earlier_ns;
    loaded.insert(PATH_RATES_MAP, path, PathRates { path_bytes_per_s: 1, ..PathRates::default() }.words());
    assert_eq!(departure(&loaded, 7000, ACK, 1000), 0);
    let delayed_ns = departure(&loaded, 7000, ACK, 1000);
    assert!(delayed_ns > 0);

    assert!(follows(departure(&loaded, 7000, ACK, 1), delayed_ns), "a small frame");
    assert!(follows(departure(&loaded, 7000, FIN, 0), delayed_ns), "a FIN");
    assert_eq!(departure(&loaded, 7000, ACK, 0), 0, "a pure ACK");
    assert_eq!(departure(&loaded, 7001, ACK, 1000), 0, "another connection");
    loaded.insert(PATH_RATES_MAP, path, PathRates::default().words());
    assert!(follows(departure(&loaded, 7000, ACK, 1000), delayed_ns), "after the path's rate is lifted");

    // A class's rate delays these packets by one second each.
    loaded.port(6, 5000, Class::Tunnel);
    let policy = ClassPolicy { peer_bytes_per_s: HEADER_BYTES as u64 + 1000, ..ClassPolicy::default() };
    loaded.policy(Class::Tunnel, &policy, USES_DEPARTURE);
    let delayed_ns =
        until("a packet is delayed", || Some(departure(&loaded, 5000, ACK, 1000)).filter(|at| *at > 0));
    loaded.policy(Class::Tunnel, &ClassPolicy::default(), 0);
    assert!(follows(departure(&loaded, 5000, ACK, 1000), delayed_ns), "after the class's rate is lifted");
}

#[test]
fn aggregate_is_paced_only_on_interfaces_with_fq() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    let policy = ClassPolicy { peer_bytes_per_s: 740, ..ClassPolicy::default() };
    loaded.policy(Class::Bulk, &policy, USES_DEPARTURE);
    let egress = Direction::Egress.program();
    let metadata = || SkbMetadata { interface: LOOPBACK, ..SkbMetadata::default() };
    for _ in 0..3 {
        assert_eq!(loaded.pass(egress, &frame(&[], 7000), &metadata()).1.departure_ns, 0);
    }
    loaded.set(FQ_MAP, fq_slot(LOOPBACK), LOOPBACK);
    // The first packet creates the aggregate's clock and the second advances it. Each 74-byte packet takes 100 ms.
    loaded.pass(egress, &frame(&[], 7000), &metadata());
    loaded.pass(egress, &frame(&[], 7000), &metadata());
    let times: Vec<u64> =
        (0..5).map(|_| loaded.pass(egress, &frame(&[], 7000), &metadata()).1.departure_ns).collect();
    let waits = times.windows(2).filter(|pair| pair[1] == pair[0] + 100_000_000).count();
    assert!(waits >= 3, "{times:?}: a busy machine may let the clock run out once");
    // Other addresses and classes have separate clocks.
    let mut elsewhere = frame(&[], 7000);
    elsewhere[33] = 9;
    assert_eq!(loaded.pass(egress, &elsewhere, &metadata()).1.departure_ns, 0);
    assert_eq!(loaded.pass(egress, &frame(&[], 7001), &metadata()).1.departure_ns, 0);
    // At a byte per second the next one would wait 74 seconds.
    loaded.policy(Class::Bulk, &ClassPolicy { peer_bytes_per_s: 1, ..policy }, USES_DEPARTURE);
    let returned: Vec<u32> = (0..3).map(|_| loaded.pass(egress, &frame(&[], 7000), &metadata()).0).collect();
    assert_eq!(returned.last(), Some(&TC_ACT_SHOT), "{returned:?}");
    assert!(loaded.totals(dwcp_abi::bpf::DEPARTURE_COUNTS_MAP, 1) >= 1);
}

#[test]
fn only_bulk_data_waits_for_an_uplink_that_other_classes_have_used() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    loaded.port(6, 6000, Class::Consensus);
    loaded.port(6, 5000, Class::Tunnel);
    let local = mapped(u32::from_ne_bytes([10, 0, 0, 1]));
    let path = path_aggregate(1, 0);
    let waits = |loaded: &Loaded, port, payload_bytes| {
        let packet = [frame(&[], port), vec![0; payload_bytes]].concat();
        let metadata = SkbMetadata { interface: LOOPBACK, ..SkbMetadata::default() };
        let (returned, metadata) = loaded.pass(Direction::Egress.program(), &packet, &metadata);
        assert_eq!(returned, TC_ACT_UNSPEC);
        metadata.departure_ns > 0
    };
    let cases = [(6000, true, true), (5000, true, true), (22, true, false), (6000, false, false)];
    for (uplink, (port, has_fq, is_charged)) in (0..).zip(cases) {
        loaded.set(FQ_MAP, fq_slot(LOOPBACK), if has_fq { LOOPBACK } else { 0 });
        // Each case has its own lane, because a lane's data also waits for its earlier data.
        let lane = 7000 + 100 * uplink as u16;
        loaded.port(6, lane, Class::Bulk);
        loaded.insert(PATH_LANES_MAP, connection(lane).words(), path);
        // At this rate, one packet uses the uplink for longer than the test runs.
        let rates =
            PathRates { uplink: uplink_aggregate(uplink), uplink_bytes_per_s: 1, ..PathRates::default() };
        loaded.insert(PATH_RATES_MAP, path, rates.words());
        loaded.insert(PATH_RATES_MAP, source_key(&local), rates.words());
        assert!((0..2).all(|_| !waits(&loaded, port, 1000)), "port {port}");
        let ack = &frame(&[], lane)[..HEADER_BYTES];
        let metadata = SkbMetadata { interface: LOOPBACK, ..SkbMetadata::default() };
        assert_eq!(loaded.pass(Direction::Egress.program(), ack, &metadata).1.departure_ns, 0, "an ACK");
        assert_eq!(waits(&loaded, lane, 1000), is_charged, "port {port}");
    }
}

#[test]
fn guard_limits_only_unknown_sources_on_its_port() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    let rules = GuardRules {
        port: 7000,
        source_gap_ns: gap_ns(5),
        total_gap_ns: gap_ns(1_000_000),
        tick_ns: tick_ns(),
        known_overflow: 0,
    };
    loaded.set(GUARD_MAP, 0, rules.words());
    let pass = |loaded: &Loaded, packet: &[u8]| loaded.pass(GUARD_PROGRAM, packet, &SkbMetadata::default()).0;
    let dropped = |loaded: &Loaded, packet: &[u8], count: usize| {
        (0..count).filter(|_| pass(loaded, packet) == TC_ACT_SHOT).count()
    };
    assert_eq!(dropped(&loaded, &frame(&[], 7000), 100), 0, "the same port of another host");
    let own = connection(7000).remote;
    loaded.set(LOCAL_MAP, local_slots(&own)[1], own);
    assert!(dropped(&loaded, &frame(&[], 7000), 100) >= 90);
    assert_eq!(dropped(&loaded, &frame(&[], 7001), 100), 0, "another port");
    let mut udp = frame(&[], 7000);
    udp[23] = 17;
    udp[38..40].copy_from_slice(&40_u16.to_be_bytes());
    assert_eq!(dropped(&loaded, &udp, 100), 0, "another protocol");
    let mut fragment = frame(&[], 7000);
    fragment[20] = 0x20;
    assert_eq!(dropped(&loaded, &fragment, 100), 0, "no port that could be trusted");
    assert_eq!(dropped(&loaded, &frame(&[], 7000)[..40], 100), 0, "nor here");
    let mut other = frame(&[], 7000);
    other[29] = 77;
    assert!(dropped(&loaded, &other, 5) <= 1, "each source has its own rate");
    let peer = connection(7000).local;
    loaded.set(KNOWN_MAP, known_slots(&peer)[1], peer);
    assert_eq!(dropped(&loaded, &frame(&[0x8100], 7000), 100), 0, "a peer");
    loaded.set(KNOWN_MAP, known_slots(&peer)[1], [0_u32; 4]);
    loaded.insert(KNOWN_OVERFLOW_MAP, peer, 1_u32);
    assert!(dropped(&loaded, &frame(&[], 7000), 100) >= 90, "nothing says that there are more");
    loaded.set(GUARD_MAP, 0, GuardRules { known_overflow: 1, ..rules }.words());
    assert_eq!(dropped(&loaded, &frame(&[], 7000), 100), 0, "a peer whose slots were taken");
    assert!(loaded.totals(GUARD_COUNTS_MAP, GuardDecision::SourceRate as u32) >= 90);
    assert_eq!(loaded.totals(GUARD_COUNTS_MAP, GuardDecision::Known as u32), 200);
    // The limit for all unknown sources together.
    loaded.set(GUARD_MAP, 0, GuardRules { total_gap_ns: gap_ns(3), ..rules }.words());
    let strangers = (0..200_u8).map(|host| {
        let mut packet = frame(&[], 7000);
        packet[28..30].copy_from_slice(&[200, host]);
        packet
    });
    assert!(strangers.filter(|packet| pass(&loaded, packet) == TC_ACT_SHOT).count() >= 150);
    assert!(loaded.totals(GUARD_COUNTS_MAP, GuardDecision::TotalRate as u32) >= 150);
}

/// Collects the log lines of the eBPF programs.
#[derive(Default)]
struct Lines(Mutex<Vec<String>>);

impl log::Log for Lines {
    fn enabled(&self, _: &log::Metadata<'_>) -> bool {
        true
    }

    fn log(&self, record: &log::Record<'_>) {
        self.0.lock().unwrap().push(format!("{} {}", record.level(), record.args()));
    }

    fn flush(&self) {}
}

#[test]
fn odd_packets_are_described_at_a_low_rate() {
    let Some(object) = object_or_skip() else { return };
    let mut loaded = Loaded::new(&object);
    let lines = Lines::default();
    let mut logger = aya_log::EbpfLogger::init_with_logger(&mut loaded.0, &lines as &dyn log::Log).unwrap();
    for _ in 0..100 {
        loaded.run(Direction::Egress, &frame(&[], 7000)[..40]);
    }
    logger.flush();
    let lines = lines.0.lock().unwrap();
    let cores = std::thread::available_parallelism().unwrap().get();
    assert!((1..=cores).contains(&lines.len()), "{lines:?}");
    assert_eq!(lines[0], "DEBUG odd packet: oddity=1 direction=1 length=40");
}
