//! The rows of the benchmark, with their links and targets.
use std::fmt;

use anyhow::Result;
use dwcp_wan::BlackHole;

use crate::nodes::Paths;
use crate::sync::{self, Hosts};
use crate::{Outcome, Trial, cpu, failover, throughput};

pub(crate) struct Row {
    pub(crate) name: &'static str,
    pub(crate) title: &'static str,
    /// Both links, for [`crate::network::parse_link`]. Delays are one-way.
    pub(crate) links: [&'static str; 2],
    /// The row is skipped if this program is not installed.
    pub(crate) tool: Option<&'static str>,
    pub(crate) target: Target,
    pub(crate) measure: fn(&Trial<'_>) -> Result<Outcome>,
}

/// The floor is the worst result that passes.
#[derive(Clone, Copy)]
pub(crate) enum Target {
    None,
    AtLeast { floor: f64, goal: f64 },
    AtMost { floor: f64, goal: f64 },
}

impl Target {
    pub(crate) fn is_met_by(self, value: f64) -> bool {
        match self {
            Self::None => true,
            Self::AtLeast { floor, .. } => value >= floor,
            Self::AtMost { floor, .. } => value <= floor,
        }
    }
}

/// Prints two columns of the table.
impl fmt::Display for Target {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::None => formatter.write_str("|"),
            Self::AtLeast { floor, goal } => write!(formatter, "≥ {floor} | {goal}"),
            Self::AtMost { floor, goal } => write!(formatter, "≤ {floor} | {goal}"),
        }
    }
}

const UNEQUAL: [&str; 2] = ["rate=200mbit,delay=10ms", "rate=100mbit,delay=60ms,loss=0.5%"];
const FAST_AND_SLOW: [&str; 2] = ["rate=500mbit,delay=10ms", "rate=5mbit,delay=30ms"];
const LOSSY: [&str; 2] = ["rate=100mbit,delay=75ms,loss=1%", UNUSED];
const LONG: [&str; 2] = ["rate=1gbit,delay=50ms", UNUSED];
const UNUSED: &str = "rate=1mbit";

pub(crate) const ROWS: &[Row] = &[
    Row {
        name: "single",
        title: "The first link alone: share of its rate",
        links: UNEQUAL,
        tool: None,
        target: Target::None,
        measure: throughput::single,
    },
    Row {
        name: "sum",
        title: "Two addresses: share of the sum of both rates",
        links: UNEQUAL,
        tool: None,
        target: Target::AtLeast { floor: 0.85, goal: 0.93 },
        measure: |trial| throughput::sum(trial, Paths::Addresses),
    },
    Row {
        name: "sum-mptcp",
        title: "The kernel's MPTCP: share of the sum",
        links: UNEQUAL,
        tool: Some("mptcpize"),
        target: Target::None,
        measure: throughput::sum_of_mptcp,
    },
    Row {
        name: "sum-uplinks",
        title: "Two uplinks: share of the sum",
        links: UNEQUAL,
        tool: None,
        target: Target::AtLeast { floor: 0.85, goal: 0.93 },
        measure: |trial| throughput::sum(trial, Paths::Uplinks),
    },
    Row {
        name: "sum-order",
        title: "An order: share of the sum",
        links: UNEQUAL,
        tool: None,
        target: Target::AtLeast { floor: 0.85, goal: 0.93 },
        measure: throughput::sum_of_order,
    },
    Row {
        name: "slow-large",
        title: "A slow second link, a large file: speed against the first link alone",
        links: FAST_AND_SLOW,
        tool: None,
        target: Target::AtLeast { floor: 0.97, goal: 1.0 },
        measure: |trial| throughput::large_against_first(trial, BlackHole::Off),
    },
    Row {
        name: "slow-small",
        title: "A slow second link, small files: speed against the first link alone",
        links: FAST_AND_SLOW,
        tool: None,
        target: Target::AtLeast { floor: 0.97, goal: 1.0 },
        measure: throughput::small_against_first,
    },
    Row {
        name: "small-packets",
        title: "The second link passes only small packets: speed against the first link alone",
        links: UNEQUAL,
        tool: None,
        target: Target::AtLeast { floor: 0.9, goal: 1.0 },
        measure: |trial| throughput::large_against_first(trial, BlackHole::LargerThan(1_400)),
    },
    Row {
        name: "shared",
        title: "Two paths and a CUBIC flow on one link: their share over that of one path",
        links: ["rate=100mbit,delay=20ms", UNUSED],
        tool: Some("iperf3"),
        target: Target::AtMost { floor: 1.15, goal: 1.0 },
        measure: throughput::shared_bottleneck,
    },
    Row {
        name: "cut",
        title: "The faster link drops everything: pause in seconds",
        links: UNEQUAL,
        tool: None,
        target: Target::AtMost { floor: 3.0, goal: 1.0 },
        measure: |trial| failover::cut_first_link(trial, Paths::Addresses),
    },
    Row {
        name: "cut-standby",
        title: "The only active link drops everything: pause in seconds",
        links: UNEQUAL,
        tool: None,
        target: Target::AtMost { floor: 3.0, goal: 1.0 },
        measure: |trial| failover::cut_first_link(trial, Paths::Standby),
    },
    Row {
        name: "cut-sync",
        title: "The direct lanes of `sync` drop everything: pause in seconds",
        links: [UNEQUAL[0], UNUSED],
        tool: Some("sshd"),
        target: Target::AtMost { floor: 3.0, goal: 1.0 },
        measure: sync::cut_direct_lanes,
    },
    Row {
        name: "standby",
        title: "A standby link during a transfer: bytes per second",
        links: UNEQUAL,
        tool: None,
        target: Target::AtMost { floor: 100.0, goal: 0.0 },
        measure: failover::standby_traffic,
    },
    Row {
        name: "ssh-cubic",
        title: "`sync` of 20 MiB: time with ssh on CUBIC over that on BBR",
        links: LOSSY,
        tool: Some("sshd"),
        target: Target::AtMost { floor: 1.3, goal: 1.0 },
        measure: |trial| sync::against_bbr(trial, Hosts::Cubic, 20),
    },
    Row {
        name: "no-bbr",
        title: "`sync` of 20 MiB: time without access to BBR over that on BBR",
        links: LOSSY,
        tool: Some("sshd"),
        target: Target::None,
        measure: |trial| sync::against_bbr(trial, Hosts::OnlyCubic, 20),
    },
    Row {
        name: "long",
        title: "A long, fast link: speed against tuned iperf3",
        links: ["rate=1200mbit,delay=120ms,loss=0.01%,buffer=0.5bdp", UNUSED],
        tool: Some("iperf3"),
        target: Target::AtLeast { floor: 0.85, goal: 1.0 },
        measure: throughput::against_iperf3,
    },
    Row {
        name: "short",
        title: "A short, lossy link: speed against tuned iperf3",
        links: ["rate=1gbit,delay=1500us,loss=0.02%", UNUSED],
        tool: Some("iperf3"),
        target: Target::AtLeast { floor: 0.9, goal: 1.0 },
        measure: throughput::against_iperf3,
    },
    Row {
        name: "asymmetric",
        title: "A slow return path: speed against tuned iperf3",
        links: ["rate=200mbit,delay=20ms:rate=3mbit", UNUSED],
        tool: Some("iperf3"),
        target: Target::AtLeast { floor: 0.9, goal: 1.0 },
        measure: throughput::against_iperf3,
    },
    Row {
        name: "order-speed",
        title: "An order on a long link: speed against a transfer",
        links: LONG,
        tool: None,
        target: Target::AtLeast { floor: 0.9, goal: 1.0 },
        measure: cpu::order_speed,
    },
    Row {
        name: "order-cpu",
        title: "An order on a long link: CPU time over that of a transfer",
        links: LONG,
        tool: None,
        target: Target::AtMost { floor: 1.4, goal: 1.1 },
        measure: cpu::order_cpu,
    },
    Row {
        name: "encrypted-cpu",
        title: "An encrypted GiB on loopback: CPU time over that of the plain program",
        links: [UNUSED; 2],
        tool: None,
        target: Target::AtMost { floor: 1.6, goal: 1.3 },
        measure: cpu::encrypted_cpu,
    },
];
