//! Parses and formats sizes, rates and durations for configuration keys and for control.
//!
//! Sizes are integer bytes, `32GB` (10⁹), `16MiB` or `16M` (2²⁰). Rates are integer **bits** per second, `10Gbps`, `10G`
//! or `125MB/s`. Durations are sums such as `150ms`, `1h30m` or `2 weeks`. A spelling with two usual meanings is refused.
use std::fmt;
use std::time::Duration;

use crate::choice::is_unlimited;

/// An amount of memory or data, in bytes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct ByteSize(pub u64);

/// A rate, in bits per second.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Rate {
    /// Bits per second.
    pub bits_per_s: u64,
}

impl Rate {
    /// The same rate in bytes per second, which is the unit of `SO_MAX_PACING_RATE`.
    #[must_use]
    pub fn bytes_per_s(self) -> u64 {
        self.bits_per_s / 8
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let units = [("TiB", 1 << 40), ("GiB", 1 << 30), ("MiB", 1 << 20), ("KiB", 1 << 10)];
        write_exact(f, self.0, &units, "")
    }
}

impl fmt::Display for Rate {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write_exact(f, self.bits_per_s, &[("Gbps", 1_000_000_000), ("Mbps", 1_000_000), ("kbps", 1000)], "")
    }
}

fn write_exact(f: &mut fmt::Formatter<'_>, value: u64, units: &[(&str, u64)], plain: &str) -> fmt::Result {
    match units.iter().find(|(_, unit)| value != 0 && value.is_multiple_of(*unit)) {
        Some((name, unit)) => write!(f, "{}{name}", value / unit),
        None => write!(f, "{value}{plain}"),
    }
}

pub(crate) const DAY_MS: u64 = 86_400_000;

/// `30s`, `1h30m`, `150ms`.
#[must_use]
pub fn show_duration(duration: Duration) -> String {
    let mut rest_ms = duration.as_millis();
    if rest_ms == 0 {
        return "0s".into();
    }
    let mut text = String::new();
    for (name, unit) in [("h", 3_600_000), ("m", 60_000), ("s", 1000), ("ms", 1)] {
        if rest_ms >= unit {
            text.push_str(&format!("{}{name}", rest_ms / unit));
            rest_ms %= unit;
        }
    }
    text
}

/// Parses a size. A prefix alone is binary, as in systemd, Docker and dd.
///
/// # Errors
/// A message that describes the expected format.
pub fn parse_size(text: &str) -> Result<ByteSize, String> {
    let wrong = || expected(text, "a size in bytes such as 65536, 32GB or 16MiB");
    let quantity = Quantity::split(text).ok_or_else(wrong)?;
    let factor = match quantity.unit.to_ascii_lowercase().as_str() {
        "" => 1024_u64.pow(quantity.power),
        "b" | "byte" | "bytes" => quantity.factor(),
        _ => return Err(wrong()),
    };
    multiply(&quantity.number, factor).map(ByteSize).ok_or_else(wrong)
}

/// Parses a rate. A prefix alone is decimal and counts bits, as in iperf.
///
/// # Errors
/// A message that describes the expected format.
pub fn parse_rate(text: &str) -> Result<Rate, String> {
    let wrong = || expected(text, "a rate in bits/s such as 1000000000, 10Gbps or 125MB/s");
    if is_unlimited(text) {
        return Ok(Rate { bits_per_s: 0 });
    }
    let quantity = Quantity::split(text).ok_or_else(wrong)?;
    let lower = quantity.unit.to_ascii_lowercase();
    let unit = ["/s", "/sec", "ps"].into_iter().find_map(|per_second| lower.strip_suffix(per_second));
    let is_ambiguous = match quantity.unit {
        "" => quantity.is_binary,
        "BPS" => true,
        // `Mb/s` is spelled with care, but `mb/s` is often meant as megabytes.
        "b" | "b/s" | "b/sec" => quantity.prefix.starts_with(['m', 'g', 't']),
        _ => false,
    };
    if is_ambiguous {
        let (number, prefix) = (&quantity.number, quantity.prefix.to_ascii_uppercase().replace('I', "i"));
        return Err(format!("may mean bits or bytes: write {number}{prefix}bit/s or {number}{prefix}B/s"));
    }
    let bits = match unit.unwrap_or(&lower) {
        "b" if quantity.unit.starts_with('B') => 8,
        "byte" | "bytes" => 8,
        "b" | "bit" | "bits" => 1,
        "" if lower.is_empty() => 1,
        _ => return Err(wrong()),
    };
    multiply(&quantity.number, quantity.factor() * bits)
        .map(|bits_per_s| Rate { bits_per_s })
        .ok_or_else(wrong)
}

/// Whether a rate has no unit that says if it counts bits or bytes, as in `100000` or `10M`.
#[must_use]
pub fn is_bare_rate(text: &str) -> bool {
    Quantity::split(text).is_some_and(|quantity| quantity.unit.is_empty())
}

/// Parses a duration. Only zero needs no unit.
///
/// # Errors
/// A message that describes the expected format.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let wrong = || expected(text, "a duration such as 150ms, 30s, 5m or 1h30m");
    let text = text.trim();
    match multiply(text, 1000) {
        Some(0) => return Ok(Duration::ZERO),
        Some(_) => return Err(format!("needs a unit: write {text}ms, {text}s, {text}m, {text}h or {text}d")),
        None if text.is_empty() => return Err(wrong()),
        None => {}
    }
    let is_number = |c: char| c.is_ascii_digit() || c == '.';
    let (mut rest, mut total_ms) = (text, 0_u64);
    while !rest.is_empty() {
        let (number, tail) = rest.split_at(rest.find(|c| !is_number(c)).ok_or_else(wrong)?);
        let (unit, next) = tail.split_at(tail.find(is_number).unwrap_or(tail.len()));
        let lower = unit.trim().to_ascii_lowercase();
        // In systemd `M` is a month. Next to hours or seconds it can only be a minute.
        let may_be_month = unit.trim() == "M" && !text.contains(['h', 'H', 's', 'S']);
        if may_be_month || ["mo", "month", "months"].contains(&lower.as_str()) {
            return Err(format!(
                "may mean months, whose length varies: write days such as 30d, or {number}min"
            ));
        }
        let known = TIME_UNITS.iter().find(|(_, names)| names.contains(&lower.as_str()));
        let part_ms = known.and_then(|(unit_ms, _)| multiply(number, *unit_ms));
        total_ms = part_ms.and_then(|ms| total_ms.checked_add(ms)).ok_or_else(wrong)?;
        rest = next;
    }
    Ok(Duration::from_millis(total_ms))
}

/// Parses a whole number, also as `0x1f`, `1_000`, `128.0` or `1e+06`, which programs that generate YAML write.
pub(crate) fn parse_whole(text: &str) -> Option<u64> {
    let text = text.strip_prefix('+').unwrap_or(text).replace('_', "");
    if let Some(digits) = text.strip_prefix("0x") {
        return u64::from_str_radix(digits, 16).ok();
    }
    // Longer fractions are refused, because `1.000` is a thousand in many countries.
    text.strip_suffix(".0").unwrap_or(&text).parse().ok().or_else(|| parse_exponential(&text))
}

fn parse_exponential(text: &str) -> Option<u64> {
    let (mantissa, exponent) = text.split_once(['e', 'E'])?;
    let exponent: u32 = exponent.parse().ok()?;
    let decimals = mantissa.split_once('.').map_or(0, |(_, decimals)| decimals.len());
    let digits: u64 = mantissa.replacen('.', "", 1).parse().ok()?;
    digits.checked_mul(10_u64.checked_pow(exponent.checked_sub(decimals.try_into().ok()?)?)?)
}

/// The message for a number that cannot be read. It names a comma, which is a decimal sign in some countries and
/// separates thousands in others.
pub(crate) fn expected(text: &str, what: &str) -> String {
    let has_comma = text
        .as_bytes()
        .array_windows()
        .any(|[a, b, c]| a.is_ascii_digit() && *b == b',' && c.is_ascii_digit());
    let advice = if has_comma { " (a comma is ambiguous: write 1.5 or 1500)" } else { "" };
    format!("expected {what}{advice}")
}

/// Each unit of time in milliseconds, and its names.
const TIME_UNITS: [(u64, &[&str]); 7] = [
    (1, &["ms", "msec", "msecs", "millisecond", "milliseconds"]),
    (1000, &["s", "sec", "secs", "second", "seconds"]),
    (60_000, &["m", "min", "mins", "minute", "minutes"]),
    (3_600_000, &["h", "hr", "hrs", "hour", "hours"]),
    (DAY_MS, &["d", "day", "days"]),
    (7 * DAY_MS, &["w", "wk", "week", "weeks"]),
    (365 * DAY_MS, &["y", "yr", "year", "years"]),
];

/// The parts of a size or rate: `1.5`, `Mi` and `B/s`.
struct Quantity<'a> {
    number: String,
    prefix: &'a str,
    /// 1 for kilo, 2 for mega, and so on.
    power: u32,
    is_binary: bool,
    unit: &'a str,
}

impl<'a> Quantity<'a> {
    fn split(text: &'a str) -> Option<Self> {
        let text = text.trim();
        if let Some(number) = parse_exponential(text) {
            return Some(Self {
                number: number.to_string(),
                prefix: "",
                power: 0,
                is_binary: false,
                unit: "",
            });
        }
        let digits = text.find(|c: char| !c.is_ascii_digit() && c != '.' && c != '_').unwrap_or(text.len());
        let (number, rest) = (text[..digits].replace('_', ""), text[digits..].trim());
        let letter = rest.chars().next().and_then(|letter| "kmgtp".find(letter.to_ascii_lowercase()));
        let power = letter.map_or(0, |index| index as u32 + 1);
        let is_binary = power > 0 && rest[1..].starts_with(['i', 'I']);
        let (prefix, unit) = rest.split_at(usize::from(power > 0) + usize::from(is_binary));
        (!number.is_empty()).then_some(Self { number, prefix, power, is_binary, unit })
    }

    fn factor(&self) -> u64 {
        if self.is_binary { 1024_u64.pow(self.power) } else { 1000_u64.pow(self.power) }
    }
}

/// Multiplies the decimal `number` by `factor`, rounding down. Returns `None` if it is malformed or overflows.
fn multiply(number: &str, factor: u64) -> Option<u64> {
    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    let whole = if whole.is_empty() && !fraction.is_empty() { 0 } else { whole.parse::<u64>().ok()? };
    let mut total = u128::from(whole) * u128::from(factor);
    if !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
        return None;
    }
    if !fraction.is_empty() {
        let digits = fraction.get(..fraction.len().min(9))?;
        let scale = 10_u128.pow(u32::try_from(digits.len()).ok()?);
        total += u128::from(digits.parse::<u64>().ok()?) * u128::from(factor) / scale;
    }
    u64::try_from(total).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reads_sizes() {
        for (text, bytes) in
            [("16777216", 16 << 20), ("16MiB", 16 << 20), ("32GB", 32_000_000_000), ("1.5 KiB", 1536)]
        {
            assert_eq!(parse_size(text), Ok(ByteSize(bytes)), "{text}");
        }
        for text in ["", "16 parsecs", "-1", "1e30", "99999999999999999999", "."] {
            assert!(parse_size(text).is_err(), "{text}");
        }
    }

    #[test]
    fn reads_rates_in_bits() {
        for (text, bits) in
            [("1000000000", 1_000_000_000), ("10Gbps", 10_000_000_000), ("125MB/s", 1_000_000_000)]
        {
            assert_eq!(parse_rate(text), Ok(Rate { bits_per_s: bits }), "{text}");
        }
        assert_eq!(parse_rate("125MB/s").unwrap().bytes_per_s(), 125_000_000);
        assert!(parse_rate("fast").is_err());
    }

    #[test]
    fn reads_durations() {
        for (text, ms) in
            [("150ms", 150), ("2d", 172_800_000), ("1h30m", 5_400_000), ("1.5s", 1500), ("0", 0)]
        {
            assert_eq!(parse_duration(text), Ok(Duration::from_millis(ms)), "{text}");
        }
        for text in ["", "30", "s", "5 parsecs", "1s1", "99999999999999999h"] {
            assert!(parse_duration(text).is_err(), "{text}");
        }
    }

    #[test]
    fn shows_what_it_reads() {
        for text in ["30s", "1h30m", "150ms", "24h"] {
            assert_eq!(show_duration(parse_duration(text).unwrap()), text);
        }
        for text in ["64MiB", "1GiB", "1000"] {
            assert_eq!(parse_size(text).unwrap().to_string(), text);
        }
        assert_eq!(parse_rate("10Gbps").unwrap().to_string(), "10Gbps");
    }
}
