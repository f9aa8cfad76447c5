//! A bottleneck rate that changes over time. `direction` uses it in place of a constant rate, and repeats it after its
//! last line. A file has one of two formats:
//! - Lines of `seconds Mbit/s`. Each rate holds until the next line.
//! - Mahimahi's format (Netravali et al., USENIX ATC 2015). Each line is a millisecond in which 1500 bytes may leave.
use std::str::FromStr;

/// A periodic, piecewise constant rate. Time 0 is the time of the first line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Trace {
    /// Sorted by time. The last step only marks the end of the period, and its `capacity` is positive.
    steps: Vec<Step>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Step {
    start_ns: u64,
    rate_bits_per_s: u64,
    /// The integral of the rate up to `start_ns`, in billionths of a bit.
    capacity: u128,
}

/// Why a trace is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum TraceError {
    /// A line is not a time and a rate.
    #[error("line {0}: expected a time in seconds and a rate of 0 to 100000 Mbit/s")]
    Line(usize),
    /// A line of a file in Mahimahi's format is not a time.
    #[error("line {0}: expected a time in whole milliseconds, as on the first line")]
    Opportunity(usize),
    /// A time is earlier than its predecessor, or too late.
    #[error("line {0}: times must not decrease, and may span at most a year")]
    Time(usize),
    /// The trace has no duration or almost no capacity.
    #[error("a trace needs two different times and a mean rate of at least 1 kbit/s")]
    Empty,
}

impl Trace {
    /// Takes pairs of a time in nanoseconds and a rate in bits per second, sorted by time and starting at 0. The last
    /// pair only marks the end.
    ///
    /// # Errors
    /// Fails if the trace has no duration or almost no capacity.
    pub fn new(points: impl Iterator<Item = (u64, u64)>) -> Result<Self, TraceError> {
        let trace = Self::integrate(points);
        let has_duration = trace.steps.last().is_some_and(|end| end.start_ns > 0);
        (has_duration && trace.mean_bits_per_s() >= MEAN_BITS_PER_S_MIN)
            .then_some(trace)
            .ok_or(TraceError::Empty)
    }

    /// The mean rate over one period.
    #[must_use]
    pub fn mean_bits_per_s(&self) -> u64 {
        (self.end().capacity / u128::from(self.end().start_ns)) as u64
    }

    /// The standard deviation of the rate over one period, divided by its mean.
    #[must_use]
    pub fn coefficient_of_variation(&self) -> f64 {
        let mean = self.mean_bits_per_s() as f64;
        let squares = self.steps.windows(2).map(|pair| {
            (pair[0].rate_bits_per_s as f64 - mean).powi(2) * (pair[1].start_ns - pair[0].start_ns) as f64
        });
        (squares.sum::<f64>() / self.end().start_ns as f64).sqrt() / mean
    }

    /// Returns the first `length_ns` of the trace, or all of it if it is shorter.
    ///
    /// # Errors
    /// Fails if that part has almost no capacity.
    pub fn truncated(&self, length_ns: u64) -> Result<Self, TraceError> {
        let end_ns = length_ns.min(self.end().start_ns);
        let before = self.steps.iter().take_while(|step| step.start_ns < end_ns);
        Self::new(before.map(|step| (step.start_ns, step.rate_bits_per_s)).chain([(end_ns, 0)]))
    }

    /// Multiplies all rates by one factor, so that their mean is `mean_bits_per_s`, which must be positive.
    pub(crate) fn scaled(&self, mean_bits_per_s: u64) -> Self {
        let scale = |rate: u64| {
            (u128::from(rate) * u128::from(mean_bits_per_s)).div_ceil(self.mean_bits_per_s().into()) as u64
        };
        Self::integrate(self.steps.iter().map(|step| (step.start_ns, scale(step.rate_bits_per_s))))
    }

    pub(crate) fn peak_bits_per_s(&self) -> u64 {
        self.steps.windows(2).map(|pair| pair[0].rate_bits_per_s).max().unwrap_or(0)
    }

    /// The bytes that the bottleneck can transmit between two times.
    #[must_use]
    pub fn bytes_between(&self, from_ns: u64, to_ns: u64) -> u128 {
        (self.capacity_at(to_ns) - self.capacity_at(from_ns)) / CAPACITY_PER_BYTE
    }

    /// When a transmission that begins at `start_ns` ends. `size_bytes` must be positive.
    pub(crate) fn end_of_transmission_ns(&self, start_ns: u64, size_bytes: u64) -> u64 {
        let capacity = self.capacity_at(start_ns) + u128::from(size_bytes) * CAPACITY_PER_BYTE;
        let periods = (capacity - 1) / self.end().capacity;
        let within = capacity - periods * self.end().capacity;
        // The integral reaches `within` during this step, so the step's rate is not 0.
        let step = self.steps[self.steps.partition_point(|step| step.capacity < within) - 1];
        let into_step_ns = (within - step.capacity).div_ceil(step.rate_bits_per_s.into());
        periods as u64 * self.end().start_ns + step.start_ns + into_step_ns as u64
    }

    fn capacity_at(&self, time_ns: u64) -> u128 {
        let (periods, within_ns) = (time_ns / self.end().start_ns, time_ns % self.end().start_ns);
        let step = self.steps[self.steps.partition_point(|step| step.start_ns <= within_ns) - 1];
        let in_step = u128::from(within_ns - step.start_ns) * u128::from(step.rate_bits_per_s);
        u128::from(periods) * self.end().capacity + step.capacity + in_step
    }

    fn end(&self) -> Step {
        self.steps[self.steps.len() - 1]
    }

    fn from_rates<'a>(lines: impl Iterator<Item = (usize, &'a str)>) -> Result<Self, TraceError> {
        let mut points: Vec<(f64, f64)> = Vec::new();
        for (number, line) in lines {
            let fields: Option<Vec<f64>> = line.split_whitespace().map(|field| field.parse().ok()).collect();
            let Some(&[time_s, mbit_per_s]) = fields.as_deref() else { return Err(TraceError::Line(number)) };
            if !time_s.is_finite() || !(0.0..=MBIT_PER_S_MAX).contains(&mbit_per_s) {
                return Err(TraceError::Line(number));
            }
            if points.last().is_some_and(|last| time_s < last.0 || time_s - points[0].0 > LENGTH_S_MAX) {
                return Err(TraceError::Time(number));
            }
            points.push((time_s, mbit_per_s));
        }
        Self::new(points.iter().map(|(time_s, mbit_per_s)| {
            (((time_s - points[0].0) * 1e9).round() as u64, (mbit_per_s * 1e6).round() as u64)
        }))
    }

    /// Each opportunity adds 1500 bytes to the millisecond that ends at its time.
    fn from_opportunities<'a>(lines: impl Iterator<Item = (usize, &'a str)>) -> Result<Self, TraceError> {
        let mut times_ms: Vec<u64> = Vec::new();
        for (number, line) in lines {
            let time_ms = line.parse::<u64>().map_err(|_| TraceError::Opportunity(number))?.max(1);
            if times_ms.last().is_some_and(|&last| time_ms < last) || time_ms as f64 > LENGTH_S_MAX * 1e3 {
                return Err(TraceError::Time(number));
            }
            times_ms.push(time_ms);
        }
        let steps = times_ms.chunk_by(|a, b| a == b).flat_map(|same| {
            let end_ns = same[0] * NS_PER_MS;
            [(end_ns - NS_PER_MS, same.len() as u64 * OPPORTUNITY_BITS_PER_S), (end_ns, 0)]
        });
        Self::new([(0, 0)].into_iter().chain(steps))
    }

    fn integrate(points: impl Iterator<Item = (u64, u64)>) -> Self {
        let mut steps: Vec<Step> = Vec::new();
        for (start_ns, rate_bits_per_s) in points {
            let capacity = steps.last().map_or(0, |last| {
                last.capacity + u128::from(start_ns - last.start_ns) * u128::from(last.rate_bits_per_s)
            });
            steps.push(Step { start_ns, rate_bits_per_s, capacity });
        }
        Self { steps }
    }
}

impl FromStr for Trace {
    type Err = TraceError;

    /// Empty lines and lines that start with `#` are ignored.
    fn from_str(text: &str) -> Result<Self, TraceError> {
        let mut lines = data_lines(text).peekable();
        let has_one_column = lines.peek().is_some_and(|(_, line)| line.split_whitespace().count() == 1);
        if has_one_column { Self::from_opportunities(lines) } else { Self::from_rates(lines) }
    }
}

/// The numbered lines of a file, without empty lines and comments.
pub(crate) fn data_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let lines = text.trim_start_matches('\u{feff}').lines().map(str::trim);
    (1..).zip(lines).filter(|(_, line)| !line.is_empty() && !line.starts_with('#'))
}

const NS_PER_MS: u64 = 1_000_000;
/// 1500 bytes in one millisecond.
const OPPORTUNITY_BITS_PER_S: u64 = 12_000_000;
const CAPACITY_PER_BYTE: u128 = 8_000_000_000;
const MBIT_PER_S_MAX: f64 = 100_000.0;
const MEAN_BITS_PER_S_MIN: u64 = 1_000;
const LENGTH_S_MAX: f64 = 366.0 * 86_400.0;

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: u64 = 1_000_000_000;

    /// One second at 1 MB/s, one without capacity, and two at 2 MB/s.
    fn trace() -> Trace {
        "# seconds Mbit/s\n100 8\n101\t0\n\n102 16\n104 999\n".parse().unwrap()
    }

    #[test]
    fn each_rate_holds_until_the_next_line_and_the_trace_repeats() {
        let trace = trace();
        let each_second = [0, 1, 2, 3, 4, 5].map(|at| trace.bytes_between(at * SECOND, (at + 1) * SECOND));
        assert_eq!(each_second, [1_000_000, 0, 2_000_000, 2_000_000, 1_000_000, 0]);
        assert_eq!((trace.mean_bits_per_s(), trace.peak_bits_per_s()), (10_000_000, 16_000_000));
        assert!((trace.coefficient_of_variation() - 0.44_f64.sqrt()).abs() < 1e-9);
    }

    #[test]
    fn a_transmission_spans_steps_and_periods() {
        let trace = trace();
        assert_eq!(trace.end_of_transmission_ns(0, 1_000_000), SECOND);
        assert_eq!(trace.end_of_transmission_ns(SECOND / 2, 1_500_000), 5 * SECOND / 2);
        assert_eq!(trace.end_of_transmission_ns(3 * SECOND / 2, 2), 2 * SECOND + 1_000);
        assert_eq!(trace.end_of_transmission_ns(0, 5_000_000), 4 * SECOND);
        assert_eq!(trace.end_of_transmission_ns(3 * SECOND, 8_000_000), 9 * SECOND);
    }

    #[test]
    fn a_trace_is_truncated_and_scaled() {
        let part = trace().truncated(3 * SECOND).unwrap();
        assert_eq!(part.mean_bits_per_s(), 8_000_000);
        assert_eq!(part.scaled(24_000_000).bytes_between(2 * SECOND, 4 * SECOND), 9_000_000);
        assert_eq!(trace().truncated(u64::MAX).unwrap().mean_bits_per_s(), 10_000_000);
        assert_eq!(trace().truncated(0), Err(TraceError::Empty));
    }

    #[test]
    fn each_line_of_a_mahimahi_trace_lets_1500_bytes_leave() {
        let trace: Trace = "\u{feff}1\r\n2\r\n2\r\n10\r\n".parse().unwrap();
        let ends_ms =
            [1_500, 4_500, 6_000, 7_500].map(|bytes| trace.end_of_transmission_ns(0, bytes) / NS_PER_MS);
        assert_eq!((ends_ms, trace.mean_bits_per_s()), ([1, 2, 10, 11], 4_800_000));
        assert_eq!("1\n2 3".parse::<Trace>(), Err(TraceError::Opportunity(2)));
        assert_eq!("5\n4".parse::<Trace>(), Err(TraceError::Time(2)));
    }

    #[test]
    fn invalid_traces_are_rejected() {
        for line in ["1", "1 2 3", "1 fast", "1 -1", "1 nan", "inf 1", "1 1e9"] {
            assert_eq!(format!("0 1\n{line}").parse::<Trace>(), Err(TraceError::Line(2)), "{line}");
        }
        for text in ["5 1\n4 1", "0 1\n1e30 1"] {
            assert_eq!(text.parse::<Trace>(), Err(TraceError::Time(2)), "{text}");
        }
        for text in ["", "0 1", "3 1\n3 1", "0 0\n1 5"] {
            assert_eq!(text.parse::<Trace>(), Err(TraceError::Empty), "{text}");
        }
    }
}
