//! Replays one series through the predictor and the gate, and sums the errors of every rule.
use std::time::Duration;

use dwcp_inference::{
    gate::{Gate, Mode, Prior, Source},
    predictor::{self, Event, Forecast, Model, Sample},
};

use super::{
    baselines::{AVERAGES, Averages},
    resolution::Resolution,
};
use crate::traces::Series;

/// The state that the traces of one set share.
pub(super) struct Replay<'a> {
    model: &'a Model,
    gate: Gate,
    /// The gate's time, in which the traces follow each other.
    clock: Duration,
}

/// The sums of one trace, and their values at the end of each block of consecutive forecasts.
#[derive(Debug, Clone, Default)]
pub(super) struct Totals {
    pub(super) sums: Sums,
    pub(super) block_ends: Vec<Sums>,
}

/// A block spans this many horizons, so that the errors of neighbouring blocks are nearly independent.
const BLOCK_HORIZONS: usize = 5;
const BLOCK_FORECASTS_MIN: usize = 30;

/// Sums over the scored forecasts. The errors are absolute.
#[derive(Debug, Clone, Default)]
pub(super) struct Sums {
    pub(super) forecasts: usize,
    pub(super) actual: f64,
    pub(super) last_value: f64,
    pub(super) averages: [f64; AVERAGES],
    pub(super) lstm: f64,
    pub(super) heuristic: IntervalSums,
    pub(super) model: IntervalSums,
    pub(super) gated: IntervalSums,
    /// The number of forecasts for which the model gave no result.
    pub(super) fallbacks: usize,
    /// The number of forecasts for which the gate chose the model.
    pub(super) promoted: usize,
}

/// Sums for a rule that gives intervals.
#[derive(Debug, Clone, Copy, Default)]
pub(super) struct IntervalSums {
    pub(super) error: f64,
    pub(super) width: f64,
    pub(super) covered: usize,
}

impl<'a> Replay<'a> {
    pub(super) fn new(model: &'a Model, prior: Prior) -> Self {
        Self { model, gate: Gate::new(Mode::Auto).with_prior(prior), clock: Duration::ZERO }
    }

    /// Scores a forecast after every bin. Scoring starts once the history is full, or halfway through a short trace.
    pub(super) fn run(
        &mut self,
        series: &Series,
        resolution: Resolution,
        totals: &mut Totals,
    ) -> Result<(), String> {
        let Totals { sums, block_ends } = totals;
        let Resolution { bin_s, history_bins, horizon_bins } = resolution;
        let block_forecasts = (BLOCK_HORIZONS * horizon_bins).max(BLOCK_FORECASTS_MIN);
        let mut path = predictor::Series::new(resolution.settings()).map_err(|error| error.to_string())?;
        let periods = series.busy_periods(bin_s).ok_or("more than 5 million bins; choose a longer --bin")?;
        let possible: usize =
            periods.iter().map(|period| period.bins.len().saturating_sub(horizon_bins)).sum();
        let (mut warm_up, mut averages) = ((history_bins - 1).min(possible / 2), Averages::default());
        for period in periods {
            let first_bin = (period.start_s / bin_s).floor();
            let running = running_totals(&period.bins);
            for (index, &value) in period.bins.iter().enumerate() {
                let now_s = (first_bin + index as f64 + 1.25) * bin_s;
                path.observe(now_s - bin_s, Sample::Capacity(value), Some(self.model));
                self.clock = self.clock.saturating_add(Duration::from_secs_f64(bin_s));
                path.advance(now_s, Some(self.model)).into_iter().for_each(|event| self.inform_gate(event));
                let average_forecasts = averages.push(value);
                let Some(total) = running.get(index + 1 + horizon_bins) else { continue };
                if warm_up > 0 {
                    warm_up -= 1;
                    continue;
                }
                let actual = (total - running[index + 1]) / horizon_bins as f64;
                sums.add_baselines(value, average_forecasts, actual);
                sums.add_predictor(&path, now_s, self.gate.source(), actual)?;
                if sums.forecasts.is_multiple_of(block_forecasts) {
                    block_ends.push(sums.clone());
                }
            }
        }
        Ok(())
    }

    fn inform_gate(&mut self, event: Event) {
        match event {
            Event::Scored(outcome) => {
                outcome.losses().and_then(|losses| self.gate.record(self.clock, losses))
            }
            Event::Drift(shift) => shift.is_severe().then(|| self.gate.record_drift(self.clock)).flatten(),
        };
    }
}

impl Sums {
    fn add_baselines(&mut self, last_value: f64, averages: [f64; AVERAGES], actual: f64) {
        self.forecasts += 1;
        self.actual += actual;
        self.last_value += (last_value - actual).abs();
        for (sum, forecast) in self.averages.iter_mut().zip(averages) {
            *sum += (forecast - actual).abs();
        }
    }

    fn add_predictor(
        &mut self,
        path: &predictor::Series,
        now_s: f64,
        source: Source,
        actual: f64,
    ) -> Result<(), String> {
        let prediction =
            path.forecast(now_s, path.settings().horizon_s).ok_or("the predictor gave no forecast")?;
        self.lstm += (path.lstm_median().unwrap_or(prediction.heuristic.median) - actual).abs();
        self.heuristic.add(prediction.heuristic, actual);
        self.model.add(prediction.select(Source::Model), actual);
        self.gated.add(prediction.select(source), actual);
        self.fallbacks += usize::from(prediction.learned.is_err());
        self.promoted += usize::from(source == Source::Model);
        Ok(())
    }
}

impl IntervalSums {
    fn add(&mut self, forecast: Forecast, actual: f64) {
        self.error += (forecast.median - actual).abs();
        self.width += forecast.high - forecast.low;
        self.covered += usize::from(forecast.contains(actual));
    }
}

/// The sums of the first 0, 1, 2 and so on values.
fn running_totals(values: &[f64]) -> Vec<f64> {
    let totals = values.iter().scan(0.0, |total, value| {
        *total += value;
        Some(*total)
    });
    [0.0].into_iter().chain(totals).collect()
}
