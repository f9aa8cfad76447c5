//! `lab --pacing [NAME…]`: a first transfer with `ebpf.pacing` off and on, with `fq` and with `fq_codel` at the sender.
//! The programs are loaded in every run, as they are by default.
use std::net::{Ipv4Addr, UdpSocket};
use std::sync::mpsc::{self, RecvTimeoutError};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use dwcp_abi::bpf::Class;
use dwcp_abi::ipc::{Ebpf, GuardMode, Selector, SelectorKind, Setup, Uplink};
use dwcp_abi::shm::NodeCounter;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::try_until;
use dwcp_wan::Namespace;

use super::topology::{self, SECOND};
use crate::harness::dataplane::PairOptions;
use crate::harness::link::resent_percent;
use crate::harness::measure::CpuTicks;
use crate::harness::pair::Pair;
use crate::runner::{Runner, Scenario, Stats, named, stat};

struct Link {
    name: &'static str,
    /// The parameters of the router's token bucket filter (tc-tbf(8)).
    bucket: &'static str,
    rtt_ms: f64,
    /// The configured limit of the sender's uplink; 0 means none.
    uplink_mbit_per_s: u64,
    /// Datagrams of another class use a part of that limit, so the program delays the lanes throughout.
    is_shared: bool,
    megabytes: u64,
}

const LINKS: [Link; 6] = [
    Link {
        name: "short",
        bucket: "rate 20mbit burst 3kb limit 50kb",
        rtt_ms: 1.0,
        uplink_mbit_per_s: 0,
        is_shared: false,
        megabytes: 10,
    },
    Link {
        name: "limited",
        bucket: "rate 100mbit burst 3kb limit 250kb",
        rtt_ms: 2.0,
        uplink_mbit_per_s: 20,
        is_shared: false,
        megabytes: 10,
    },
    Link {
        name: "shared",
        bucket: "rate 100mbit burst 3kb limit 250kb",
        rtt_ms: 2.0,
        uplink_mbit_per_s: 20,
        is_shared: true,
        megabytes: 10,
    },
    Link {
        name: "shallow",
        bucket: "rate 30mbit burst 3kb limit 30kb",
        rtt_ms: 40.0,
        uplink_mbit_per_s: 0,
        is_shared: false,
        megabytes: 20,
    },
    Link {
        name: "policer",
        bucket: "rate 20mbit burst 256kb limit 16kb",
        rtt_ms: 40.0,
        uplink_mbit_per_s: 0,
        is_shared: false,
        megabytes: 15,
    },
    Link {
        name: "fast",
        bucket: "rate 1gbit burst 128kb limit 2500kb",
        rtt_ms: 20.0,
        uplink_mbit_per_s: 0,
        is_shared: false,
        megabytes: 200,
    },
];

pub(super) fn run(runner: &Runner, names: &[String]) -> Result<()> {
    for link in named(names, &LINKS, |link| link.name)? {
        let scenario = Scenario::new(link.name)
            .rounds(3)
            .own("sockets, fq", || measure(runner, link, false, "fq"))
            .own("eBPF, fq", || measure(runner, link, true, "fq"))
            .own("eBPF, no fq", || measure(runner, link, true, "fq_codel"));
        runner.run(scenario.ratio("speed", "Mbit/s", "sockets").ratio("CPU", "CPU s", "sockets"));
    }
    Ok(())
}

fn measure(runner: &Runner, link: &Link, pacing: bool, qdisc: &str) -> Result<Stats> {
    let (sender, router, receiver) = topology::build(&format!("tbf {}", link.bucket), link.rtt_ms)?;
    topology::set_qdisc(&sender, "wan0", qdisc)?;
    // Bursts matter here, so the hosts use GSO. The filter splits a packet that exceeds its bucket.
    sender.ip("link set wan0 gso_max_segs 65535")?;
    router.ip("link set far gso_max_segs 65535")?;
    let ebpf = Ebpf {
        enabled: true,
        pacing,
        cgroup: b"",
        guard: GuardMode::Off,
        guard_source_per_s: 1,
        guard_total_per_s: 1,
    };
    let bytes_per_s = link.uplink_mbit_per_s * 125_000;
    let uplink = Uplink { name: b"wan", interface: b"wan0", source: b"", bytes_per_s, is_standby: false };
    let datagrams = Selector {
        class: Class::Control.number() as u8,
        kind: SelectorKind::Port,
        protocol: nix::libc::IPPROTO_UDP as u8,
        local_port: DATAGRAM_PORT,
        remote_port: 0,
        local: [0; 16],
        remote: [0; 16],
        value: 0,
        path: b"",
    };
    let sender_setup = &[Setup::Ebpf(ebpf), Setup::Selector(datagrams), Setup::Uplink(uplink)];
    let options = PairOptions { sender_setup, ..PairOptions::default() };
    let scratch = Scratch::new()?;
    let address = format!("{SECOND}:9000");
    let mut pair = Pair::start(&runner.build, &scratch, Some([&sender, &receiver]), &address, options)?;
    let is_loaded = || pair.node_counters(NodeCounter::Programs).is_ok_and(|flags| !flags.contains(&0));
    try_until("the eBPF programs are loaded", is_loaded)?;

    let source = scratch.file("source", link.megabytes * 1_000_000)?;
    let ticks = CpuTicks::read()?;
    let mut send = || Ok(pair.send(&source)?.wall_s);
    let (seconds, datagram_bytes) =
        if link.is_shared { beside_datagrams([&sender, &receiver], send)? } else { (send()?, 0) };
    // Most packets are sent from timers and interrupts, so the whole machine counts.
    let cpu_s = seconds - CpuTicks::read()?.idle_s_since(&ticks);
    let [delayed, _] = pair.node_counters(NodeCounter::DeparturesDelayed)?;
    pair.verify(&source)?;
    let mbit_per_s = link.megabytes as f64 * 8.0 / seconds;
    // The sender counts an event if data that it had taken for lost was only late.
    let reorderings = sender.tcp_counter("TCPSACKReorder")? + sender.tcp_counter("TCPTSReorder")?;
    Ok(stat("Mbit/s", mbit_per_s)
        .and("with datagrams", mbit_per_s + datagram_bytes as f64 * 8e-6 / seconds)
        .and("% resent", resent_percent(&sender, None)?)
        .and("out of order", receiver.tcp_counter("TCPOFOQueue")? as f64)
        .and("reorderings", reorderings as f64)
        .and("CPU s", cpu_s)
        .and("packets delayed", delayed as f64))
}

/// Sends about 9 Mbit/s of datagrams during `work`. Returns the result of `work`, and the bytes of the datagrams.
fn beside_datagrams(
    [sender, receiver]: [&Namespace; 2],
    work: impl FnOnce() -> Result<f64>,
) -> Result<(f64, usize)> {
    // Without a socket, the receiver would answer with ICMP errors.
    let _sink = receiver.run(|| UdpSocket::bind((SECOND, DATAGRAM_PORT)))?;
    let socket = sender.run(|| UdpSocket::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    let (end, ended) = mpsc::channel::<()>();
    let datagrams = thread::spawn(move || -> Result<usize> {
        let mut bytes = 0;
        while ended.recv_timeout(Duration::from_millis(1)) == Err(RecvTimeoutError::Timeout) {
            bytes += socket.send_to(&[0; 1200], (SECOND, DATAGRAM_PORT))?;
        }
        Ok(bytes)
    });
    let result = work();
    drop(end);
    Ok((result?, datagrams.join().expect("sending does not panic")?))
}

const DATAGRAM_PORT: u16 = 9100;
