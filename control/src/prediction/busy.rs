//! Follows a link while it has traffic, and decides which seconds may count as its capacity. This is the one place that
//! keeps ramp-up, the node's own caps and its other traffic from lowering a forecast.
use dwcp_inference::predictor::{RecentRate, Sample};

use super::sampling::{Load, Reading};

/// The last seconds of a link that has traffic.
#[derive(Default)]
pub(super) struct BusyLink {
    /// The rate of the transfers.
    pub(super) wire: RecentRate,
    /// The rate of the transfers and the orders together.
    pub(super) total: RecentRate,
    /// The last load other than `Partial`, for a few ticks.
    pub(super) load: Load,
    load_age: u32,
    /// Whether the last second counted as the link's capacity.
    pub(super) is_at_capacity: bool,
    /// Bytes that the peer has received, but that no job counts yet because their chunks are incomplete.
    pub(super) uncounted_bytes: f64,
    /// The ticks for which the link has been full and undisturbed.
    full_ticks: u32,
    previous: Reading,
}

impl BusyLink {
    /// Adds one second, and returns the samples for the link's series.
    pub(super) fn handle_reading(&mut self, reading: &Reading) -> Vec<Sample> {
        self.wire.push(reading.wire);
        self.total.push(reading.total());
        self.load_age += 1;
        if reading.load != Load::Partial || self.load_age > LOAD_TICKS {
            self.load = reading.load;
            self.load_age = 0;
        }
        // The two counters differ by framing and by tunnels too, so their difference decays and is bounded.
        let uncounted = UNCOUNTED_DECAY * self.uncounted_bytes + reading.wire - reading.counted;
        self.uncounted_bytes = uncounted.clamp(0.0, UNCOUNTED_BYTES_MAX);
        self.settle(reading);
        self.previous = *reading;
        let rtt = reading.rtt_min_us.map(|rtt_us| Sample::Rtt(rtt_us.into()));
        self.rate_sample(reading).into_iter().chain(rtt).collect()
    }

    /// Whether the link's capacity is the rate that the transfers get.
    pub(super) fn is_filled_by_transfers(&self) -> bool {
        self.is_at_capacity && self.previous.orders <= 0.0
    }

    fn settle(&mut self, reading: &Reading) {
        // The rate controller needs some seconds to take up the bandwidth that other traffic has freed.
        let has_room = self.previous.others - reading.others > FREED_SHARE * reading.total()
            || reading.full_paths < self.previous.full_paths;
        let is_undisturbed = reading.may_be_capacity && !has_room;
        self.full_ticks = if is_undisturbed { self.full_ticks.saturating_add(1) } else { 0 };
        let is_rising = reading.total() > RISING_FACTOR * self.previous.total();
        let has_settled = self.is_at_capacity || !is_rising || self.full_ticks >= RAMP_TICKS_MAX;
        self.is_at_capacity = self.full_ticks >= RAMP_TICKS_MIN && has_settled;
    }

    fn rate_sample(&mut self, reading: &Reading) -> Option<Sample> {
        let mut wire = reading.wire;
        // Without a report from the rate controller, the rate comes from completed chunks. On a slow path they arrive in
        // bursts that far exceed the capacity, so only a steady rate is a measurement.
        if !reading.is_reported && wire > 0.0 {
            let recent = self.wire.forecast(0.95)?;
            let is_steady = recent.high <= STEADY_FACTOR * recent.median;
            self.is_at_capacity &= is_steady;
            wire = wire.min(if is_steady { recent.high } else { recent.low });
        }
        let rate = wire + reading.orders;
        if self.is_at_capacity {
            Some(Sample::Capacity(rate))
        } else {
            (rate > 0.0).then_some(Sample::LowerBound(rate))
        }
    }
}

/// A link keeps its load through a pause of this many ticks.
const LOAD_TICKS: u32 = 5;
/// The first full second may have begun before the link was full.
const RAMP_TICKS_MIN: u32 = 2;
const RAMP_TICKS_MAX: u32 = 15;
const RISING_FACTOR: f64 = 1.03;
const FREED_SHARE: f64 = 0.1;
const STEADY_FACTOR: f64 = 1.3;
const UNCOUNTED_DECAY: f64 = 0.995;
/// One chunk on each of sixteen lanes.
const UNCOUNTED_BYTES_MAX: f64 = (8 << 20) as f64;
