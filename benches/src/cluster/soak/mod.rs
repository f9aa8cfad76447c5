//! `soak [MINUTES]`: three nodes in a cluster run mixed work, for an hour by default. The benchmark verifies every result
//! on disk, and fails if a node's resources grow in the second half or if the API is slow. A much shorter run reaches
//! no retention limit, so it reports growth.
//!
//! `DWCP_BENCH_PROGRAMS` selects other programs, and `DWCP_BENCH_DISK` the directory of the nodes.
mod cluster;
mod latency;
mod samples;
mod schedule;
mod tree;
mod work;

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::report;
use dwcp_benches::scratch::Scratch;

use cluster::Cluster;
use schedule::Schedule;

fn main() -> Result<()> {
    let minutes: u32 =
        std::env::args().nth(1).map_or(Ok(60), |word| word.parse()).context("usage: soak [MINUTES]")?;
    ensure!(minutes >= 2, "the soak needs at least 2 minutes");
    let duration = minutes * MINUTE;
    // Growth is measured between two whole cycles, so that both include the same phases of the restarting node.
    let cycle = MINUTE.max(duration / 12);
    let scratch = Scratch::on_disk()?;
    let cluster = Cluster::start(scratch.path(), cycle)?;
    let activities = work::activities(&cluster, cycle)?;
    println!("soak: {minutes} minutes in {}; {}", scratch.path().display(), report::load());

    let schedule = Schedule::start(duration);
    let series = thread::scope(|scope| {
        for activity in activities {
            scope.spawn(|| schedule.run(activity));
        }
        samples::collect(&cluster, &schedule)
    });

    let mut misses = schedule.report();
    misses.extend(series.iter().flat_map(|series| series.report(duration, cycle)));
    misses.extend(cluster.latencies.report());
    let matched_bytes = cluster.lyon().metric("dwcp_hde_matched_bytes_total")?;
    println!("deltas saved {matched_bytes} bytes; {}", report::load());
    if matched_bytes == 0.0 {
        misses.push("no sync used a delta".to_owned());
    }
    ensure!(misses.is_empty(), "missed:\n  {}", misses.join("\n  "));
    Ok(())
}

const MINUTE: Duration = Duration::from_secs(60);
