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

use std::sync::Mutex;

use anyhow::{Result, bail, ensure};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;

use crate::set::{Links, Set};
use crate::trial::Outcome;

fn main() -> Result<()> {
    let mut rows = Vec::new();
    for word in std::env::args().skip(1) {
        rows.push(match word.as_str() {
            "constant" => Links::Constant,
            "varying" => Links::Varying,
            _ => bail!("unknown word '{word}'; the rows are constant and varying"),
        });
    }
    if rows.is_empty() {
        rows = vec![Links::Constant, Links::Varying];
    }
    if let Some(reason) = dwcp_wan::unavailable() {
        println!("bench deadlines: skipped: {reason}");
        return Ok(());
    }
    let scratch = Scratch::new()?;
    for links in rows {
        let outcomes = run_row(links, &scratch)?;
        let jobs = || outcomes.iter().flatten();
        let met = jobs().filter(|job| job.is_met).count();
        let promised = jobs().filter(|job| job.is_promised).count();
        let broken = jobs().filter(|job| job.is_promised && !job.is_met).count();
        let whole_sets = outcomes.iter().filter(|set| set.iter().all(|job| job.is_met)).count();
        println!(
            "{links:?} links: {met} of {} deadlines met, {whole_sets} of {} sets in full; {broken} of {promised} promises \
             broken\n{}",
            jobs().count(),
            outcomes.len(),
            load()
        );
        if links == Links::Constant {
            ensure!(
                met as f64 >= MET_SHARE_MIN * jobs().count() as f64,
                "fewer than 90 % of the deadlines were met"
            );
            ensure!(broken == 0, "a promise was broken on a constant link");
        }
    }
    Ok(())
}

/// Runs the sets of one row, several at a time, and prints each as it ends.
fn run_row(links: Links, scratch: &Scratch) -> Result<Vec<Vec<Outcome>>> {
    let first_seed = setting("DWCP_BENCH_SEED", 1);
    let seeds = Mutex::new(first_seed..first_seed + setting("DWCP_BENCH_SETS", 24).max(1));
    let next_seed = || seeds.lock().expect("no thread panics with the lock").next();
    let run_sets = || -> Result<Vec<Vec<Outcome>>> {
        let run = |seed| {
            let set = Set::draw(seed, links);
            let outcomes = trial::run(&set, &scratch.child(&format!("set-{seed}"))?)?;
            println!("{}", describe(&set, &outcomes));
            Ok(outcomes)
        };
        std::iter::from_fn(next_seed).map(run).collect()
    };
    std::thread::scope(|scope| {
        let threads: Vec<_> =
            (0..setting("DWCP_BENCH_LINKS", 4).max(1)).map(|_| scope.spawn(run_sets)).collect();
        let mut outcomes = Vec::new();
        for thread in threads {
            outcomes.extend(thread.join().expect("a set does not panic")?);
        }
        Ok(outcomes)
    })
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
