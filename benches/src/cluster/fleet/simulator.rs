//! The rows that come from the fleet simulator, and its prediction for a run on the emulator.
use std::ops::Range;
use std::path::PathBuf;

use anyhow::{Context as _, Result};
use dwcp_fleetsim::{Row, Site, Star, placement};

use super::lab::{Network, RTT_MS};
use crate::runner::{Runner, stat};

/// Runs all simulations. The rows on placement show the worst seed, or the sum over all seeds if they count faults.
pub(crate) fn run(runner: &Runner) -> Result<()> {
    let traces = std::env::var_os("DWCP_BENCH_CAPACITIES").map(PathBuf::from);
    let mut rows = dwcp_fleetsim::table(traces.as_deref()).context("DWCP_BENCH_CAPACITIES")?;
    let rebalances: Vec<_> = SEEDS.map(placement::rebalance).collect();
    let spread = rebalances.iter().map(|run| run.spread_points).fold(0.0, f64::max);
    let moved = rebalances.iter().map(|run| run.moved_over_excess).fold(0.0, f64::max);
    let success = SEEDS.map(placement::success).fold(1.0, f64::min);
    let faults: Vec<_> = SEEDS.map(placement::faults).collect();
    let lost = faults.iter().map(|run| run.last_copies_lost).sum::<u64>() as f64;
    let leaked = faults.iter().map(|run| run.bytes_without_right).sum::<u64>() as f64;
    rows.extend([
        Row::at_most("rebalance, spread of fill in points", spread, 10.0, 5.0).with_bound(0.0),
        Row::at_most("rebalance, bytes moved over the excess", moved, 1.3, 1.1).with_bound(1.0),
        Row::at_least("placement success without faults", success, 0.99, "1").with_bound(1.0),
        Row::at_most("last copies lost under faults", lost, 0.0, 0.0).with_bound(0.0),
        Row::at_most("bytes sent without a right under faults", leaked, 0.0, 0.0).with_bound(0.0),
    ]);
    for Row { measure, value, bound, floor, goal, meets_floor } in rows {
        let verdict =
            format!("{} the floor {floor}; goal {goal}", if meets_floor { "meets" } else { "MISSES" });
        runner.record(&measure, stat("result", value).and("bound", bound.unwrap_or(f64::NAN)).note(verdict));
    }
    Ok(())
}

/// The time that the simulator gives for the links and the size of a measured run.
pub(crate) fn predicted_seconds(network: &Network, bytes: u64) -> f64 {
    let goodput = |mbit_per_s| network.goodput(mbit_per_s);
    let sites = network
        .sites
        .iter()
        .map(|site| Site::new(goodput(site.uplink_mbit_per_s), goodput(site.downlink_mbit_per_s)));
    dwcp_fleetsim::predict(&Star { sites: sites.collect(), rtt_s: RTT_MS as f64 / 1e3, bytes }).seconds
}

const SEEDS: Range<u64> = 1000..1005;
