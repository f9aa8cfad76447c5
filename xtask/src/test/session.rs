//! Runs the steps of a test run, prints the result and the duration of each, and adds up the results. A failed step does
//! not stop the ones after it.
use std::time::{Duration, Instant};

use anyhow::Result;

use super::{skips, tally::Tally};
use crate::{Outcome, processes};

/// The prefix of the line that names the failed steps. The details of each failure follow that line.
pub(super) const FAILED: &str = "failed: ";

#[derive(Debug, Default)]
pub(super) struct Session {
    total: Tally,
    failed_steps: Vec<String>,
    closing_note: Option<&'static str>,
    times: Vec<StepTime>,
}

#[derive(Debug)]
struct StepTime {
    name: String,
    elapsed: Duration,
    /// Of the whole machine, so it includes the background work and the daemons that tests have killed.
    cpu: Duration,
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
        let cpu_before = processes::machine_cpu();
        let tally = body().unwrap_or_else(|error| {
            println!("{name}: {error:#}");
            Tally::failed()
        });
        let elapsed = started.elapsed();
        let cpu = processes::machine_cpu().saturating_sub(cpu_before);
        println!("==> {name}: {tally} ({:.1} s)", elapsed.as_secs_f64());
        self.times.push(StepTime { name: name.to_owned(), elapsed, cpu });
        if tally.failed > 0 {
            self.failed_steps.push(name.to_owned());
        }
        self.total.add(tally);
    }

    /// Sets a text to print before the result.
    pub(super) fn close_with(&mut self, note: &'static str) {
        self.closing_note = Some(note);
    }

    fn print_times(&self) {
        println!("elapsed  machine's CPU  step");
        for StepTime { name, elapsed, cpu } in &self.times {
            println!("{:5} s  {:11} s  {name}", elapsed.as_secs(), cpu.as_secs());
        }
    }

    pub(super) fn finish(self) -> Outcome {
        if self.times.len() > 1 {
            self.print_times();
        }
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
