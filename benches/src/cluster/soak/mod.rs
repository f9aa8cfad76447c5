//! `soak [MINUTES]`: three nodes in a cluster run mixed work, for an hour by default. The benchmark verifies every result
//! on disk, and fails if a node's resources keep growing or if the API is slow. A much shorter run reaches
//! no retention limit, so it reports growth.
//!
//! `DWCP_BENCH_PROGRAMS` selects other programs, and `DWCP_BENCH_DISK` the directory of the nodes.
mod cluster;
mod latency;
mod samples;
mod schedule;
mod tree;
mod trend;
mod work;

use std::thread;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::Scratch;

use self::cluster::Cluster;
use self::schedule::Schedule;
use crate::runner::{Runner, at_least, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let minutes: u32 =
        runner.words.first().map_or(Ok(60), |word| word.parse()).context("usage: soak [MINUTES]")?;
    ensure!(minutes >= 2, "the soak needs at least 2 minutes");
    let duration = minutes * MINUTE;
    // Growth is measured between two whole cycles, so that both include the same phases of the restarting node.
    let cycle = MINUTE.max(duration / 12);
    let scratch = Scratch::on_disk()?;
    let cluster = Cluster::start(&runner.build, scratch.path(), cycle)?;
    let activities = work::activities(&cluster, cycle)?;

    let schedule = Schedule::start(duration);
    let series = thread::scope(|scope| {
        for activity in activities {
            scope.spawn(|| schedule.run(activity));
        }
        samples::collect(&cluster, &schedule)
    });

    schedule.report(runner);
    runner.table("Resources at the end of each half");
    series.iter().for_each(|series| series.report(runner, duration, cycle));
    runner.details("The parts that have changed");
    series.iter().for_each(|series| series.report_parts(runner, duration, cycle));
    cluster.latencies.report(runner);
    runner.table("Deltas");
    let matched_bytes = cluster.lyon().metric("dwcp_hde_matched_bytes_total")?;
    runner.record("lyon", stat("bytes saved", matched_bytes).target(at_least(1.0).required()));
    Ok(())
}

const MINUTE: Duration = Duration::from_secs(60);
