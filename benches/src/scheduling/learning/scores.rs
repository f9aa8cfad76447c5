//! Scores the sampled ETAs of the `eta` case against the true remaining times.
use serde_json::Value;

use crate::runner::statistics::median;

/// One response for a running transfer. All times are seconds from that response on.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Sample {
    pub(crate) true_s: f64,
    /// The field `eta`.
    pub(crate) eta: Option<Eta>,
    /// The field `eta_seconds`, which is the bytes left over the current rate.
    pub(crate) simple_s: Option<f64>,
}

#[derive(Debug, Clone, Copy)]
pub(crate) struct Eta {
    pub(crate) median_s: f64,
    pub(crate) low_s: f64,
    pub(crate) high_s: f64,
}

/// All scores are fractions, and NaN without a sample.
#[derive(Debug, PartialEq)]
pub(crate) struct Scores {
    /// The samples that have an ETA.
    pub(crate) available: f64,
    /// The ETAs whose interval contains the true time, and those whose interval ended before it.
    pub(crate) coverage: f64,
    pub(crate) late: f64,
    /// The median of the interval's width over the true time.
    pub(crate) width: f64,
    /// The errors of both estimates, on the samples that have both.
    pub(crate) eta: Errors,
    pub(crate) simple: Errors,
}

#[derive(Debug, PartialEq)]
pub(crate) struct Errors {
    /// The sum of the absolute errors over the sum of the true times.
    pub(crate) wape: f64,
    /// The median of the absolute error over the true time.
    pub(crate) median: f64,
}

impl Sample {
    pub(crate) fn new(transfer: &Value, true_s: f64) -> Self {
        let field = |name: &str| transfer["eta"][name].as_f64();
        let eta = || {
            Some(Eta {
                median_s: field("seconds")?,
                low_s: field("low_seconds")?,
                high_s: field("high_seconds")?,
            })
        };
        Self { true_s, eta: eta(), simple_s: transfer["eta_seconds"].as_f64() }
    }
}

impl Scores {
    pub(crate) fn new(samples: &[Sample]) -> Self {
        let etas = || samples.iter().filter_map(|sample| Some((sample.eta?, sample.true_s)));
        let share = |count: usize| count as f64 / etas().count() as f64;
        let paired = || samples.iter().filter_map(|it| Some((it.eta?.median_s, it.simple_s?, it.true_s)));
        Self {
            available: etas().count() as f64 / samples.len() as f64,
            coverage: share(etas().filter(|(eta, true_s)| (eta.low_s..=eta.high_s).contains(true_s)).count()),
            late: share(etas().filter(|(eta, true_s)| *true_s > eta.high_s).count()),
            width: median(etas().map(|(eta, true_s)| (eta.high_s - eta.low_s) / true_s).collect()),
            eta: Errors::new(&paired().map(|(eta_s, _, true_s)| (eta_s, true_s)).collect::<Vec<_>>()),
            simple: Errors::new(
                &paired().map(|(_, simple_s, true_s)| (simple_s, true_s)).collect::<Vec<_>>(),
            ),
        }
    }
}

impl Errors {
    /// Takes pairs of an estimate and the true time.
    fn new(pairs: &[(f64, f64)]) -> Self {
        let errors = || pairs.iter().map(|(estimate_s, true_s)| ((estimate_s - true_s).abs(), *true_s));
        let (errors_s, total_s): (Vec<f64>, Vec<f64>) = errors().unzip();
        Self {
            wape: errors_s.iter().sum::<f64>() / total_s.iter().sum::<f64>(),
            median: median(errors().map(|(error_s, true_s)| error_s / true_s).collect()),
        }
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    #[test]
    fn intervals_are_scored_on_all_etas_and_errors_on_pairs() {
        let eta = json!({ "seconds": 10.0, "low_seconds": 8.0, "high_seconds": 12.0 });
        let samples = [
            Sample::new(&json!({ "eta": eta, "eta_seconds": 4 }), 8.0),
            Sample::new(&json!({ "eta": eta, "eta_seconds": 8 }), 32.0),
            Sample::new(&json!({ "eta": eta, "eta_seconds": null }), 4.0),
            Sample::new(&json!({ "eta_seconds": 1000 }), 5.0),
        ];
        let expected = Scores {
            available: 0.75,
            coverage: 1.0 / 3.0,
            late: 1.0 / 3.0,
            width: 0.5,
            eta: Errors { wape: 0.6, median: 0.46875 },
            simple: Errors { wape: 0.7, median: 0.625 },
        };
        assert_eq!(Scores::new(&samples), expected);
    }
}
