//! Scores forecasts against what happened, for the gate and for the metrics.
use std::collections::VecDeque;

use super::{forecast::Forecast, statistics::push_bounded};
use crate::gate::{Losses, SCORED_MIN, Source};

const WINDOW: usize = 1000;

/// The forecasts for one span of time, and the mean rate that was then measured.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Outcome {
    /// The measured mean.
    pub actual: f64,
    /// The path's typical rate, which is positive. Errors are divided by it, so that all paths count equally.
    pub level: f64,
    /// The last bin before the span.
    pub last_value: f64,
    /// The heuristic's forecast.
    pub heuristic: Forecast,
    /// The learned forecast, if the model gave one.
    pub learned: Option<Forecast>,
}

/// The scores of the last 1,000 outcomes on all paths.
#[derive(Debug, Clone, Default)]
pub struct Scores {
    recent: VecDeque<Outcome>,
}

/// The scores of one source.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Summary {
    /// One minus the mean relative error, with each error capped at 1.
    pub accuracy: f64,
    /// The share of the last value's error that the forecasts avoided, from -1 to 1.
    pub skill: f64,
    /// The share of outcomes inside their interval.
    pub coverage: f64,
    /// The number of outcomes behind these scores.
    pub outcomes: usize,
}

impl Outcome {
    /// The paired losses for the gate, if the model gave a forecast.
    pub fn losses(&self) -> Option<Losses> {
        let learned = self.learned?;
        Some(Losses { heuristic: self.loss(self.heuristic.median), model: self.loss(learned.median) })
    }

    fn loss(&self, forecast: f64) -> f64 {
        (forecast - self.actual).abs() / self.level
    }
}

impl Scores {
    /// Adds an outcome.
    pub fn record(&mut self, outcome: Outcome) {
        push_bounded(&mut self.recent, outcome, WINDOW);
    }

    /// The scores of `source`, with the heuristic in place of a model that gave no forecast. `None` before 100 outcomes.
    pub fn summary(&self, source: Source) -> Option<Summary> {
        let outcomes = self.recent.len();
        if outcomes < SCORED_MIN {
            return None;
        }
        let (mut relative, mut loss, mut last_value_loss, mut covered) = (0.0, 0.0, 0.0, 0.0);
        for outcome in &self.recent {
            let forecast = match outcome.learned {
                Some(learned) if source == Source::Model => learned,
                _ => outcome.heuristic,
            };
            relative +=
                ((forecast.median - outcome.actual).abs() / outcome.actual.max(f64::MIN_POSITIVE)).min(1.0);
            loss += outcome.loss(forecast.median);
            last_value_loss += outcome.loss(outcome.last_value);
            covered += f64::from(forecast.contains(outcome.actual));
        }
        let count = outcomes as f64;
        // The margin makes the skill 0 on a constant path, where both losses are rounding errors.
        let margin = 1e-4 * count;
        let skill = (1.0 - (loss + margin) / (last_value_loss + margin)).max(-1.0);
        Some(Summary { accuracy: 1.0 - relative / count, skill, coverage: covered / count, outcomes })
    }
}
