//! Per-packet cost in nanoseconds. `BPF_PROG_TEST_RUN` runs a program a million times on one packet and times it in the
//! kernel. Rows are interleaved over several rounds, and the median and minimum are reported. The packets are TCP over
//! IPv4 and IPv6, with and without a class, and packets that the guard drops.
use std::cell::RefCell;
use std::path::Path;

use anyhow::{Context as _, Result};
use aya::maps::{Array, HashMap};
use aya::programs::{SchedClassifier, TestRun as _, TestRunOptions};
use aya::{Ebpf, Pod};
use dwcp_abi::bpf::{
    CGROUPS_MAP, Class, ClassPolicy, DSCP_MAP, Direction, FQ_MAP, FlowKey, GUARD_MAP, GUARD_PROGRAM,
    GuardRules, KNOWN_MAP, LOCAL_MAP, MARKS_MAP, POLICY_MAP, POLICY_STATE_MAP, PORT_OWN, PORT_PEER,
    PORTS_MAP, TUPLES_MAP, USES_CGROUPS, USES_DEPARTURE, USES_DSCP, USES_MARKS, USES_TUPLES, fq_slot, gap_ns,
    known_slots, local_slots, mapped, port_position,
};
use dwcp_dataplane::bpf::tick_ns;

use crate::runner::{Runner, Scenario, at_most, stat};

const PORT: u16 = 7000;
/// A peer's listening port. To classify a packet to this port, the program must also look up the address.
const PEER_PORT: u16 = 9443;
const REPEATS: u32 = 1_000_000;
const ALL_TABLES: u64 = USES_TUPLES | USES_MARKS | USES_CGROUPS | USES_DSCP;

/// One measurement and its budget in nanoseconds.
struct Row {
    what: &'static str,
    program: &'static str,
    packet: Vec<u8>,
    /// Tables in use.
    uses: u64,
    most: f64,
}

pub(crate) fn run(runner: &Runner, object: &Path) -> Result<()> {
    let ebpf = &RefCell::new(prepared(object)?);
    let mut scenario = Scenario::new("").rounds(9);
    for row in rows() {
        let mut least_ns = f64::MAX;
        scenario = scenario.own(row.what, move || {
            set(&mut ebpf.borrow_mut(), POLICY_STATE_MAP, 0, [row.uses, 1_u64])?;
            let ns = measure(&ebpf.borrow(), &row)?;
            least_ns = least_ns.min(ns);
            Ok(stat("ns per packet", ns)
                .target(at_most(row.most).required())
                .note(format!("minimum {least_ns}")))
        });
    }
    runner.run(scenario);
    Ok(())
}

fn rows() -> Vec<Row> {
    let (egress, ingress) = (Direction::Egress.program(), Direction::Ingress.program());
    let (bulk, other) = (ipv4([10, 0, 0, 1], PORT), ipv4([10, 0, 0, 1], 80));
    let row =
        |what, program, packet: &[u8], most| Row { what, program, packet: packet.to_vec(), uses: 0, most };
    vec![
        row("egress, IPv4, a class", egress, &bulk, 120.0),
        row("egress, IPv4, none", egress, &other, 120.0),
        row("egress, IPv6, a class", egress, &ipv6(PORT), 120.0),
        row("egress, IPv4, a lane to a peer", egress, &ipv4([10, 0, 0, 1], PEER_PORT), 120.0),
        Row { uses: USES_DEPARTURE, ..row("egress, IPv4, departure time", egress, &bulk, 120.0) },
        Row { uses: USES_TUPLES, ..row("egress, IPv4, connections", egress, &bulk, 120.0) },
        Row { uses: USES_MARKS, ..row("egress, IPv4, marks", egress, &bulk, 120.0) },
        Row { uses: USES_CGROUPS, ..row("egress, IPv4, control groups", egress, &bulk, 120.0) },
        Row { uses: USES_DSCP, ..row("egress, IPv4, DSCP", egress, &other, 120.0) },
        Row { uses: ALL_TABLES | USES_DEPARTURE, ..row("egress, IPv4, all of these", egress, &bulk, 120.0) },
        row("ingress, IPv4, a class", ingress, &bulk, 120.0),
        row("guard, another port", GUARD_PROGRAM, &other, 80.0),
        row("guard, a peer", GUARD_PROGRAM, &ipv4([10, 0, 0, 9], PORT), 80.0),
        row("guard, a stranger", GUARD_PROGRAM, &bulk, 80.0),
    ]
}

fn prepared(object: &Path) -> Result<Ebpf> {
    let mut ebpf = Ebpf::load_file(object)?;
    for name in [Direction::Ingress.program(), Direction::Egress.program(), GUARD_PROGRAM] {
        let program: &mut SchedClassifier = ebpf.program_mut(name).context(name)?.try_into()?;
        program.load()?;
    }
    let (word, shift) = port_position(6, PORT);
    set(&mut ebpf, PORTS_MAP, word, u64::from(Class::Bulk.number()) << shift)?;
    let (word, shift) = port_position(6, PEER_PORT);
    let lane = Class::Bulk.number() as u8 | PORT_OWN | PORT_PEER;
    set(&mut ebpf, PORTS_MAP, word, u64::from(lane) << shift)?;
    selectors(&mut ebpf)?;
    let [peer, own] = [[10, 0, 0, 9], [10, 0, 0, 2]].map(|address| mapped(u32::from_ne_bytes(address)));
    set(&mut ebpf, KNOWN_MAP, known_slots(&peer)[0], peer)?;
    // This is the packets' destination; the guard checks their source.
    set(&mut ebpf, KNOWN_MAP, known_slots(&own)[1], own)?;
    set(&mut ebpf, LOCAL_MAP, local_slots(&own)[0], own)?;
    // Test runs use the loopback interface. At this rate no packet is dropped.
    set(&mut ebpf, FQ_MAP, fq_slot(1), 1_u32)?;
    let policy = ClassPolicy { peer_bytes_per_s: 1 << 40, priority: 3, ..ClassPolicy::default() };
    set(&mut ebpf, POLICY_MAP, Class::Bulk.number(), policy.words())?;
    let (gap_ns, tick_ns) = (gap_ns(1000), tick_ns());
    let rules = GuardRules {
        port: u64::from(PORT),
        source_gap_ns: gap_ns,
        total_gap_ns: gap_ns,
        tick_ns,
        known_overflow: 0,
    };
    set(&mut ebpf, GUARD_MAP, 0, rules.words())?;
    Ok(ebpf)
}

/// Fills all other tables with entries that do not match. Every lookup then misses and the packets are classified by
/// port, which is the worst case. Only the DSCP entry matches.
fn selectors(ebpf: &mut Ebpf) -> Result<()> {
    let number = Class::Bulk.number();
    for other in 1..=64_u32 {
        let key = FlowKey { ports: other, protocol: 6, ..FlowKey::default() };
        insert(ebpf, TUPLES_MAP, key.words(), number)?;
        insert(ebpf, MARKS_MAP, 1000 + other, number)?;
        insert(ebpf, CGROUPS_MAP, u64::MAX - u64::from(other), number)?;
    }
    set(ebpf, DSCP_MAP, 0, number)
}

fn insert<K: Pod, V: Pod>(ebpf: &mut Ebpf, map: &str, key: K, value: V) -> Result<()> {
    let mut table: HashMap<_, K, V> = ebpf.map_mut(map).context("map")?.try_into()?;
    Ok(table.insert(key, value, 0)?)
}

fn measure(ebpf: &Ebpf, row: &Row) -> Result<f64> {
    let program: &SchedClassifier = ebpf.program(row.program).context(row.program)?.try_into()?;
    // struct __sk_buff (include/uapi/linux/bpf.h) with ifindex 1.
    let mut skb = [0; 192];
    skb[40] = 1;
    // Set a mark, so that the mark table is queried if it is in use.
    skb[8] = 7;
    let mut options = TestRunOptions::new();
    options.data_in = Some(&row.packet);
    options.ctx_in = Some(&skb);
    options.repeat = REPEATS;
    // The kernel returns the mean time of one run.
    Ok(program.test_run(options)?.duration.as_nanos() as f64)
}

fn set<V: Pod>(ebpf: &mut Ebpf, map: &str, index: u32, value: V) -> Result<()> {
    let mut table: Array<_, V> = ebpf.map_mut(map).context("map")?.try_into()?;
    Ok(table.set(index, value, 0)?)
}

/// A full-size TCP segment to `port`, in an Ethernet frame.
fn ipv4(source: [u8; 4], port: u16) -> Vec<u8> {
    let mut ip = vec![0; 20];
    ip[0] = 0x45;
    ip[2..4].copy_from_slice(&1500_u16.to_be_bytes());
    ip[8..10].copy_from_slice(&[64, 6]);
    ip[12..16].copy_from_slice(&source);
    ip[16..20].copy_from_slice(&[10, 0, 0, 2]);
    frame(0x0800, ip, port)
}

fn ipv6(port: u16) -> Vec<u8> {
    let mut ip = vec![0; 40];
    ip[0] = 0x60;
    ip[4..8].copy_from_slice(&[5, 0xa0, 6, 64]);
    ip[8..24].fill(1);
    ip[24..40].fill(2);
    frame(0x86dd, ip, port)
}

fn frame(kind: u16, ip: Vec<u8>, port: u16) -> Vec<u8> {
    let mut tcp = [0; 20];
    tcp[..2].copy_from_slice(&40000_u16.to_be_bytes());
    tcp[2..4].copy_from_slice(&port.to_be_bytes());
    tcp[12] = 5 << 4;
    let mut bytes = vec![2; 12];
    bytes.extend(kind.to_be_bytes());
    bytes.extend(ip);
    bytes.extend(tcp);
    bytes.resize(1514, 0);
    bytes
}
