//! Reads the time column of a trace: seconds, Unix time, or calendar dates in the usual spellings.
use jiff::civil::Date;

use super::Unreadable;
use super::column::{Cell, Column, Context};
use super::numbers::Number;
use super::units::Dimension;

/// The times of a series. Only the whole column shows how some of them are meant.
#[derive(Default)]
pub(super) struct TimeColumn(Vec<Time>);

/// One field of a time column.
pub(super) enum Time {
    Number(Cell),
    Calendar(Timestamp),
}

/// A time in seconds. `03/04/2016` has two readings.
#[derive(Clone, Copy)]
pub(super) struct Timestamp {
    day_first: Option<f64>,
    month_first: Option<f64>,
}

impl TimeColumn {
    pub(super) fn parse(field: &str, line: u32) -> Option<Time> {
        Cell::parse(field, line).map(Time::Number).or_else(|| calendar(field).map(Time::Calendar))
    }

    pub(super) fn push(&mut self, time: Time) {
        self.0.push(time);
    }

    /// Converts the column to seconds. If both orders of day and month are possible, this uses the order that gives the
    /// shorter time span.
    pub(super) fn resolve(self, context: Context) -> Result<Vec<f64>, Unreadable> {
        let cell = |time: &Time| if let Time::Number(cell) = time { Some(*cell) } else { None };
        let cells: Vec<Cell> = self.0.iter().filter_map(cell).collect();
        let numbers = Column::new(&cells, context)?;
        if numbers.dimension.is_some_and(|dimension| dimension != Dimension::Duration) {
            return Err(Unreadable::UnknownFormat);
        }
        let mut numbers = numbers.values.into_iter();
        let stamp = |time: Time| match time {
            Time::Number(_) => Timestamp::certain(numbers.next().map(in_seconds)),
            Time::Calendar(stamp) => stamp,
        };
        let stamps: Vec<Timestamp> = self.0.into_iter().map(stamp).collect();
        let day_first: Option<Vec<f64>> = stamps.iter().map(|stamp| stamp.day_first).collect();
        let month_first: Option<Vec<f64>> = stamps.iter().map(|stamp| stamp.month_first).collect();
        let length = |times: &[f64]| times.windows(2).map(|pair| (pair[1] - pair[0]).abs()).sum::<f64>();
        let readings = [day_first, month_first].into_iter().flatten();
        readings.min_by(|a, b| length(a).total_cmp(&length(b))).ok_or(Unreadable::MixedDates)
    }
}

impl Timestamp {
    fn certain(seconds: Option<f64>) -> Self {
        Self { day_first: seconds, month_first: seconds }
    }
}

/// Whether `field` is a date, with or without a time of day.
pub(super) fn is_calendar(field: &str) -> bool {
    calendar(field).is_some()
}

/// A number too large to be Unix time in seconds is in milliseconds, microseconds or nanoseconds.
fn in_seconds(value: f64) -> f64 {
    [1.0, 1e3, 1e6, 1e9]
        .into_iter()
        .map(|unit| value / unit)
        .find(|seconds| seconds.abs() < 1e11)
        .unwrap_or(1e11)
}

fn calendar(field: &str) -> Option<Timestamp> {
    let (date, clock) = field.split_once([' ', 'T', 't', '_']).unwrap_or((field, ""));
    let mut parts = date.split(['-', '/', '.']).map(|part| part.parse::<u16>().ok());
    let (first, second, third) = (parts.next()??, parts.next()??, parts.next()??);
    if parts.next().is_some() {
        return None;
    }
    let of_day = time_of_day(clock.trim())?;
    let at = |year: u16, month: u16, day: u16| {
        let date = Date::new(year.try_into().ok()?, month.try_into().ok()?, day.try_into().ok()?).ok()?;
        Some(date.duration_since(Date::constant(1970, 1, 1)).as_secs_f64() + of_day)
    };
    let year = if third < 100 { third + 2000 } else { third };
    let stamp = if first > 31 {
        Timestamp::certain(at(first, second, third))
    } else {
        Timestamp { day_first: at(year, second, first), month_first: at(year, first, second) }
    };
    stamp.day_first.or(stamp.month_first).map(|_| stamp)
}

/// Seconds since midnight UTC of `13:05`, `13:05:09.5`, `13.05.09` or `1:05 PM`, with an optional zone.
fn time_of_day(text: &str) -> Option<f64> {
    if text.is_empty() {
        return Some(0.0);
    }
    let end = text.find(|c: char| !c.is_ascii_digit() && !":.,".contains(c)).unwrap_or(text.len());
    let (clock, suffix) = text.split_at(end);
    let number = |text| Number::parse(text).map(Number::as_decimal);
    let mut parts = clock.splitn(3, if clock.contains(':') { ':' } else { '.' }).map(number);
    let (hours, minutes, seconds) = (parts.next()??, parts.next()??, parts.next().unwrap_or(Some(0.0))?);
    if hours > 24.0 || minutes >= 60.0 || seconds >= 61.0 {
        return None;
    }
    let hours = match suffix.trim().to_ascii_lowercase().as_str() {
        "" | "z" | "utc" | "gmt" => hours,
        "am" => hours % 12.0,
        "pm" => hours % 12.0 + 12.0,
        zone => {
            let offset: i16 = zone.replace(':', "").parse().ok()?;
            hours
                - if zone.len() <= 3 {
                    f64::from(offset)
                } else {
                    f64::from(offset / 100) + f64::from(offset % 100) / 60.0
                }
        }
    };
    Some(hours * 3600.0 + minutes * 60.0 + seconds)
}
