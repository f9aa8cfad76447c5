//! Makes a valid [`Series`] from the samples that a reader found, and turns counters into rates.
use super::units::Dimension;
use super::{Quantity, Sample, Series, Unreadable};

/// Larger values and times are treated as missing, so that sums and squares stay finite.
pub(super) const VALUE_MAX: f64 = 1e30;

/// Builds a series from values in the base unit of `dimension`. Without a dimension, the series has the quantity `usual`.
/// `name` is that of the column or the metric.
///
/// Negative values are dropped, because probes report a timeout as a negative RTT.
pub(super) fn build(
    mut samples: Vec<Sample>,
    name: &str,
    dimension: Option<Dimension>,
    usual: Quantity,
) -> Result<Series, Unreadable> {
    let rows = samples.len();
    let mut is_change = false;
    samples.retain_mut(|sample| {
        let is_usable = (0.0..=VALUE_MAX).contains(&sample.value) && sample.time_s.abs() <= VALUE_MAX;
        // The label of a dropped sample moves to the next one.
        sample.is_change |= is_change;
        is_change = sample.is_change && !is_usable;
        is_usable
    });
    samples.sort_by(|a, b| a.time_s.total_cmp(&b.time_s));
    let is_counter = is_counter(name, dimension, &samples);
    if is_counter {
        samples = samples.windows(2).filter_map(|pair| increase_per_s(&pair[0], &pair[1])).collect();
    }
    let quantity = match dimension {
        Some(Dimension::Rate) => Quantity::Capacity,
        Some(Dimension::Size) if is_counter => Quantity::Capacity,
        Some(Dimension::Duration) => Quantity::Rtt,
        Some(Dimension::Size | Dimension::Count) => Quantity::Other,
        None => usual,
    };
    if dimension == Some(Dimension::Duration) {
        samples.iter_mut().for_each(|sample| sample.value *= 1000.0);
    }
    match samples[..] {
        [] | [_] => Err(Unreadable::TooFewRows { usable: samples.len(), rows }),
        [first, .., last] if first.time_s == last.time_s => Err(Unreadable::NoDuration),
        _ => Ok(Series { quantity, samples, is_labelled: false }),
    }
}

/// Whether the series is a running total: its name or unit allows that, and it falls only at a few resets.
fn is_counter(name: &str, dimension: Option<Dimension>, samples: &[Sample]) -> bool {
    let name = name.to_lowercase();
    let may_count = match dimension {
        Some(dimension) => dimension == Dimension::Size,
        None => name.ends_with("_total") || name.ends_with("octets"),
    };
    let rises = samples.windows(2).filter(|pair| pair[1].value > pair[0].value).count();
    let falls = samples.windows(2).filter(|pair| pair[1].value < pair[0].value).count();
    // Prometheus reserves the suffix `_total` for counters, so it needs less evidence.
    let rises_per_fall = if name.ends_with("_total") { 2 } else { 10 };
    may_count && rises > falls * rises_per_fall
}

/// The rate between two readings of a counter, or `None` across a reset.
fn increase_per_s(earlier: &Sample, later: &Sample) -> Option<Sample> {
    let value = (later.value - earlier.value) / (later.time_s - earlier.time_s);
    (0.0..=VALUE_MAX).contains(&value).then_some(Sample { value, ..*later })
}
