//! A seeded year of one nightly schedule in virtual time, with outages, slow runs, full disks, failed entries, daylight
//! saving and wrong clocks.
use std::collections::BTreeSet;

use dwcp_api::RunState;
use dwcp_config::ScheduledJob;
use rand_xoshiro::Xoshiro256PlusPlus;
use rand_xoshiro::rand_core::{Rng as _, SeedableRng as _};

use super::series::{Fault, Series};
use super::{DAY_MS, HOUR_MS, History, START_MS, job};

#[test]
fn every_due_run_happens_once_or_is_reported_and_every_snapshot_equals_its_source() {
    for seed in 0..4 {
        let mut year = Year::new(seed);
        while year.true_ms < START_MS + 365 * DAY_MS {
            year.step();
        }
        // Seven days, four weeks and six months overlap in at least two snapshots.
        assert!((12..=15).contains(&year.series.verify()), "seed {seed}");
        let Seen { outages, jumps, full_disks, partial_runs, alerts } = year.seen;
        assert!(
            [outages, jumps, full_disks, partial_runs, alerts].iter().all(|count| *count > 0),
            "seed {seed}"
        );
        assert!(year.due_times.len() > 250, "seed {seed}");
    }
}

struct Year {
    random: Xoshiro256PlusPlus,
    job: ScheduledJob,
    history: History,
    series: Series,
    true_ms: u64,
    /// The node's clock is wrong by this much.
    skew_ms: i64,
    /// What the node has last read from it.
    seen_ms: u64,
    /// The true times at which the clock last jumped, and at which the present faults end.
    jumped_ms: u64,
    wrong_until_ms: u64,
    down_until_ms: u64,
    full_until_ms: u64,
    /// The true times at which the last run began, at which it next tries its transfer, and at which the last success began.
    started_ms: u64,
    attempt_ms: u64,
    covered_ms: u64,
    /// The due times of the runs that began under a correct clock.
    due_times: BTreeSet<u64>,
    seen: Seen,
}

#[derive(Default)]
struct Seen {
    outages: u32,
    jumps: u32,
    full_disks: u32,
    partial_runs: u32,
    alerts: u32,
}

impl Year {
    fn new(seed: u64) -> Self {
        // Daylight saving skips this time in spring, and repeats it in autumn.
        let job = job("at: '02:30', zone: 'CET-1CEST,M3.5.0,M10.5.0/3'");
        let mut history = History::default();
        history.handle_time(&job, START_MS);
        Self {
            random: Xoshiro256PlusPlus::seed_from_u64(seed),
            job,
            history,
            series: Series::new(),
            true_ms: START_MS,
            skew_ms: 0,
            seen_ms: START_MS,
            jumped_ms: 0,
            wrong_until_ms: 0,
            down_until_ms: 0,
            full_until_ms: 0,
            started_ms: START_MS,
            attempt_ms: 0,
            covered_ms: START_MS,
            due_times: BTreeSet::new(),
            seen: Seen::default(),
        }
    }

    fn step(&mut self) {
        self.true_ms += STEP_MS;
        self.disturb();
        if self.true_ms < self.down_until_ms {
            return;
        }
        let now_ms = self.true_ms.saturating_add_signed(self.skew_ms);
        if self.jumped_ms == self.true_ms && now_ms > self.seen_ms + STEP_MS {
            self.history.handle_jump_forward(&self.job, now_ms);
        }
        self.seen_ms = now_ms;
        self.history.handle_time(&self.job, now_ms);
        if self.history.current.is_some() && self.true_ms >= self.attempt_ms {
            self.attempt(now_ms);
        }
        if self.history.next_due_ms(&self.job) <= now_ms && self.history.start(&self.job, now_ms) {
            let due_ms =
                self.history.current.as_ref().and_then(|current| current.run.due_at).unwrap().unix_ms();
            assert!(self.skew_ms != 0 || self.due_times.insert(due_ms), "a run has repeated at {now_ms}");
            self.started_ms = self.true_ms;
            let longest_ms = if self.below(30) == 0 { 3 * DAY_MS } else { HOUR_MS };
            self.attempt_ms = self.true_ms + self.below(longest_ms);
        }
        self.check(now_ms);
    }

    fn disturb(&mut self) {
        if self.happens_every(8 * HOUR_MS) {
            let (file, how) = (self.random.next_u64(), self.random.next_u64());
            self.series.edit(file, how);
        }
        if self.happens_every(30 * DAY_MS) {
            self.down_until_ms = self.true_ms + self.below(4 * DAY_MS);
            // A restart keeps only what is stored.
            self.history = serde_json::from_str(&serde_json::to_string(&self.history).unwrap()).unwrap();
            self.seen.outages += 1;
        }
        if self.happens_every(30 * DAY_MS) {
            self.full_until_ms = self.true_ms + self.below(3 * DAY_MS);
        }
        // A time daemon corrects the clock, so the node is up then.
        if self.skew_ms != 0 && self.true_ms >= self.wrong_until_ms.max(self.down_until_ms + STEP_MS) {
            (self.skew_ms, self.jumped_ms) = (0, self.true_ms);
        } else if self.skew_ms == 0 && self.happens_every(30 * DAY_MS) {
            let range_ms = [2 * HOUR_MS, 3 * DAY_MS, 4000 * DAY_MS][self.below(3) as usize];
            self.skew_ms = (self.below(2 * range_ms).cast_signed() - range_ms.cast_signed()) | 1;
            (self.jumped_ms, self.wrong_until_ms) = (self.true_ms, self.true_ms + self.below(2 * DAY_MS));
            self.seen.jumps += 1;
        }
    }

    /// Tries the transfer. A job that meets a full disk retries for a day, and then fails.
    fn attempt(&mut self, now_ms: u64) {
        let fault = if self.true_ms < self.full_until_ms {
            Fault::DiskFull
        } else if self.below(15) == 0 {
            Fault::FailedEntry
        } else {
            Fault::None
        };
        let offset_s = self.history.timetable(&self.job).clock(now_ms).utc_offset_s();
        let state = match self.series.attempt(now_ms, offset_s, fault) {
            Some(name) if name.is_partial => RunState::Partial,
            Some(_) => RunState::Done,
            None if self.true_ms > self.started_ms + DAY_MS => RunState::Failed,
            None => {
                self.seen.full_disks += 1;
                self.attempt_ms = self.true_ms + 6 * HOUR_MS;
                return;
            }
        };
        self.seen.partial_runs += u32::from(state == RunState::Partial);
        if state == RunState::Done {
            self.covered_ms = self.started_ms;
        }
        self.history.current.as_mut().unwrap().run.state = state;
        self.history.finish(&self.job, now_ms);
        if state != RunState::Done || self.below(5) == 0 {
            self.series.verify();
        }
    }

    /// Compares the node's view with the truth.
    fn check(&mut self, now_ms: u64) {
        let timetable = self.history.timetable(&self.job);
        let is_overdue = self.history.is_overdue(now_ms);
        self.seen.alerts += u32::from(is_overdue);
        // A wrong clock can move a run by up to two periods, but never stops both the runs and the alert.
        if self.true_ms > self.covered_ms.max(self.jumped_ms) + 2 * DAY_MS + 8 * HOUR_MS {
            assert!(is_overdue, "a silence is not reported at {now_ms}");
        }
        if self.skew_ms != 0 || self.true_ms < self.jumped_ms + 3 * DAY_MS {
            return;
        }
        let has_run = self.started_ms >= timetable.last_until(now_ms);
        assert!(has_run || self.history.current.is_some(), "a run is skipped at {now_ms}");
        if self.covered_ms > self.jumped_ms {
            let is_late = now_ms >= timetable.next_after(self.covered_ms) + 6 * HOUR_MS;
            assert_eq!(is_overdue, is_late, "the alert is wrong at {now_ms}");
        }
    }

    fn happens_every(&mut self, mean_ms: u64) -> bool {
        self.below(mean_ms) < STEP_MS
    }

    fn below(&mut self, limit: u64) -> u64 {
        self.random.next_u64() % limit
    }
}

const STEP_MS: u64 = HOUR_MS / 2;
