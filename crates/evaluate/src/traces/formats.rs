//! Recognises the format of a trace by its content and reads it.
use super::table::{Table, number};
use super::timestamps::{Timestamp, resolve};
use super::{Arrival, Content, Matrices, Quantity, Sample, Series, Unreadable};

const TIME_COLUMNS: &[&str] = &["timestamp", "epoch", "time", "seconds", "time_s", "t", "date", "datetime"];
/// The years 2000 to 2099 as a spreadsheet counts days.
const SPREADSHEET_DAYS: std::ops::Range<f64> = 36_526.0..73_051.0;
/// Larger values are treated as missing, so that sums and squares stay finite.
const VALUE_MAX: f64 = 1e30;

/// Reads one file. Its name plays no part.
pub fn parse(bytes: &[u8]) -> Result<Content, Unreadable> {
    let table = Table::new(bytes)?;
    let time = table.column(TIME_COLUMNS);
    let read = |value, quantity| {
        let label = table.column(&["cp"]);
        series(&table, &Layout { time: time.or(Some(0)), value, label, quantity, unit: 1.0 })
    };
    if let Some(value) = table.column(&["dl_bitrate"]) {
        return series(
            &table,
            &Layout { time, value, label: None, quantity: Quantity::Capacity, unit: 1e-3 },
        );
    }
    if let Some(value) = table.column(&["rtt", "rtt_ms"]).filter(|&value| value != time.unwrap_or(0)) {
        return read(value, Quantity::Rtt);
    }
    if let (Some(_), Some(value)) = (time, table.column(&["value"])) {
        return read(value, Quantity::Other);
    }
    if let (Some(_), Some(value)) = (time, table.header.iter().position(|name| is_megabits(name))) {
        return read(value, Quantity::Capacity);
    }
    let is_stamped = table.header.first().is_some_and(|name| name == "timestamp");
    let sites = table.width.isqrt();
    match table.width {
        2 if !is_stamped && time != Some(1) => read(1, Quantity::Capacity),
        2 if is_stamped && !is_size(table.header.get(1)) => read(1, Quantity::Other),
        _ if is_stamped => arrivals(&table),
        width if time.is_none() && sites >= 3 && sites * sites == width => matrices(&table, sites),
        _ => Err(Unreadable::UnknownFormat),
    }
}

/// The columns of a series.
struct Layout {
    /// Without a time column the rows are one second apart.
    time: Option<usize>,
    value: usize,
    label: Option<usize>,
    quantity: Quantity,
    /// The factor that converts a value to the unit of `quantity`.
    unit: f64,
}

fn is_megabits(name: &str) -> bool {
    name.contains("mbit") || name.contains("mbps")
}

fn is_size(name: Option<&String>) -> bool {
    name.is_some_and(|name| ["token", "size", "bytes"].iter().any(|word| name.contains(word)))
}

fn amount(field: &str) -> Option<f64> {
    number(field).filter(|value| (0.0..=VALUE_MAX).contains(value))
}

/// Rows without a usable value are dropped: probes report a timeout as a negative RTT, and loggers write `-`.
fn series(table: &Table, layout: &Layout) -> Result<Content, Unreadable> {
    let (mut rows, mut stamps, mut samples) = (0, Vec::new(), Vec::new());
    let mut is_change = false;
    table.for_each_row(|fields| {
        rows += 1;
        // The label of a dropped row moves to the next sample.
        is_change |= layout.label.and_then(|label| number(fields.get(label)?)).is_some_and(|cp| cp != 0.0);
        let stamp = match layout.time {
            None => Timestamp::parse(&rows.to_string()),
            Some(column) => fields.get(column).and_then(|field| Timestamp::parse(field)),
        };
        if let (Some(stamp), Some(value)) = (stamp, fields.get(layout.value).and_then(|field| amount(field)))
        {
            stamps.push(stamp);
            samples.push(Sample { time_s: 0.0, value: value * layout.unit, is_change });
            is_change = false;
        }
    });
    check_count(samples.len(), rows)?;
    for (sample, time_s) in samples.iter_mut().zip(resolve(&stamps).ok_or(Unreadable::MixedDates)?) {
        sample.time_s = time_s;
    }
    samples.sort_by(|a, b| a.time_s.total_cmp(&b.time_s));
    if samples[0].time_s == samples[samples.len() - 1].time_s {
        return Err(Unreadable::NoDuration);
    }
    let is_date = |name: &String| ["timestamp", "date", "datetime"].contains(&name.as_str());
    let (first_s, last_s) = (samples[0].time_s, samples[samples.len() - 1].time_s);
    if layout.time.and_then(|column| table.header.get(column)).is_some_and(is_date)
        && SPREADSHEET_DAYS.contains(&first_s)
        && last_s - first_s < samples.len() as f64 / 20.0
    {
        return Err(Unreadable::SpreadsheetDates);
    }
    Ok(Content::Series(Series { quantity: layout.quantity, samples, is_labelled: layout.label.is_some() }))
}

fn arrivals(table: &Table) -> Result<Content, Unreadable> {
    let (mut rows, mut stamps, mut sizes) = (0, Vec::new(), Vec::new());
    table.for_each_row(|fields| {
        rows += 1;
        if let Some(stamp) = fields.first().and_then(|field| Timestamp::parse(field)) {
            stamps.push(stamp);
            sizes.push(fields[1..].iter().find_map(|field| amount(field)));
        }
    });
    check_count(stamps.len(), rows)?;
    let times = resolve(&stamps).ok_or(Unreadable::MixedDates)?;
    let start = times.iter().copied().fold(f64::INFINITY, f64::min);
    let mut arrivals: Vec<Arrival> =
        times.into_iter().zip(sizes).map(|(time_s, size)| Arrival { time_s: time_s - start, size }).collect();
    arrivals.sort_by(|a, b| a.time_s.total_cmp(&b.time_s));
    Ok(Content::Arrivals(arrivals))
}

fn matrices(table: &Table, sites: usize) -> Result<Content, Unreadable> {
    let (mut rows, mut steps) = (0, Vec::new());
    table.for_each_row(|fields| {
        rows += 1;
        if fields.len() == sites * sites {
            steps.extend(fields.iter().map(|field| amount(field)).collect::<Option<Vec<f64>>>());
        }
    });
    check_count(steps.len(), rows)?;
    Ok(Content::Matrices(Matrices { sites, steps }))
}

/// A few rows that happen to parse are not enough to treat a file as a trace.
fn check_count(usable: usize, rows: usize) -> Result<(), Unreadable> {
    match usable {
        0 => Err(Unreadable::UnknownFormat),
        _ if usable < 2 || usable * 2 < rows => Err(Unreadable::TooFewRows { usable, rows }),
        _ => Ok(()),
    }
}
