//! Duration histograms on top of the `prometheus` crate, and quantiles over a sliding window.
use std::collections::VecDeque;
use std::time::Duration;

use prometheus::core::Metric as _;
use prometheus::{HistogramOpts, proto};

/// A histogram of durations. Clones share their counters.
#[derive(Debug, Clone)]
pub(crate) struct Histogram(prometheus::Histogram);

impl Histogram {
    /// `bounds_us` are the inclusive upper bounds of the buckets in microseconds.
    ///
    /// # Panics
    /// The bounds are not ascending.
    pub(crate) fn new(bounds_us: &'static [u64]) -> Self {
        let bounds_s = bounds_us.iter().map(|us| *us as f64 / 1e6).collect();
        // The exported name and help text come from the family that a snapshot is added to.
        let options = HistogramOpts::new("duration_seconds", "A duration.").buckets(bounds_s);
        Self(prometheus::Histogram::with_opts(options).expect("the bounds are ascending"))
    }

    /// Records a duration.
    pub(crate) fn observe(&self, duration: Duration) {
        self.0.observe(duration.as_secs_f64());
    }

    /// The cumulative buckets, count and sum.
    pub(crate) fn snapshot(&self) -> proto::Histogram {
        self.0.metric().get_histogram().clone()
    }
}

/// A histogram over a sliding five-minute window.
#[derive(Debug)]
pub(crate) struct RecentHistogram {
    bounds_us: &'static [u64],
    /// One histogram per minute, newest last.
    minutes: VecDeque<(u64, Histogram)>,
}

impl RecentHistogram {
    /// `bounds_us` are as for [`Histogram::new`].
    pub(crate) fn new(bounds_us: &'static [u64]) -> Self {
        Self { bounds_us, minutes: VecDeque::new() }
    }

    /// Records a duration; `now` is the time since control started.
    pub(crate) fn observe(&mut self, now: Duration, duration: Duration) {
        let minute = now.as_secs() / 60;
        if self.minutes.back().is_none_or(|(newest, _)| *newest != minute) {
            self.minutes.push_back((minute, Histogram::new(self.bounds_us)));
        }
        if let Some((_, histogram)) = self.minutes.back() {
            histogram.observe(duration);
        }
        self.minutes.retain(|(start, _)| start + MINUTES > minute);
    }

    /// The upper bound of the bucket that contains `quantile`, or the last bound if it exceeds all buckets. `None` if
    /// the window is empty.
    pub(crate) fn quantile_ms(&self, now: Duration, quantile: f64) -> Option<f64> {
        let minute = now.as_secs() / 60;
        let recent = self.minutes.iter().filter(|(start, _)| start + MINUTES > minute);
        let snapshots: Vec<_> = recent.map(|(_, histogram)| histogram.snapshot()).collect();
        let count: u64 = snapshots.iter().map(proto::Histogram::get_sample_count).sum();
        if count == 0 {
            return None;
        }
        let rank = ((count as f64 * quantile).ceil() as u64).max(1);
        let cumulative = |bucket: usize| -> u64 {
            snapshots.iter().map(|snapshot| snapshot.get_bucket()[bucket].cumulative_count()).sum()
        };
        let last = self.bounds_us.len().checked_sub(1)?;
        let bucket = (0..last).find(|bucket| cumulative(*bucket) >= rank).unwrap_or(last);
        Some(self.bounds_us[bucket] as f64 / 1000.0)
    }
}

const MINUTES: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS_US: &[u64] = &[1_000, 10_000, 100_000];

    #[test]
    fn quantile_is_the_bucket_upper_bound() {
        let (mut recent, now) = (RecentHistogram::new(BOUNDS_US), Duration::ZERO);
        assert_eq!(recent.quantile_ms(now, 0.99), None);
        for _ in 0..98 {
            recent.observe(now, Duration::from_micros(1_000));
        }
        recent.observe(now, Duration::from_millis(50));
        assert_eq!((recent.quantile_ms(now, 0.5), recent.quantile_ms(now, 0.99)), (Some(1.0), Some(100.0)));
        for _ in 0..100 {
            recent.observe(now, Duration::from_secs(5));
        }
        assert_eq!(
            recent.quantile_ms(now, 0.5),
            Some(100.0),
            "values above the last bound must raise the median"
        );
    }

    #[test]
    fn samples_expire_after_five_minutes() {
        let mut recent = RecentHistogram::new(BOUNDS_US);
        let minute = |minute: u64| Duration::from_secs(60 * minute);
        recent.observe(minute(1), Duration::from_millis(50));
        recent.observe(minute(4), Duration::from_millis(5));
        assert_eq!(recent.quantile_ms(minute(5), 0.99), Some(100.0));
        assert_eq!(recent.quantile_ms(minute(6), 0.99), Some(10.0));
        assert_eq!(recent.quantile_ms(minute(9), 0.99), None);
    }
}
