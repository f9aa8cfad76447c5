//! The series of one path: it collects samples into bins, and adapts the forecasts of the last bin to the present.
use serde::{Deserialize, Serialize};

use super::{
    conformal::relative_width,
    cusum::{Cusum, Signal},
    forecast::{Estimate, Evidence, Prediction},
    model::Model,
    present::Present,
    recent::FIRST_WIDTH,
    settings::{InvalidSettings, Settings},
    statistics::{Ewma, is_amount},
    tracker::{Bin, Estimates, Event, Tracker},
};
use crate::gate::Fallback;

/// Evidence that is older than four weeks gives no forecast.
pub const AGE_MAX_S: f64 = 28.0 * 86_400.0;

const TIME_MAX_S: f64 = 1e12;
/// After this time without a measurement, the median is halfway to the path's usual rate.
const REVERSION_S: f64 = 3600.0;
/// The 95 % interval widens by this logarithm times the square root of `ln(1 + age / AGEING_S)`.
const AGEING_WIDTH: f64 = 0.25;
const AGEING_S: f64 = 300.0;
/// A lower bound above this share of the forecast keeps the forecast from ageing.
pub(super) const CONFIRMING_SHARE: f64 = 0.98;
/// With fewer bins, the experts' weights and widths are still their priors, so the last seconds alone give the forecast.
const HISTORY_BINS_MIN: usize = 10;
/// The last seconds alone do not age during a pause or over a horizon of up to these lengths.
const PAUSE_FREE_S: f64 = 60.0;
const HORIZON_FREE_S: f64 = 1800.0;
/// The capacity may exceed a lower bound by this factor.
const BOUND_RATIO: f64 = 10.0;
/// A smaller shift of the RTT is not taken for a new route.
const RTT_RATIO_MIN: f64 = 1.2;

/// One measurement of a path.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Sample {
    /// The rate while the path was full.
    Capacity(f64),
    /// The rate while something else limited the sender, such as the application or a configured cap.
    LowerBound(f64),
    /// The RTT in any unit. Each bin's minimum is used, so that the path's own queue does not look like drift.
    Rtt(f64),
}

/// The measurements and the forecasting state of one path. Its size is bounded, and deserialising validates it.
#[derive(Debug, Clone, Serialize, Deserialize)]
#[serde(try_from = "Stored")]
pub struct Series(Stored);

/// Stored state that this version cannot have written.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the stored predictor state has a value that is out of range")]
pub struct InvalidState;

#[derive(Debug, Clone, Serialize, Deserialize)]
struct Stored {
    settings: Settings,
    open: Option<OpenBin>,
    /// The highest recent mean of a bin's lower bounds.
    bound: Option<Bin>,
    rtt_drift: Cusum,
    tracker: Tracker,
    #[serde(skip)]
    present: Present,
}

#[derive(Debug, Clone, Copy, Default, Serialize, Deserialize)]
struct OpenBin {
    number: i64,
    capacity: Ewma,
    lower_bound: Ewma,
    rtt_min: Option<f64>,
}

impl Series {
    /// A series without samples.
    ///
    /// # Errors
    /// If a setting is out of range.
    pub fn new(settings: Settings) -> Result<Self, InvalidSettings> {
        settings.check()?;
        let tracker = Tracker::new(&settings);
        let rtt_drift = Cusum::new(Signal::Rtt);
        Ok(Self(Stored {
            settings,
            open: None,
            bound: None,
            rtt_drift,
            tracker,
            present: Present::default(),
        }))
    }

    /// Builds a series with other settings by replaying the stored bins. The new series keeps the weekly profile. If
    /// only the sequence length differs, it keeps its weights and calibration too.
    ///
    /// # Errors
    /// If a setting is out of range.
    pub fn with_settings(&self, settings: Settings, model: Option<&Model>) -> Result<Self, InvalidSettings> {
        if settings == (Settings { sequence_length: settings.sequence_length, ..self.0.settings.clone() }) {
            settings.check()?;
            let mut state = Stored { settings, ..self.0.clone() };
            state.tracker.shorten_inputs(state.settings.sequence_length);
            return Ok(Self(state));
        }
        let mut series = Self::new(settings)?;
        for bin in self.bins() {
            series.observe(
                self.0.end_s(bin.number) - self.0.settings.bin_s / 2.0,
                Sample::Capacity(bin.rate),
                model,
            );
        }
        series.0.tracker.experts.profile = self.0.tracker.experts.profile.clone();
        series.0.present = self.0.present.clone();
        Ok(series)
    }

    /// The settings.
    pub fn settings(&self) -> &Settings {
        &self.0.settings
    }

    /// The stored bins, from the oldest. Bins in which the capacity was not measured are absent.
    pub fn bins(&self) -> impl DoubleEndedIterator<Item = Bin> {
        self.0.tracker.bins.iter().copied()
    }

    /// Adds a sample, after it has called [`Series::advance`]. A negative or non-finite sample is ignored.
    pub fn observe(&mut self, now_s: f64, sample: Sample, model: Option<&Model>) -> Vec<Event> {
        let events = self.advance(now_s, model);
        let (Sample::Capacity(value) | Sample::LowerBound(value) | Sample::Rtt(value)) = sample;
        if is_amount(value)
            && let Some(number) = self.0.bin_at(now_s)
        {
            let open = self.0.open.get_or_insert(OpenBin { number, ..OpenBin::default() });
            match sample {
                Sample::Capacity(rate) => {
                    open.capacity.push(rate, 0.0);
                    self.0.present.push_capacity(now_s, rate);
                }
                Sample::LowerBound(rate) => {
                    open.lower_bound.push(rate, 0.0);
                    self.0.present.push_bound(now_s, rate, &self.0.settings);
                }
                Sample::Rtt(rtt) => open.rtt_min = Some(open.rtt_min.map_or(rtt, |least| least.min(rtt))),
            }
            self.0.present.is_finer_than_bins |= open.capacity.weight + open.lower_bound.weight > 1.0;
        }
        events
    }

    /// Completes the open bin if `now_s` is outside it. Only this runs the model.
    pub fn advance(&mut self, now_s: f64, model: Option<&Model>) -> Vec<Event> {
        let state = &mut self.0;
        let Some(number) = state.bin_at(now_s) else { return Vec::new() };
        let Some(open) = state.open.take_if(|open| open.number != number) else { return Vec::new() };
        let rtt_shift = (open.rtt_min.and_then(|rtt| state.rtt_drift.push(rtt)))
            .filter(|shift| shift.ratio.max(shift.ratio.recip()) >= RTT_RATIO_MIN);
        let mut events = match state.rate_of(&open) {
            Some(rate) => {
                state.tracker.push(Bin { number: open.number, rate }, rtt_shift, &state.settings, model)
            }
            None => Vec::new(),
        };
        state.bound = if open.capacity.value().is_some() { None } else { state.highest_bound(Some(&open)) };
        events.extend(rtt_shift.map(Event::Drift));
        events
    }

    /// The forecasts of the mean rate from `now_s` over `horizon_s`, or `None` if the rate is unknown.
    pub fn forecast(&self, now_s: f64, horizon_s: f64) -> Option<Prediction> {
        let state = &self.0;
        if state.bin_at(now_s).is_none() || horizon_s.is_nan() || horizon_s < 0.0 {
            return None;
        }
        let horizon_s = horizon_s.clamp(1e-3, TIME_MAX_S);
        let binned = state.binned(now_s, horizon_s);
        let Some(present) = state.present.capacity(now_s, &state.settings) else {
            return binned.map(Capacity::prediction).or_else(|| state.first_guess(now_s, horizon_s));
        };
        let age_s = (now_s - present.at_s).max(0.0);
        let alone = state.extrapolated(present.projection.over(age_s + horizon_s), age_s, horizon_s);
        let Some(binned) = binned else {
            return Some(
                Capacity { heuristic: alone, learned: Err(Fallback::OutOfRange), age_s }.prediction(),
            );
        };
        let has_history = state.tracker.bins.len() >= HISTORY_BINS_MIN;
        let next_bin =
            if has_history { state.tracker.estimates(1.0).map(|next| next.heuristic.median) } else { None };
        let combine =
            |estimate| next_bin.map_or(alone, |next| present.combined(estimate, next, age_s + horizon_s));
        Some(
            Capacity { heuristic: combine(binned.heuristic), learned: binned.learned.map(combine), age_s }
                .prediction(),
        )
    }

    /// The LSTM's own median over [`Settings::horizon_s`] after the last bin, before it is mixed with the experts.
    pub fn lstm_median(&self) -> Option<f64> {
        self.0.tracker.lstm_median(self.0.settings.bins(self.0.settings.horizon_s))
    }
}

/// A requested forecast in relation to the last completed bin.
struct Span {
    now_s: f64,
    horizon_s: f64,
    /// The time since the end of the bin.
    age_s: f64,
    /// The horizon that the estimate was made for.
    tracked_s: f64,
}

/// Both estimates of a measured capacity.
struct Capacity {
    heuristic: Estimate,
    learned: Result<Estimate, Fallback>,
    age_s: f64,
}

impl Capacity {
    fn prediction(self) -> Prediction {
        Prediction {
            heuristic: self.heuristic.forecast(),
            learned: self.learned.map(|learned| learned.forecast()),
            evidence: Evidence::Capacity,
            age_s: self.age_s,
        }
    }
}

impl Stored {
    /// The estimates from the bins, if there is a recent one.
    fn binned(&self, now_s: f64, horizon_s: f64) -> Option<Capacity> {
        let age_s =
            Some(self.age_s(self.tracker.bins.back()?.number, now_s)).filter(|&age_s| age_s <= AGE_MAX_S)?;
        let Estimates { heuristic, learned, tracked_bins } =
            self.tracker.estimates(horizon_s / self.settings.bin_s)?;
        let span = Span { now_s, horizon_s, age_s, tracked_s: tracked_bins * self.settings.bin_s };
        let adapt = |estimate| self.with_recent_samples(self.aged(estimate, &span), &span);
        Some(Capacity {
            heuristic: adapt(heuristic),
            learned: learned.map(adapt),
            age_s: self.open_capacity().map_or(age_s, |open| self.age_s(open.number, now_s)),
        })
    }

    fn bin_at(&self, time_s: f64) -> Option<i64> {
        (time_s.abs() <= TIME_MAX_S).then(|| (time_s / self.settings.bin_s).floor() as i64)
    }

    fn end_s(&self, bin: i64) -> f64 {
        (bin as f64 + 1.0) * self.settings.bin_s
    }

    fn age_s(&self, bin: i64, now_s: f64) -> f64 {
        (now_s - self.end_s(bin)).max(0.0)
    }

    fn open_capacity(&self) -> Option<Bin> {
        self.open.and_then(|open| Some(Bin { number: open.number, rate: open.capacity.value()? }))
    }

    /// A lower bound counts as a measurement only if it confirms or exceeds the forecast, so a cap cannot make a path
    /// look slow.
    fn rate_of(&self, open: &OpenBin) -> Option<f64> {
        open.capacity.value().or_else(|| {
            let expected = self.tracker.estimates(1.0)?.heuristic.median;
            open.lower_bound
                .value()
                .filter(|&bound| bound > CONFIRMING_SHARE * expected)
                .map(|bound| bound.max(expected))
        })
    }

    /// Returns the higher of the stored lower bound and that of `open`. The bound of `open` also wins if the stored one
    /// is older than the history window.
    fn highest_bound(&self, open: Option<&OpenBin>) -> Option<Bin> {
        let Some(new) =
            open.and_then(|open| Some(Bin { number: open.number, rate: open.lower_bound.value()? }))
        else {
            return self.bound;
        };
        let is_recent = |old: &Bin| old.number.abs_diff(new.number) <= self.settings.history_bins() as u64;
        self.bound.filter(|old| old.rate > new.rate && is_recent(old)).or(Some(new))
    }

    /// The forecast from a single capacity, or from lower bounds alone.
    fn first_guess(&self, now_s: f64, horizon_s: f64) -> Option<Prediction> {
        // The noise within a bin is not stored, so a bin counts as one sample.
        let of_bin = |bin: Bin| {
            let estimate = Estimate {
                median: bin.rate,
                offset: f64::MIN_POSITIVE,
                below: FIRST_WIDTH,
                above: FIRST_WIDTH,
            };
            (estimate.scaled(relative_width(self.settings.confidence)), self.age_s(bin.number, now_s))
        };
        let capacity = self.open_capacity().map(of_bin);
        let seen = self.present.lower_bound().map(|bound| {
            let age_s = (now_s - bound.at_s).max(0.0);
            (bound.projection.over(age_s + horizon_s), age_s)
        });
        let stored = self.highest_bound(self.open.as_ref()).filter(|bin| bin.rate > 0.0).map(of_bin);
        let low = |(estimate, _): &(Estimate, f64)| estimate.forecast().low;
        let bound = seen.into_iter().chain(stored).max_by(|a, b| low(a).total_cmp(&low(b)));
        let (estimate, age_s) = capacity.or(bound).filter(|&(_, age_s)| age_s <= AGE_MAX_S)?;
        let (evidence, above) = match capacity {
            Some(_) => (Evidence::Capacity, estimate.above),
            None => (Evidence::LowerBound, BOUND_RATIO.ln()),
        };
        let heuristic = self.extrapolated(Estimate { above, ..estimate }, age_s, horizon_s).forecast();
        Some(Prediction { heuristic, learned: Err(Fallback::OutOfRange), evidence, age_s })
    }

    /// Widens an estimate that has no history behind it, as far as the forecast is beyond the near future.
    fn extrapolated(&self, estimate: Estimate, age_s: f64, horizon_s: f64) -> Estimate {
        let beyond_s = (age_s - PAUSE_FREE_S).max(0.0) + (horizon_s - HORIZON_FREE_S).max(0.0) / 2.0;
        estimate.widened(self.ageing(beyond_s))
    }

    fn ageing(&self, age_s: f64) -> f64 {
        AGEING_WIDTH * relative_width(self.settings.confidence) * (age_s / AGEING_S).ln_1p().sqrt()
    }

    /// Moves an estimate towards the usual rate and widens it, as far as the span reaches beyond the tracked horizon.
    fn aged(&self, estimate: Estimate, span: &Span) -> Estimate {
        // The mean over less than the shortest horizon is noisier.
        let estimate = estimate.scaled((span.tracked_s / span.horizon_s).powf(0.25).clamp(1.0, 2.0));
        let beyond_s =
            (span.age_s - self.settings.bin_s).max(0.0) + (span.horizon_s - span.tracked_s).max(0.0) / 2.0;
        if beyond_s < self.settings.bin_s * 1e-6 {
            return estimate;
        }
        let usual = self.tracker.experts.profile.mean(span.now_s, span.horizon_s);
        let usual = usual.unwrap_or(self.tracker.features.long_average().mean);
        estimate.moved_towards(usual, beyond_s / (beyond_s + REVERSION_S)).widened(self.ageing(beyond_s))
    }

    /// Applies the open bin. It counts for more if the horizon is short or the last completed bin is old.
    fn with_recent_samples(&self, estimate: Estimate, span: &Span) -> Estimate {
        let bin_s = self.settings.bin_s;
        if let Some(open) = self.open_capacity() {
            let elapsed_s = (span.now_s - (self.end_s(open.number) - bin_s)).clamp(0.0, bin_s);
            let by_length = elapsed_s / (elapsed_s + bin_s + span.horizon_s / 2.0);
            let idle_s = (span.age_s - bin_s).max(0.0);
            let by_age = 0.8 * idle_s / (idle_s + AGEING_S + span.horizon_s);
            return estimate.moved_towards(open.rate, by_length.max(by_age));
        }
        let bound =
            self.open.and_then(|open| open.lower_bound.value()).filter(|&bound| bound > estimate.median);
        bound.map_or(estimate, |bound| estimate.moved_towards(bound, 1.0))
    }
}

impl TryFrom<Stored> for Series {
    type Error = InvalidState;

    fn try_from(state: Stored) -> Result<Self, InvalidState> {
        let is_open_valid = |open: &OpenBin| {
            open.capacity.is_valid() && open.lower_bound.is_valid() && open.rtt_min.is_none_or(is_amount)
        };
        let numbers = state.tracker.bins.iter().chain(&state.bound).map(|bin| bin.number);
        let is_valid = state.settings.check().is_ok()
            && (numbers.chain(state.open.map(|open| open.number)))
                .all(|bin| state.end_s(bin).abs() <= 2.0 * TIME_MAX_S)
            && state.open.iter().all(is_open_valid)
            && state.bound.is_none_or(|bound| is_amount(bound.rate))
            && state.rtt_drift.is_valid(Signal::Rtt)
            && state.tracker.is_valid(&state.settings);
        if is_valid { Ok(Self(state)) } else { Err(InvalidState) }
    }
}
