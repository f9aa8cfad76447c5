//! Duration histograms, used for request latency and lane lifetime.
use std::collections::VecDeque;
use std::time::Duration;

/// A histogram of durations.
#[derive(Debug, Clone)]
pub(crate) struct Histogram {
    bounds_us: &'static [u64],
    buckets: Vec<u64>,
    count: u64,
    sum_s: f64,
}

impl Histogram {
    /// `bounds_us` are the upper bounds of the buckets in microseconds, each inclusive, ascending.
    pub(crate) fn new(bounds_us: &'static [u64]) -> Self {
        Self { bounds_us, buckets: vec![0; bounds_us.len()], count: 0, sum_s: 0.0 }
    }

    /// Records a duration.
    pub(crate) fn observe(&mut self, took: Duration) {
        let took_us = u64::try_from(took.as_micros()).unwrap_or(u64::MAX);
        let bucket = self.bounds_us.partition_point(|bound| *bound < took_us);
        if let Some(count) = self.buckets.get_mut(bucket) {
            *count += 1;
        }
        self.count += 1;
        self.sum_s += took.as_secs_f64();
    }

    /// The upper bound of the bucket that contains the quantile `share`, or the last bound if it exceeds all buckets.
    /// `None` if the histogram is empty.
    pub(crate) fn quantile_ms(&self, share: f64) -> Option<f64> {
        if self.count == 0 {
            return None;
        }
        let wanted = ((self.count as f64 * share).ceil() as u64).max(1);
        let mut seen = 0;
        let bucket = self.buckets.iter().position(|count| {
            seen += count;
            seen >= wanted
        });
        let bound_us = bucket.map_or(self.bounds_us.last(), |bucket| self.bounds_us.get(bucket))?;
        Some(*bound_us as f64 / 1000.0)
    }

    pub(super) fn bounds_s(&self) -> impl Iterator<Item = f64> + '_ {
        self.bounds_us.iter().map(|us| *us as f64 / 1e6)
    }

    pub(super) fn figures(&self) -> (&[u64], u64, f64) {
        (&self.buckets, self.count, self.sum_s)
    }

    fn add(&mut self, other: &Self) {
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, count)| *sum += count);
        self.count += other.count;
        self.sum_s += other.sum_s;
    }
}

/// A histogram over a sliding five-minute window.
#[derive(Debug, Clone, Default)]
pub(crate) struct RecentHistogram {
    /// One histogram per minute, newest last.
    minutes: VecDeque<(u64, Histogram)>,
}

impl RecentHistogram {
    /// Records a duration; `now` is the time since control started.
    pub(crate) fn observe(&mut self, now: Duration, took: Duration, bounds_us: &'static [u64]) {
        let minute = now.as_secs() / 60;
        if self.minutes.back().is_none_or(|(newest, _)| *newest != minute) {
            self.minutes.push_back((minute, Histogram::new(bounds_us)));
        }
        if let Some((_, times)) = self.minutes.back_mut() {
            times.observe(took);
        }
        self.minutes.retain(|(begun, _)| begun + MINUTES > minute);
    }

    /// The merged histogram; `None` if the window is empty.
    pub(crate) fn all(&self, now: Duration) -> Option<Histogram> {
        let minute = now.as_secs() / 60;
        let mut recent = self.minutes.iter().filter(|(begun, _)| begun + MINUTES > minute);
        let mut sum = recent.next()?.1.clone();
        recent.for_each(|(_, times)| sum.add(times));
        Some(sum)
    }
}

const MINUTES: u64 = 5;

#[cfg(test)]
mod tests {
    use super::*;

    const BOUNDS_US: &[u64] = &[1_000, 10_000, 100_000];

    #[test]
    fn quantile_is_the_bucket_upper_bound() {
        let mut times = Histogram::new(BOUNDS_US);
        assert_eq!(times.quantile_ms(0.99), None);
        for _ in 0..98 {
            times.observe(Duration::from_micros(1_000));
        }
        times.observe(Duration::from_millis(50));
        assert_eq!((times.quantile_ms(0.5), times.quantile_ms(0.99)), (Some(1.0), Some(100.0)));
        for _ in 0..98 {
            times.observe(Duration::from_secs(5));
        }
        assert_eq!(
            times.quantile_ms(0.99),
            Some(100.0),
            "values above the last bound must raise the quantile"
        );
        assert_eq!(times.figures().1, 197);
    }

    #[test]
    fn samples_expire_after_five_minutes() {
        let mut recent = RecentHistogram::default();
        let minute = |minute: u64| Duration::from_secs(60 * minute);
        recent.observe(minute(1), Duration::from_millis(50), BOUNDS_US);
        recent.observe(minute(4), Duration::from_millis(5), BOUNDS_US);
        assert_eq!(recent.all(minute(5)).unwrap().quantile_ms(0.99), Some(100.0));
        assert_eq!(recent.all(minute(6)).unwrap().quantile_ms(0.99), Some(10.0));
        assert!(recent.all(minute(9)).is_none());
    }
}
