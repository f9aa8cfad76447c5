//! Tests of the first seconds of a path, of steps in its rate, and of the ETAs that result.
use super::*;

/// Kilobytes that the peer acknowledged in each second on an emulated link of 5 Mbit/s.
const SENT: [f64; 20] = [
    532.0, 593.0, 492.0, 555.0, 599.0, 569.0, 574.0, 558.0, 600.0, 550.0, 578.0, 514.0, 593.0, 601.0, 586.0,
    603.0, 578.0, 603.0, 603.0, 601.0,
];
/// Kilobytes in the chunks that a fetch completed in each second on the same link.
const FETCHED: [f64; 22] = [
    0.0, 0.0, 0.0, 0.0, 0.0, 0.0, 1835.0, 0.0, 131.0, 0.0, 3670.0, 1704.0, 393.0, 655.0, 524.0, 656.0, 655.0,
    524.0, 525.0, 786.0, 524.0, 525.0,
];

impl Path {
    /// Adds one capacity a second, with log-normal noise of size `noise` around `rate`.
    fn seconds(&mut self, seconds: usize, rate: f64, noise: f64) {
        for _ in 0..seconds {
            let factor = (noise * self.rng.sample::<f64, _>(StandardNormal)).exp();
            self.now_s += 1.0;
            self.series.observe(self.now_s, Sample::Capacity(rate * factor), self.model.as_ref());
        }
    }

    fn eta(&self, bytes: f64, source: Source) -> Eta {
        let forecast = |horizon_s| Some(self.series.forecast(self.now_s, horizon_s)?.select(source));
        Eta::new(Backlog { bytes, error: 0.0 }, forecast).unwrap()
    }
}

fn recent(samples: impl IntoIterator<Item = f64>) -> Forecast {
    let mut recent = RecentRate::default();
    samples.into_iter().for_each(|rate| recent.push(rate));
    recent.forecast(0.95).unwrap()
}

fn width(forecast: Forecast) -> f64 {
    (forecast.high - forecast.low) / forecast.median
}

#[test]
fn the_first_forecast_of_a_steady_path_is_close_to_its_rate() {
    for sample in [Sample::Capacity, Sample::LowerBound] {
        let mut path = Path::new(None);
        for rate in [30.0, 98.0, 101.0, 100.0, 99.0, 100.0] {
            path.now_s += 1.0;
            path.series.observe(path.now_s, sample(rate), None);
        }
        let forecast = path.predict().heuristic;
        assert!(forecast.low > 94.0 && forecast.contains(100.0), "{forecast:?}");
    }
}

#[test]
fn the_width_follows_the_noise() {
    let sent = recent(SENT);
    assert!(width(sent) < 0.14 && sent.contains(585.0), "{sent:?}");
    let fetched = recent(FETCHED);
    assert!(width(fetched) < 0.3 && fetched.contains(590.0), "{fetched:?}");
    let erratic = recent([40.0, 160.0, 160.0, 40.0, 40.0, 160.0]);
    assert!(erratic.low < 65.0 && erratic.high > 150.0, "{erratic:?}");
    // A counter that advances in whole chunks has a large variance, but its mean is precise.
    let chunked = recent((0..40).map(|second| f64::from((second + 1) * 6 / 5 - second * 6 / 5)));
    assert!(width(chunked) < 0.2 && chunked.contains(1.2), "{chunked:?}");
}

#[test]
fn an_eta_is_narrow_on_a_steady_path_and_follows_a_step_within_ten_seconds() {
    for (history_s, factor) in [(20, 0.5), (20, 2.0), (130, 0.5), (1500, 0.5), (1500, 0.7)] {
        let mut path = Path::new(Some(shipped()));
        path.seconds(history_s, 100.0, 0.02);
        for (seconds, rate) in [(0, 100.0), (10, 100.0 * factor), (70, 100.0 * factor)] {
            path.seconds(seconds, rate, 0.02);
            for source in [Source::Heuristic, Source::Model] {
                let eta = path.eta(90.0 * rate, source);
                let context = format!("{history_s} s, then {seconds} s at {rate}: {eta:?}");
                assert!((eta.median_s - 90.0).abs() < 3.0 && eta.contains(90.0), "{context}");
                assert!(seconds == 10 || eta.high_s - eta.low_s < 13.0, "{context}");
            }
        }
    }
}

#[test]
fn repeated_steps_widen_the_interval_until_they_are_forgotten() {
    let varying = || [100.0, 50.0, 100.0, 50.0].into_iter().flat_map(|rate| [rate; 15]);
    assert!(recent(varying()).contains(80.0));
    assert!(width(recent(varying().chain([50.0; 300]))) < 0.03);
}

#[test]
fn a_rate_of_zero_gives_no_eta() {
    let mut recent = RecentRate::default();
    [100.0; 20].into_iter().chain([0.0; 4]).for_each(|rate| recent.push(rate));
    assert_eq!(Eta::new(Backlog { bytes: 1.0, error: 0.0 }, |_| recent.forecast(0.95)), None);
}

#[test]
fn on_a_wandering_path_etas_are_calibrated_and_beat_the_current_rate() {
    let (mut etas, mut covered) = (0.0, 0.0);
    let (mut error_s, mut current_rate_error_s, mut width_s, mut total_s) = (0.0, 0.0, 0.0, 0.0);
    for seed in 0..20 {
        let mut rng = StdRng::seed_from_u64(seed);
        let mut log_rate = 0.0;
        let next = |_| {
            log_rate = 0.95 * log_rate + 0.08 * rng.sample::<f64, _>(StandardNormal);
            100.0 * f64::exp(log_rate)
        };
        let rates: Vec<f64> = (0..200).map(next).collect();
        let mut path = Path::new(None);
        for (second, &rate) in rates[..160].iter().enumerate() {
            path.seconds(1, rate, 0.0);
            if second < 4 {
                continue;
            }
            for true_s in [5, 15, 40] {
                let bytes: f64 = rates[second + 1..][..true_s].iter().sum();
                let current_rate = rates[second - 3..=second].iter().sum::<f64>() / 4.0;
                let eta = path.eta(bytes, Source::Heuristic);
                let true_s = true_s as f64;
                etas += 1.0;
                covered += f64::from(eta.contains(true_s));
                error_s += (eta.median_s - true_s).abs();
                current_rate_error_s += (bytes / current_rate - true_s).abs();
                width_s += eta.high_s - eta.low_s;
                total_s += true_s;
            }
        }
    }
    assert!(covered > 0.9 * etas, "{covered} of {etas}");
    assert!(error_s < 0.95 * current_rate_error_s, "{error_s} s, and {current_rate_error_s} s by division");
    assert!(width_s < total_s, "{width_s} s of {total_s} s");
}

#[test]
fn a_higher_lower_bound_raises_the_forecast_of_a_wandering_path() {
    let mut path = Path::new(None);
    path.seconds(40, 100.0, 0.2);
    let mut forecast_after = |rate| {
        path.now_s += 1.0;
        path.series.observe(path.now_s, Sample::LowerBound(rate), None);
        path.series.forecast(path.now_s, 5.0).unwrap().heuristic.median
    };
    let before = forecast_after(10.0);
    assert!(before > 70.0 && forecast_after(160.0) > 1.1 * before, "{before}");
}
