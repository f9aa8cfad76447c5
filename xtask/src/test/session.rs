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
    failed_steps: Vec<String>,
    closing_note: Option<&'static str>,
}

impl Session {
    /// Runs a step for which the machine has been set up. In CI, an unexpected skip fails it.
    pub(super) fn step(&mut self, name: &str, body: impl FnOnce() -> Result<Tally>) {
        self.step_with_any_skips(name, || {
            let mut tally = body()?;
            if skips::is_ci() {
                skips::reject_unexpected(&mut tally);
            }
            Ok(tally)
        });
    }

    /// Runs a step that must pass on any machine, however little the machine offers.
    pub(super) fn step_with_any_skips(&mut self, name: &str, body: impl FnOnce() -> Result<Tally>) {
        println!("==> {name}");
        let started = Instant::now();
        let tally = body().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Tally::failed()
        });
        println!("==> {name}: {tally} ({:.1} s)", started.elapsed().as_secs_f64());
        if tally.failed > 0 {
            self.failed_steps.push(name.to_owned());
        }
        self.total.add(tally);
    }

    /// Sets a text to print before the result.
    pub(super) fn close_with(&mut self, note: &'static str) {
        self.closing_note = Some(note);
    }

    pub(super) fn finish(self) -> Outcome {
        print!("{}", skips::by_reason(&self.total));
        if let Some(note) = self.closing_note {
            println!("{note}");
        }
        if !self.failed_steps.is_empty() {
            println!("{FAILED}{}", self.failed_steps.join(", "));
            // Repeat the failures at the end, because long logs are often truncated to their tail.
            self.total.failures.iter().for_each(|failure| println!("{failure}"));
        }
        println!("{}", self.total);
        if self.total.failed == 0 { Outcome::Done } else { Outcome::Failed(1) }
    }
}
