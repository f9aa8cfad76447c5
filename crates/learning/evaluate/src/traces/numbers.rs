//! Reads one number, with a decimal point or a decimal comma, and with or without separators between thousands.

/// A finite number as it was written.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) enum Number {
    /// The text shows no decimal mark, as in `950`, `1 020` and `1e3`.
    Whole(f64),
    /// The text is valid with only one decimal mark, as in `2.5`, `0,125` and `1,020.5`.
    Certain { value: f64, decimal_mark: char },
    /// `mark` is a decimal mark or separates thousands, as in `1,020`. Only the rest of the column can show which.
    Ambiguous { as_decimal: f64, mark: char },
}

impl Number {
    pub(super) fn parse(text: &str) -> Option<Self> {
        let (value, mark) = match (read(text, '.'), read(text, ',')) {
            (None, None) => return None,
            (Some(value), None) => return Some(Self::Certain { value, decimal_mark: '.' }),
            (None, Some(value)) => return Some(Self::Certain { value, decimal_mark: ',' }),
            (Some(value), Some(_)) if text.contains('.') => (value, '.'),
            (Some(_), Some(value)) if text.contains(',') => (value, ','),
            (Some(value), Some(_)) => return Some(Self::Whole(value)),
        };
        Some(Self::Ambiguous { as_decimal: value, mark })
    }

    /// The value in a place that never has thousands, such as the seconds of a time of day.
    pub(super) fn as_decimal(self) -> f64 {
        match self {
            Self::Whole(value) | Self::Certain { value, .. } | Self::Ambiguous { as_decimal: value, .. } => {
                value
            }
        }
    }
}

/// Reads `text` with the given decimal mark. The other mark, a space or an apostrophe may separate thousands.
fn read(text: &str, decimal_mark: char) -> Option<f64> {
    let is_separator = |c: char| c != decimal_mark && (c.is_whitespace() || ".,'\u{2019}".contains(c));
    let (whole, fraction) = text.split_once(decimal_mark).unwrap_or((text, ""));
    // In `30, 950` the comma separates fields.
    if text.ends_with(',') {
        return None;
    }
    let value = match whole.chars().find(|c| is_separator(*c)) {
        None if decimal_mark == '.' || !text.contains(',') => text.parse().ok(),
        None => format!("{whole}.{fraction}").parse().ok(),
        Some(separator) if is_grouped(whole, separator) => {
            format!("{}.{fraction}", whole.replace(separator, "")).parse().ok()
        }
        Some(_) => None,
    };
    value.filter(|value: &f64| value.is_finite())
}

fn is_grouped(whole: &str, separator: char) -> bool {
    let mut groups = whole.trim_start_matches(['+', '-']).split(separator);
    let is_digits = |group: &str| group.bytes().all(|byte| byte.is_ascii_digit());
    let is_first =
        |group: &str| (1..=3).contains(&group.len()) && is_digits(group) && !group.starts_with('0');
    groups.next().is_some_and(is_first) && groups.all(|group| group.len() == 3 && is_digits(group))
}
