//! Warns about rates without a unit in `--bwlimit` and `dwcp transfers limit`. DWCP reads `100000` and `10M` as bits per second,
//! but rsync reads them as KiB/s and MiB/s.

/// Parses the limit of an order, which must have its units.
pub(crate) fn parse_with_units(limit: &str) -> Result<String, String> {
    limit.parse::<dwcp_config::Schedule>()?;
    match entries(limit).into_iter().find_map(unitless) {
        Some(rate) => Err(format!("the rate {rate} needs a unit, as in 10Mbps or 10MB/s")),
        None => Ok(limit.to_owned()),
    }
}

/// The warning about the first rate without a unit in a valid rate or schedule.
pub(crate) fn warning(limit: &str) -> Option<String> {
    limit.parse::<dwcp_config::Schedule>().ok()?;
    let rate = entries(limit).into_iter().find_map(unitless)?;
    let (meaning, in_rsync) = match rate.ends_with(char::is_alphabetic) {
        true => {
            (dwcp_config::parse_rate(rate).ok()?.to_string(), format!("{}iB/s", rate.to_ascii_uppercase()))
        }
        false => (format!("{rate} bit/s"), format!("{rate}KiB/s")),
    };
    Some(format!(
        "dwcp: warning: the limit {rate} has no unit and means {meaning}; rsync's --bwlimit={rate} is {in_rsync}"
    ))
}

/// The limit as the daemon should store it: in a spelling that survives a rollback to version 0.1.0. An invalid limit is
/// left for the daemon to refuse.
pub(crate) fn portable(limit: &str) -> String {
    dwcp_config::portable_schedule(limit).unwrap_or_else(|_| limit.to_owned())
}

/// The rate or schedule with every unit shown.
pub(crate) fn with_units(limit: &str) -> String {
    let shown = |entry: &str| match unitless(entry) {
        Some(rate) if rate.ends_with(char::is_alphabetic) => format!("{entry}bit/s"),
        Some(_) => format!("{entry} bit/s"),
        None => entry.to_owned(),
    };
    entries(limit).into_iter().map(shown).collect::<Vec<_>>().join(" ")
}

fn entries(limit: &str) -> Vec<&str> {
    if limit.contains(':') { limit.split_ascii_whitespace().collect() } else { vec![limit.trim()] }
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
    fn a_prefix_alone_is_explained_with_its_meaning_in_rsync() {
        assert!(warning("1.5m").unwrap().ends_with("means 1500kbps; rsync's --bwlimit=1.5m is 1.5MiB/s"));
        assert_eq!(with_units("10M"), "10Mbit/s");
        assert_eq!(["10Mbit", "10MB/s", "off", "1000"].map(warning), [None, None, None, None]);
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
        for limit in ["", "0", "off", "10Mbps", "10 Mbps", "08:00,10Mbps 18:00,off"] {
            assert_eq!(with_units(limit), limit);
        }
    }
}
