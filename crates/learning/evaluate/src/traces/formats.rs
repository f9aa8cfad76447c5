//! Recognises the format of a trace by its content and reads it.
use std::collections::BTreeMap;

use super::column::{Cell, Column};
use super::series::{self, VALUE_MAX};
use super::table::Table;
use super::timestamps::{TimeColumn, is_calendar};
use super::units::{Dimension, Unit};
use super::{Arrival, Content, LabelledContent, Matrices, Quantity, Sample, Series, Unreadable, json};

/// Columns that number or identify the rows, and measure nothing.
const INDEX_COLUMNS: &[&str] = &["", "id", "index", "no", "row", "unnamed:_0"];
/// Columns that name the series to which each row belongs.
const KEY_COLUMNS: &[&str] = &["series", "metric", "peer", "instance", "device", "interface"];
/// The years 2000 to 2099 as a spreadsheet counts days.
const SPREADSHEET_DAYS: std::ops::Range<f64> = 36_526.0..73_051.0;
/// The most columns that are read as series. Each takes a pass over the file.
const COLUMNS_MAX: usize = 64;

/// Reads one file, which gives at least one part. Its name plays no role.
///
/// # Errors
/// If the format is unknown, or a number cannot be read with certainty.
pub fn parse(bytes: &[u8]) -> Result<Vec<LabelledContent>, Unreadable> {
    // This follows a byte order mark. The 8-bit encodings differ only in text that is not read.
    let (text, _, _) = encoding_rs::UTF_8.decode(bytes);
    let text = text.trim_start_matches('\u{feff}');
    if json::is_json(text) {
        return json::parse(text);
    }
    let table = Table::new(text)?;
    let only = |content| vec![LabelledContent { label: String::new(), content }];
    if let Some(layouts) = named_layouts(&table).or_else(|| speedtest_layouts(&table)) {
        return read_all(&table, &layouts);
    }
    let width = table.first_row.len();
    let sites = width.isqrt();
    match table.time {
        _ if is_arrivals(&table) => arrivals(&table).map(only),
        Some(time) => read_all(&table, &numeric_layouts(&table, time)?),
        None if width == 2 => read_all(&table, &[Layout::new(Some(0), 1, Quantity::Capacity)]),
        None if sites >= 3 && sites * sites == width => matrices(&table, sites).map(only),
        None => Err(Unreadable::UnknownFormat),
    }
}

/// The columns of a series.
#[derive(Clone, Copy)]
struct Layout {
    /// Without a time column the rows are one second apart.
    time: Option<usize>,
    value: usize,
    /// The quantity and the unit, unless the column states a unit.
    quantity: Quantity,
    unit: Option<Unit>,
}

impl Layout {
    fn new(time: Option<usize>, value: usize, quantity: Quantity) -> Self {
        Self { time, value, quantity, unit: None }
    }
}

/// The columns whose names say what they hold.
fn named_layouts(table: &Table) -> Option<Vec<Layout>> {
    if let Some(value) = table.column(&["dl_bitrate"]) {
        let layout = Layout::new(table.time, value, Quantity::Capacity);
        return Some(vec![Layout { unit: Some(Unit::KILOBITS_PER_S), ..layout }]);
    }
    let time = table.time.unwrap_or(0);
    if let Some(value) = table.column(&["rtt", "rtt_ms"]).filter(|&value| value != time) {
        let layout = Layout::new(Some(time), value, Quantity::Rtt);
        return Some(vec![Layout { unit: Some(Unit::MILLISECONDS), ..layout }]);
    }
    table.time?;
    if let Some(value) = table.column(&["value"]) {
        return Some(vec![Layout::new(table.time, value, Quantity::Other)]);
    }
    let is_rate = |column: &usize| table.unit(*column).is_some_and(|unit| unit.dimension == Dimension::Rate);
    let rates = (0..table.header.len()).filter(is_rate).take(COLUMNS_MAX);
    let layouts: Vec<Layout> =
        rates.map(|value| Layout::new(table.time, value, Quantity::Capacity)).collect();
    (!layouts.is_empty()).then_some(layouts)
}

/// `speedtest-cli --csv` prints no header by default. Its rates are in bit/s.
fn speedtest_layouts(table: &Table) -> Option<Vec<Layout>> {
    let (time, rates) = if table.header.is_empty() {
        let is_speedtest = [8, 10].contains(&table.first_row.len()) && is_calendar(&table.first_row[3]);
        is_speedtest.then_some((3, [6, 7]))?
    } else {
        table.column(&["sponsor"])?;
        (table.time?, [table.column(&["download"])?, table.column(&["upload"])?])
    };
    let layout =
        |value| Layout { unit: Some(Unit::BITS_PER_S), ..Layout::new(Some(time), value, Quantity::Capacity) };
    Some(rates.map(layout).to_vec())
}

/// Every column with numbers is a series, as in the exports of Grafana and RRDtool.
fn numeric_layouts(table: &Table, time: usize) -> Result<Vec<Layout>, Unreadable> {
    let is_candidate = |column: &usize| {
        let name = table.header.get(*column).map_or("?", String::as_str);
        !table.is_time(*column) && !INDEX_COLUMNS.contains(&name) && !KEY_COLUMNS.contains(&name)
    };
    let mut columns: Vec<usize> = (0..table.width).filter(is_candidate).collect();
    // A single column is read even without a valid number, so that the error names the line.
    if columns.len() > 1 {
        let mut has_number = vec![false; table.width];
        table.for_each_row(|fields, line| {
            for (has_number, field) in has_number.iter_mut().zip(fields) {
                *has_number = *has_number || Cell::parse(field, line).is_some();
            }
            Ok(())
        })?;
        columns.retain(|column| has_number[*column]);
    }
    // Only the two columns of `seconds Mbit/s` are known to be a capacity.
    let is_plain = columns.len() == 1 && table.header.get(time).is_none_or(|name| name != "timestamp");
    let quantity = if is_plain { Quantity::Capacity } else { Quantity::Other };
    Ok(columns.into_iter().take(COLUMNS_MAX).map(|value| Layout::new(Some(time), value, quantity)).collect())
}

/// Arrivals start with a column `timestamp` and have no series: there is no other column, or the next one is a size, or
/// the name is in capitals as in the Azure traces.
fn is_arrivals(table: &Table) -> bool {
    let is_size = |name: &String| name == "bytes" || name.contains("token") || name.contains("size");
    let is_azure = table.raw_header.first().is_some_and(|name| name == "TIMESTAMP") && table.width > 2;
    table.header.first().is_some_and(|name| name == "timestamp")
        && (is_azure || table.header.get(1).map_or(table.width == 1, is_size))
}

/// The fields of one series.
#[derive(Default)]
struct Rows {
    count: usize,
    times: TimeColumn,
    values: Vec<Cell>,
    changes: Vec<bool>,
    /// The label of a dropped row moves to the next sample.
    is_change: bool,
}

fn read_all(table: &Table, layouts: &[Layout]) -> Result<Vec<LabelledContent>, Unreadable> {
    let mut parts = Vec::new();
    let mut sparse = None;
    for layout in layouts {
        let name = table
            .raw_header
            .get(layout.value)
            .cloned()
            .unwrap_or_else(|| format!("column {}", layout.value + 1));
        for (key, rows) in collect(table, layout)? {
            match read(table, layout, rows) {
                Ok(series) => {
                    parts.push(LabelledContent {
                        label: format!("{key} {name}").trim().to_owned(),
                        content: Content::Series(series),
                    });
                }
                // A series without samples must not spoil the others, but a number that cannot be read does.
                Err(reason @ (Unreadable::TooFewRows { .. } | Unreadable::NoDuration)) => {
                    sparse = Some(reason)
                }
                Err(Unreadable::UnknownFormat) => {}
                Err(reason) => return Err(reason),
            }
        }
    }
    if parts.is_empty() { Err(sparse.unwrap_or(Unreadable::UnknownFormat)) } else { Ok(parts) }
}

/// Groups the rows by their key column. Rows without a time or a value are dropped, because loggers write `-` for a gap.
fn collect(table: &Table, layout: &Layout) -> Result<BTreeMap<String, Rows>, Unreadable> {
    let key_column = table.column(KEY_COLUMNS).filter(|column| *column != layout.value);
    let label_column = table.column(&["cp"]);
    let mut groups: BTreeMap<String, Rows> = BTreeMap::new();
    table.for_each_row(|fields, line| {
        let field = |column: Option<usize>| fields.get(column?).copied();
        let rows = groups.entry(field(key_column).unwrap_or_default().to_owned()).or_default();
        let value = field(Some(layout.value)).unwrap_or_default();
        // In a table of several series, a field is empty if only the others have a sample at that time.
        rows.count += usize::from(!value.is_empty() || fields.len() == 1);
        rows.is_change |=
            field(label_column).and_then(|label| label.parse::<f64>().ok()).is_some_and(|cp| cp != 0.0);
        let time =
            layout.time.map_or_else(|| rows.count.to_string().into(), |time| table.time_field(fields, time));
        let Some(time) = TimeColumn::parse(&time, line) else { return Ok(()) };
        if let Some(cell) = Cell::parse_value(value, line)? {
            rows.times.push(time);
            rows.values.push(cell);
            rows.changes.push(std::mem::take(&mut rows.is_change));
        }
        Ok(())
    })?;
    Ok(groups)
}

fn read(table: &Table, layout: &Layout, rows: Rows) -> Result<Series, Unreadable> {
    check_count(rows.values.len(), rows.count)?;
    // A word such as `min` or `us` in a name is a unit only if the column holds times.
    let is_plausible =
        |unit: &Unit| (unit.dimension == Dimension::Duration) == (layout.quantity == Quantity::Rtt);
    let unit = table.unit(layout.value).filter(is_plausible).or(layout.unit);
    let column = Column::new(&rows.values, table.context(unit))?;
    let times = rows.times.resolve(table.context(layout.time.and_then(|time| table.unit(time))))?;
    let sample = |((time_s, value), is_change)| Sample { time_s, value, is_change };
    let samples = times.into_iter().zip(column.values).zip(rows.changes).map(sample).collect();
    let name = table.header.get(layout.value).map_or("", String::as_str);
    let series = series::build(samples, name, column.dimension, layout.quantity)?;
    check_count(series.samples.len(), rows.count)?;
    let is_date = |name: &String| ["timestamp", "date", "datetime", "time"].contains(&name.as_str());
    if layout.time.and_then(|column| table.header.get(column)).is_some_and(is_date)
        && SPREADSHEET_DAYS.contains(&series.samples[0].time_s)
        && series.duration_s() < series.samples.len() as f64 / 20.0
    {
        return Err(Unreadable::SpreadsheetDates);
    }
    Ok(Series { is_labelled: table.column(&["cp"]).is_some(), ..series })
}

fn arrivals(table: &Table) -> Result<Content, Unreadable> {
    let mut rows = 0;
    let mut times = TimeColumn::default();
    table.for_each_row(|fields, line| {
        rows += 1;
        TimeColumn::parse(&table.time_field(fields, 0), line).into_iter().for_each(|time| times.push(time));
        Ok(())
    })?;
    let mut times = times.resolve(table.context(None))?;
    check_count(times.len(), rows)?;
    times.sort_by(f64::total_cmp);
    Ok(Content::Arrivals(times.iter().map(|time_s| Arrival { time_s: time_s - times[0] }).collect()))
}

fn matrices(table: &Table, sites: usize) -> Result<Content, Unreadable> {
    let pairs = sites * sites;
    let mut rows = 0;
    let mut cells = Vec::new();
    table.for_each_row(|fields, line| {
        rows += 1;
        let row: Option<Vec<Cell>> = fields.iter().map(|field| Cell::parse(field, line)).collect();
        cells.extend(row.filter(|row| row.len() == pairs).into_iter().flatten());
        Ok(())
    })?;
    let values = Column::new(&cells, table.context(None))?.values;
    let is_usable = |matrix: &&[f64]| matrix.iter().all(|value| (0.0..=VALUE_MAX).contains(value));
    let steps: Vec<Vec<f64>> = values.chunks(pairs).filter(is_usable).map(<[f64]>::to_vec).collect();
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
