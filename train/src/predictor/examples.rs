//! Turns traces into batches of inputs and targets for the LSTM.
//!
//! Each recorded trace is binned at several lengths, so that the model does not depend on one length of bin.
use dwcp_evaluate::{
    predictor::generated,
    traces::{Quantity, Series},
};
use dwcp_inference::{
    model::FeatureRange,
    predictor::{
        features::{Features, Input, NAMES},
        model::HORIZONS,
    },
};
use rand::{RngExt, rngs::StdRng};

/// The lengths of bins, in sampling intervals.
const BIN_FACTORS: [f64; 5] = [1.0, 2.0, 5.0, 15.0, 30.0];
const SEQUENCE_BINS_MIN: usize = 16;
/// Longer periods are cut, so that a long trace is drawn more often than a short one.
const SEQUENCE_BINS_MAX: usize = 1000;
/// The number of recorded bins that are kept in memory.
const RECORDED_BINS_MAX: usize = 10_000_000;
const GENERATED_BINS: usize = 400;
/// The shares of windows from generated traces, and from recorded series that are not capacities.
const GENERATED_SHARE: f64 = 0.45;
const OTHER_SHARE: f64 = 0.07;
/// The share of windows that begin at the start of their sequence, so that they resemble the series of a new path.
const COLD_START_SHARE: f64 = 0.15;
/// The model accepts inputs this far outside those that it has seen, as a share of their range.
const RANGE_MARGIN: f32 = 0.05;

/// All training sequences.
pub(super) struct Examples {
    capacities: Vec<Vec<Step>>,
    others: Vec<Vec<Step>>,
    generated: Vec<Vec<Step>>,
}

/// The inputs after one bin, and the encoded mean over each horizon that the trace covers.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct Step {
    pub(super) input: Input,
    pub(super) targets: [Option<f32>; HORIZONS.len()],
}

/// The size of a batch.
#[derive(Debug, Clone, Copy)]
pub(super) struct Shape {
    pub(super) windows: usize,
    pub(super) bins: usize,
}

/// Windows of consecutive steps. The outer index is time, and the inner index is the window.
pub(super) type Batch = Vec<Vec<Step>>;

impl Examples {
    /// Returns `None` if no recorded series is long enough.
    pub(super) fn new(recorded: &[Series], generated_traces: usize, rng: &mut StdRng) -> Option<Self> {
        let (mut capacities, mut others) = (Vec::new(), Vec::new());
        let share_per_series =
            RECORDED_BINS_MAX / SEQUENCE_BINS_MAX / BIN_FACTORS.len() / recorded.len().max(1);
        for series in recorded {
            let sequences = if series.quantity == Quantity::Capacity { &mut capacities } else { &mut others };
            for factor in BIN_FACTORS {
                let periods = series.busy_periods(factor * series.interval_s()).unwrap_or_default();
                let parts = periods.iter().flat_map(|period| period.bins.chunks(SEQUENCE_BINS_MAX));
                let newest_first = parts.rev().filter(|bins| bins.len() >= SEQUENCE_BINS_MIN);
                sequences.extend(newest_first.take(share_per_series.max(1)).map(steps));
            }
        }
        if capacities.is_empty() {
            capacities = std::mem::take(&mut others);
        }
        let mut generate = || {
            let factor = [1, 1, 2, 4][rng.random_range(0..4)];
            steps(
                &generated::series(rng.random(), factor * GENERATED_BINS).bins(factor as f64, GENERATED_BINS),
            )
        };
        (!capacities.is_empty()).then(|| Self {
            capacities,
            others,
            generated: (0..generated_traces).map(|_| generate()).collect(),
        })
    }

    /// Draws random windows. A short sequence is padded with steps that have no targets.
    pub(super) fn batch(&self, shape: Shape, rng: &mut StdRng) -> Batch {
        let mut batch = vec![Vec::with_capacity(shape.windows); shape.bins];
        for _ in 0..shape.windows {
            let group = match rng.random::<f64>() {
                ..GENERATED_SHARE if !self.generated.is_empty() => &self.generated,
                draw if draw > 1.0 - OTHER_SHARE && !self.others.is_empty() => &self.others,
                _ => &self.capacities,
            };
            let sequence = &group[rng.random_range(0..group.len())];
            let last_start =
                if rng.random_bool(COLD_START_SHARE) { 0 } else { sequence.len().saturating_sub(shape.bins) };
            let mut window = sequence[rng.random_range(0..=last_start)..].iter().copied();
            batch.iter_mut().for_each(|steps| steps.push(window.next().unwrap_or_default()));
        }
        batch
    }

    /// The range of each input over all sequences, with a margin.
    pub(super) fn feature_ranges(&self) -> Vec<FeatureRange> {
        let range = |(index, name): (usize, &str)| {
            let all = self.capacities.iter().chain(&self.others).chain(&self.generated).flatten();
            let values = all.map(|step| step.input[index]);
            let (min, max) =
                values.fold((f32::MAX, f32::MIN), |(min, max), value| (min.min(value), max.max(value)));
            let margin = RANGE_MARGIN * (max - min);
            FeatureRange { name: name.to_owned(), min: min - margin, max: max + margin }
        };
        NAMES.into_iter().enumerate().map(range).collect()
    }
}

fn steps(bins: &[f64]) -> Vec<Step> {
    let mut features = Features::default();
    let step = |(index, &value): (usize, &f64)| {
        let input = features.push(value);
        let scale = features.scale();
        let target = |horizon: usize| {
            let future = bins.get(index + 1..=index + horizon)?;
            Some(scale.encode(future.iter().sum::<f64>() / horizon as f64))
        };
        Step { input, targets: HORIZONS.map(target) }
    };
    bins.iter().enumerate().map(step).collect()
}
