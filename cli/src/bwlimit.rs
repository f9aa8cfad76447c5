//! Warns about rates without a unit in `--bwlimit` and `dwcp limit`. DWCP reads such a rate as bit/s, but rsync reads
//! it as KiB/s, which is 8192 times as much.
use crate::context::Context;

/// Warns about the first rate without a unit in a rate or schedule.
pub(crate) fn warn_if_unitless(context: &Context, limit: &str) {
    if let Some(number) = entries(limit).into_iter().find_map(unitless) {
        context.note(&format!(
            "dwcp: warning: the limit {number} has no unit and means {number} bit/s; rsync's --bwlimit={number} is \
             {number}KiB/s"
        ));
    }
}

/// The rate or schedule with every unit shown.
pub(crate) fn with_units(limit: &str) -> String {
    let shown = |entry: &str| format!("{entry}{}", if unitless(entry).is_some() { " bit/s" } else { "" });
    entries(limit).into_iter().map(shown).collect::<Vec<_>>().join(" ")
}

fn entries(limit: &str) -> Vec<&str> {
    if limit.contains(':') { limit.split_ascii_whitespace().collect() } else { vec![limit.trim()] }
}

/// The rate of an entry if it is a bare number. 0 means no limit in any unit.
fn unitless(entry: &str) -> Option<&str> {
    let rate = entry.rsplit(',').next()?;
    let is_number = rate.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.');
    (is_number && !matches!(rate, "" | "0")).then_some(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bare_numbers_get_a_unit() {
        assert_eq!(with_units("100000"), "100000 bit/s");
        assert_eq!(with_units("mon,tue@08:00,100000 18:00,0"), "mon,tue@08:00,100000 bit/s 18:00,0");
        for limit in ["", "0", "off", "10Mbps", "10 Mbps", "08:00,10Mbps 18:00,off"] {
            assert_eq!(with_units(limit), limit);
        }
    }
}
