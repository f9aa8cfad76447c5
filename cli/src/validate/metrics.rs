//! Reads the node's metrics in Prometheus text format 0.0.4.
use std::collections::{BTreeMap, BTreeSet};

use crate::checks::finding::{Known, fail};

/// One scrape.
pub(super) struct Metrics {
    /// The declared families, including those without samples.
    families: BTreeSet<String>,
    /// The values by name and labels, as the node writes them.
    samples: BTreeMap<String, f64>,
}

impl Metrics {
    pub(super) fn parse(text: &str) -> Self {
        let family = |line: &str| Some(line.strip_prefix("# TYPE ")?.split(' ').next()?.to_owned());
        let sample = |line: &str| {
            if line.starts_with('#') {
                return None;
            }
            let (series, value) = line.rsplit_once(' ')?;
            Some((series.to_owned(), value.parse().ok()?))
        };
        Self {
            families: text.lines().filter_map(family).collect(),
            samples: text.lines().filter_map(sample).collect(),
        }
    }

    /// The value of a series such as `name{label="value"}`.
    pub(super) fn value(&self, series: &str) -> Known<f64> {
        let missing = || fail(format!("/metrics has no {series}"), "dwcp doctor");
        self.samples.get(series).copied().ok_or_else(missing)
    }

    /// The value of the first series of a family that has labels.
    pub(super) fn first_value(&self, family: &str) -> Option<f64> {
        let prefix = format!("{family}{{");
        self.samples.iter().find_map(|(series, value)| series.starts_with(&prefix).then_some(*value))
    }

    /// The percentage of recent transfers that failed, without those whose request was wrong.
    pub(super) fn fault_percent(&self) -> Known<f64> {
        self.value("dwcp_fault_rate")
    }

    /// The number of families whose names start with `prefix`.
    pub(super) fn count(&self, prefix: &str) -> usize {
        self.families.iter().filter(|name| name.starts_with(prefix)).count()
    }

    /// Whether `name` is a family, or a series of a histogram or summary.
    pub(super) fn declares(&self, name: &str) -> bool {
        let mut families =
            ["", "_bucket", "_sum", "_count"].into_iter().filter_map(|end| name.strip_suffix(end));
        families.any(|family| self.families.contains(family))
    }
}
