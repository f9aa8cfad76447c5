//! Submits random sets of three deadlines to new nodes on an emulated star, and counts those that are met.
//! docs/benchmarks/deadlines.md describes the method.
//!
//! | Variable | Meaning | Default |
//! |---|---|---|
//! | `DWCP_BENCH_SEED` | The seed of the first set. Each further set has the next one. | 1 |
//! | `DWCP_BENCH_SETS` | The number of sets in each row | 24 |
//! | `DWCP_BENCH_LINKS` | The number of sets that run at the same time | 4 |
//! | `DWCP_BENCH_MBIT` | The rate of every link in Mbit/s | 8 |
//! | `DWCP_BENCH_SITES_MBIT` | A different rate for all sites but site 0 | |
//! | `DWCP_BENCH_RTT_MS` | The RTT between two sites | 40 |
//! | `DWCP_BENCH_SECONDS` | The mean size of a job, in seconds at that rate | 12 |
//! | `DWCP_BENCH_SAMPLES` | With 1, the kilobytes that each site has moved are printed. | 0 |
pub(super) mod handover;
mod set;
pub(super) mod site;
mod trial;

use anyhow::Result;
use dwcp_testkit::bench::Scratch;

use self::set::{Links, Set};
use self::trial::{Outcome, Run};
use crate::harness::link;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, at_most, concurrently, named, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let rows = [("constant", Links::Constant), ("varying", Links::Varying)];
    for &(name, links) in named(&runner.words, &rows, |row| row.0)? {
        let measure = |build: &Build| {
            Ok(count(
                &run_sets(build, SETS, |seed| Set::draw(seed, links))?,
                (links == Links::Constant).then_some(MET_SHARE_MIN),
            ))
        };
        runner.run(Scenario::new(name).dwcp("dwcp", measure));
    }
    Ok(())
}

/// Runs the sets of one row, several at a time, and prints each as it ends.
fn run_sets(build: &Build, sets: u64, draw: impl Fn(u64) -> Set + Sync) -> Result<Vec<Run>> {
    link::require_emulator()?;
    let seeds: Vec<u64> =
        (setting("DWCP_BENCH_SEED", 1)..).take(setting("DWCP_BENCH_SETS", sets).max(1) as usize).collect();
    let run_set = |seed: &u64| {
        let set = draw(*seed);
        trial::run(build, &set, &Scratch::new()?)
            .inspect(|run| eprintln!("{}", describe(&set, &run.outcomes)))
    };
    concurrently(&seeds, setting("DWCP_BENCH_LINKS", 4), |_| 1, run_set).into_iter().collect()
}

/// Counts the deadlines and the promises. With `met_share_min`, that share must be met and no promise may be broken.
fn count(runs: &[Run], met_share_min: Option<f64>) -> Stats {
    let jobs = |counts: fn(&&Outcome) -> bool| {
        runs.iter().flat_map(|run| &run.outcomes).filter(counts).count() as f64
    };
    stat("met", jobs(|job| job.is_met))
        .target(met_share_min.map(|share| at_least(share * jobs(|_| true)).required()))
        .and("deadlines", jobs(|_| true))
        .and(
            "sets met in full",
            runs.iter().filter(|run| run.outcomes.iter().all(|job| job.is_met)).count() as f64,
        )
        .and("promises", jobs(|job| job.is_promised))
        .and("broken", jobs(|job| job.is_promised && !job.is_met))
        .target(met_share_min.map(|_| at_most(0.0).required()))
}

fn describe(set: &Set, outcomes: &[Outcome]) -> String {
    let bulk = if set.bulk_site.is_some() { " with bulk" } else { "" };
    let mut line = format!("seed {} {:?}{bulk}:", set.seed, set.shape);
    for (job, outcome) in set.jobs.iter().zip(outcomes) {
        let kind = if job.is_order { "order" } else { "send" };
        let promised = if outcome.is_promised { " promised" } else { "" };
        let verdict = if outcome.is_met { "met" } else { "MISSED" };
        line += &format!(
            " {kind} site{} best {:.1} due {:.1} ended {:.1}{promised} {verdict};",
            job.site, job.best_s, job.due_s, outcome.ended_s
        );
    }
    line
}

const SETS: u64 = 24;
const MET_SHARE_MIN: f64 = 0.9;
