//! A simulated node's predictor: the product's series and built-in LSTM, fed only with the rates that the node achieved.
//! It starts without history, as a node does on first contact.

use std::sync::LazyLock;

use dwcp_inference::gate::Source;
use dwcp_inference::model::ModelFile;
use dwcp_inference::predictor::{self, Sample, Series, Settings};

use crate::queue::{Forecast, Queue};

/// The series of one node's links.
pub(super) struct Forecasts {
    uplink: Series,
    paths: Vec<Series>,
    /// The rate that each path would have had during the last round if it had come first.
    attainable: Vec<f64>,
}

/// What one path carried during a round.
#[derive(Clone, Copy)]
pub(super) struct Traffic {
    pub(super) path: usize,
    pub(super) rate: f64,
    /// The rate if the path had come first among the node's paths.
    pub(super) attainable: f64,
    /// Whether the network limited the path, and no cap or rate limit did.
    pub(super) is_full: bool,
}

impl Forecasts {
    pub(super) fn new(paths: usize) -> Self {
        let series = Series::new(Settings::default()).expect("the default settings are valid");
        Self { paths: vec![series.clone(); paths], uplink: series, attainable: vec![0.0; paths] }
    }

    /// Records the traffic of the paths during the last `busy_s`, as one sample for each second.
    pub(super) fn observe(&mut self, now_s: f64, busy_s: f64, traffic: &[Traffic]) {
        self.attainable.fill(0.0);
        for seconds_ago in (0..busy_s.ceil().min(SAMPLES_MAX) as u32).rev() {
            self.observe_second(now_s - f64::from(seconds_ago), traffic);
        }
    }

    /// Classifies the samples as docs/design/predictor.md describes.
    fn observe_second(&mut self, now_s: f64, traffic: &[Traffic]) {
        let total: f64 = traffic.iter().map(|path| path.rate).sum();
        let mut is_uplink_full = false;
        for &Traffic { path, rate, attainable, is_full } in traffic {
            // A full path that shares the uplink shows the uplink's capacity, and not its own.
            let is_held_back = rate < DOMINANT_SHARE * total;
            is_uplink_full |= is_full && is_held_back;
            let sample =
                if is_full && !is_held_back { Sample::Capacity(rate) } else { Sample::LowerBound(rate) };
            self.paths[path].observe(now_s, sample, LSTM.as_ref());
            self.attainable[path] = attainable;
        }
        if is_uplink_full {
            self.uplink.observe(now_s, Sample::Capacity(total), LSTM.as_ref());
        }
    }

    /// Sets the forecasts of the links in `queue` for `horizon_s`.
    pub(super) fn apply(&self, queue: &mut Queue, now_s: f64, horizon_s: f64) {
        let forecast = |series: &Series| {
            let forecast = series.forecast(now_s, horizon_s)?.select(Source::Model);
            Some(Forecast { low: forecast.low, median: forecast.median })
        };
        for ((path, series), attainable) in queue.paths.iter_mut().zip(&self.paths).zip(&self.attainable) {
            path.link.forecast = forecast(series);
            path.link = path.link.expecting_at_least(*attainable);
        }
        // The uplink is at least as fast as its fastest path.
        let known = queue.paths.iter().filter_map(|path| path.link.forecast).chain(forecast(&self.uplink));
        queue.uplink.forecast =
            known.reduce(|a, b| Forecast { low: a.low.max(b.low), median: a.median.max(b.median) });
    }
}

static LSTM: LazyLock<Option<predictor::Model>> = LazyLock::new(|| {
    ModelFile::parse(predictor::SHIPPED).and_then(|file| predictor::Model::from_file(&file)).ok()
});

/// A path with this share of the node's traffic is not held back by the others.
const DOMINANT_SHARE: f64 = 0.9;
/// The most samples of one round.
const SAMPLES_MAX: f64 = 60.0;
