//! Builds the `prometheus` families of one scrape. The caller starts a declared family and then adds samples; an
//! undeclared name is a bug. A family that is never started is exported without samples.
use prometheus::proto::{self, LabelPair, Metric, MetricFamily, MetricType};

use super::families::{FAMILIES, Kind};
use crate::http::Audience;

/// The families collected so far. Samples go to the last one.
#[derive(Default)]
pub(super) struct Page {
    families: Vec<MetricFamily>,
}

impl Page {
    /// Begins a family.
    pub(super) fn family(&mut self, name: &str) -> &mut Self {
        let declared = FAMILIES.iter().find(|family| family.name == name);
        debug_assert!(declared.is_some(), "{name} is not declared");
        let mut family = MetricFamily::default();
        family.set_name(name.to_owned());
        if let Some(declared) = declared {
            family.set_help(declared.help.to_owned());
            family.set_field_type(match declared.kind {
                Kind::Counter => MetricType::COUNTER,
                Kind::Gauge | Kind::Untyped => MetricType::GAUGE,
                Kind::Histogram => MetricType::HISTOGRAM,
                Kind::Summary => MetricType::SUMMARY,
            });
        }
        self.families.push(family);
        self
    }

    /// Adds a family with one unlabelled sample.
    pub(super) fn one(&mut self, name: &str, value: impl Number) {
        self.family(name).sample(&[], value);
    }

    /// Adds a sample to the current counter or gauge family.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Number) -> &mut Self {
        let mut metric = labelled(labels);
        if self.families.last().is_some_and(|family| family.get_field_type() == MetricType::COUNTER) {
            let mut counter = proto::Counter::default();
            counter.set_value(value.to_f64());
            metric.set_counter(counter);
        } else {
            let mut gauge = proto::Gauge::default();
            gauge.set_value(value.to_f64());
            metric.set_gauge(gauge);
        }
        self.push(metric);
        self
    }

    /// Adds a series to the current histogram family, from a `Histogram::snapshot` or from [`Buckets`].
    pub(super) fn histogram(&mut self, labels: &[(&str, &str)], histogram: impl Into<proto::Histogram>) {
        let mut metric = labelled(labels);
        metric.set_histogram(histogram.into());
        self.push(metric);
    }

    /// Adds an unlabelled series to the current summary family. `quantiles` pairs each quantile with its value.
    pub(super) fn summary(&mut self, quantiles: &[(f64, Option<f64>)], count: u64, sum: f64) {
        let quantiles = quantiles.iter().map(|(rank, value)| {
            let mut quantile = proto::Quantile::default();
            quantile.set_quantile(*rank);
            quantile.set_value(value.to_f64());
            quantile
        });
        let mut summary = proto::Summary::default();
        summary.set_quantile(quantiles.collect());
        summary.set_sample_count(count);
        summary.set_sample_sum(sum);
        let mut metric = Metric::default();
        metric.set_summary(summary);
        self.push(metric);
    }

    pub(super) fn finish(self) -> Vec<MetricFamily> {
        self.families
    }

    fn push(&mut self, metric: Metric) {
        debug_assert!(!self.families.is_empty(), "a sample needs a family");
        if let Some(family) = self.families.last_mut() {
            family.mut_metric().push(metric);
        }
    }
}

/// The value of a label that names a path or an address. A caller without a role gets its position among the sorted
/// `names`, such as `#2`, which keeps the series apart and changes only with the set of names.
pub(super) fn private_label<'a>(
    audience: Audience,
    name: &str,
    names: impl Iterator<Item = &'a str>,
) -> String {
    match audience {
        Audience::Reader => name.to_owned(),
        Audience::Public => format!("#{}", names.filter(|other| *other <= name).count()),
    }
}

fn labelled(labels: &[(&str, &str)]) -> Metric {
    let pairs = labels.iter().map(|&(name, value)| {
        let mut pair = LabelPair::default();
        pair.set_name(name.to_owned());
        pair.set_value(value.to_owned());
        pair
    });
    Metric::from_label(pairs.collect())
}

/// A histogram that the dataplane or another crate has counted.
pub(super) struct Buckets<'a> {
    /// The finite upper bounds, ascending.
    pub(super) bounds: &'a [f64],
    /// The observations in each bucket, not cumulative.
    pub(super) counts: &'a [u64],
    /// All observations, including those above the last bound.
    pub(super) count: u64,
    pub(super) sum: f64,
}

impl From<Buckets<'_>> for proto::Histogram {
    fn from(buckets: Buckets<'_>) -> Self {
        let mut cumulative = 0_u64;
        let finite = buckets.bounds.iter().zip(buckets.counts).map(|(bound, count)| {
            cumulative = cumulative.saturating_add(*count);
            let mut bucket = proto::Bucket::default();
            bucket.set_upper_bound(*bound);
            bucket.set_cumulative_count(cumulative);
            bucket
        });
        let mut histogram = Self::default();
        histogram.set_bucket(finite.collect());
        // The dataplane's counters may be inconsistent, but cumulative buckets must not decrease.
        histogram.set_sample_count(buckets.count.max(cumulative));
        histogram.set_sample_sum(buckets.sum);
        histogram
    }
}

/// The value of a sample.
pub(super) trait Number: Copy {
    fn to_f64(self) -> f64;
}

impl Number for u64 {
    fn to_f64(self) -> f64 {
        self as f64
    }
}

impl Number for bool {
    fn to_f64(self) -> f64 {
        self.into()
    }
}

impl Number for f64 {
    fn to_f64(self) -> f64 {
        self
    }
}

impl Number for Option<f64> {
    fn to_f64(self) -> f64 {
        self.unwrap_or(f64::NAN)
    }
}
