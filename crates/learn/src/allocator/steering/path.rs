//! What steering has measured and learned about the path to one peer.

use std::collections::{BTreeSet, VecDeque};

/// One report of the rate that a peer acknowledges.
#[derive(Clone, Copy, Debug)]
pub struct Sample {
    /// The end of the interval, which is about a second long.
    pub at_s: f64,
    /// The delivery rate.
    pub rate: f64,
    /// Whether rate control is still in startup.
    pub is_starting: bool,
}

/// Whether a path competes with the other active paths.
#[derive(Clone, Debug, Default)]
enum Coupling {
    #[default]
    Unknown,
    Shared {
        until_s: f64,
    },
    /// The path does not compete with `others`. It may compete with a path that becomes active later.
    Separate {
        until_s: f64,
        others: BTreeSet<String>,
    },
}

#[derive(Clone, Debug, Default)]
pub(super) struct PathState {
    samples: VecDeque<Sample>,
    coupling: Coupling,
    /// The number of consecutive probes that found the path separate.
    separate_verdicts: i32,
    ceiling: Option<Ceiling>,
}

/// A rate that the path did not exceed although the uplink had spare capacity.
#[derive(Clone, Copy, Debug)]
struct Ceiling {
    rate: f64,
    until_s: f64,
}

impl PathState {
    /// Adds a sample, unless it is already known.
    pub(super) fn observe(&mut self, sample: Sample) {
        if self.samples.back().is_none_or(|last| sample.at_s > last.at_s) {
            self.samples.retain(|old| sample.at_s - old.at_s <= ACTIVE_WINDOW_S);
            self.samples.push_back(sample);
        }
    }

    /// Drops the samples and the conclusions that no longer hold.
    pub(super) fn expire(&mut self, now_s: f64, active: &BTreeSet<String>) {
        self.samples.retain(|sample| now_s - sample.at_s <= ACTIVE_WINDOW_S);
        self.ceiling = self.ceiling.filter(|ceiling| now_s < ceiling.until_s);
        let holds = match &self.coupling {
            Coupling::Unknown => true,
            Coupling::Shared { until_s } => now_s < *until_s,
            Coupling::Separate { until_s, others } => now_s < *until_s && active.is_subset(others),
        };
        if !holds {
            self.coupling = Coupling::Unknown;
        }
    }

    /// Whether the path has carried data for long enough to be compared. Short transfers never make it active.
    pub(super) fn is_active(&self, now_s: f64) -> bool {
        self.recent(now_s, ACTIVE_WINDOW_S).filter(|sample| sample.rate > 0.0).count() >= 2
    }

    pub(super) fn is_starting(&self, now_s: f64) -> bool {
        self.recent(now_s, RATE_WINDOW_S).any(|sample| sample.is_starting)
    }

    /// The mean of the last two samples or so. A path that sends very little reports nothing, which counts as zero.
    pub(super) fn rate(&self, now_s: f64) -> f64 {
        let recent = || self.recent(now_s, RATE_WINDOW_S);
        recent().map(|sample| sample.rate).sum::<f64>() / recent().count().max(1) as f64
    }

    fn recent(&self, now_s: f64, window_s: f64) -> impl Iterator<Item = &Sample> {
        self.samples.iter().filter(move |sample| now_s - sample.at_s <= window_s)
    }

    /// The most that the path is believed to carry, or infinity.
    pub(super) fn ceiling(&self, now_s: f64) -> f64 {
        self.ceiling.map_or(f64::INFINITY, |ceiling| ceiling.rate.max(self.rate(now_s)))
    }

    pub(super) fn set_ceiling(&mut self, now_s: f64) {
        self.ceiling = Some(Ceiling { rate: self.rate(now_s), until_s: now_s + CEILING_S });
    }

    pub(super) fn is_shared(&self) -> bool {
        matches!(self.coupling, Coupling::Shared { .. })
    }

    pub(super) fn is_separate(&self) -> bool {
        matches!(self.coupling, Coupling::Separate { .. })
    }

    pub(super) fn set_shared(&mut self, now_s: f64) {
        (self.coupling, self.separate_verdicts) = (Coupling::Shared { until_s: now_s + SHARED_S }, 0);
    }

    /// The first verdict holds only briefly, because rates are erratic just after paths have started. Later verdicts hold
    /// twice as long each time, so that probes become less frequent.
    pub(super) fn set_separate(&mut self, now_s: f64, others: &BTreeSet<String>) {
        let holds_s = match self.separate_verdicts {
            0 => UNCONFIRMED_S,
            verdicts => SEPARATE_S * 2_f64.powi((verdicts - 1).min(SEPARATE_DOUBLINGS_MAX)),
        };
        self.coupling = Coupling::Separate { until_s: now_s + holds_s, others: others.clone() };
        self.separate_verdicts = self.separate_verdicts.saturating_add(1);
    }

    pub(super) fn forget_conclusions(&mut self) {
        (self.coupling, self.ceiling) = (Coupling::Unknown, None);
    }
}

const RATE_WINDOW_S: f64 = 2.2;
const ACTIVE_WINDOW_S: f64 = 3.5;
const CEILING_S: f64 = 60.0;
const SHARED_S: f64 = 600.0;
const UNCONFIRMED_S: f64 = 4.0;
const SEPARATE_S: f64 = 30.0;
const SEPARATE_DOUBLINGS_MAX: i32 = 5;
