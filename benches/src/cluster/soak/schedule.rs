//! Repeats activities at fixed rates, and counts their results.
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;

use crate::runner::{Runner, at_least, at_most, stat};

/// Work that one thread repeats.
pub(crate) struct Activity<'a> {
    kind: Kind,
    period: Duration,
    /// Performs and verifies the round with this number.
    step: Box<dyn FnMut(u32) -> Result<()> + Send + 'a>,
}

/// The name under which rounds are counted.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// Each round runs one job.
    Job(&'static str),
    Other(&'static str),
}

pub(crate) struct Schedule {
    started: Instant,
    duration: Duration,
    counts: Mutex<BTreeMap<Kind, Count>>,
}

#[derive(Default)]
struct Count {
    verified: u64,
    errors: u64,
}

impl<'a> Activity<'a> {
    pub(crate) fn new(kind: Kind, period_ms: u64, step: impl FnMut(u32) -> Result<()> + Send + 'a) -> Self {
        Self { kind, period: Duration::from_millis(period_ms), step: Box::new(step) }
    }
}

impl Schedule {
    pub(crate) fn start(duration: Duration) -> Self {
        Self { started: Instant::now(), duration, counts: Mutex::default() }
    }

    /// Runs one round in the middle of each period. Late rounds catch up, so that both halves do the same work.
    pub(crate) fn run(&self, mut activity: Activity<'_>) {
        for round in 0.. {
            let due = activity.period * round + activity.period / 2;
            if due.max(self.elapsed()) >= self.duration {
                return;
            }
            thread::sleep(due.saturating_sub(self.elapsed()));
            let result = (activity.step)(round);
            let mut counts = self.counts.lock().unwrap();
            let count = counts.entry(activity.kind).or_default();
            match result {
                Ok(()) => count.verified += 1,
                // The run continues, so that one error does not cost an hour's samples.
                Err(error) => {
                    count.errors += 1;
                    println!(
                        "error after {:.0?} in {:?}, round {round}: {error:#}",
                        self.elapsed(),
                        activity.kind
                    );
                }
            }
        }
    }

    pub(crate) fn elapsed(&self) -> Duration {
        self.started.elapsed()
    }

    /// The number of verified jobs so far.
    pub(crate) fn jobs(&self) -> u64 {
        let counts = self.counts.lock().unwrap();
        counts.iter().filter(|(kind, _)| matches!(kind, Kind::Job(_))).map(|(_, count)| count.verified).sum()
    }

    pub(crate) fn report(&self, runner: &Runner) {
        runner.table("Work");
        for (Kind::Job(name) | Kind::Other(name), count) in self.counts.lock().unwrap().iter() {
            let counts = stat("verified", count.verified as f64).and("errors", count.errors as f64);
            runner.record(name, counts.target(at_most(0.0).required()));
        }
        let jobs_min = JOBS_PER_HOUR_MIN * self.duration.as_secs() / 3600;
        runner.record(
            "all jobs",
            stat("verified", self.jobs() as f64).target(at_least(jobs_min as f64).required()),
        );
    }
}

const JOBS_PER_HOUR_MIN: u64 = 20_000;
