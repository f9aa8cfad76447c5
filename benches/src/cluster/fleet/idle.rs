//! Forms a large cluster, and measures what its members cost while it is idle.
use std::time::{Duration, Instant};

use anyhow::{Result, ensure};

use super::dwcp::{Fleet, Mode, Routes};
use super::lab::{Distributor as _, Lab, Network, Site};
use crate::harness::measure::family_cpu_s;
use crate::runner::{Build, Runner, Scenario, Stats, at_most, setting};

/// Measures the smallest cluster that has a non-voter, and one of `DWCP_BENCH_MEMBERS` members.
pub(crate) fn run(runner: &Runner) -> Result<()> {
    let smallest = VOTERS + 1;
    let largest = setting("DWCP_BENCH_MEMBERS", 32) as usize;
    ensure!((smallest..=64).contains(&largest), "DWCP_BENCH_MEMBERS must be {smallest} to 64");
    let mut sizes = vec![smallest, largest];
    sizes.dedup();
    for members in sizes {
        runner.run(Scenario::new(format!("{members} members")).dwcp("dwcp", |build| {
            let site = Site { uplink_mbit_per_s: 50, downlink_mbit_per_s: 100 };
            let lab = Lab::start(Network::new(vec![site; members]))?;
            measure(build, &lab).inspect_err(|_| eprint!("{}", lab.log_ends()))
        }));
    }
    Ok(())
}

/// Returns the highest costs in each role. The bytes include the IP and TCP headers.
fn measure(build: &Build, lab: &Lab) -> Result<Stats> {
    let started = Instant::now();
    let fleet = Fleet::start(build, lab, Mode::Order, Routes::default())?;
    let joining_s = started.elapsed().as_secs_f64();
    std::thread::sleep(SETTLING_TIME);
    let cpu_before_s: Vec<f64> = fleet.pids().into_iter().map(family_cpu_s).collect();
    let before = lab.star.snapshot()?;
    std::thread::sleep(PERIOD);
    let counters = lab.star.snapshot()?.since(&before);
    let seconds = counters.at_ns as f64 / 1e9;
    let pids = fleet.pids();
    let mut stats = Stats::default();
    for (role, sites, target) in
        [("non-voter", VOTERS..lab.sites(), Some(at_most(1.0))), ("voter", 0..VOTERS, None)]
    {
        let bytes = sites.clone().map(|site| counters.sites[site].uplink.delivered_bytes).max().unwrap_or(0);
        let cpu_s = sites.map(|site| family_cpu_s(pids[site]) - cpu_before_s[site]).fold(0.0, f64::max);
        stats = stats.and(&format!("{role}: kB/s"), bytes as f64 / 1e3 / seconds).target(target);
        stats = stats.and(&format!("{role}: % of a core"), 100.0 * cpu_s / seconds).target(target);
    }
    // A member that has lost its connection would cost little too.
    fleet.check_all_reached()?;
    Ok(stats.and("s to form", joining_s))
}

/// The number of members that vote by default. They are the first to join.
const VOTERS: usize = 3;
/// Each dataplane measures its receive modes once, 20 s after its first start.
const SETTLING_TIME: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_secs(30);
