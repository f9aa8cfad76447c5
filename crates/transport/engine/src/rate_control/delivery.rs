//! Estimates the rate that a path delivers, its recent maximum, and how much it varies.
use super::max_filter::MaxFilter;
use super::reading::Reading;
use crate::io::Time;

/// Rates are in bytes per second.
#[derive(Debug)]
pub(super) struct Delivery {
    /// EWMA of the delivery rate over about one RTT.
    rate: f64,
    /// EWMAs of the delivery rate and of the error of `rate`, over several RTTs.
    mean: f64,
    deviation: f64,
    peak: MaxFilter,
    /// The time in which the path delivered data at its own pace. It is the clock of `peak`.
    measured_ns: Time,
}

impl Delivery {
    pub(super) fn new(rate: f64) -> Self {
        let mut peak = MaxFilter::default();
        peak.add(0, rate, 0);
        Self { rate, mean: rate, deviation: rate * INITIAL_VARIATION, peak, measured_ns: 0 }
    }

    pub(super) const fn rate(&self) -> f64 {
        self.rate
    }

    pub(super) fn peak(&self) -> f64 {
        self.peak.value()
    }

    /// The mean error of the estimate, as a fraction of the rate.
    pub(super) fn variation(&self) -> f64 {
        self.deviation / self.mean.max(1.0)
    }

    /// Records an interval in which the path limited the rate. `allowed` was the pacing rate.
    pub(super) fn measure(&mut self, reading: &Reading, allowed: f64, rtt_ns: f64) {
        let arrived = reading.per_second(reading.delivered_bytes);
        let error = arrived - self.rate;
        // If a sample is taken late, its bytes sent and its bytes delivered are wrong by the same amount.
        let shared_error = reading.per_second(reading.sent_bytes) - allowed;
        let error = error.abs().min((error - shared_error).abs());
        let weight = reading.weight(VARIATION_MEMORY_NS.max(VARIATION_RTTS * rtt_ns));
        self.deviation += (error - self.deviation) * weight;
        self.mean += (arrived - self.mean) * weight;
        // An outage must not erase the maximum, to which the path probably returns.
        if arrived > 0.0 {
            self.measured_ns += reading.interval_ns;
        }
        self.follow(reading, rtt_ns);
    }

    /// Records an interval in which the sender limited the rate. It shows only that the path carries at least that much
    /// (draft-cheng-iccrg-delivery-rate-estimation).
    pub(super) fn raise(&mut self, reading: &Reading, rtt_ns: f64) {
        if reading.per_second(reading.delivered_bytes) > self.rate {
            self.follow(reading, rtt_ns);
        }
    }

    fn follow(&mut self, reading: &Reading, rtt_ns: f64) {
        let arrived = reading.per_second(reading.delivered_bytes);
        self.rate += (arrived - self.rate) * reading.weight(rtt_ns.max(RATE_MEMORY_NS_MIN));
        self.peak.add(self.measured_ns, self.rate, PEAK_MEMORY_NS.max(PEAK_RTTS * rtt_ns) as Time);
    }
}

/// Startup may have ended early, so the first margin is generous.
const INITIAL_VARIATION: f64 = 0.1;
const RATE_MEMORY_NS_MIN: f64 = 40e6;
/// Each memory is the longer of a time and a number of RTTs.
const VARIATION_MEMORY_NS: f64 = 1e9;
const VARIATION_RTTS: f64 = 6.0;
const PEAK_MEMORY_NS: f64 = 5e9;
const PEAK_RTTS: f64 = 20.0;
