//! A throughput meter over a sliding window, used for jobs and CPUs. The caller supplies the time and the totals.
use std::collections::VecDeque;
use std::time::Duration;

/// A sliding window over a growing total.
#[derive(Debug, Clone)]
pub struct RateMeter {
    samples: VecDeque<(Duration, u64)>,
    window: Duration,
}

impl RateMeter {
    /// Creates an empty meter.
    pub fn new(window: Duration) -> Self {
        Self { samples: VecDeque::new(), window }
    }

    /// Records the total at `now`. A smaller total means that the counter was reset, and clears the window.
    pub fn observe(&mut self, now: Duration, total: u64) {
        if self.samples.back().is_some_and(|&(_, last)| total < last) {
            self.samples.clear();
        }
        while self.samples.len() > SAMPLES_MIN
            && (self.samples.len() >= SAMPLES_MAX || now.saturating_sub(self.samples[1].0) > self.window)
        {
            self.samples.pop_front();
        }
        self.samples.push_back((now, total));
    }

    /// The rate over the window. `None` until the samples span enough time, because queued samples arrive in a burst.
    pub fn per_second(&self) -> Option<f64> {
        let (&(start, first), &(end, last)) = (self.samples.front()?, self.samples.back()?);
        let span = end.saturating_sub(start);
        (span >= SPAN_MIN).then(|| last.saturating_sub(first) as f64 / span.as_secs_f64())
    }
}

const SAMPLES_MIN: usize = 2;
const SAMPLES_MAX: usize = 128;
const SPAN_MIN: Duration = Duration::from_millis(200);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_window_counts() {
        let mut meter = RateMeter::new(Duration::from_secs(5));
        assert_eq!(meter.per_second(), None);
        for second in 0..=10 {
            meter.observe(Duration::from_secs(second), second * 100);
        }
        assert_eq!(meter.per_second(), Some(100.0));
        for second in 11..=20 {
            meter.observe(Duration::from_secs(second), 1000);
        }
        assert_eq!(meter.per_second(), Some(0.0));
        meter.observe(Duration::from_secs(21), 5);
        assert_eq!(meter.per_second(), None);
    }

    #[test]
    fn burst_of_samples_gives_no_rate() {
        let mut meter = RateMeter::new(Duration::from_secs(5));
        meter.observe(Duration::from_micros(1_000_000), 0);
        meter.observe(Duration::from_micros(1_000_010), 1 << 20);
        assert_eq!(meter.per_second(), None);
        meter.observe(Duration::from_secs(2), 2 << 20);
        assert_eq!(meter.per_second(), Some(f64::from(2 << 20)));
    }

    #[test]
    fn many_samples_are_bounded() {
        let mut meter = RateMeter::new(Duration::from_secs(5));
        for ms in (0..100_000).step_by(10) {
            meter.observe(Duration::from_millis(ms), ms);
        }
        assert!(meter.samples.len() <= SAMPLES_MAX);
        assert_eq!(meter.per_second(), Some(1000.0));
    }
}
