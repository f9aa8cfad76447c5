//! Reads recorded traces: rates, RTTs, traffic matrices and job arrivals.
//!
//! Formats are recognised by content; `docs/design/traces.md` lists them. Every other file is skipped with a reason.
mod column;
mod formats;
mod json;
mod numbers;
mod series;
mod table;
#[cfg(test)]
mod tests;
mod timestamps;
mod units;

use std::{io::Read, path::Path};

pub use formats::parse;

use crate::{report::Skipped, request::EvalError, walk::walk};

/// The size of the largest trace file that is read.
pub const FILE_BYTES_MAX: u64 = 256 << 20;
/// The most values that the traces of one directory may hold together.
pub const VALUES_MAX: usize = 50_000_000;
/// The most bins that [`Series::busy_periods`] returns.
pub const BINS_MAX: usize = 5_000_000;

/// The traces of one data directory.
#[derive(Debug, Clone, Default)]
pub struct Traces {
    /// The files that were recognised, in the order of their names.
    pub traces: Vec<Trace>,
    /// The other files.
    pub skipped: Vec<Skipped>,
}

/// One file, or one series of a file that has several.
#[derive(Debug, Clone, PartialEq)]
pub struct Trace {
    /// The path relative to the data directory.
    pub name: String,
    /// The archive or top-level folder that holds the file.
    pub set: String,
    /// The data.
    pub content: Content,
}

/// One of the things that a file holds.
#[derive(Debug, Clone, PartialEq)]
pub struct LabelledContent {
    /// The name of the column or the labels of the series, which distinguish it from the file's other parts.
    pub label: String,
    /// The data.
    pub content: Content,
}

/// The data of one trace.
#[derive(Debug, Clone, PartialEq)]
pub enum Content {
    /// One quantity over time.
    Series(Series),
    /// A traffic matrix for each step.
    Matrices(Matrices),
    /// At least two job arrivals, in order of time.
    Arrivals(Vec<Arrival>),
}

/// One quantity over time.
#[derive(Debug, Clone, PartialEq)]
pub struct Series {
    /// The meaning and unit of the values.
    pub quantity: Quantity,
    /// At least two samples in order of time. The last is later than the first.
    pub samples: Vec<Sample>,
    /// Whether the file labels its change points.
    pub is_labelled: bool,
}

/// The meaning and unit of the values of a series.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Quantity {
    /// A rate in Mbit/s.
    Capacity,
    /// An RTT in milliseconds.
    Rtt,
    /// A metric whose unit the file does not state.
    Other,
}

/// One measurement.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Sample {
    /// Unix time if the file has dates, or else the file's own seconds.
    pub time_s: f64,
    /// The value, which is finite and not negative.
    pub value: f64,
    /// Whether the sample is labelled as a change point.
    pub is_change: bool,
}

/// A part of a series in which the path was in use.
#[derive(Debug, Clone, PartialEq)]
pub struct Period {
    /// The time of its first sample.
    pub start_s: f64,
    /// The mean of each bin. An empty bin repeats the previous one.
    pub bins: Vec<f64>,
}

/// The demands between all pairs of sites. The format states neither a unit nor the length of a step.
#[derive(Debug, Clone, PartialEq)]
pub struct Matrices {
    /// The number of sites, at least 3.
    pub sites: usize,
    /// At least two matrices. The demand from site `a` to site `b` is at index `a * sites + b`.
    pub steps: Vec<Vec<f64>>,
}

/// The arrival of one job.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Arrival {
    /// The time since the first arrival.
    pub time_s: f64,
}

/// The reason why a file is not a trace.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Unreadable {
    /// The file has only comments and blank lines.
    #[error("the file has no data")]
    Empty,
    /// The columns match no format.
    #[error(
        "unknown format; expected lines of `seconds Mbit/s`, a table with a time column, the JSON of Prometheus or \
         iperf3, one traffic matrix per line, or arrivals as `TIMESTAMP,...`"
    )]
    UnknownFormat,
    /// Most rows are malformed, or there is only one.
    #[error("only {usable} of {rows} rows are usable; a trace needs at least 2, and half of its rows")]
    TooFewRows {
        /// The number of rows that could be read.
        usable: usize,
        /// The number of data rows.
        rows: usize,
    },
    /// Some dates have the day first, and others the month.
    #[error("the dates mix day-first and month-first order; write them as YYYY-MM-DD")]
    MixedDates,
    /// The dates are numbers that could be days or seconds.
    #[error(
        "the dates look like a spreadsheet's day numbers; write them as YYYY-MM-DD HH:MM:SS, or name the column `seconds`"
    )]
    SpreadsheetDates,
    /// All samples have the same time.
    #[error("all rows have the same time")]
    NoDuration,
    /// A value has digits, but is not a number with a known unit.
    #[error(
        "line {line}: cannot read {field:?}; write a number such as 1020.5, or with a unit such as 950 kbit/s"
    )]
    Number {
        /// The line, counted from 1.
        line: u32,
        /// The start of the field.
        field: String,
    },
    /// A mark may be decimal or separate thousands, and the rest of the column does not show which.
    #[error(
        "line {line}: {field:?} may have decimals or a thousands separator; save the numbers with a decimal point \
         and without separators"
    )]
    AmbiguousNumber {
        /// The line, counted from 1.
        line: u32,
        /// The number.
        field: String,
    },
    /// A value lacks the unit that others in its column have, or measures something else.
    #[error(
        "line {line}: the unit is missing or does not match the rest of the column; give every value a unit, or none"
    )]
    Units {
        /// The line, counted from 1.
        line: u32,
    },
    /// A row is longer than the header, so a number may have been split.
    #[error(
        "line {line} has {fields} fields instead of {columns}; remove thousands separators and unknown units, or \
         quote the numbers"
    )]
    ExtraField {
        /// The line, counted from 1.
        line: u32,
        /// The number of fields in that line.
        fields: usize,
        /// The number of columns.
        columns: usize,
    },
    /// The file starts like JSON, but is malformed or has other fields.
    #[error("not the JSON of Prometheus or iperf3: {0}")]
    Json(String),
    /// The program that wrote the file reported an error instead of data.
    #[error("the file holds an error instead of measurements: {0:?}")]
    Failure(String),
    /// The result of a Prometheus query has no usable series.
    #[error("the Prometheus result has no series with two samples; use /api/v1/query_range")]
    NoRange,
}

/// Reads every trace below `root`, which may also be an archive or a single file.
///
/// # Errors
/// If `root` cannot be read, or holds more than [`VALUES_MAX`] values.
pub fn load(root: &Path) -> Result<Traces, EvalError> {
    let (mut traces, mut values) = (Vec::new(), 0);
    let skipped = walk(root, |file| {
        if values > VALUES_MAX {
            return Ok(());
        }
        if file.size > FILE_BYTES_MAX {
            return Err("larger than 256 MiB, the limit for one trace; split the file".to_owned());
        }
        let mut bytes = Vec::new();
        let read = file.content.take(FILE_BYTES_MAX).read_to_end(&mut bytes);
        read.map_err(|error| format!("cannot be read: {error}"))?;
        let parts = parse(&bytes).map_err(|reason| reason.to_string())?;
        let has_several = parts.len() > 1;
        for LabelledContent { label, content } in parts {
            values += content.values();
            // The `=` keeps the series of one file together in `Trace::is_held_out`, and a `/` would start a folder.
            let suffix =
                if has_several { format!(" (series={})", label.replace('/', "_")) } else { String::new() };
            traces.push(Trace { name: format!("{}{suffix}", file.name), set: file.set.to_owned(), content });
        }
        Ok(())
    })?;
    if values > VALUES_MAX {
        return Err(EvalError::TooMuchData("50 million values"));
    }
    Ok(Traces { traces, skipped })
}

impl Trace {
    /// Whether the trace belongs to the fifth that training never sees. The result depends only on the file name up to
    /// its first `=`. The Puffer data set appends `=_N` to the traces of one viewer, and those traces must stay
    /// together.
    pub fn is_held_out(&self) -> bool {
        let file_name = self.name.rsplit('/').next().unwrap_or_default();
        let source = file_name.split('=').next().unwrap_or_default();
        let mut checksum = flate2::Crc::new();
        checksum.update(source.as_bytes());
        checksum.sum().is_multiple_of(5)
    }
}

impl Content {
    fn values(&self) -> usize {
        match self {
            Self::Series(series) => series.samples.len(),
            Self::Matrices(matrices) => matrices.steps.len() * matrices.sites * matrices.sites,
            Self::Arrivals(arrivals) => arrivals.len(),
        }
    }
}

impl Series {
    /// The time from the first sample to the last.
    pub fn duration_s(&self) -> f64 {
        self.samples.first().zip(self.samples.last()).map_or(0.0, |(first, last)| last.time_s - first.time_s)
    }

    /// The median time between two samples that are not simultaneous.
    pub fn interval_s(&self) -> f64 {
        let steps = self.samples.windows(2).map(|pair| pair[1].time_s - pair[0].time_s);
        let mut steps: Vec<f64> = steps.filter(|&step| step > 0.0).collect();
        if steps.is_empty() {
            return 1.0;
        }
        let middle = (steps.len() - 1) / 2;
        *steps.select_nth_unstable_by(middle, f64::total_cmp).1
    }

    /// Whether most samples are below 1 % of the mean, as with a video player that fetches in bursts. Such a trace
    /// shows demand and not capacity.
    pub fn is_app_limited(&self) -> bool {
        let mean = self.samples.iter().map(|sample| sample.value).sum::<f64>() / self.samples.len() as f64;
        let idle = self.samples.iter().filter(|sample| sample.value <= 0.01 * mean).count();
        idle * 2 > self.samples.len()
    }

    /// The mean of the samples in each bin, starting at the first sample. An empty bin repeats the previous one. The
    /// result stops after `bins_max` bins.
    pub fn bins(&self, bin_s: f64, bins_max: usize) -> Vec<f64> {
        bins(&self.samples, bin_s, bins_max)
    }

    /// The bins of each period without a long gap. A gap is long if it exceeds both 30 bins and 10 sampling intervals.
    /// Returns `None` if there are more than [`BINS_MAX`] bins.
    pub fn busy_periods(&self, bin_s: f64) -> Option<Vec<Period>> {
        let gap_s = (30.0 * bin_s).max(10.0 * self.interval_s());
        let mut left = BINS_MAX;
        let period = |samples: &[Sample]| {
            let bins = bins(samples, bin_s, left + 1);
            left = left.checked_sub(bins.len())?;
            Some(Period { start_s: samples[0].time_s, bins })
        };
        self.samples.chunk_by(|a, b| b.time_s - a.time_s <= gap_s).map(period).collect()
    }
}

fn bins(samples: &[Sample], bin_s: f64, bins_max: usize) -> Vec<f64> {
    let start_s = samples.first().map_or(0.0, |sample| sample.time_s);
    // The margin keeps a sample that is on a boundary from being rounded into the previous bin.
    let index = |sample: &Sample| ((sample.time_s - start_s) / bin_s + 1e-3) as usize;
    let mut bins: Vec<f64> = Vec::new();
    for group in samples.chunk_by(|a, b| index(a) == index(b)) {
        bins.resize(index(&group[0]).min(bins_max), bins.last().copied().unwrap_or_default());
        if bins.len() == bins_max {
            break;
        }
        bins.push(group.iter().map(|sample| sample.value).sum::<f64>() / group.len() as f64);
    }
    bins
}
