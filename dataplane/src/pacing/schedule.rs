//! Decides when the workers measure a path. If several workers send on a paced path, they measure at the same moment, and
//! fetch the new rate directly afterwards. Otherwise the controller would see old measurements, its rate would apply late,
//! and the queue would oscillate.
use std::time::Instant;

use super::{Lanes, Path};

impl Path {
    /// Whether the measurements of the last `span_ns` make a sample for the controller.
    pub(super) fn is_sample_complete(&self, span_ns: u64, now: Instant) -> bool {
        let interval_ns = self.control.interval_ns();
        let is_missing = |lanes: &Lanes| elapsed_ns(lanes.seen, now) > interval_ns / 4;
        // A worker that is held up must not stop the controller.
        let waits = self.paced_workers(now).any(is_missing) && span_ns < interval_ns + interval_ns / 2;
        // Timers are inexact, so an interval may be slightly too short.
        span_ns + span_ns / 8 >= interval_ns && !waits
    }

    /// The time until a worker's next measurement.
    pub(super) fn next_measurement_ns(&self, now: Instant) -> u64 {
        let interval_ns = self.control.interval_ns();
        if self.paced_workers(now).count() < 2 {
            return interval_ns;
        }
        // If the sample is due but incomplete, the worker returns soon for its result.
        interval_ns.saturating_sub(elapsed_ns(self.since, now)).max(interval_ns / RETRIES_PER_INTERVAL)
    }

    /// The workers that are sending under the controller's window.
    fn paced_workers(&self, now: Instant) -> impl Iterator<Item = &Lanes> {
        let is_steady = self.bottleneck_rate().is_some();
        self.lanes(now).filter(move |lanes| is_steady && lanes.busy > 0)
    }
}

fn elapsed_ns(since: Instant, now: Instant) -> u64 {
    now.saturating_duration_since(since).as_nanos() as u64
}

const RETRIES_PER_INTERVAL: u64 = 16;
