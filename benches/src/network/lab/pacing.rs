//! `lab --pacing [NAME…]`: a first transfer with `ebpf.pacing` off and on, with `fq` and with `fq_codel` at the sender.
//! The programs are loaded in every run, as they are by default.
use anyhow::Result;
use dwcp_abi::ipc::{Ebpf, GuardMode, Setup, Uplink};
use dwcp_abi::shm::NodeCounter;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::try_until;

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
    megabytes: u64,
}

const LINKS: [Link; 5] = [
    Link {
        name: "short",
        bucket: "rate 20mbit burst 3kb limit 50kb",
        rtt_ms: 1.0,
        uplink_mbit_per_s: 0,
        megabytes: 10,
    },
    Link {
        name: "limited",
        bucket: "rate 100mbit burst 3kb limit 250kb",
        rtt_ms: 2.0,
        uplink_mbit_per_s: 20,
        megabytes: 10,
    },
    Link {
        name: "shallow",
        bucket: "rate 30mbit burst 3kb limit 30kb",
        rtt_ms: 40.0,
        uplink_mbit_per_s: 0,
        megabytes: 20,
    },
    Link {
        name: "policer",
        bucket: "rate 20mbit burst 256kb limit 16kb",
        rtt_ms: 40.0,
        uplink_mbit_per_s: 0,
        megabytes: 15,
    },
    Link {
        name: "fast",
        bucket: "rate 1gbit burst 128kb limit 2500kb",
        rtt_ms: 20.0,
        uplink_mbit_per_s: 0,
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
    let sender_setup = &[Setup::Ebpf(ebpf), Setup::Uplink(uplink)];
    let options = PairOptions { sender_setup, ..PairOptions::default() };
    let scratch = Scratch::new()?;
    let address = format!("{SECOND}:9000");
    let mut pair = Pair::start(&runner.build, &scratch, Some([&sender, &receiver]), &address, options)?;
    let is_loaded = || pair.node_counters(NodeCounter::Programs).is_ok_and(|flags| !flags.contains(&0));
    try_until("the eBPF programs are loaded", is_loaded)?;

    let source = scratch.file("source", link.megabytes * 1_000_000)?;
    let ticks = CpuTicks::read()?;
    let seconds = pair.send(&source)?.wall_s;
    // Most packets are sent from timers and interrupts, so the whole machine counts.
    let cpu_s = seconds - CpuTicks::read()?.idle_s_since(&ticks);
    let [delayed, _] = pair.node_counters(NodeCounter::DeparturesDelayed)?;
    pair.verify(&source)?;
    Ok(stat("Mbit/s", link.megabytes as f64 * 8.0 / seconds)
        .and("% resent", resent_percent(&sender, None)?)
        .and("CPU s", cpu_s)
        .and("packets delayed", delayed as f64))
}
