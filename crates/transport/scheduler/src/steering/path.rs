//! What steering has measured and concluded about the path to one peer.

use super::SETTLE_S;
use super::history::RateHistory;
use super::meter::Meter;

#[derive(Clone, Debug, Default)]
pub(super) struct PathState {
    pub(super) meter: Meter,
    history: RateHistory,
    /// The rate when nothing was capped, if the path took part in the last such period.
    pub(super) open_rate: Option<f64>,
    /// When the path last had a job.
    pub(super) used_s: f64,
    /// The lowest rate at which the path meets its deadlines.
    pub(super) required_rate: f64,
    ceiling: Option<Ceiling>,
    /// The number of consecutive tests that found a ceiling.
    ceilings: i32,
    shortfall: Option<Shortfall>,
}

/// A rate that the path did not exceed although the link had spare capacity: the path has its own bottleneck.
#[derive(Clone, Copy, Debug)]
struct Ceiling {
    rate: f64,
    until_s: f64,
}

/// A period in which the path stays below its allocation and does not speed up.
#[derive(Clone, Copy, Debug)]
struct Shortfall {
    since_s: f64,
    first_rate: f64,
}

/// How a path follows its allocation.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Progress {
    /// The path has its allocation, or may still reach it.
    Normal,
    /// The path does not speed up.
    Stuck,
    /// The path has lost a rate that it had.
    Fallen,
}

impl PathState {
    pub(super) fn rate(&self) -> f64 {
        self.meter.rate()
    }

    /// The present rate, unless that is a burst.
    pub(super) fn sustained_rate(&self) -> f64 {
        self.rate().min(self.history.typical())
    }

    pub(super) fn sample(&mut self, now_s: f64) {
        self.meter.sample(now_s);
        self.history.push(now_s, &self.meter);
    }

    /// Whether the path would meet its deadlines at its rate without caps.
    pub(super) fn is_content(&self) -> bool {
        self.required_rate <= self.open_rate.unwrap_or(0.0)
    }

    /// The most that the path is believed to carry, or infinity.
    pub(super) fn ceiling(&self) -> f64 {
        self.ceiling.map_or(f64::INFINITY, |ceiling| ceiling.rate.max(self.rate()))
    }

    /// Drops a ceiling that is due for another test, or that the path has disproved.
    pub(super) fn expire_ceiling(&mut self, now_s: f64) {
        let Some(ceiling) = self.ceiling else { return };
        // A test costs the later deadlines time, and gains nothing while this path's own are safe.
        let is_safe = self.required_rate > 0.0 && SAFE * self.required_rate <= ceiling.rate;
        if self.rate() > DISPROOF * ceiling.rate {
            self.forget_ceiling();
        } else if now_s >= ceiling.until_s && !is_safe {
            self.ceiling = None;
        }
    }

    /// Compares the path's rate with `planned`. A shortfall counts once it has lasted for long enough to conclude that
    /// the path cannot get there.
    pub(super) fn check(&mut self, now_s: f64, planned: f64) -> Progress {
        let rate = self.rate();
        if rate >= SHORT * planned {
            self.shortfall = None;
            return Progress::Normal;
        }
        // Rate control needs seconds to fill freed capacity, so a path that still grows gets more time.
        let unchanged = self.shortfall.filter(|shortfall| rate <= GROWTH * shortfall.first_rate);
        let shortfall = unchanged.unwrap_or(Shortfall { since_s: now_s, first_rate: rate });
        self.shortfall = Some(shortfall);
        if now_s - shortfall.since_s < SETTLE_S {
            Progress::Normal
        } else if self.ceiling.is_some() || rate < FALLEN * self.history.peak() {
            // The path is short of a rate that it has already reached, so its link has become slower.
            Progress::Fallen
        } else {
            Progress::Stuck
        }
    }

    pub(super) fn clear_shortfall(&mut self) {
        self.shortfall = None;
    }

    /// Limits the path's allocation to its present rate.
    pub(super) fn set_ceiling(&mut self, now_s: f64) {
        self.hold(self.rate(), now_s + self.hold_s());
    }

    /// Limits the path's allocation to its rate without caps, because another path has shown that there is no common
    /// bottleneck. This ends before that path's ceiling does, so that this path gets a test of its own.
    pub(super) fn infer_ceiling(&mut self, now_s: f64) {
        if let Some(rate) = self.open_rate
            && self.ceiling.is_none()
        {
            self.hold(rate, now_s + INFERRED_SHARE * self.hold_s());
        }
    }

    /// How long a new ceiling holds. The first is brief, because rates are erratic after a start. Later ones hold twice
    /// as long each time, because each test idles a part of the link.
    fn hold_s(&self) -> f64 {
        match self.ceilings {
            0 => FIRST_CEILING_S,
            count => CEILING_S * 2_f64.powi((count - 1).min(CEILING_DOUBLINGS_MAX)),
        }
    }

    fn hold(&mut self, rate: f64, until_s: f64) {
        self.ceiling = Some(Ceiling { rate, until_s });
        self.ceilings = self.ceilings.saturating_add(1);
        self.shortfall = None;
    }

    pub(super) fn forget_rates(&mut self) {
        self.open_rate = None;
        self.history.restart();
        self.forget_ceiling();
    }

    fn forget_ceiling(&mut self) {
        self.ceiling = None;
        self.ceilings = 0;
        self.shortfall = None;
    }
}

/// A path is short of its allocation below this share of it.
const SHORT: f64 = 0.8;
/// A path has become slower below this share of its own recent peak.
const FALLEN: f64 = 0.85;
const GROWTH: f64 = 1.1;
/// A path that exceeds its ceiling by this factor has none.
const DISPROOF: f64 = 1.25;
const SAFE: f64 = 1.05;
const FIRST_CEILING_S: f64 = 10.0;
const CEILING_S: f64 = 30.0;
const INFERRED_SHARE: f64 = 0.75;
const CEILING_DOUBLINGS_MAX: i32 = 4;
