//! Reads the unit that follows a number, or that is part of a column's name.

/// A unit, as a multiple of its dimension's base unit.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Unit {
    pub(super) dimension: Dimension,
    pub(super) scale: f64,
}

/// What a unit measures.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Dimension {
    /// The base unit is Mbit/s.
    Rate,
    /// The base unit is the megabit.
    Size,
    /// The base unit is the second.
    Duration,
    /// A bare multiplier, such as `k` or `%`.
    Count,
}

impl Unit {
    pub(super) const BITS_PER_S: Self = Self { dimension: Dimension::Rate, scale: 1e-6 };
    pub(super) const KILOBITS_PER_S: Self = Self { dimension: Dimension::Rate, scale: 1e-3 };
    pub(super) const MILLISECONDS: Self = Self { dimension: Dimension::Duration, scale: 1e-3 };

    /// Reads a symbol such as `kb/s`, `MiB/s`, `Mbps`, `Mbits/sec`, `ms` or `k`.
    pub(super) fn parse(symbol: &str) -> Option<Self> {
        let unit = |dimension, scale| Self { dimension, scale };
        if let Some(scale) = seconds(symbol) {
            return Some(unit(Dimension::Duration, scale));
        }
        let amount = symbol.split_once('/').filter(|(_, per)| seconds(&per.to_lowercase()) == Some(1.0));
        if let Some((amount, _)) = amount {
            return megabits(amount).map(|scale| unit(Dimension::Rate, scale));
        }
        if let Some(amount) = symbol.strip_suffix("ps") {
            // `mbps` is always megabits, although `mb` alone may be meant as bytes.
            let amount = amount.strip_suffix('b').map_or(amount.to_owned(), |prefix| format!("{prefix}bit"));
            return megabits(&amount).map(|scale| unit(Dimension::Rate, scale));
        }
        match symbol {
            "%" => Some(unit(Dimension::Count, 1.0)),
            "k" | "K" | "M" | "G" | "T" => multiplier(symbol).map(|scale| unit(Dimension::Count, scale)),
            _ => megabits(symbol).map(|scale| unit(Dimension::Size, scale)),
        }
    }

    /// The unit in a name such as `Rate (MB/s)`, `rx_kbps`, `time_ms` or `transmit_bytes_per_second`.
    pub(super) fn in_name(name: &str) -> Option<Self> {
        let name = name.replace("_per_", "/").replace(" per ", "/");
        // A single letter is more likely part of the name, as in `site-b`.
        let words = name.split(|c: char| !c.is_alphanumeric() && c != '/').filter(|word| word.len() > 1);
        let units: Vec<Self> = words.filter_map(Self::parse).collect();
        units.iter().find(|unit| unit.dimension == Dimension::Rate).or(units.last()).copied()
    }
}

fn seconds(symbol: &str) -> Option<f64> {
    match symbol {
        "ns" => Some(1e-9),
        "us" | "\u{b5}s" | "\u{3bc}s" => Some(1e-6),
        "ms" | "msec" | "millis" | "milliseconds" | "Milliseconds" => Some(1e-3),
        "s" | "sec" | "secs" | "second" | "seconds" | "Seconds" => Some(1.0),
        "min" | "mins" | "minutes" | "Minutes" => Some(60.0),
        "h" | "hour" | "hours" | "Hours" => Some(3600.0),
        _ => None,
    }
}

/// Reads an amount of data. `b` is a bit and `B` a byte.
fn megabits(symbol: &str) -> Option<f64> {
    let lower = symbol.to_ascii_lowercase();
    let spelled = [("bits", 1.0), ("bit", 1.0), ("bytes", 8.0), ("byte", 8.0), ("octets", 8.0)];
    let spelled = spelled.into_iter().find_map(|(word, bits)| Some((lower.strip_suffix(word)?, bits)));
    let (prefix, bits) = match spelled {
        Some(found) => found,
        // Grafana writes this for millibits, and people for megabits or megabytes.
        None if symbol == "mb" => return None,
        None => (lower.strip_suffix('b')?, if symbol.ends_with('B') { 8.0 } else { 1.0 }),
    };
    Some(multiplier(prefix)? * bits / 1e6)
}

fn multiplier(prefix: &str) -> Option<f64> {
    let (letter, base) = prefix.strip_suffix('i').map_or((prefix, 1000_f64), |letter| (letter, 1024.0));
    let power = ["", "k", "m", "g", "t"].iter().position(|known| known.eq_ignore_ascii_case(letter))?;
    Some(base.powi(power as i32))
}
