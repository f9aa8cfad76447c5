//! Summaries of samples. Each is NaN if there is no sample.
use super::{Stats, Target, stat};

pub(crate) fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        length if length % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

/// Uses the nearest-rank method.
pub(crate) fn percentile(values: &[f64], percent: f64) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    let rank = (sorted.len() as f64 * percent / 100.0).ceil() as usize;
    sorted.get(rank.saturating_sub(1)).copied().unwrap_or(f64::NAN)
}

pub(crate) fn interquartile_mean(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let quarter = values.len() / 4;
    let central = &values[quarter..values.len() - quarter];
    central.iter().sum::<f64>() / central.len() as f64
}

/// The usual statistics of latencies in seconds. The target applies to the 99th percentile, in milliseconds.
pub(crate) fn latency_stats(seconds: &[f64], target: impl Into<Option<Target>>) -> Stats {
    let ms = |percent| 1e3 * percentile(seconds, percent);
    stat("p50 ms", ms(50.0))
        .and("p99 ms", ms(99.0))
        .target(target)
        .and("max ms", ms(100.0))
        .and("samples", seconds.len() as f64)
}
