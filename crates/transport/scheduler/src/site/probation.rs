//! Finds out whether a path's cap helps the winner, and lifts it with exponential back-off if it does not.
//!
//! Members of one site may use different links, and a winner may have its own bottleneck. Only a comparison of the rates
//! with and without the cap shows that. A *test* lifts the cap for a few seconds to make this comparison.

use std::collections::BTreeMap;

use rand::{RngExt, rngs::StdRng};

use super::ranking::{Contest, Rates, Statement};
use super::summary::Work;

/// The state of one path.
#[derive(Clone, Debug)]
pub(super) struct Probation<K> {
    phase: Phase<K>,
    records: BTreeMap<K, Record>,
}

#[derive(Clone, Debug)]
enum Phase<K> {
    Open,
    Capped(Capped),
    Testing { neighbour: K, since_s: f64, capped: Rates, yielders: usize },
}

#[derive(Clone, Copy, Debug)]
struct Capped {
    /// The rates without the cap.
    open: Rates,
    /// When the winners last had their share of the yielded rate.
    helped_s: f64,
    /// When a test is due. A winner that has only just started gains whether or not it shares the link.
    test_s: Option<f64>,
}

/// What the tests have shown about one neighbour.
#[derive(Clone, Copy, Debug, Default)]
struct Record {
    failures: i32,
    held_until_s: f64,
    /// The deadline that gained nothing.
    failed: Option<Work>,
    /// The neighbour shares the link, so a failure was due to that deadline's own bottleneck.
    has_gained: bool,
}

impl<K: Ord + Clone> Probation<K> {
    pub(super) fn new() -> Self {
        Self { phase: Phase::Open, records: BTreeMap::new() }
    }

    /// Whether the path may yield to this deadline now.
    pub(super) fn admits(&self, now_s: f64, statement: &Statement<K>) -> bool {
        self.records.get(statement.neighbour).is_none_or(|record| {
            now_s >= record.held_until_s
                || record.has_gained && record.failed != Some(statement.deadline.work)
        })
    }

    /// Whether the tests suggest that the neighbour uses another link.
    pub(super) fn is_apart_from(&self, now_s: f64, neighbour: &K) -> bool {
        self.records.get(neighbour).is_some_and(|record| !record.has_gained && now_s < record.held_until_s)
    }

    /// Handles a round in which nothing outranks the path.
    pub(super) fn open(&mut self, now_s: f64) {
        self.phase = Phase::Open;
        self.records.retain(|_, record| now_s - record.held_until_s < RECORD_LIFETIME_S);
    }

    /// Returns whether the path may be capped now. `yielders` is the number of neighbours that yield.
    pub(super) fn step(
        &mut self,
        now_s: f64,
        contest: &Contest<K>,
        yielders: usize,
        rng: &mut StdRng,
    ) -> bool {
        let (neighbour, rates) = (contest.winner.neighbour, contest.rates);
        // The paths of a site start to yield together, and a test is conclusive only if they do not test together.
        let mut untested = || {
            let test_s = Some(now_s + GAIN_TIME_S + rng.random_range(0.0..JITTER_S));
            Phase::Capped(Capped { open: rates, helped_s: now_s, test_s })
        };
        match &mut self.phase {
            Phase::Open => self.phase = untested(),
            Phase::Capped(capped) => {
                if rates.winners > 0.0 && response(capped.open, rates) >= GAIN_SHARE_MIN {
                    capped.helped_s = now_s;
                }
                let delay_s = if contest.slack_s >= TEST_SLACK_S { 0.0 } else { TEST_DELAY_MAX_S };
                let is_test_due = capped.test_s.is_some_and(|test_s| now_s >= test_s + delay_s);
                // A link that slows down looks like a winner that gains nothing, so a test decides.
                if is_test_due || now_s - capped.helped_s >= GAIN_TIME_S {
                    let neighbour = neighbour.clone();
                    self.phase = Phase::Testing { neighbour, since_s: now_s, capped: rates, yielders };
                }
            }
            Phase::Testing { neighbour: tested, .. } if tested != neighbour => self.phase = untested(),
            Phase::Testing { since_s, .. } if now_s - *since_s < TEST_S => {}
            Phase::Testing { capped, yielders: before, .. } => {
                let record = self.records.entry(neighbour.clone()).or_default();
                if capped.winners <= 0.0 || response(rates, *capped) < GAIN_SHARE_MIN {
                    record.held_until_s = now_s + HOLD_S * 2_f64.powi(record.failures);
                    record.failures = (record.failures + 1).min(DOUBLINGS_MAX);
                    record.failed = Some(contest.winner.deadline.work);
                    self.phase = Phase::Open;
                } else if *before != yielders || rates.own <= GROWTH_MIN * capped.own {
                    // Another path may have caused the winners' loss, or this one has not used its chance.
                    self.phase = untested();
                } else {
                    *record = Record { has_gained: true, held_until_s: now_s, ..Record::default() };
                    self.phase = Phase::Capped(Capped { open: rates, helped_s: now_s, test_s: None });
                }
            }
        }
        matches!(self.phase, Phase::Capped(_))
    }

    /// The share of the yielded rate that the winners have gained.
    pub(super) fn response(&self, rates: Rates) -> f64 {
        match &self.phase {
            Phase::Capped(capped) => response(capped.open, rates),
            Phase::Open | Phase::Testing { .. } => 1.0,
        }
    }
}

/// A cap that has freed nothing has wasted nothing either, so its response is 1.
fn response(open: Rates, capped: Rates) -> f64 {
    let yielded = open.own - capped.own;
    if yielded > NOISE * open.own { (capped.winners - open.winners) / yielded } else { 1.0 }
}

/// The winners must gain this share of the yielded rate within this time.
const GAIN_SHARE_MIN: f64 = 0.5;
const GAIN_TIME_S: f64 = 10.0;
/// Long enough for rate control, the meters and the next summary.
const TEST_S: f64 = 5.0;
/// A test costs the winners about half of its time. With less slack than this, it is postponed.
const TEST_SLACK_S: f64 = 10.0;
const TEST_DELAY_MAX_S: f64 = 40.0;
const JITTER_S: f64 = 10.0;
/// The first back-off. It grows to about ten minutes.
const HOLD_S: f64 = 20.0;
const DOUBLINGS_MAX: i32 = 5;
const RECORD_LIFETIME_S: f64 = 3600.0;
const GROWTH_MIN: f64 = 1.25;
/// A smaller change of a rate is noise.
const NOISE: f64 = 0.1;
