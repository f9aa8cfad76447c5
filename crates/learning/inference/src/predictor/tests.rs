//! Tests of a series on generated rates.
mod steps;

use std::collections::BTreeMap;

use proptest::prelude::*;
use rand::{RngExt, SeedableRng, rngs::StdRng};
use rand_distr::StandardNormal;

use super::*;
use crate::{
    gate::{Fallback, Source},
    model::{Card, ModelError, ModelFile, Tensor},
};

const BIN_S: f64 = 30.0;
const HORIZON_S: f64 = 300.0;

/// A series with the default settings that gets one sample in each bin.
struct Path {
    series: Series,
    now_s: f64,
    model: Option<Model>,
    rng: StdRng,
}

impl Path {
    fn new(model: Option<Model>) -> Self {
        let series = Series::new(Settings::default()).unwrap();
        Self { series, now_s: 1.0, model, rng: StdRng::seed_from_u64(1) }
    }

    fn bin(&mut self, samples: &[Sample]) -> Vec<Event> {
        for &sample in samples {
            self.series.observe(self.now_s, sample, self.model.as_ref());
        }
        self.now_s += BIN_S;
        self.series.advance(self.now_s, self.model.as_ref())
    }

    /// Adds `bins` capacities with log-normal noise of size `noise` around `rate`.
    fn noisy(&mut self, bins: usize, rate: f64, noise: f64) -> Vec<Event> {
        let mut events = Vec::new();
        for _ in 0..bins {
            let factor = (noise * self.rng.sample::<f64, _>(StandardNormal)).exp();
            events.extend(self.bin(&[Sample::Capacity(rate * factor)]));
        }
        events
    }

    fn predict(&self) -> Prediction {
        self.series.forecast(self.now_s, HORIZON_S).unwrap()
    }
}

fn shipped() -> Model {
    altered(|_, _| ()).unwrap()
}

fn altered(change: impl FnOnce(&mut Card, &mut BTreeMap<String, Tensor>)) -> Result<Model, ModelError> {
    let file = ModelFile::parse(SHIPPED)?;
    let (mut card, mut tensors) = (file.card().clone(), file.tensors().clone());
    change(&mut card, &mut tensors);
    Model::from_file(&ModelFile::new(&card, &tensors)?)
}

fn shifts(events: &[Event]) -> Vec<Shift> {
    events
        .iter()
        .filter_map(|event| if let Event::Drift(shift) = event { Some(*shift) } else { None })
        .collect()
}

fn scores(events: Vec<Event>) -> Scores {
    let mut scores = Scores::default();
    for event in events {
        if let Event::Scored(outcome) = event {
            scores.record(outcome);
        }
    }
    scores
}

#[track_caller]
fn assert_near(found: f64, expected: f64, tolerance: f64) {
    assert!((found / expected - 1.0).abs() <= tolerance, "{found} is not within {tolerance} of {expected}");
}

#[test]
fn a_path_without_recent_evidence_has_no_forecast() {
    let mut path = Path::new(None);
    path.bin(&[Sample::Rtt(0.02), Sample::Capacity(f64::NAN), Sample::Capacity(-1.0)]);
    assert_eq!(path.series.forecast(path.now_s, HORIZON_S), None);
    path.noisy(5, 100.0, 0.1);
    assert!(path.series.forecast(path.now_s + AGE_MAX_S - 60.0, HORIZON_S).is_some());
    assert_eq!(path.series.forecast(path.now_s + AGE_MAX_S + 60.0, HORIZON_S), None);
}

#[test]
fn both_sources_beat_the_last_value_and_cover_95_percent() {
    let mut path = Path::new(Some(shipped()));
    assert_eq!(scores(path.noisy(100, 100.0, 0.3)).summary(Source::Heuristic), None);
    let scores = scores(path.noisy(1000, 100.0, 0.3));
    for source in [Source::Heuristic, Source::Model] {
        let summary = scores.summary(source).unwrap();
        assert!(summary.skill > 0.5 && summary.accuracy > 0.88, "{source:?}: {summary:?}");
        assert!((0.92..=0.98).contains(&summary.coverage), "{source:?}: {summary:?}");
    }
}

#[test]
fn forecasts_scale_with_the_unit_of_the_rate() {
    let [slow, fast] = [1.0, 1e9].map(|rate| {
        let mut path = Path::new(Some(shipped()));
        path.noisy(50, rate, 0.2);
        path.predict().learned.unwrap()
    });
    assert_near(fast.median, slow.median * 1e9, 1e-4);
    assert_near(fast.low, slow.low * 1e9, 1e-4);
}

#[test]
fn a_lower_bound_can_raise_a_forecast_but_not_lower_it() {
    let mut path = Path::new(None);
    path.bin(&[Sample::LowerBound(10.0)]);
    assert_eq!((path.predict().evidence, path.predict().heuristic.median), (Evidence::LowerBound, 10.0));
    path.noisy(30, 100.0, 0.05);
    for _ in 0..30 {
        path.bin(&[Sample::LowerBound(10.0)]);
    }
    assert_eq!(path.predict().evidence, Evidence::Capacity);
    assert_near(path.predict().heuristic.median, 100.0, 0.05);
    for _ in 0..30 {
        path.bin(&[Sample::LowerBound(400.0)]);
    }
    assert!(path.predict().heuristic.median > 350.0, "{:?}", path.predict());
}

#[test]
fn intervals_widen_with_age() {
    let mut path = Path::new(None);
    path.noisy(100, 100.0, 0.05);
    let lows = [0.0, 600.0, 86_400.0]
        .map(|age_s| path.series.forecast(path.now_s + age_s, HORIZON_S).unwrap().heuristic.low);
    assert!(lows[0] > 85.0 && lows[1] < lows[0] - 5.0 && lows[2] < lows[1] - 5.0, "{lows:?}");
}

#[test]
fn a_tenfold_shift_is_severe_drift_and_the_forecast_follows_it() {
    let mut path = Path::new(Some(shipped()));
    assert_eq!(shifts(&path.noisy(200, 100.0, 0.1)), []);
    let spike = [path.noisy(2, 10.0, 0.1), path.noisy(30, 100.0, 0.1)].concat();
    assert_eq!(shifts(&spike), []);
    let found = shifts(&path.noisy(15, 10.0, 0.1));
    assert!(matches!(found[..], [shift] if shift.signal == Signal::Rate && shift.is_severe()), "{found:?}");
    for source in [Source::Heuristic, Source::Model] {
        let forecast = path.predict().select(source);
        assert!(forecast.median < 30.0 && forecast.contains(10.0), "{source:?}: {forecast:?}");
    }
}

#[test]
fn a_new_route_is_drift_of_the_rtt() {
    let mut path = Path::new(None);
    let mut run =
        |rtt| (0..20).flat_map(|_| path.bin(&[Sample::Rtt(rtt), Sample::Rtt(500.0)])).collect::<Vec<_>>();
    assert_eq!(shifts(&[run(20.0), run(21.0)].concat()), []);
    let found = shifts(&run(42.0));
    assert!(matches!(found[..], [shift] if shift.signal == Signal::Rtt), "{found:?}");
    assert_near(found[0].ratio, 2.0, 0.01);
}

#[test]
fn an_idle_path_is_forecast_from_its_daily_profile() {
    let mut path = Path::new(None);
    for hour in 0..48 {
        path.noisy(6, if hour % 24 < 12 { 200.0 } else { 50.0 }, 0.02);
        path.now_s += 3600.0 - 6.0 * BIN_S;
    }
    let at =
        |hour: f64| path.series.forecast(path.now_s + hour * 3600.0, HORIZON_S).unwrap().heuristic.median;
    assert_near(at(8.0), 200.0, 0.15);
    assert_near(at(20.0), 50.0, 0.15);
}

#[test]
fn the_heuristic_answers_if_the_model_cannot() {
    let narrow = altered(|card, _| card.feature_ranges[0].max = card.feature_ranges[0].min).unwrap();
    let overflowing = altered(|_, tensors| {
        tensors.iter_mut().for_each(|(_, tensor)| tensor.values.fill(f32::MAX));
        tensors.get_mut("gates.weight").unwrap().values.fill(0.0);
    });
    let mut expected = None;
    for (model, reason) in [
        (None, Fallback::Missing),
        (Some(narrow), Fallback::OutOfRange),
        (Some(overflowing.unwrap()), Fallback::NotFinite),
    ] {
        let mut path = Path::new(model);
        path.noisy(20, 100.0, 0.1);
        assert_eq!(path.predict().learned, Err(reason));
        assert_eq!(path.predict().select(Source::Model), *expected.get_or_insert(path.predict().heuristic));
    }
}

#[test]
fn a_model_with_the_wrong_structure_is_rejected() {
    for model in [
        altered(|card, _| card.schema += 1),
        altered(|card, _| drop(card.feature_ranges.pop())),
        altered(|_, tensors| drop(tensors.remove("output.bias"))),
        altered(|_, tensors| tensors.get_mut("gates.weight").unwrap().shape.reverse()),
    ] {
        assert!(matches!(model, Err(ModelError::Schema { .. } | ModelError::Structure(_))), "{model:?}");
    }
}

#[test]
fn a_stored_series_continues_as_before_and_a_damaged_one_is_rejected() {
    let [mut kept, mut restored] = [(); 2].map(|()| Path::new(Some(shipped())));
    for path in [&mut kept, &mut restored] {
        path.noisy(150, 100.0, 0.2);
    }
    let mut stored = serde_json::to_value(&restored.series).unwrap();
    restored.series = serde_json::from_value(stored.clone()).unwrap();
    assert_eq!(restored.noisy(20, 80.0, 0.2), kept.noisy(20, 80.0, 0.2));
    stored["tracker"]["bins"][0]["rate"] = (-1.0).into();
    assert!(serde_json::from_value::<Series>(stored).is_err());
}

#[test]
fn new_settings_keep_the_measurements() {
    let mut path = Path::new(None);
    path.noisy(40, 100.0, 0.05);
    let shorter =
        path.series.with_settings(Settings { sequence_length: 10, ..Settings::default() }, None).unwrap();
    assert_eq!(shorter.forecast(path.now_s, HORIZON_S), Some(path.predict()));
    assert!(serde_json::from_value::<Series>(serde_json::to_value(shorter).unwrap()).is_ok());
    path.series = path.series.with_settings(Settings { bin_s: 60.0, ..Settings::default() }, None).unwrap();
    assert_eq!(path.series.bins().count(), 19);
    assert_near(path.predict().heuristic.median, 100.0, 0.05);
    assert!(path.series.with_settings(Settings { confidence: 1.0, ..Settings::default() }, None).is_err());
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(24))]

    /// The clock may also step back.
    #[test]
    fn any_samples_give_ordered_forecasts_and_a_state_that_can_be_stored(
        steps in prop::collection::vec((-60.0..400.0, 0..4_u8, -320..35_i32), 1..60),
    ) {
        let mut path = Path::new(Some(shipped()));
        for (step_s, kind, exponent) in steps {
            let value = 10_f64.powi(exponent);
            let sample = [Sample::Capacity(value), Sample::Capacity(0.0), Sample::LowerBound(value), Sample::Rtt(value)];
            path.now_s += step_s;
            path.series.observe(path.now_s, sample[usize::from(kind)], path.model.as_ref());
            for prediction in [0.0, HORIZON_S, 1e7].into_iter().filter_map(|horizon_s| path.series.forecast(path.now_s, horizon_s)) {
                for Forecast { median, low, high } in [prediction.heuristic, prediction.select(Source::Model)] {
                    prop_assert!(0.0 <= low && low <= median && median <= high && high.is_finite(), "{prediction:?}");
                }
            }
        }
        prop_assert!(serde_json::from_str::<Series>(&serde_json::to_string(&path.series).unwrap()).is_ok());
    }
}
