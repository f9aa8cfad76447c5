//! Progress samples of a stream, and the rates derived from them in the same way for every tool.
use super::Link;
use crate::harness::link::{Counted, PAYLOAD_SHARE, SETTLED};
use crate::runner::{Stats, at_most, stat};

/// Bytes received, and seconds since the start.
pub(crate) type Sample = (u64, f64);

/// Summarises a run. A stream has samples from its start to its end, and any other run has only its total.
pub(super) fn stats(link: &Link, counted: &Counted<Vec<Sample>>) -> Stats {
    let samples = &counted.result;
    let bytes_per_s = link.bytes_per_s() as f64;
    let (bytes, seconds) = samples.last().copied().unwrap_or_default();
    let mut stats = stat("share", bytes as f64 / seconds / bytes_per_s).and("s", seconds);
    let early = samples.iter().find(|(_, at_s)| *at_s >= SETTLED.as_secs_f64());
    if samples.len() > 1
        && let Some((early_bytes, early_s)) = early
    {
        let share = (bytes - early_bytes) as f64 / (seconds - early_s) / bytes_per_s;
        let rtt_s = (2 * link.delay_ms + link.jitter_ms) as f64 / 1e3;
        stats = stats
            .and("from 2 s", share)
            .and("efficiency", share / (PAYLOAD_SHARE * (1.0 - link.loss_percent / 100.0)))
            .and("90 % after s", ramp_up_s(samples).unwrap_or(f64::NAN))
            .target(at_most(10.0 * rtt_s + 2.0));
    }
    // A run of a fixed size may end just after it has settled, and that remainder would say nothing about its queue.
    let is_stream = samples.len() > 1;
    let counters = if is_stream { &counted.settled } else { &counted.there };
    let transmitting_ns = counters.bytes as f64 * 1e9 / bytes_per_s;
    // The link counts a pause when it ends, so the counters of a whole run include the pause before the run.
    let elapsed_ns = if is_stream { counters.idle_ns as f64 + transmitting_ns } else { seconds * 1e9 };
    stats
        .and("% resent", counted.resent_percent)
        .and("queue ms", counters.queue.mean_ns() as f64 / 1e6)
        .and("p95 ms", counters.queue.quantile_ns(0.95) as f64 / 1e6)
        .and("idle", (elapsed_ns - transmitting_ns).max(0.0) / elapsed_ns.max(1.0))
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
