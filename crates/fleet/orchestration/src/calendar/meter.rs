//! Estimates one direction of a site's connection from probes and from the traffic of orders.
//!
//! A forwarder cannot tell whether its link or its partners limit it. Traffic is therefore a lower bound, which can raise
//! or confirm the estimate but never lowers it. Only a probe can lower it. A few seconds of traffic give the first lower
//! bound, so an order on an unmeasured link needs no probe if its own rate meets its deadline.
use dwcp_inference::predictor::RecentRate;

use super::report::{AccessLink, Forecast, Limit};

/// The estimate of one link. Times are seconds on any monotonic clock, and rates are bytes per second.
#[derive(Debug, Clone, Default)]
pub struct Meter {
    estimate: Option<Estimate>,
    window: Option<Window>,
    /// The traffic since the link was last idle, and the time of its last sample.
    recent: RecentRate,
    sampled_s: f64,
    planning_rate: Option<f64>,
    /// An EWMA of the traffic, and the sum of its samples' weights, which approaches 1.
    weighted_rate: f64,
    total_weight: f64,
}

/// A log-normal distribution.
#[derive(Debug, Clone, Copy)]
struct Estimate {
    rate: f64,
    /// The variance of the logarithm of a measurement around the estimate that preceded it.
    variance: f64,
    probes: u32,
    /// When a probe or the traffic last reached the estimate.
    confirmed_s: f64,
}

/// The traffic since the start of the current window.
#[derive(Debug, Clone, Copy)]
struct Window {
    start_s: f64,
    bytes: f64,
}

impl Meter {
    /// Adds the bytes that have crossed the link since the last call.
    pub fn handle_traffic(&mut self, now_s: f64, bytes: f64) {
        self.raise_lower_bound(now_s, bytes);
        let Some(window) = &mut self.window else {
            self.window = Some(Window { start_s: now_s, bytes: 0.0 });
            return;
        };
        window.bytes += bytes;
        if now_s - window.start_s < WINDOW_S {
            return;
        }
        let rate = window.bytes / (now_s - window.start_s);
        let weight = ((now_s - window.start_s) / MEAN_RATE_S).min(1.0);
        self.weighted_rate += (rate - self.weighted_rate) * weight;
        self.total_weight += (1.0 - self.total_weight) * weight;
        *window = Window { start_s: now_s, bytes: 0.0 };
        let is_confirmed =
            |estimate: &&mut Estimate| estimate.probes > 0 && rate >= CONFIRMING_SHARE * estimate.rate;
        if let Some(estimate) = self.estimate.as_mut().filter(is_confirmed) {
            estimate.update(now_s, rate.max(estimate.rate), TRAFFIC_GAIN);
        }
    }

    /// Keeps the best lower bound that the traffic has shown, unless a probe has measured the link.
    fn raise_lower_bound(&mut self, now_s: f64, bytes: f64) {
        let elapsed_s = now_s - std::mem::replace(&mut self.sampled_s, now_s);
        let rate = bytes / elapsed_s.max(SAMPLE_MIN_S);
        // The link is idle, and the samples of a pause would lower the bound of the next busy period.
        if rate < TRAFFIC_MIN_BYTES_PER_S {
            self.recent = RecentRate::default();
            return;
        }
        self.recent.push(rate);
        if self.recent.samples() < BOUND_SAMPLES_MIN {
            return;
        }
        let Some(seen) = self.recent.forecast(0.95) else {
            return;
        };
        let deviation = (seen.median / seen.low.max(1.0)).ln() / Z_95;
        let bound =
            Estimate { rate: seen.median, variance: deviation.powi(2), probes: 0, confirmed_s: now_s };
        // Less traffic does not mean a slower link, so a recent bound yields only to one that is at least as high.
        let is_replaced = |old: Estimate| {
            old.probes == 0 && (!old.is_recent(now_s) || bound.forecast().low >= old.forecast().low)
        };
        if self.estimate.is_none_or(is_replaced) {
            self.estimate = Some(bound);
        }
    }

    /// Adds the link's total rate during a probe.
    pub fn handle_probe(&mut self, now_s: f64, rate: f64) {
        let rate = rate.clamp(1.0, u64::MAX as f64);
        match &mut self.estimate {
            Some(estimate) if estimate.probes > 0 => {
                estimate.update(now_s, rate, PROBE_GAIN);
                estimate.probes = estimate.probes.saturating_add(1);
            }
            // A lower bound may be far below the capacity, so the first probe replaces it instead of being averaged
            // with it.
            Some(_) | None => self.estimate = Some(Estimate::probed(now_s, rate)),
        }
    }

    /// The link as it is published. `predicted` is the predictor's forecast, if it rests on recent measurements of a
    /// full link; it takes precedence unless this meter has since seen more.
    pub fn report(
        &mut self,
        now_s: f64,
        predicted: Option<Forecast>,
        limits: Vec<Limit>,
        unix_s: u64,
    ) -> AccessLink {
        let is_recent = |estimate: &Estimate| estimate.is_recent(now_s);
        let needs_probe =
            predicted.is_none() && !self.estimate.is_some_and(|it| it.probes > 0 && is_recent(&it));
        let is_outdone =
            |it: &Forecast| self.estimate.is_some_and(|own| is_recent(&own) && own.rate > it.high as f64);
        // Other members promise on a lower bound without a probe, so an old one is not published.
        let own = self.estimate.filter(|own| own.probes > 0 || is_recent(own));
        let forecast = predicted.filter(|it| !is_outdone(it)).or(own.map(Estimate::forecast));
        let busy_percent =
            forecast.map_or(0.0, |it| 100.0 * self.mean_rate() / it.median.max(1) as f64).min(100.0) as u8;
        let link = AccessLink { forecast, limits, planning_bytes_per_s: None, busy_percent, needs_probe };
        // A lower bound must not decide on partners: a node that had little to forward would be given even less.
        let measured = forecast.filter(|it| !it.is_lower_bound).map_or(f64::INFINITY, |it| it.median as f64);
        let rate = measured.min(link.lowest_limit(unix_s as f64, unix_s as f64 + 1.0));
        // A new planning rate can change the partners of every node, so small changes are not published.
        if self.planning_rate.is_none_or(|planned| (rate / planned).max(planned / rate) > REPLANNING_RATIO) {
            self.planning_rate = Some(rate.max(1.0)).filter(|rate| rate.is_finite());
        }
        AccessLink { planning_bytes_per_s: self.planning_rate.map(|rate| rate as u64), ..link }
    }

    /// The mean traffic of about the last hour. The EWMA starts at zero, so without this correction the time before the
    /// first sample would count as idle, and quotes would not allow for the orders that follow.
    fn mean_rate(&self) -> f64 {
        self.weighted_rate / self.total_weight.max(TOTAL_WEIGHT_MIN)
    }
}

impl Estimate {
    fn probed(now_s: f64, rate: f64) -> Self {
        Self { rate, variance: FIRST_DEVIATION.powi(2), probes: 1, confirmed_s: now_s }
    }

    fn is_recent(&self, now_s: f64) -> bool {
        now_s - self.confirmed_s <= PROBE_AFTER_S
    }

    fn update(&mut self, now_s: f64, rate: f64, gain: f64) {
        let error = (rate / self.rate).ln();
        self.rate *= (gain * error).exp();
        self.variance += gain * VARIANCE_GAIN * (error.powi(2).min(1.0) - self.variance);
        self.confirmed_s = now_s;
    }

    fn forecast(self) -> Forecast {
        // The noise of traffic is measured, but that of a few probes is not.
        let deviation_min = if self.probes == 0 { 0.0 } else { DEVIATION_MIN };
        let spread = (Z_95 * self.variance.sqrt().max(deviation_min)).exp();
        Forecast {
            low: (self.rate / spread) as u64,
            median: self.rate as u64,
            high: (self.rate * spread) as u64,
            is_lower_bound: self.probes == 0,
        }
    }
}

/// Traffic is averaged over this time before it confirms a probe.
const WINDOW_S: f64 = 10.0;
/// The first second of traffic may be a burst into empty buffers.
const BOUND_SAMPLES_MIN: u32 = 3;
const SAMPLE_MIN_S: f64 = 0.5;
const Z_95: f64 = 1.96;
const MEAN_RATE_S: f64 = 3600.0;
/// The weight of the first ten minutes. A single order in a shorter time does not show a link that is always busy.
const TOTAL_WEIGHT_MIN: f64 = 0.15;
/// Less traffic than this shows nothing about a link.
const TRAFFIC_MIN_BYTES_PER_S: f64 = 16_384.0;
const CONFIRMING_SHARE: f64 = 0.9;
/// The weights of a window of traffic and of a probe in the moving average.
const TRAFFIC_GAIN: f64 = 0.1;
const PROBE_GAIN: f64 = 0.5;
/// The variance moves this much more slowly than the rate.
const VARIANCE_GAIN: f64 = 0.3;
/// After one probe, the low forecast is two thirds of it.
const FIRST_DEVIATION: f64 = 0.2;
const DEVIATION_MIN: f64 = 0.05;
/// An estimate that nothing has confirmed for this long is probed again before a quote.
const PROBE_AFTER_S: f64 = 600.0;
const REPLANNING_RATIO: f64 = 1.5;
