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
//! | `DWCP_BENCH_SAMPLES` | With 1, the kilobytes that each site has moved are printed twice a second. | 0 |
mod set;
mod trial;

use anyhow::Result;
use dwcp_testkit::bench::Scratch;

use self::set::{Links, Set};
use self::trial::Outcome;
use crate::harness::link;
use crate::runner::{
    Build, Runner, Scenario, Stats, Target, at_least, at_most, concurrently, named, setting, stat,
};

pub(super) fn run(runner: &Runner) -> Result<()> {
    let rows = [("constant", Links::Constant), ("varying", Links::Varying)];
    for &(name, links) in named(&runner.words, &rows, |row| row.0)? {
        runner.run(Scenario::new(name).dwcp("dwcp", |build| run_sets(build, links)));
    }
    Ok(())
}

/// Runs the sets of one row, several at a time, and prints each as it ends.
fn run_sets(build: &Build, links: Links) -> Result<Stats> {
    link::require_emulator()?;
    let seeds: Vec<u64> =
        (setting("DWCP_BENCH_SEED", 1)..).take(setting("DWCP_BENCH_SETS", 24).max(1) as usize).collect();
    let run_set = |seed: &u64| {
        let set = Set::draw(*seed, links);
        trial::run(build, &set, &Scratch::new()?)
            .inspect(|outcomes| eprintln!("{}", describe(&set, outcomes)))
    };
    let sets = concurrently(&seeds, setting("DWCP_BENCH_LINKS", 4), |_| 1, run_set);
    let sets = sets.into_iter().collect::<Result<Vec<_>>>()?;
    let jobs = |counts: fn(&&Outcome) -> bool| sets.iter().flatten().filter(counts).count() as f64;
    let if_constant = |target: Target| (links == Links::Constant).then_some(target.required());
    Ok(stat("met", jobs(|job| job.is_met))
        .target(if_constant(at_least(MET_SHARE_MIN * jobs(|_| true))))
        .and("deadlines", jobs(|_| true))
        .and("sets met in full", sets.iter().filter(|set| set.iter().all(|job| job.is_met)).count() as f64)
        .and("promises", jobs(|job| job.is_promised))
        .and("broken", jobs(|job| job.is_promised && !job.is_met))
        .target(if_constant(at_most(0.0))))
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

const MET_SHARE_MIN: f64 = 0.9;
