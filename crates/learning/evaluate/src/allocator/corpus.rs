//! The capacity traces and arrival gaps from which scenarios are drawn.

use std::ops::Range;

use rand::{RngExt, rngs::StdRng};
use rand_distr::Exp1;

use crate::report::Skipped;
use crate::request::EvalError;
use crate::traces::{Content, Quantity, Series, Traces};

/// The length of a simulation step.
pub const STEP_S: f64 = 10.0;

/// The data for scenarios.
#[derive(Clone, Debug, Default)]
pub struct Corpus {
    /// The capacity traces. Scenarios need at least one.
    pub capacities: Vec<CapacityTrace>,
    /// The times between recorded arrivals. If there are none, arrivals are a Poisson process.
    pub gaps_s: Vec<f64>,
}

/// A link's capacity over time, in any unit.
#[derive(Clone, Debug)]
pub struct CapacityTrace {
    /// The path relative to the data directory.
    pub name: String,
    /// Whether training must not see the trace.
    pub is_held_out: bool,
    /// At least one bin is positive.
    bins: Vec<f64>,
    steps_per_bin: usize,
}

impl Corpus {
    /// Selects the usable traces, and lists the other files. Series without a unit count as capacities only if no file
    /// states a rate.
    ///
    /// # Errors
    /// If there is no capacity trace.
    pub fn select(Traces { traces, mut skipped }: Traces) -> Result<(Self, Vec<Skipped>), EvalError> {
        let is_rate =
            |content: &Content| matches!(content, Content::Series(s) if s.quantity == Quantity::Capacity);
        let has_rates = traces.iter().any(|trace| is_rate(&trace.content));
        let quantity = if has_rates { Quantity::Capacity } else { Quantity::Other };
        let mut corpus = Self::default();
        for trace in traces {
            let used = match &trace.content {
                Content::Series(series) if series.quantity == quantity => {
                    CapacityTrace::from_series(&trace.name, series)
                        .map(|used| {
                            corpus.capacities.push(CapacityTrace { is_held_out: trace.is_held_out(), ..used })
                        })
                        .ok_or("the link is idle most of the time, so the trace does not show its capacity")
                }
                Content::Arrivals(arrivals) => {
                    corpus.gaps_s.extend(arrivals.windows(2).map(|pair| pair[1].time_s - pair[0].time_s));
                    Ok(())
                }
                Content::Series(_) | Content::Matrices(_) => {
                    Err("neither a capacity trace nor a list of arrivals")
                }
            };
            skipped.extend(used.err().map(|reason| Skipped { name: trace.name, reason: reason.to_owned() }));
        }
        if corpus.capacities.is_empty() {
            return Err(EvalError::NoData {
                expected: "capacity traces, such as lines of `seconds Mbit/s`",
                skipped,
            });
        }
        Ok((corpus, skipped))
    }

    /// Draws `count` arrival times between 0 and 1 from consecutive recorded gaps, which preserves their burstiness.
    pub(super) fn arrivals(&self, count: usize, rng: &mut StdRng) -> Vec<f64> {
        let start = rng.random_range(0..self.gaps_s.len().max(1));
        let mut gaps: Vec<f64> = self.gaps_s.iter().cycle().skip(start).take(count + 1).copied().collect();
        if !gaps.iter().sum::<f64>().is_normal() {
            gaps = (0..=count).map(|_| rng.sample(Exp1)).collect();
        }
        let (total, mut time) = (gaps.iter().sum::<f64>(), 0.0);
        let advance = |gap: &f64| {
            time += gap;
            time / total
        };
        gaps[..count].iter().map(advance).collect()
    }
}

impl CapacityTrace {
    /// A trace with one rate for each step. Returns `None` if no rate is positive.
    pub fn new(name: &str, rates: Vec<f64>) -> Option<Self> {
        let peak = rates.iter().copied().fold(0.0, f64::max);
        let bins = rates.into_iter().map(|rate| rate / peak).collect();
        peak.is_normal().then(|| Self { name: name.to_owned(), is_held_out: false, bins, steps_per_bin: 1 })
    }

    fn from_series(name: &str, series: &Series) -> Option<Self> {
        if series.is_app_limited() {
            return None;
        }
        let steps_per_bin = (series.interval_s() / STEP_S).clamp(1.0, 1e6) as usize;
        // The bound keeps a trace with a long gap from filling memory.
        let bins = series.bins(steps_per_bin as f64 * STEP_S, 4 * series.samples.len());
        Self::new(name, bins).map(|trace| Self { steps_per_bin, ..trace })
    }

    /// The length of the trace.
    pub fn duration_s(&self) -> f64 {
        (self.bins.len() * self.steps_per_bin) as f64 * STEP_S
    }

    /// The part of the trace between two fractions of its length, or `None` if that part has no capacity.
    pub fn part(&self, fractions: Range<f64>) -> Option<Self> {
        let at = |fraction: f64| (fraction * self.bins.len() as f64) as usize;
        let bins = self.bins.get(at(fractions.start)..at(fractions.end))?.to_vec();
        Self::new(&self.name, bins).map(|part| Self { steps_per_bin: self.steps_per_bin, ..part })
    }

    /// Draws the rates of `steps` steps, scaled so that their mean over `measured` is 1. The trace is mirrored at its
    /// ends, so it may be of any length. The measured part starts at a bin with some capacity.
    pub fn window(&self, steps: usize, measured: Range<usize>, rng: &mut StdRng) -> Vec<f64> {
        let (length, period) = (self.bins.len(), 2 * self.bins.len() * self.steps_per_bin);
        let drawn = rng.random_range(0..length);
        let bin = (drawn..length).chain(0..drawn).find(|bin| self.bins[*bin] > 1e-9).unwrap_or(drawn);
        let start = bin * self.steps_per_bin + period - measured.start % period;
        let rate = |step: usize| {
            let bin = (start + step) % period / self.steps_per_bin;
            self.bins[bin.min(2 * length - 1 - bin)]
        };
        let rates: Vec<f64> = (0..steps).map(rate).collect();
        let mean = rates[measured.clone()].iter().sum::<f64>() / measured.len() as f64;
        rates.into_iter().map(|rate| rate / mean).collect()
    }
}
