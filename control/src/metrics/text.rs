//! Writer for the Prometheus text format. The caller starts a declared family and then adds samples; an undeclared name
//! is a bug.
use std::fmt::Write;

use super::families::{FAMILIES, Family};
use super::histogram::Histogram;

/// The response being built.
pub(super) struct Page {
    out: String,
    family: &'static Family,
}

impl Page {
    pub(super) fn new() -> Self {
        Self { out: String::with_capacity(PAGE_BYTES), family: &FAMILIES[0] }
    }

    /// Begins a family.
    pub(super) fn family(&mut self, name: &str) -> &mut Self {
        let found = FAMILIES.iter().find(|family| family.name == name);
        debug_assert!(found.is_some(), "{name} is not declared");
        if let Some(family) = found {
            self.family = family;
            self.push(format_args!("# HELP {name} {}\n# TYPE {name} {}\n", family.help, family.kind.name()));
        }
        self
    }

    /// Writes a family with one unlabelled sample.
    pub(super) fn one(&mut self, name: &str, value: impl Number) {
        self.family(name).sample(&[], value);
    }

    /// Writes a sample of the current family.
    pub(super) fn sample(&mut self, labels: &[(&str, &str)], value: impl Number) -> &mut Self {
        self.suffixed("", labels, value)
    }

    /// Writes a sample with a suffix such as `_bucket`, `_sum` or `_count`.
    pub(super) fn suffixed(
        &mut self,
        suffix: &str,
        labels: &[(&str, &str)],
        value: impl Number,
    ) -> &mut Self {
        self.push(format_args!("{}{suffix}", self.family.name));
        for (index, (label, text)) in labels.iter().enumerate() {
            let open = if index == 0 { '{' } else { ',' };
            let text = text.replace('\\', "\\\\").replace('"', "\\\"").replace('\n', "\\n");
            self.push(format_args!("{open}{label}=\"{text}\""));
        }
        let close = if labels.is_empty() { "" } else { "}" };
        self.push(format_args!("{close} "));
        value.write(&mut self.out);
        self.out.push('\n');
        self
    }

    /// Writes a histogram family. `bounds` are in seconds and `buckets` are not cumulative.
    pub(super) fn histogram(&mut self, name: &str, bounds: &[f64], buckets: &[u64], count: u64, sum: f64) {
        self.family(name);
        let mut cumulative = 0_u64;
        for (bound, bucket) in bounds.iter().zip(buckets) {
            cumulative = cumulative.saturating_add(*bucket);
            self.suffixed("_bucket", &[("le", &bound.to_string())], cumulative);
        }
        // The dataplane's counters may be inconsistent, but cumulative buckets must not decrease.
        let count = count.max(cumulative);
        self.suffixed("_bucket", &[("le", "+Inf")], count);
        self.suffixed("_sum", &[], sum).suffixed("_count", &[], count);
    }

    /// Writes one series of the current histogram family.
    pub(super) fn times(&mut self, labels: &[(&str, &str)], times: &Histogram) {
        let (buckets, count, sum_s) = times.figures();
        let mut cumulative = 0;
        for (bound, bucket) in times.bounds_s().zip(buckets) {
            cumulative += bucket;
            let bound = bound.to_string();
            self.suffixed("_bucket", &[labels, &[("le", bound.as_str())]].concat(), cumulative);
        }
        self.suffixed("_bucket", &[labels, &[("le", "+Inf")]].concat(), count);
        self.suffixed("_sum", labels, sum_s).suffixed("_count", labels, count);
    }

    pub(super) fn finish(self) -> String {
        self.out
    }

    fn push(&mut self, arguments: std::fmt::Arguments<'_>) {
        // Writing to a String cannot fail.
        let _ = self.out.write_fmt(arguments);
    }
}

/// A value of a sample.
pub(super) trait Number {
    fn write(&self, out: &mut String);
}

impl Number for u64 {
    fn write(&self, out: &mut String) {
        // Writing to a String cannot fail.
        let _ = write!(out, "{self}");
    }
}

impl Number for bool {
    fn write(&self, out: &mut String) {
        out.push(if *self { '1' } else { '0' });
    }
}

impl Number for f64 {
    fn write(&self, out: &mut String) {
        if self.is_nan() {
            return out.push_str("NaN");
        }
        // Writing to a String cannot fail.
        let _ = write!(out, "{self}");
    }
}

impl Number for Option<f64> {
    fn write(&self, out: &mut String) {
        self.unwrap_or(f64::NAN).write(out);
    }
}

const PAGE_BYTES: usize = 32 * 1024;
