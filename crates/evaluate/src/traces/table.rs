//! Splits a text file into rows and fields, however an editor or a spreadsheet saved it.
use std::borrow::Cow;

use super::Unreadable;

const HEADER_LINES_MAX: usize = 10;

/// The rows of a text file, without comments and blank lines.
pub(super) struct Table {
    /// The column names in lower case, with `_` between words. Empty if the first row is data.
    pub(super) header: Vec<String>,
    /// The number of fields in the first data row.
    pub(super) width: usize,
    body: String,
    separator: Separator,
}

#[derive(Clone, Copy)]
enum Separator {
    Whitespace,
    Byte(u8),
}

impl Table {
    pub(super) fn new(bytes: &[u8]) -> Result<Self, Unreadable> {
        let text = decode(bytes)?;
        let mut lines = text.split(['\n', '\r']).filter_map(content).peekable();
        lines.peek().ok_or(Unreadable::Empty)?;
        let is_data =
            |field: &String| field.starts_with(|c: char| c.is_ascii_digit()) || number(field).is_some();
        let mut header = Vec::new();
        // Titles may precede the header, which is the last line before the data.
        for _ in 0..HEADER_LINES_MAX {
            let Some(line) = lines.next_if(|line| !fields_of(line).iter().any(is_data)) else { break };
            header =
                fields_of(line).iter().map(|name| name.to_lowercase().replace([' ', '-'], "_")).collect();
        }
        let first_row = *lines.peek().ok_or(Unreadable::UnknownFormat)?;
        let (separator, width) = (Separator::of(first_row), fields_of(first_row).len());
        let body = lines.flat_map(|line| [line, "\n"]).collect();
        Ok(Self { header, width, body, separator })
    }

    /// The index of the first column that has one of `names`.
    pub(super) fn column(&self, names: &[&str]) -> Option<usize> {
        self.header.iter().position(|name| names.contains(&name.as_str()))
    }

    /// Calls `visit` with the fields of each data row.
    pub(super) fn for_each_row(&self, visit: impl FnMut(&[&str])) {
        self.separator.split(&self.body, visit);
    }
}

impl Separator {
    fn of(line: &str) -> Self {
        let words = || line.split_whitespace().map(unquoted);
        if line.contains(';') {
            Self::Byte(b';')
        } else if words().count() > 1 && words().all(|word| number(word).is_some()) {
            Self::Whitespace
        } else if line.contains('\t') && !line.contains(",\t") {
            Self::Byte(b'\t')
        } else if line.contains(',') {
            Self::Byte(b',')
        } else {
            Self::Whitespace
        }
    }

    fn split(self, text: &str, mut visit: impl FnMut(&[&str])) {
        let Self::Byte(delimiter) = self else {
            let mut fields = Vec::new();
            for line in text.lines() {
                fields.clear();
                fields.extend(words(line).map(unquoted));
                visit(&fields);
            }
            return;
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
            visit(&fields);
        }
    }
}

/// A finite number, with a decimal point or a decimal comma, and optionally with separators between thousands.
pub(super) fn number(field: &str) -> Option<f64> {
    let parsed = field.parse().ok().or_else(|| {
        let (whole, fraction) = field.split_once(',').filter(|(_, fraction)| !fraction.is_empty())?;
        format!("{whole}.{fraction}").parse().ok()
    });
    parsed.or_else(|| grouped(field)).filter(|value: &f64| value.is_finite())
}

/// Reads `1 234`, `1,234.5` and `1.234,5`.
fn grouped(field: &str) -> Option<f64> {
    let separator =
        field.chars().find(|c| !c.is_ascii_digit()).filter(|c| c.is_whitespace() || ".,'".contains(*c))?;
    let (whole, fraction) = field.split_once(|c| ".,".contains(c) && c != separator).unwrap_or((field, "0"));
    let mut groups = whole.split(separator);
    let is_grouped = groups.next().is_some_and(|first| (1..=3).contains(&first.len()))
        && groups.all(|group| group.len() == 3);
    is_grouped.then(|| format!("{}.{fraction}", whole.replace(separator, "")).parse().ok()).flatten()
}

/// Splits at whitespace, but keeps a leading date and its time of day together.
fn words(line: &str) -> impl Iterator<Item = &str> {
    let stamp_end =
        line.find(':').map(|colon| colon + line[colon..].find([' ', '\t']).unwrap_or(line.len() - colon));
    let (stamp, rest) = line.split_at(stamp_end.unwrap_or(0));
    stamp_end.map(|_| stamp).into_iter().chain(rest.split_whitespace())
}

fn fields_of(line: &str) -> Vec<String> {
    let mut found = Vec::new();
    Separator::of(line).split(line, |fields| found = fields.iter().map(|&field| field.to_owned()).collect());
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

/// Decodes UTF-16 with a byte order mark, or UTF-8. Other 8-bit encodings differ only in text that is not read.
fn decode(bytes: &[u8]) -> Result<Cow<'_, str>, Unreadable> {
    let utf16 = |rest: &[u8], unit: fn([u8; 2]) -> u16| {
        let units: Vec<u16> = rest.as_chunks().0.iter().copied().map(unit).collect();
        Cow::Owned(String::from_utf16_lossy(&units))
    };
    match bytes {
        [0xff, 0xfe, rest @ ..] => Ok(utf16(rest, u16::from_le_bytes)),
        [0xfe, 0xff, rest @ ..] => Ok(utf16(rest, u16::from_be_bytes)),
        [0x80, 2..=5, ..] => Err(Unreadable::Pickle),
        _ if bytes.contains(&0) => Err(Unreadable::Binary),
        _ => Ok(String::from_utf8_lossy(bytes)),
    }
}
