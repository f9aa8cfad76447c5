//! Progress samples of a stream, and the rates derived from them in the same way for every tool.
use dwcp_benches::emulated_link::{LinkCounters, SETTLED};

use crate::row::Outcome;

/// Bytes received, and seconds since the start.
pub(crate) type Sample = (u64, f64);

/// Summarises samples that run from a stream's start (zero bytes) to its end.
pub(crate) fn outcome(samples: &[Sample], counted: LinkCounters) -> Outcome {
    let all = samples.last().copied().unwrap_or_default();
    let early = samples.iter().find(|(_, at_s)| *at_s >= SETTLED.as_secs_f64());
    let settled = early.map(|early| (all.0 - early.0, all.1 - early.1));
    Outcome { all, settled, ramp_up_s: ramp_up_s(samples), counted }
}

/// Returns the end of the first half-second interval that reaches 90 % of the final rate. The final rate is measured
/// over the second half of the samples.
fn ramp_up_s(samples: &[Sample]) -> Option<f64> {
    let rate = |from: &Sample, to: &Sample| (to.0 - from.0) as f64 / (to.1 - from.1);
    let final_rate = rate(samples.get(samples.len() / 2)?, samples.last()?);
    let mut spans = samples.iter().enumerate().filter_map(|(index, from)| {
        let to = samples[index..].iter().find(|to| to.1 - from.1 >= SPAN_S)?;
        Some((from, to))
    });
    let risen = spans.find(|&(from, to)| final_rate > 0.0 && rate(from, to) >= 0.9 * final_rate);
    risen.map(|(_, to)| to.1)
}

/// Half a second, less a margin for timer jitter. A shorter interval would cover only a few chunks.
const SPAN_S: f64 = 0.45;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ramp_up_ends_at_final_rate() {
        // Nothing for one second, then half the final rate until the third second.
        let arrived = |tenth: u64| tenth.saturating_sub(10) * 5 + tenth.saturating_sub(30) * 5;
        let samples: Vec<_> = (0..=100).map(|tenth| (arrived(tenth), tenth as f64 / 10.0)).collect();
        let at_s = ramp_up_s(&samples).unwrap();
        assert!((3.3..3.6).contains(&at_s), "{at_s}");
        // The same stream sampled less often, as by a tool with its own reporting interval.
        let sparse: Vec<_> = samples.iter().copied().step_by(5).collect();
        assert_eq!(ramp_up_s(&sparse), Some(3.5));
    }

    #[test]
    fn stalled_stream_has_no_ramp_up_time() {
        let samples: Vec<Sample> = (0..=10).map(|second| (0, f64::from(second))).collect();
        assert_eq!([ramp_up_s(&samples), ramp_up_s(&samples[..1]), ramp_up_s(&[])], [None; 3]);
    }
}
