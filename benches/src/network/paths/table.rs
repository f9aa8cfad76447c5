//! The rows of the benchmark, with their links and targets.
use std::cell::Cell;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use dwcp_testkit::Need;
use dwcp_testkit::bench::Scratch;
use dwcp_wan::BlackHole;

use self::Method::{
    AgainstBbr, AgainstFirst, AgainstIperf3, AgainstPlain, AgainstTransfer, Alone, Mptcp, Shared,
};
use super::nodes::Paths;
use super::sync::{self, Hosts};
use super::throughput::{self, large_file};
use super::{Trial, failover};
use crate::harness::blocking_copy;
use crate::harness::dataplane::{Cipher, PairOptions};
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, Scenario, Stats, Target, at_least, at_most, require};

pub(crate) struct Row {
    pub(crate) name: &'static str,
    /// Both links, for [`super::network::parse_link`]. Delays are one-way.
    pub(crate) links: [&'static str; 2],
    target: Option<Target>,
    method: Method,
}

#[derive(Clone, Copy)]
enum Method {
    /// The target applies to the only statistic of one run.
    Alone(fn(&Trial<'_>, &Build) -> Result<Stats>),
    Mptcp,
    /// The speed on both paths against that on the first, with a source and the state of the second link.
    AgainstFirst(fn(&Trial<'_>) -> Result<PathBuf>, BlackHole),
    /// The share that two paths take from a CUBIC flow on one link, over that of one path.
    Shared,
    /// The time of `dwcp sync` on these hosts, over that on hosts that default to BBR.
    AgainstBbr(Hosts),
    /// The speed of a transfer of as many bytes as tuned iperf3 has delivered.
    AgainstIperf3,
    /// This statistic of an order, over that of a transfer of the same file.
    AgainstTransfer(&'static str),
    /// The CPU time of an encrypted GiB on loopback, over that of the plain program, as in `bench file`.
    AgainstPlain,
}

const UNEQUAL: [&str; 2] = ["rate=200mbit,delay=10ms", "rate=100mbit,delay=60ms,loss=0.5%"];
const FAST_AND_SLOW: [&str; 2] = ["rate=500mbit,delay=10ms", "rate=5mbit,delay=30ms"];
const LOSSY: [&str; 2] = ["rate=100mbit,delay=75ms,loss=1%", UNUSED];
const LONG: [&str; 2] = ["rate=1gbit,delay=50ms", UNUSED];
const UNUSED: &str = "rate=1mbit";
const SUM: Option<Target> = Some(at_least(0.85).goal(0.93));
const PAUSE: Option<Target> = limit(3.0, 1.0);

pub(crate) const ROWS: &[Row] = &[
    row("single", UNEQUAL, None, Alone(|trial, build| throughput::share(trial, build, Paths::Single))),
    row("sum", UNEQUAL, SUM, Alone(|trial, build| throughput::share(trial, build, Paths::Addresses))),
    row("sum-mptcp", UNEQUAL, None, Mptcp),
    row("sum-uplinks", UNEQUAL, SUM, Alone(|trial, build| throughput::share(trial, build, Paths::Uplinks))),
    row("sum-order", UNEQUAL, SUM, Alone(throughput::share_of_order)),
    row("slow-large", FAST_AND_SLOW, speed(0.97), AgainstFirst(throughput::half_file, BlackHole::Off)),
    row("slow-small", FAST_AND_SLOW, speed(0.97), AgainstFirst(throughput::small_files, BlackHole::Off)),
    row(
        "small-packets",
        UNEQUAL,
        speed(0.9),
        AgainstFirst(throughput::half_file, BlackHole::LargerThan(1_400)),
    ),
    row("shared", ["rate=100mbit,delay=20ms", UNUSED], limit(1.15, 1.0), Shared),
    row(
        "cut",
        UNEQUAL,
        PAUSE,
        Alone(|trial, build| failover::cut_first_link(trial, build, Paths::Addresses)),
    ),
    row(
        "cut-standby",
        UNEQUAL,
        PAUSE,
        Alone(|trial, build| failover::cut_first_link(trial, build, Paths::Standby)),
    ),
    row("cut-sync", [UNEQUAL[0], UNUSED], PAUSE, Alone(sync::cut_direct_lanes)),
    row("standby", UNEQUAL, limit(100.0, 0.0), Alone(failover::standby_traffic)),
    row("ssh-cubic", LOSSY, limit(1.3, 1.0), AgainstBbr(Hosts::Cubic)),
    row("no-bbr", LOSSY, None, AgainstBbr(Hosts::OnlyCubic)),
    row("long", ["rate=1200mbit,delay=120ms,loss=0.01%,buffer=0.5bdp", UNUSED], speed(0.85), AgainstIperf3),
    row("short", ["rate=1gbit,delay=1500us,loss=0.02%", UNUSED], speed(0.9), AgainstIperf3),
    row("asymmetric", ["rate=200mbit,delay=20ms:rate=3mbit", UNUSED], speed(0.9), AgainstIperf3),
    row("order-speed", LONG, speed(0.9), AgainstTransfer("Gbit/s")),
    row("order-cpu", LONG, limit(1.4, 1.1), AgainstTransfer("CPU s")),
    row("encrypted-cpu", [UNUSED; 2], limit(1.6, 1.3), AgainstPlain),
];

const fn row(name: &'static str, links: [&'static str; 2], target: Option<Target>, method: Method) -> Row {
    Row { name, links, target, method }
}

const fn speed(floor: f64) -> Option<Target> {
    Some(at_least(floor).goal(1.0))
}

const fn limit(floor: f64, goal: f64) -> Option<Target> {
    Some(at_most(floor).goal(goal))
}

impl Row {
    pub(crate) fn run(&self, runner: &Runner, trial: &Trial<'_>) -> Result<()> {
        let target = self.target.map(Target::required);
        let delivered = Cell::new(None);
        let scenario = Scenario::new(self.name);
        let scenario = match self.method {
            Alone(measure) => scenario.dwcp("dwcp", move |build| Ok(measure(trial, build)?.target(target))),
            Mptcp => scenario.rival("MPTCP", || throughput::share_of_mptcp(trial)),
            AgainstFirst(source, second_link) => scenario
                .dwcp("one path", move |build| throughput::transfer(trial, build, &source(trial)?, None))
                .dwcp("two paths", move |build| {
                    throughput::transfer(trial, build, &source(trial)?, Some(second_link))
                })
                .speed("speed", "s", "one path")
                .target(target),
            Shared => scenario
                .dwcp("one path", |build| throughput::beside_cubic(trial, build, Paths::Single))
                .dwcp("two paths", |build| throughput::beside_cubic(trial, build, Paths::SharedLink))
                .ratio("ratio", "share", "one path")
                .target(target),
            AgainstBbr(hosts) => scenario
                .dwcp("BBR", |build| sync::copy(trial, build, Hosts::Bbr))
                .dwcp("CUBIC", move |build| sync::copy(trial, build, hosts))
                .ratio("ratio", "s", "BBR")
                .target(target),
            AgainstIperf3 => {
                require(Need::Program("iperf3"))?;
                let dwcp = |build: &Build| {
                    let source = large_file(trial, delivered.get().context("iperf3 has given no size")?)?;
                    throughput::transfer(trial, build, &source, None)
                };
                let iperf3 = || throughput::tuned_iperf3(trial, &delivered);
                scenario
                    .rival("iperf3", iperf3)
                    .dwcp("dwcp", dwcp)
                    .speed("speed", "s", "iperf3")
                    .target(target)
            }
            AgainstTransfer(column) => scenario
                .dwcp("order", |build| throughput::cost(trial, build, |nodes, _| nodes.order("file")))
                .dwcp("transfer", |build| throughput::cost(trial, build, |nodes, source| nodes.send(source)))
                .ratio("ratio", column, "transfer")
                .target(target),
            AgainstPlain => against_plain(scenario, &trial.scratch)?.target(target),
        };
        runner.run(scenario);
        Ok(())
    }
}

fn against_plain<'a>(scenario: Scenario<'a>, scratch: &'a Scratch) -> Result<Scenario<'a>> {
    const BYTES: u64 = 1 << 30;
    let source = scratch.file("source", BYTES)?;
    scratch.keep_free(2 * BYTES + (512 << 20))?;
    let plain = || {
        let destination = scratch.fresh("to")?;
        scratch.warm_free(BYTES)?;
        blocking_copy::copy(&scratch.path().join("source"), &destination, BYTES)
    };
    let dwcp = move |build: &Build| {
        Pair::measure_file(build, scratch, PairOptions::short_path(Cipher::Tls, 1, 1), &source)
    };
    Ok(scenario.rounds(3).rival("plain program", plain).dwcp("dwcp", dwcp).ratio("ratio", "CPU s", "plain"))
}
