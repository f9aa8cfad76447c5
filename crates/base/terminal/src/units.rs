//! Human-readable numbers: binary multiples for bytes, and two units for durations.
use std::time::Duration;

use dwcp_api::{Transfer, TransferState};

/// `1023 B`, `1.5 KiB`, `12 MiB`, `117 GiB`.
pub fn bytes(count: u64) -> String {
    if count < 1024 {
        return format!("{count} B");
    }
    let mut value = count as f64;
    let mut unit = "";
    for name in ["KiB", "MiB", "GiB", "TiB", "PiB", "EiB"] {
        value /= 1024.0;
        unit = name;
        // A value that would round to 1024 moves to the next unit.
        if value < 1023.5 {
            break;
        }
    }
    if value < 9.95 { format!("{value:.1} {unit}") } else { format!("{value:.0} {unit}") }
}

/// `1 entry`, `2 entries`.
pub fn count(count: u64, one: &str, many: &str) -> String {
    format!("{count} {}", if count == 1 { one } else { many })
}

/// Bytes per second.
pub fn rate(bytes_per_s: u64) -> String {
    format!("{}/s", bytes(bytes_per_s))
}

/// `12 s`, `3 min 05 s`, `2 h 07 min`, `5 d 03 h`.
pub fn seconds(count: u64) -> String {
    let (minutes, hours, days) = (count / 60, count / 3600, count / 86_400);
    match (days, hours, minutes) {
        (0, 0, 0) => format!("{count} s"),
        (0, 0, _) => format!("{minutes} min {:02} s", count % 60),
        (0, _, _) => format!("{hours} h {:02} min", minutes % 60),
        (_, _, _) => format!("{days} d {:02} h", hours % 24),
    }
}

/// `0.42 s` below a minute, then as [`seconds`].
pub fn elapsed(count: f64) -> String {
    if (0.0..10.0).contains(&count) {
        return format!("{count:.2} s");
    }
    if (0.0..60.0).contains(&count) {
        return format!("{count:.1} s");
    }
    // The cast saturates, and NaN becomes 0.
    seconds(count as u64)
}

/// `95 %`, `99.9 %`.
pub fn confidence(level: f64) -> String {
    format!("{} %", (level * 1000.0).round() / 10.0)
}

/// `2.31`, or `-` when not known.
pub fn ratio(ratio: Option<f64>) -> String {
    ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{ratio:.2}"))
}

/// What a finished transfer did not have to send, such as `1.0 GiB by deltas, 12 MiB by compression`. Returns `None` if it
/// has saved nothing.
pub fn savings(transfer: &Transfer) -> Option<String> {
    let parts = match transfer.savings {
        Some(saved) => vec![
            (saved.reused_bytes, "reusing other files"),
            (saved.delta_bytes, "deltas"),
            (saved.compression_bytes, "compression"),
        ],
        // A stream has only its totals, and so has the stored record of an old transfer.
        None if transfer.state == TransferState::Done && !transfer.options.dry_run => {
            let saved_bytes = transfer.counts.bytes_moved.saturating_sub(transfer.counts.bytes_wire);
            vec![(saved_bytes, "deltas or compression")]
        }
        None => Vec::new(),
    };
    let parts = parts.into_iter().filter(|(count, _)| *count > 0);
    let parts: Vec<String> = parts.map(|(count, method)| format!("{} by {method}", bytes(count))).collect();
    (!parts.is_empty()).then(|| parts.join(", "))
}

/// Parses a duration argument such as `2s` or `500ms`. A bare number is seconds, as in ping, curl and rsync.
pub fn parse_duration(text: &str) -> Result<Duration, String> {
    let is_bare = text.parse::<f64>().is_ok();
    parse_age(&if is_bare { format!("{text}s") } else { text.to_owned() })
}

/// Parses a duration after which data is deleted. It needs a unit, because a bare number may be meant as days. Zero is
/// rejected.
pub fn parse_age(text: &str) -> Result<Duration, String> {
    match dwcp_config::parse_duration(text) {
        Ok(Duration::ZERO) => Err("must be greater than zero".to_owned()),
        result => result,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_change_unit_where_they_would_show_1024() {
        for (count, text) in [
            (0, "0 B"),
            (1023, "1023 B"),
            (1024, "1.0 KiB"),
            (10_188, "9.9 KiB"),
            (10_189, "10 KiB"),
            (1_048_063, "1023 KiB"),
            (1_048_064, "1.0 MiB"),
            (3_221_225_472, "3.0 GiB"),
            (u64::MAX, "16 EiB"),
        ] {
            assert_eq!(bytes(count), text, "{count}");
        }
    }

    #[test]
    fn time_shows_two_units() {
        for (count, text) in [
            (0, "0 s"),
            (59, "59 s"),
            (60, "1 min 00 s"),
            (3599, "59 min 59 s"),
            (7620, "2 h 07 min"),
            (90_000, "1 d 01 h"),
        ] {
            assert_eq!(seconds(count), text);
        }
        assert_eq!(elapsed(0.418), "0.42 s");
        assert_eq!(elapsed(23.14), "23.1 s");
        assert_eq!(elapsed(61.0), "1 min 01 s");
        assert_eq!(elapsed(f64::NAN), "0 s");
    }

    #[test]
    fn a_duration_must_be_positive() {
        assert_eq!(parse_duration("500ms"), Ok(Duration::from_millis(500)));
        assert!(parse_duration("0s").is_err());
        assert!(parse_duration("soon").is_err());
    }
}
