//! Chooses the cuts of one test, and collects their results.
use std::{env, fmt};

use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use super::machine::Journal;
use super::tracer::{Counts, Point};

pub(super) struct Plan {
    cuts: usize,
    seed: u64,
    pub(super) skipped_calls: Option<String>,
}

#[derive(Debug)]
pub(super) struct Cut {
    /// Without a point, or if the run does not reach it, the cut directly follows the command's success.
    pub(super) point: Option<Point>,
    pub(super) journal: Journal,
}

/// The result of one cut.
pub(super) struct Outcome {
    pub(super) counts: Counts,
    pub(super) has_succeeded: bool,
    pub(super) verdict: Result<(), String>,
}

#[derive(Default)]
pub(super) struct Report {
    seed: u64,
    pub(super) cuts: usize,
    after_success: usize,
    pub(super) violations: Vec<String>,
    /// The calls of a complete run.
    counts: Counts,
}

impl Plan {
    pub(super) fn from_environment() -> Self {
        Self {
            cuts: env::var("DWCP_CUTS").map_or(FIXED_CUTS, |text| text.parse().unwrap()),
            seed: env::var("DWCP_CAMPAIGN_SEED").map_or(1, |text| text.parse().unwrap()),
            skipped_calls: env::var("DWCP_CUTS_SKIP").ok(),
        }
    }

    pub(super) fn without(calls: &str) -> Self {
        Self { cuts: FIXED_CUTS, seed: 1, skipped_calls: Some(calls.to_owned()) }
    }

    /// Performs each cut, until `perform` cannot continue. `salt` gives each file system its own points.
    pub(super) fn run(&self, salt: u64, mut perform: impl FnMut(&Cut) -> Option<Outcome>) -> Report {
        let mut random = Xoshiro256PlusPlus::seed_from_u64(self.seed ^ (salt << 56));
        let mut report = Report { seed: self.seed, ..Report::default() };
        for index in 0..self.cuts {
            let cut = match index {
                0 => Cut { point: None, journal: Journal::Lost },
                1 => Cut { point: Some(while_naming(&report.counts)), journal: Journal::Committed },
                2 => Cut { point: None, journal: Journal::Committed },
                _ => draw(&report.counts, &mut random),
            };
            let Some(outcome) = perform(&cut) else { break };
            report.cuts += 1;
            report.after_success += usize::from(outcome.has_succeeded);
            report.violations.extend(outcome.verdict.err().map(|error| format!("{cut:?}: {error}")));
            if index == 0 {
                report.counts = outcome.counts;
            }
        }
        report
    }
}

/// The point at which about half of the files have their names.
fn while_naming(counts: &Counts) -> Point {
    let naming = counts.iter().filter(|(call, _)| call.starts_with("rename") || *call == "linkat");
    let (call, total) = naming.max_by_key(|(_, total)| **total).expect("the run has named a file");
    Point { call: call.clone(), count: total.div_ceil(2) }
}

/// Each kind of call is equally likely, so that the many writes do not crowd out the few flushes.
fn draw(counts: &Counts, random: &mut Xoshiro256PlusPlus) -> Cut {
    let (call, total) = counts.iter().nth(random.next_u32() as usize % counts.len()).unwrap();
    let point = Point { call: call.clone(), count: 1 + random.next_u64() % total };
    let journal = if random.next_u32().is_multiple_of(3) { Journal::Lost } else { Journal::Committed };
    Cut { point: Some(point), journal }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { seed, cuts, after_success, violations, counts } = self;
        let count = violations.len();
        write!(
            f,
            "{cuts} cuts, {after_success} after success, {count} violations; seed {seed}; calls {counts:?}"
        )?;
        violations.iter().try_for_each(|violation| write!(f, "\n{violation}"))
    }
}

/// The cut after success and the one while files get their names, which do not depend on the seed.
const FIXED_CUTS: usize = 2;
