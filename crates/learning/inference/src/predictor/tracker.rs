//! Processes the completed bins of one series: it updates the experts and the LSTM, detects drift of the rate, and has
//! each horizon score its old forecasts and issue new ones.
use std::collections::VecDeque;

use serde::{Deserialize, Serialize};

use super::{
    cusum::{Cusum, Shift, Signal},
    experts::Experts,
    features::{Features, Input},
    forecast::Estimate,
    horizon::{Basis, Horizon, Issued},
    model::{Memory, Model},
    scores::Outcome,
    settings::Settings,
    statistics::{is_amount, push_bounded},
};
use crate::gate::Fallback;

/// The measured capacity in one bin.
#[derive(Debug, Clone, Copy, PartialEq, Serialize, Deserialize)]
pub struct Bin {
    /// The start of the bin, divided by the length of a bin.
    pub number: i64,
    /// The mean of the bin's samples.
    pub rate: f64,
}

/// A result of completing a bin.
#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Event {
    /// The outcome of a forecast over [`Settings::horizon_s`] is known.
    Scored(Outcome),
    /// The rate or the RTT has shifted, and the moving averages were restarted.
    Drift(Shift),
}

/// The state that is updated whenever a bin is completed.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct Tracker {
    pub(super) bins: VecDeque<Bin>,
    pub(super) experts: Experts,
    pub(super) features: Features,
    /// The LSTM's inputs. The older half is dropped when they reach twice the sequence length.
    inputs: VecDeque<Input>,
    drift: Cusum,
    /// In ascending order of length.
    horizons: Vec<Horizon>,
    #[serde(skip)]
    memory: Memory,
    /// The reason why the LSTM gave no output for the last bin.
    #[serde(skip)]
    fallback: Option<Fallback>,
}

/// Both estimates for one horizon.
pub(super) struct Estimates {
    pub(super) heuristic: Estimate,
    pub(super) learned: Result<Estimate, Fallback>,
    /// The requested horizon in bins, clamped to the range of the tracked horizons.
    pub(super) tracked_bins: f64,
}

impl Tracker {
    pub(super) fn new(settings: &Settings) -> Self {
        Self {
            bins: VecDeque::new(),
            experts: Experts::default(),
            features: Features::default(),
            inputs: VecDeque::new(),
            drift: Cusum::new(Signal::Rate),
            horizons: settings.horizons().into_iter().map(Horizon::new).collect(),
            memory: Memory::default(),
            fallback: None,
        }
    }

    /// Adds a completed bin. `rtt_shift` is a shift of the RTT that was detected in the same bin.
    pub(super) fn push(
        &mut self,
        bin: Bin,
        rtt_shift: Option<Shift>,
        settings: &Settings,
        model: Option<&Model>,
    ) -> Vec<Event> {
        let mut events = Vec::new();
        for horizon in &mut self.horizons {
            let outcomes = horizon.score(bin.number, bin.rate, settings.confidence);
            if horizon.bins == settings.bins(settings.horizon_s) {
                events.extend(outcomes.into_iter().map(Event::Scored));
            }
        }
        let idle_bins = self.bins.back().map_or(0.0, |last| bin.number as f64 - last.number as f64 - 1.0);
        if idle_bins > 0.0 {
            self.experts.skip(idle_bins);
        }
        push_bounded(&mut self.bins, bin, settings.history_bins());
        self.experts.push(bin.number as f64 * settings.bin_s, self.bins.iter().rev().map(|bin| bin.rate));
        self.inputs.push_back(self.features.push(bin.rate));
        if self.inputs.len() >= 2 * settings.sequence_length {
            self.shorten_inputs(settings.sequence_length);
        }
        let rate_shift = self.drift.push(bin.rate + self.features.scale().offset);
        if let Some(shift) = rate_shift.or(rtt_shift) {
            let start = self.bins.len().saturating_sub(shift.samples);
            self.experts.restart(self.bins.range(start..).map(|bin| bin.rate));
        }
        events.extend(rate_shift.map(Event::Drift));
        self.issue(bin.number, settings, model);
        events
    }

    /// The estimates after the last bin, interpolated between the tracked horizons on a logarithmic axis.
    pub(super) fn estimates(&self, horizon_bins: f64) -> Option<Estimates> {
        let last = self.horizons.len().checked_sub(1)?;
        let tracked_bins =
            horizon_bins.max(self.horizons[0].bins as f64).min(self.horizons[last].bins as f64);
        let longer = &self.horizons
            [self.horizons.partition_point(|other| (other.bins as f64) < tracked_bins).min(last)];
        let shorter = self.horizons.iter().rfind(|other| other.bins as f64 <= tracked_bins)?;
        let span = (longer.bins as f64 / shorter.bins as f64).ln();
        let share = if span > 0.0 { (tracked_bins / shorter.bins as f64).ln() / span } else { 0.0 };
        let (from, to) = (shorter.latest.as_ref()?, longer.latest.as_ref()?);
        let learned = |issued: &Issued| issued.learned.unwrap_or(issued.heuristic).estimate();
        let has_model = self.horizons[0].latest.is_some_and(|issued| issued.learned.is_some());
        let fallback =
            self.fallback.unwrap_or(if has_model { Fallback::OutOfRange } else { Fallback::Missing });
        Some(Estimates {
            heuristic: from.heuristic.estimate().interpolated(to.heuristic.estimate(), share),
            learned: from.learned.map(|_| learned(from).interpolated(learned(to), share)).ok_or(fallback),
            tracked_bins,
        })
    }

    /// The LSTM's own median for a tracked horizon.
    pub(super) fn lstm_median(&self, horizon_bins: usize) -> Option<f64> {
        self.horizons.iter().find(|horizon| horizon.bins == horizon_bins)?.latest?.lstm
    }

    /// Keeps the LSTM's last `length` inputs.
    pub(super) fn shorten_inputs(&mut self, length: usize) {
        self.inputs.drain(..self.inputs.len().saturating_sub(length));
        self.memory = Memory::default();
    }

    pub(super) fn is_valid(&self, settings: &Settings) -> bool {
        self.bins.len() <= settings.history_bins()
            && self.bins.iter().all(|bin| is_amount(bin.rate))
            && self.experts.is_valid()
            && self.features.is_valid()
            && self.inputs.len() < 2 * settings.sequence_length
            && self.inputs.iter().flatten().all(|input| input.is_finite())
            && self.drift.is_valid(Signal::Rate)
            && self.horizons.iter().map(|horizon| horizon.bins).eq(settings.horizons())
            && self.horizons.iter().all(Horizon::is_valid)
    }

    fn issue(&mut self, bin: i64, settings: &Settings, model: Option<&Model>) {
        let outputs = match model {
            Some(model) => model.advance(&mut self.memory, &self.inputs),
            None => {
                self.memory = Memory::default();
                Err(Fallback::Missing)
            }
        };
        self.fallback = outputs.err();
        let scale = self.features.scale();
        let peak = self.bins.iter().map(|bin| bin.rate).fold(0.0, f64::max);
        let start_s = (bin as f64 + 1.0) * settings.bin_s;
        for horizon in &mut self.horizons {
            let quantiles = outputs.and_then(|outputs| outputs.quantiles(horizon.bins));
            horizon.issue(&Basis {
                bin,
                experts: self.experts.forecasts(start_s, horizon.bins as f64 * settings.bin_s),
                lstm: quantiles.ok().map(|quantiles| quantiles.map(|encoded| scale.decode(encoded))),
                features: &self.features,
                peak,
                confidence: settings.confidence,
            });
        }
    }
}
