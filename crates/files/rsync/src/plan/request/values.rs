//! Parses sizes and rates with rsync's units.

/// A size such as `100`, `1.5M` or `2gb-1`. `K` and `KiB` are 1024 bytes, and `KB` is 1000. A bare number counts `unit`s.
pub(super) fn size(text: &str, unit: u64) -> Option<u64> {
    let text = text.trim().to_ascii_lowercase();
    let (text, offset) = match (text.strip_suffix("+1"), text.strip_suffix("-1")) {
        (Some(text), _) => (text, 1),
        (_, Some(text)) => (text, -1),
        _ => (text.as_str(), 0),
    };
    let (number, suffix) =
        text.split_at(text.find(|c: char| !c.is_ascii_digit() && c != '.').unwrap_or(text.len()));
    let factor = match suffix.trim_start().as_bytes() {
        [] => unit,
        b"b" => 1,
        [prefix, rest @ ..] => {
            let power = b"kmgtp".iter().position(|known| known == prefix)? as u32 + 1;
            match rest {
                b"" | b"ib" => 1024_u64.pow(power),
                b"b" => 1000_u64.pow(power),
                _ => return None,
            }
        }
    };
    let bytes = number.parse::<f64>().ok()? * factor as f64;
    (bytes < i64::MAX as f64).then_some(bytes as u64)?.checked_add_signed(offset)
}

/// Converts rsync's `--bwlimit`, which counts KiB/s or has a unit of bytes, to a limit in bit/s. Any other text is a rate
/// or a schedule of DWCP and stays.
pub fn bandwidth_limit(text: &str) -> String {
    match size(text, 1024) {
        Some(0) => String::new(),
        Some(bytes) => format!("{}bps", bytes.saturating_mul(8)),
        None => text.to_owned(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn units_are_those_of_rsync() {
        for (text, bytes) in
            [("100", 100), ("1.5M", 1_572_864), ("2kb-1", 1999), ("1GiB+1", (1 << 30) + 1), ("7 b", 7)]
        {
            assert_eq!(size(text, 1), Some(bytes), "{text}");
        }
        for text in ["", "M", "1x", "-5", "0-1", "1.2.3", "99999999P", "1Mbit"] {
            assert_eq!(size(text, 1), None, "{text}");
        }
        let limits = ["1000", "10M", "0", "10Mbps"].map(bandwidth_limit);
        assert_eq!(limits, ["8192000bps", "83886080bps", "", "10Mbps"]);
    }
}
