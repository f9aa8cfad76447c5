//! Converts the fields of one column to numbers in one unit. A number is read correctly or refused with its line; it is
//! never guessed from the field alone.
use super::Unreadable;
use super::numbers::Number;
use super::units::{Dimension, Unit};

/// One field with a number.
#[derive(Debug, Clone, Copy)]
pub(super) struct Cell {
    line: u32,
    number: Number,
    unit: Option<Unit>,
}

/// What the file says about a column, apart from its fields.
#[derive(Debug, Clone, Copy)]
pub(super) struct Context {
    /// The unit of a number that has none.
    pub(super) unit: Option<Unit>,
    /// Whether semicolons separate the fields, as they do in locales with a decimal comma.
    pub(super) has_semicolons: bool,
}

/// The numbers of a column, in the base unit of `dimension`.
pub(super) struct Column {
    pub(super) values: Vec<f64>,
    pub(super) dimension: Option<Dimension>,
}

impl Cell {
    /// Reads a number and the unit that may follow it.
    pub(super) fn parse(field: &str, line: u32) -> Option<Self> {
        let end = field.rfind(|c: char| c.is_ascii_digit() || c == '.')? + 1;
        let (number, symbol) = field.split_at(end);
        let unit = if symbol.is_empty() { None } else { Some(Unit::parse(symbol.trim())?) };
        Some(Self { line, number: Number::parse(number)?, unit })
    }

    /// Reads a measurement. A field without a digit, such as `-` or `NaN`, is a missing value.
    pub(super) fn parse_value(field: &str, line: u32) -> Result<Option<Self>, Unreadable> {
        match Self::parse(field, line) {
            None if field.contains(|c: char| c.is_ascii_digit()) => {
                Err(Unreadable::Number { line, field: field.chars().take(FIELD_CHARS_MAX).collect() })
            }
            cell => Ok(cell),
        }
    }
}

impl Column {
    pub(super) fn new(cells: &[Cell], context: Context) -> Result<Self, Unreadable> {
        let stated =
            cells.iter().filter_map(|cell| cell.unit).find(|unit| unit.dimension != Dimension::Count);
        let dimension = stated.or(context.unit).map(|unit| unit.dimension);
        let mut readings: Vec<((char, Option<Unit>), Reading)> = Vec::new();
        let mut values = Vec::with_capacity(cells.len());
        for cell in cells {
            let value = match cell.number {
                Number::Whole(value) | Number::Certain { value, .. } => value,
                Number::Ambiguous { as_decimal, mark } => {
                    let key = (mark, cell.unit);
                    let known = readings.iter().find(|(other, _)| *other == key).map(|(_, reading)| *reading);
                    let reading =
                        known.or_else(|| reading(cells, mark, cell.unit, context)).ok_or_else(|| {
                            let field = format!("{as_decimal:.3}").replace('.', &mark.to_string());
                            Unreadable::AmbiguousNumber { line: cell.line, field }
                        })?;
                    readings.extend(known.is_none().then_some((key, reading)));
                    if reading == Reading::Thousands { in_thousands(as_decimal) } else { as_decimal }
                }
            };
            let scale = scale(cell.unit, context.unit, dimension);
            // Zero is the same in every unit.
            values.push(
                value
                    * scale.or((value == 0.0).then_some(1.0)).ok_or(Unreadable::Units { line: cell.line })?,
            );
        }
        Ok(Self { values, dimension })
    }
}

/// The factor from a field's number to the base unit, or `None` if the field does not have the column's dimension.
fn scale(own: Option<Unit>, default: Option<Unit>, dimension: Option<Dimension>) -> Option<f64> {
    let (multiplier, unit) = match own {
        Some(Unit { dimension: Dimension::Count, scale }) => (scale, default),
        own => (1.0, own.or(default)),
    };
    (unit.map(|unit| unit.dimension) == dimension).then(|| multiplier * unit.map_or(1.0, |unit| unit.scale))
}

/// The meaning of the mark in a number such as `1,020`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Reading {
    Decimal,
    Thousands,
}

/// Decides from the whole column what `mark` means in the ambiguous numbers that have `unit`.
fn reading(cells: &[Cell], mark: char, unit: Option<Unit>, context: Context) -> Option<Reading> {
    let mut decimal_marks = cells.iter().filter_map(|cell| match cell.number {
        Number::Certain { decimal_mark, .. } => Some(decimal_mark),
        Number::Whole(_) | Number::Ambiguous { .. } => None,
    });
    // Another number shows the column's decimal mark, unless the column uses both.
    if let Some(first) = decimal_marks.next() {
        let reading = if first == mark { Reading::Decimal } else { Reading::Thousands };
        return decimal_marks.all(|other| other == first).then_some(reading);
    }
    let mut whole_max: f64 = 0.0;
    let mut thousands_min = f64::INFINITY;
    let mut has_trailing_zero = false;
    for cell in cells.iter().filter(|cell| cell.unit == unit) {
        match cell.number {
            Number::Whole(value) => whole_max = whole_max.max(value),
            Number::Ambiguous { as_decimal, mark: other } if other == mark => {
                thousands_min = thousands_min.min(in_thousands(as_decimal).abs());
                has_trailing_zero |= in_thousands(as_decimal) % 10.0 == 0.0;
            }
            Number::Ambiguous { .. } | Number::Certain { .. } => return None,
        }
    }
    // No whole number comes near a thousand, so the mark has its usual meaning, if the file has one.
    if whole_max < 100.0 {
        return (mark == '.' || context.has_semicolons).then_some(Reading::Decimal);
    }
    // A program that writes `950` without decimals does not write 1.02 as `1,020`.
    let continues_whole_numbers = whole_max < 1000.0 && thousands_min <= 10.0 * whole_max;
    (has_trailing_zero && continues_whole_numbers).then_some(Reading::Thousands)
}

fn in_thousands(as_decimal: f64) -> f64 {
    (as_decimal * 1000.0).round()
}

/// An error quotes at most this much of a field.
const FIELD_CHARS_MAX: usize = 40;
