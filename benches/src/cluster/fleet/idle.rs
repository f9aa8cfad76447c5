//! Forms a large cluster, and measures what its members cost while it is idle.
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow, ensure};
use dwcp_benches::measure::family_cpu_s;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;

use crate::dwcp::{Fleet, Mode, Routes};
use crate::lab::{Distributor, Lab, Network, Site};

/// The results for one size of the cluster.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Idle {
    pub(crate) members: usize,
    /// The highest costs among the voters.
    pub(crate) voter: Cost,
    /// The highest costs among the non-voters.
    pub(crate) non_voter: Cost,
}

#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct Cost {
    /// Includes the IP and TCP headers.
    pub(crate) sent_bytes_per_s: f64,
    /// The share of one core that the node's three processes use.
    pub(crate) cpu_share: f64,
}

/// Measures the smallest cluster that has a non-voter, and one of `DWCP_BENCH_MEMBERS` members.
pub(crate) fn run() -> Result<Vec<Idle>> {
    let smallest = VOTERS + 1;
    let largest = setting("DWCP_BENCH_MEMBERS", 32) as usize;
    ensure!((smallest..=64).contains(&largest), "DWCP_BENCH_MEMBERS must be {smallest} to 64");
    let mut sizes = vec![smallest, largest];
    sizes.dedup();
    let scratch = Scratch::new()?;
    let run_size = |members| {
        let site = Site { uplink_mbit_per_s: 50, downlink_mbit_per_s: 100 };
        let directory = scratch.fresh(&format!("idle-{members}"))?;
        let lab = Lab::start(Network::new(vec![site; members]), directory)?;
        measure(&lab).map_err(|error| anyhow!("{error:#}\n{}", lab.log_ends()))
    };
    sizes.into_iter().map(run_size).collect()
}

fn measure(lab: &Lab) -> Result<Idle> {
    let members = lab.sites();
    let started = Instant::now();
    let fleet = Fleet::start(lab, Mode::Order, Routes::default())?;
    println!("idle: {members} members started and joined in {:.0} s", started.elapsed().as_secs_f64());
    std::thread::sleep(SETTLING_TIME);
    let cpu_before_s: Vec<f64> = fleet.pids().into_iter().map(family_cpu_s).collect();
    let before = lab.star.snapshot()?;
    std::thread::sleep(PERIOD);
    let counters = lab.star.snapshot()?.since(&before);
    let seconds = counters.at_ns as f64 / 1e9;
    let mut idle = Idle { members, voter: Cost::default(), non_voter: Cost::default() };
    for (site, pid) in fleet.pids().into_iter().enumerate() {
        let highest = if site < VOTERS { &mut idle.voter } else { &mut idle.non_voter };
        let sent_bytes_per_s = counters.sites[site].uplink.delivered_bytes as f64 / seconds;
        let cpu_share = (family_cpu_s(pid) - cpu_before_s[site]) / seconds;
        highest.sent_bytes_per_s = highest.sent_bytes_per_s.max(sent_bytes_per_s);
        highest.cpu_share = highest.cpu_share.max(cpu_share);
    }
    // A member that has lost its connection would cost little too.
    fleet.check_all_reached()?;
    Ok(idle)
}

/// The number of members that vote by default. They are the first to join.
const VOTERS: usize = 3;
/// Each dataplane measures its receive modes once, 20 s after its first start.
const SETTLING_TIME: Duration = Duration::from_secs(30);
const PERIOD: Duration = Duration::from_secs(30);
