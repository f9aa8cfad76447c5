//! A one-way delay that changes over time, as on a satellite link. `direction` adds it to the constant delay, and repeats
//! it after its end. A file has one line for each 10 ms, with the delay in milliseconds.
use std::num::NonZeroU64;
use std::str::FromStr;

use crate::trace::data_lines;

/// The longest delay of a link.
pub(crate) const DELAY_NS_MAX: u64 = 10_000_000_000;

/// A periodic, piecewise constant delay.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DelayTrace {
    step_ns: NonZeroU64,
    /// It is not empty.
    delays_ns: Vec<u64>,
}

/// Why a delay trace is invalid.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum DelayTraceError {
    /// A line is not a delay.
    #[error("line {0}: expected a delay of 0 to 10000 milliseconds")]
    Line(usize),
    /// The trace has no duration.
    #[error("a trace needs at least one delay, and a step longer than 0")]
    Empty,
}

impl DelayTrace {
    /// A trace in which each delay holds for `step_ns`.
    ///
    /// # Errors
    /// Fails if the trace has no duration.
    pub fn new(step_ns: u64, delays_ns: Vec<u64>) -> Result<Self, DelayTraceError> {
        let step_ns = if delays_ns.is_empty() { None } else { NonZeroU64::new(step_ns) };
        step_ns.map(|step_ns| Self { step_ns, delays_ns }).ok_or(DelayTraceError::Empty)
    }

    /// The delay of a segment that leaves the bottleneck at this time.
    #[must_use]
    pub fn at(&self, time_ns: u64) -> u64 {
        self.delays_ns[(time_ns / self.step_ns) as usize % self.delays_ns.len()]
    }

    /// The longest delay.
    #[must_use]
    pub fn max_ns(&self) -> u64 {
        self.delays_ns.iter().copied().max().unwrap_or(0)
    }
}

impl FromStr for DelayTrace {
    type Err = DelayTraceError;

    /// Empty lines and lines that start with `#` are ignored.
    fn from_str(text: &str) -> Result<Self, DelayTraceError> {
        let delays_ns = data_lines(text).map(|(number, line)| {
            let delay_ns = line.parse::<f64>().ok().map(|delay_ms| delay_ms * 1e6);
            let valid = delay_ns.filter(|delay_ns| (0.0..=DELAY_NS_MAX as f64).contains(delay_ns));
            valid.map(|delay_ns| delay_ns.round() as u64).ok_or(DelayTraceError::Line(number))
        });
        Self::new(FILE_STEP_NS, delays_ns.collect::<Result<_, _>>()?)
    }
}

const FILE_STEP_NS: u64 = 10_000_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_delay_holds_for_ten_milliseconds_and_the_trace_repeats() {
        let trace: DelayTrace = "# ms\n8\n\n12.5\n".parse().unwrap();
        let delays_ns = [0, 9, 10, 20].map(|at_ms| trace.at(at_ms * 1_000_000));
        assert_eq!((delays_ns, trace.max_ns()), ([8_000_000, 8_000_000, 12_500_000, 8_000_000], 12_500_000));
    }

    #[test]
    fn invalid_traces_are_rejected() {
        for line in ["slow", "-1", "nan", "10001", "1 2"] {
            assert_eq!(format!("1\n{line}").parse::<DelayTrace>(), Err(DelayTraceError::Line(2)), "{line}");
        }
        assert_eq!("# nothing".parse::<DelayTrace>(), Err(DelayTraceError::Empty));
    }
}
