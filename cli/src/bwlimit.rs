//! Warns about rates without a unit in `--bwlimit` and `dwcp transfers limit`. DWCP reads `100000` and `10M` as bits per second,
//! but `dwcp sync` and rsync read them as KiB/s and MiB/s.
use crate::units;

/// Parses the limit of an order, which must have its units.
pub(crate) fn parse_with_units(limit: &str) -> Result<String, String> {
    limit.parse::<dwcp_config::Schedule>()?;
    match entries(limit).iter().find_map(|entry| unitless(entry)) {
        Some(rate) => Err(format!("the rate {rate} needs a unit, as in 10Mbps or 10MB/s")),
        None => Ok(limit.to_owned()),
    }
}

/// The warning about the first rate in a valid rate or schedule that `dwcp sync` would read differently.
pub(crate) fn warning(limit: &str) -> Option<String> {
    limit.parse::<dwcp_config::Schedule>().ok()?;
    entries(limit).into_iter().find_map(|entry| {
        let rate = entry.rsplit(',').next()?;
        let bits_per_s = dwcp_config::parse_rate(rate).ok()?.bits_per_s;
        let sync_bits_per_s = dwcp_config::parse_rate(&dwcp_rsync::bandwidth_limit(rate)).ok()?.bits_per_s;
        (bits_per_s != sync_bits_per_s).then(|| {
            format!(
                "dwcp: warning: the limit {rate} means {} here, but {} in `dwcp sync --bwlimit={rate}` and in rsync; \
                 write a unit such as Mbit/s or MiB/s",
                in_both_units(bits_per_s),
                units::rate(sync_bits_per_s / 8),
            )
        })
    })
}

/// The note of `-v` about a limit that is a single rate.
pub(crate) fn note(limit: &str) -> Option<String> {
    let bits_per_s = dwcp_config::parse_rate(limit).ok()?.bits_per_s;
    (bits_per_s > 0).then(|| format!("dwcp: limit: {}", in_both_units(bits_per_s)))
}

/// `10 Mbit/s (1.2 MiB/s)`
fn in_both_units(bits_per_s: u64) -> String {
    let scales = [(1e9, "Gbit/s"), (1e6, "Mbit/s"), (1e3, "kbit/s")];
    let (factor, unit) =
        scales.into_iter().find(|(factor, _)| bits_per_s as f64 >= *factor).unwrap_or((1.0, "bit/s"));
    format!("{} {unit} ({})", (bits_per_s as f64 / factor * 10.0).round() / 10.0, units::rate(bits_per_s / 8))
}

/// The rate or schedule with every unit shown.
pub(crate) fn with_units(limit: &str) -> String {
    let shown = |entry: &str| match unitless(entry) {
        Some(rate) if rate.ends_with(char::is_alphabetic) => format!("{entry}bit/s"),
        Some(_) => format!("{entry} bit/s"),
        None => entry.to_owned(),
    };
    entries(limit).iter().map(|entry| shown(entry)).collect::<Vec<_>>().join(" ")
}

fn entries(limit: &str) -> Vec<String> {
    if limit.contains(':') { dwcp_config::schedule_entries(limit) } else { vec![limit.trim().to_owned()] }
}

/// The rate of an entry if it has no unit. 0 means no limit in any unit.
fn unitless(entry: &str) -> Option<&str> {
    let rate = entry.rsplit(',').next()?;
    (dwcp_config::is_bare_rate(rate) && rate != "0").then_some(rate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rate_that_sync_reads_differently_is_explained() {
        for (limit, expected) in [
            ("1.5m", "1.5m means 1.5 Mbit/s (183 KiB/s) here, but 1.5 MiB/s in `dwcp sync --bwlimit=1.5m`"),
            ("100000", "100000 means 100 kbit/s (12 KiB/s) here, but 98 MiB/s in"),
            ("8Mb", "8Mb means 8 Mbit/s (977 KiB/s) here, but 7.6 MiB/s in"),
            ("08:00,10Mbps 18:00,10M", "10M means 10 Mbit/s (1.2 MiB/s) here, but 10 MiB/s in"),
        ] {
            let warning = warning(limit).unwrap();
            assert!(warning.contains(expected), "{warning}");
        }
        assert_eq!(with_units("10M"), "10Mbit/s");
        assert_eq!(["", "0", "off"].map(warning), [None, None, None]);
    }

    #[test]
    fn explicit_units_mean_the_same_in_sync_and_send() {
        for unit in "bps kbps Mbps Gbps Mbit Mbit/s Mb/s B KB kB MB GB MB/s KiB MiB GiB MiB/s".split(' ') {
            let limit = format!("12{unit}");
            let in_send = dwcp_config::parse_rate(&limit).expect(unit);
            assert_eq!(dwcp_config::parse_rate(&dwcp_rsync::bandwidth_limit(&limit)), Ok(in_send), "{unit}");
            assert_eq!(warning(&limit), None);
        }
    }

    #[test]
    fn the_note_states_the_unit() {
        assert_eq!(note(&dwcp_rsync::bandwidth_limit("10M")).unwrap(), "dwcp: limit: 83.9 Mbit/s (10 MiB/s)");
        assert_eq!(["", "off", "08:00,10Mbps 18:00,off"].map(note), [None, None, None]);
    }

    #[test]
    fn the_limit_of_an_order_needs_its_units() {
        for (limit, is_valid) in
            [("10Mbps", true), ("1000", false), ("10M", false), ("08:00,5 18:00,off", false)]
        {
            assert_eq!(parse_with_units(limit).is_ok(), is_valid, "{limit}");
        }
    }

    #[test]
    fn only_bare_numbers_get_a_unit() {
        assert_eq!(with_units("100000"), "100000 bit/s");
        assert_eq!(with_units("mon,tue@08:00,100000 18:00,0"), "mon,tue@08:00,100000 bit/s 18:00,0");
        assert_eq!(with_units("08:00, 10 Mbps 18:00, 2M"), "08:00,10Mbps 18:00,2Mbit/s");
        for limit in ["", "0", "off", "10Mbps", "10 Mbps", "08:00,10Mbps 18:00,off"] {
            assert_eq!(with_units(limit), limit);
        }
    }
}
