//! The limit on the operations in flight per file system. A temporary node reads no configuration, so the user sets it
//! in the environment of the near end, which passes it to the far end.
use dwcp_config::Config;
use dwcp_dataplane::sync_node::Confinement;

use crate::Failure;

/// The value of `$DWCP_SYNC_STORAGE_CONCURRENCY`, if it is set.
///
/// # Errors
/// The value is not a number in the permitted range.
pub fn from_environment() -> Result<Option<u16>, Failure> {
    parse(&std::env::var_os(VARIABLE).unwrap_or_default().to_string_lossy())
}

fn parse(text: &str) -> Result<Option<u16>, Failure> {
    match text.trim().parse() {
        Ok(limit @ 1..=MAX) => Ok(Some(limit)),
        _ if text.is_empty() => Ok(None),
        _ => Err(Failure::usage(format!("{VARIABLE} is '{text}'")).with_hint(format!(
            "set it to the maximum number of operations in flight per file system, from 1 to {MAX}"
        ))),
    }
}

/// The limit that the far end applies. Each operation takes a thread, so a restricted key may only lower the default.
pub(crate) fn granted(requested: u16, confinement: Option<&Confinement>) -> u16 {
    let max = confinement.map_or(MAX, |_| Config::default().dataplane.storage_concurrency);
    requested.clamp(1, max)
}

const VARIABLE: &str = "DWCP_SYNC_STORAGE_CONCURRENCY";
/// The maximum of `dataplane.storage_concurrency`.
const MAX: u16 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_is_a_number_within_the_range() {
        assert_eq!(["", "1", "1024"].map(|text| parse(text).unwrap()), [None, Some(1), Some(1024)]);
        for invalid in ["0", "1025", "-1", "many"] {
            assert!(parse(invalid).unwrap_err().message.contains(VARIABLE), "{invalid}");
        }
    }

    #[test]
    fn a_restricted_key_can_only_lower_the_limit() {
        let confinement = crate::confinement::parse(&["--restrict".into(), "/usr".into()], None).unwrap();
        assert_eq!([0, 8, 500].map(|limit| granted(limit, confinement.as_ref())), [1, 8, 64]);
        assert_eq!([500, u16::MAX].map(|limit| granted(limit, None)), [500, MAX]);
    }
}
