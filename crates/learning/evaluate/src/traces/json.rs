//! Reads the JSON of Prometheus range queries and of `iperf3 --json` or `--json-stream`.
use std::collections::BTreeMap;

use serde::Deserialize;

use super::series;
use super::units::{Dimension, Unit};
use super::{Content, LabelledContent, Quantity, Sample, Unreadable};

/// The fields of all the formats. A file may hold several documents, because `iperf3 --logfile` appends.
#[derive(Deserialize)]
struct Document {
    /// Both tools report a failure in this field.
    error: Option<String>,
    data: Option<Data>,
    start: Option<Start>,
    #[serde(default)]
    intervals: Vec<Interval>,
}

/// The result of a Prometheus query, or an event of `iperf3 --json-stream`.
#[derive(Deserialize)]
#[serde(untagged)]
enum Data {
    Query { result: Vec<Metric> },
    Start(Start),
    Interval(Interval),
    Other(serde::de::IgnoredAny),
}

#[derive(Deserialize)]
struct Metric {
    #[serde(default)]
    metric: BTreeMap<String, String>,
    /// An instant query has no `values`.
    #[serde(default)]
    values: Vec<(f64, String)>,
}

#[derive(Deserialize)]
struct Start {
    timestamp: Option<StartTime>,
    /// Only the start of a test has this field, so it distinguishes that event from the others.
    #[serde(rename = "connected")]
    _connected: serde::de::IgnoredAny,
}

#[derive(Deserialize)]
struct StartTime {
    timesecs: f64,
}

#[derive(Deserialize)]
struct Interval {
    sum: Sum,
    /// The other direction of a test with `--bidir`.
    sum_bidir_reverse: Option<Sum>,
}

#[derive(Deserialize)]
struct Sum {
    start: f64,
    end: f64,
    bits_per_second: f64,
    #[serde(default)]
    omitted: bool,
}

/// Whether `text` is meant to be JSON, and is not a table whose first line starts with a bracket.
pub(super) fn is_json(text: &str) -> bool {
    let mut symbols = text.chars().filter(|c| !c.is_whitespace());
    matches!((symbols.next(), symbols.next()), (Some('{'), _) | (Some('['), Some('{' | ']')))
}

pub(super) fn parse(text: &str) -> Result<Vec<LabelledContent>, Unreadable> {
    let invalid = |error: serde_json::Error| Unreadable::Json(shortened(&error.to_string()));
    // `promtool query range -o json` prints only the result.
    if text.trim_start().starts_with('[') {
        return prometheus(serde_json::from_str(text).map_err(invalid)?);
    }
    let mut metrics = None::<Vec<Metric>>;
    let mut tests = Iperf::default();
    let mut failure = None;
    for document in serde_json::Deserializer::from_str(text).into_iter::<Document>() {
        let Document { error, data, start, intervals } = document.map_err(invalid)?;
        failure = failure.or(error);
        start.into_iter().for_each(|start| tests.handle_start(&start));
        intervals.iter().for_each(|interval| tests.handle_interval(interval));
        match data {
            Some(Data::Query { result }) => metrics.get_or_insert_default().extend(result),
            Some(Data::Start(start)) => tests.handle_start(&start),
            Some(Data::Interval(interval)) => tests.handle_interval(&interval),
            Some(Data::Other(_)) | None => {}
        }
    }
    match (metrics, failure) {
        (Some(metrics), _) => prometheus(metrics),
        // An interrupted test reports an error, but its intervals are valid.
        _ if !tests.directions[0].is_empty() => tests.into_parts(),
        (None, Some(failure)) => Err(Unreadable::Failure(shortened(&failure))),
        (None, None) => Err(Unreadable::UnknownFormat),
    }
}

fn prometheus(metrics: Vec<Metric>) -> Result<Vec<LabelledContent>, Unreadable> {
    let mut parts = Vec::new();
    for Metric { metric, values } in metrics {
        let name = metric.get("__name__").map_or("", String::as_str);
        // A recording rule such as `instance:transmit_bytes:rate5m` need not have the unit in its name.
        let unit =
            Unit::in_name(name).filter(|unit| unit.dimension != Dimension::Duration && !name.contains(':'));
        let sample = |(time_s, text): &(f64, String)| match text.parse::<f64>() {
            Ok(value) => Ok(Sample {
                time_s: *time_s,
                value: value * unit.map_or(1.0, |unit| unit.scale),
                is_change: false,
            }),
            Err(_) => {
                Err(Unreadable::Json(shortened(&format!("the value {text:?} at {time_s} is not a number"))))
            }
        };
        let samples = values.iter().map(sample).collect::<Result<Vec<Sample>, Unreadable>>()?;
        let dimension = unit.map(|unit| unit.dimension);
        // A query often matches series that are empty or have just begun, and they must not spoil the others.
        if let Ok(series) = series::build(samples, name, dimension, Quantity::Other) {
            let label = metric.values().map(String::as_str).collect::<Vec<&str>>().join(" ");
            parts.push(LabelledContent { label, content: Content::Series(series) });
        }
    }
    if parts.is_empty() { Err(Unreadable::NoRange) } else { Ok(parts) }
}

/// The intervals of consecutive iperf3 tests.
#[derive(Default)]
struct Iperf {
    /// The Unix time from which the intervals of the present test count.
    start_s: f64,
    /// The length of the present test's first interval.
    interval_s: Option<f64>,
    directions: [Vec<Sample>; 2],
}

impl Iperf {
    fn handle_start(&mut self, start: &Start) {
        self.start_s = start.timestamp.as_ref().map_or(0.0, |time| time.timesecs);
        self.interval_s = None;
    }

    fn handle_interval(&mut self, interval: &Interval) {
        let sums = [Some(&interval.sum), interval.sum_bidir_reverse.as_ref()];
        for (samples, sum) in self.directions.iter_mut().zip(sums) {
            // `--omit` marks the intervals of slow start.
            let Some(sum) = sum.filter(|sum| !sum.omitted) else { continue };
            let length_s = sum.end - sum.start;
            // The last interval may be a few milliseconds long, and its rate is then noise.
            if length_s >= *self.interval_s.get_or_insert(length_s) / 2.0 {
                let value = sum.bits_per_second * Unit::BITS_PER_S.scale;
                // Timer jitter would otherwise move a sample into the previous bin.
                let time_s = self.start_s + (sum.start * 10.0).round() / 10.0;
                samples.push(Sample { time_s, value, is_change: false });
            }
        }
    }

    fn into_parts(self) -> Result<Vec<LabelledContent>, Unreadable> {
        let directions = ["forward", "reverse"].into_iter().zip(self.directions);
        let part = |(label, samples): (&str, Vec<Sample>)| {
            let series = series::build(samples, "", Some(Dimension::Rate), Quantity::Capacity)?;
            Ok(LabelledContent { label: label.to_owned(), content: Content::Series(series) })
        };
        directions.filter(|(_, samples)| !samples.is_empty()).map(part).collect()
    }
}

fn shortened(message: &str) -> String {
    message.chars().take(200).collect()
}
