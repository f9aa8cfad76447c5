//! What the last seconds show about a path. The bins of a series are too long to measure a new path quickly or to follow
//! a step, so the series combines their forecast with this estimate.
use super::{
    forecast::Estimate,
    recent::{Projection, RecentRate},
    series::CONFIRMING_SHARE,
    settings::Settings,
};

/// The recent capacities and lower bounds of one path. They are not stored, because a few seconds restore them.
#[derive(Debug, Clone, Default)]
pub(super) struct Present {
    capacity: Option<Run>,
    bound: Option<Run>,
    /// The lower bound with the highest low end in the history window.
    best_bound: Option<Measured>,
    /// Whether a bin has had two samples. A trace with one sample in each bin shows nothing that its bins do not.
    pub(super) is_finer_than_bins: bool,
}

/// Samples of one kind.
#[derive(Debug, Clone, Default)]
struct Run {
    rate: RecentRate,
    at_s: f64,
}

/// A level of the rate.
#[derive(Debug, Clone, Copy)]
pub(super) struct Measured {
    pub(super) projection: Projection,
    /// How long the level has been observed.
    held_s: f64,
    /// When it was last observed.
    pub(super) at_s: f64,
}

impl Present {
    pub(super) fn push_capacity(&mut self, now_s: f64, rate: f64) {
        let is_similar = |run: &Run| (run.rate.mean() - rate).abs() <= SIMILAR_SHARE * rate;
        let bound = resume(self.bound.take(), now_s).filter(is_similar);
        // A path is full for a few seconds before its samples count as capacities. If those seconds agree with the first
        // capacity, they narrow its interval.
        let run = resume(self.capacity.take(), now_s).or(bound);
        self.capacity = Some(run.unwrap_or_default().pushed(now_s, rate));
    }

    pub(super) fn push_bound(&mut self, now_s: f64, rate: f64, settings: &Settings) {
        let run = resume(self.bound.take(), now_s).unwrap_or_default().pushed(now_s, rate);
        if let Some(measured) = run.measured(settings) {
            let is_better = |best: Measured| {
                measured.low() >= best.low() || (now_s - best.at_s).abs() > settings.history_s
            };
            if self.best_bound.is_none_or(is_better) {
                self.best_bound = Some(measured);
            }
            let low = measured.projection.level.forecast().low;
            match &mut self.capacity {
                // The path carries more than its capacity, so the sample counts as one. If the capacity wanders,
                // a single sample shows that.
                Some(capacity) if low > capacity.rate.mean() || capacity.rate.has_wandered_below(rate) => {
                    capacity.rate.push(rate);
                    capacity.at_s = now_s;
                }
                // The path still carries its capacity, so that measurement does not age.
                Some(capacity) if run.rate.mean() > CONFIRMING_SHARE * capacity.rate.mean() => {
                    capacity.at_s = now_s;
                }
                Some(_) | None => {}
            }
        }
        self.bound = Some(run);
    }

    /// The capacity, unless it is too old to say more than the bins do.
    pub(super) fn capacity(&self, now_s: f64, settings: &Settings) -> Option<Measured> {
        if !self.is_finer_than_bins {
            return None;
        }
        let run = self.capacity.as_ref().filter(|run| (now_s - run.at_s).abs() <= AGE_MAX_S)?;
        run.measured(settings)
    }

    pub(super) fn lower_bound(&self) -> Option<Measured> {
        if self.is_finer_than_bins { self.best_bound } else { None }
    }
}

impl Run {
    fn pushed(mut self, now_s: f64, rate: f64) -> Self {
        self.rate.push(rate);
        self.at_s = now_s;
        self
    }

    fn measured(&self, settings: &Settings) -> Option<Measured> {
        let projection = self.rate.projection(settings.confidence)?;
        Some(Measured { projection, held_s: f64::from(self.rate.samples_since_step()), at_s: self.at_s })
    }
}

impl Measured {
    fn low(&self) -> f64 {
        self.projection.over(COMPARISON_HORIZON_S).forecast().low
    }

    /// Combines this level with the bins' forecast for a period that ends `ahead_s` after the last sample. `next_bin` is
    /// the median that the bins expect next.
    pub(super) fn combined(&self, binned: Estimate, next_bin: f64, ahead_s: f64) -> Estimate {
        let own = self.projection.over(ahead_s);
        // Bins that miss the present level have not yet followed a step, so only their width still holds.
        let has_stepped = !own.forecast().contains(next_bin);
        let binned = if has_stepped { Estimate { median: own.median, ..binned } } else { binned };
        // The longer a level has lasted, the further ahead it is trusted.
        own.interpolated(binned, ahead_s / (ahead_s + TRUST_RATIO * self.held_s))
    }
}

/// Returns `run` if it is recent enough to be continued.
fn resume(run: Option<Run>, now_s: f64) -> Option<Run> {
    run.filter(|run| (now_s - run.at_s).abs() <= PAUSE_MAX_S)
}

/// Lower bounds are compared by their forecasts for this horizon.
const COMPARISON_HORIZON_S: f64 = 30.0;
const SIMILAR_SHARE: f64 = 0.1;
const PAUSE_MAX_S: f64 = 600.0;
const AGE_MAX_S: f64 = 3600.0;
/// A level and the bins weigh the same for a horizon that is this many times as long as the level has lasted.
const TRUST_RATIO: f64 = 20.0;
