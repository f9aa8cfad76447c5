//! Splits a text file into rows and fields, however an editor or a spreadsheet saved it.
use std::borrow::Cow;

use super::Unreadable;
use super::column::{Cell, Context};
use super::timestamps::is_calendar;
use super::units::{Dimension, Unit};

const HEADER_LINES_MAX: usize = 10;
const TIME_COLUMNS: &[&str] =
    &["timestamp", "epoch", "time", "seconds", "t", "ts", "date", "datetime", "date_time", "_time"];

/// The rows of a text file, without comments and blank lines.
pub(super) struct Table {
    /// The column names in lower case, with `_` between words and without a unit in brackets. Empty if the first row is
    /// data.
    pub(super) header: Vec<String>,
    /// The names as they were written, because `Mb/s` and `MB/s` differ only in case.
    pub(super) raw_header: Vec<String>,
    pub(super) first_row: Vec<String>,
    /// The number of columns.
    pub(super) width: usize,
    /// The time column, if the header or the first row shows one.
    pub(super) time: Option<usize>,
    /// The column with the time of day, if the time column has only the date.
    clock: Option<usize>,
    body: String,
    /// The number in the file of each line of `body`.
    line_numbers: Vec<u32>,
    separator: Separator,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Separator {
    Whitespace,
    Byte(u8),
}

impl Table {
    pub(super) fn new(text: &str) -> Result<Self, Unreadable> {
        let lines = text.split('\n').flat_map(|line| line.strip_suffix('\r').unwrap_or(line).split('\r'));
        let mut lines =
            (1..).zip(lines).filter_map(|(number, line)| Some((number, content(line)?))).peekable();
        lines.peek().ok_or(Unreadable::Empty)?;
        let mut header_line = "";
        // Titles may precede the header, which is the last line before the data.
        for _ in 0..HEADER_LINES_MAX {
            let Some((_, line)) = lines.next_if(|(_, line)| is_header(line)) else { break };
            header_line = line;
        }
        let &(_, first_line) = lines.peek().ok_or(Unreadable::UnknownFormat)?;
        let mut raw_header = fields_of(header_line, Separator::of(header_line));
        let names_time = raw_header.iter().any(|name| is_time_name(name));
        // `30,1 020` alone would look like two words, so a header's separator takes precedence.
        let separator = match Separator::of(header_line) {
            Separator::Byte(byte) if names_time && first_line.as_bytes().contains(&byte) => {
                Separator::Byte(byte)
            }
            Separator::Byte(_) | Separator::Whitespace => Separator::of(first_line),
        };
        let first_row = fields_of(first_line, separator);
        if is_rrdtool(first_line) {
            // `rrdtool fetch` names only its data sources.
            raw_header.insert(0, "timestamp".to_owned());
        } else if separator == Separator::Whitespace
            && raw_header.iter().take(2).filter(|name| is_time_name(name)).count() == 2
        {
            // The columns `date` and `time` become one field.
            raw_header.remove(0);
        }
        let (time, clock) = time_columns(&raw_header, &first_row);
        let mut table = Self {
            header: raw_header.iter().map(|name| normalised(name)).collect(),
            // A header that does not name the time may be a title.
            width: if names_time { raw_header.len() } else { first_row.len() },
            raw_header,
            first_row,
            time,
            clock,
            body: String::new(),
            line_numbers: Vec::new(),
            separator,
        };
        for (number, line) in lines {
            table.body.extend([line, "\n"]);
            table.line_numbers.push(number);
        }
        Ok(table)
    }

    /// The index of the first column that has one of `names`.
    pub(super) fn column(&self, names: &[&str]) -> Option<usize> {
        self.header.iter().position(|name| names.contains(&name.as_str()))
    }

    /// Whether `column` holds the time or a part of it.
    pub(super) fn is_time(&self, column: usize) -> bool {
        [self.time, self.clock].contains(&Some(column))
            || self.raw_header.get(column).is_some_and(|name| is_time_name(name))
    }

    /// The unit in the name of `column`.
    pub(super) fn unit(&self, column: usize) -> Option<Unit> {
        Unit::in_name(self.raw_header.get(column)?)
    }

    /// The context of a column whose numbers are in `unit`.
    pub(super) fn context(&self, unit: Option<Unit>) -> Context {
        Context { unit, has_semicolons: self.separator == Separator::Byte(b';') }
    }

    /// The field in the time column `time`, joined with the time of day if that has a separate column.
    pub(super) fn time_field<'a>(&self, fields: &[&'a str], time: usize) -> Cow<'a, str> {
        let field = |column: usize| fields.get(column).copied().unwrap_or_default();
        match self.clock {
            Some(clock) => format!("{} {}", field(time), field(clock)).into(),
            None => field(time).trim_end_matches(':').into(),
        }
    }

    /// Calls `visit` with the fields and the line number of each data row, until it fails.
    pub(super) fn for_each_row(
        &self,
        mut visit: impl FnMut(&[&str], u32) -> Result<(), Unreadable>,
    ) -> Result<(), Unreadable> {
        let has_digit = |field: &&str| field.starts_with(|c: char| c.is_ascii_digit());
        self.separator.split(&self.body, |fields, index| {
            let line = self.line_numbers.get(index).copied().unwrap_or_default();
            // An unquoted `1,020`, or a number with an unknown unit, falls into two fields. Its first part would be read
            // as the value.
            let is_split = fields.get(self.width).is_some_and(|extra| match self.separator {
                Separator::Whitespace => fields.first().is_some_and(has_digit),
                Separator::Byte(_) => has_digit(extra),
            });
            if is_split {
                return Err(Unreadable::ExtraField { line, fields: fields.len(), columns: self.width });
            }
            visit(fields, line)
        })
    }
}

impl Separator {
    fn of(line: &str) -> Self {
        let is_numbers =
            words(line).len() > 1 && words(line).iter().all(|word| Cell::parse(word, 0).is_some());
        if line.contains(';') {
            Self::Byte(b';')
        } else if is_numbers || is_rrdtool(line) {
            Self::Whitespace
        } else if line.contains('\t') && !line.contains(",\t") {
            Self::Byte(b'\t')
        } else if line.contains(',') {
            Self::Byte(b',')
        } else {
            Self::Whitespace
        }
    }

    /// Calls `visit` with the fields of each row and the index of its line, until it fails.
    fn split<E>(self, text: &str, mut visit: impl FnMut(&[&str], usize) -> Result<(), E>) -> Result<(), E> {
        let Self::Byte(delimiter) = self else {
            return text.lines().enumerate().try_for_each(|(index, line)| visit(&words(line), index));
        };
        let mut reader = csv::ReaderBuilder::new()
            .delimiter(delimiter)
            .has_headers(false)
            .flexible(true)
            .from_reader(text.as_bytes());
        let mut record = csv::StringRecord::new();
        // A flexible reader of valid UTF-8 in memory has no cause to fail.
        while reader.read_record(&mut record).unwrap_or(false) {
            let mut fields: Vec<&str> = record.iter().map(unquoted).collect();
            while fields.last() == Some(&"") {
                fields.pop();
            }
            visit(&fields, record.position().map_or(0, |position| position.line() as usize - 1))?;
        }
        Ok(())
    }
}

/// A header has no numbers, unless it names a time column: Grafana names a series after its address.
fn is_header(line: &str) -> bool {
    let fields = fields_of(line, Separator::of(line));
    let is_data =
        |field: &String| field.starts_with(|c: char| c.is_ascii_digit()) || Cell::parse(field, 0).is_some();
    !fields.iter().any(is_data) || fields.first().is_some_and(|name| is_time_name(name))
}

fn is_time_name(name: &str) -> bool {
    let name = normalised(name);
    let is_duration = |symbol| Unit::parse(symbol).is_some_and(|unit| unit.dimension == Dimension::Duration);
    let without_unit = name.rsplit_once('_').filter(|(_, symbol)| is_duration(symbol));
    TIME_COLUMNS.contains(&without_unit.map_or(name.as_str(), |(base, _)| base))
}

fn normalised(name: &str) -> String {
    name.split(['(', '[']).next().unwrap_or_default().trim().to_lowercase().replace([' ', '-'], "_")
}

/// Whether the line starts with a Unix time and a colon.
fn is_rrdtool(line: &str) -> bool {
    line.split_once(": ").is_some_and(|(time, _)| time.parse::<u64>().is_ok())
}

/// The time column, and the column with the time of day if the first holds only a date.
fn time_columns(header: &[String], first_row: &[String]) -> (Option<usize>, Option<usize>) {
    let is_date = |field: &String| is_calendar(field) && !field.contains(':');
    let is_clock = |field: &String| is_calendar(&format!("2000-01-01 {field}")) && field.contains(':');
    match (first_row.iter().position(is_date), first_row.iter().position(is_clock)) {
        (Some(date), Some(clock)) if date.abs_diff(clock) == 1 => (Some(date), Some(clock)),
        _ => (header.iter().position(|name| is_time_name(name)), None),
    }
}

/// Splits at whitespace. A date stays with its time of day, a number with its unit, and a name with a unit in brackets.
fn words(line: &str) -> Vec<&str> {
    let mut spans: Vec<std::ops::Range<usize>> = Vec::new();
    let mut end = 0;
    for word in line.split_whitespace() {
        let start = end + line[end..].find(word).unwrap_or_default();
        end = start + word.len();
        let continues = |previous: &str| {
            let follows_number = previous.ends_with(|c: char| c.is_ascii_digit());
            let word = unquoted(word);
            let is_suffix =
                || Unit::parse(word).is_some() || ["am", "pm", "utc"].contains(&word.to_lowercase().as_str());
            word.starts_with(['(', '['])
                || follows_number && word.contains(':') && is_calendar(unquoted(previous))
                || follows_number && !word.starts_with(|c: char| c.is_ascii_digit()) && is_suffix()
        };
        match spans.last_mut() {
            Some(previous) if continues(&line[previous.clone()]) => previous.end = end,
            _ => spans.push(start..end),
        }
    }
    spans.into_iter().map(|span| unquoted(&line[span])).collect()
}

fn fields_of(line: &str, separator: Separator) -> Vec<String> {
    let mut found = Vec::new();
    let Ok(()) = separator.split(line, |fields, _| {
        found = fields.iter().map(|&field| field.to_owned()).collect();
        Ok::<(), std::convert::Infallible>(())
    });
    found
}

fn unquoted(field: &str) -> &str {
    field.trim_matches(|c: char| c.is_whitespace() || c == '"' || c == '\'')
}

/// A line without its comment, or `None` if it holds no data. `sep=;` is the separator hint of spreadsheets.
fn content(line: &str) -> Option<&str> {
    let line = line.trim_start_matches('\u{feff}');
    let line = line.split_once('#').map_or(line, |(data, _)| data).trim_matches(' ');
    let start = line.trim_start_matches([' ', '\t', '"', ',', ';']);
    let ignored = start.is_empty() || ["//", "%", "sep="].iter().any(|mark| start.starts_with(mark));
    (!ignored).then_some(line)
}
