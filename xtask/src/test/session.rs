//! Runs the steps of a test run, prints the result and the duration of each, and adds up the results. A failed step does
//! not stop the ones after it.
use std::time::Instant;

use anyhow::Result;

use super::{skips, tally::Tally};
use crate::Outcome;

/// The prefix of the line that names the failed steps. The details of each failure follow that line.
pub(super) const FAILED: &str = "failed: ";

#[derive(Debug, Default)]
pub(super) struct Session {
    total: Tally,
    failed_steps: Vec<&'static str>,
}

impl Session {
    pub(super) fn step(&mut self, name: &'static str, body: impl FnOnce() -> Result<Tally>) {
        println!("==> {name}");
        let started = Instant::now();
        let mut tally = body().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Tally::failed()
        });
        if skips::is_ci() {
            skips::reject_unexpected(&mut tally);
        }
        println!("==> {name}: {tally} ({:.1} s)", started.elapsed().as_secs_f64());
        if tally.failed > 0 {
            self.failed_steps.push(name);
        }
        self.total.add(tally);
    }

    pub(super) fn finish(self) -> Outcome {
        if !self.failed_steps.is_empty() {
            println!("{FAILED}{}", self.failed_steps.join(", "));
            // Repeat the failures at the end, because long logs are often truncated to their tail.
            self.total.failures.iter().for_each(|failure| println!("{failure}"));
        }
        println!("{}", self.total);
        if self.total.failed == 0 { Outcome::Done } else { Outcome::Failed(1) }
    }
}
