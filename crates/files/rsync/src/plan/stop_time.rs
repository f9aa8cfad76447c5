//! `--stop-after` and `--stop-at`, which keep a transfer within a backup window.
use std::time::Instant;
use std::time::{Duration, SystemTime};

use dwcp_abi::options::Opt;
use dwcp_api::Timestamp;
use dwcp_terminal::clock;
use dwcp_terminal::exit::CliError;
use dwcp_terminal::output::plain;

use crate::arguments::ParsedOptions;

/// The earlier of the two times, if one is given.
pub(super) fn of(parsed: &ParsedOptions) -> Result<Option<Instant>, CliError> {
    let text = |field| parsed.value(field).map(|value| plain(&value.to_string_lossy()));
    let after = text(Opt::StopAfter).map(|text| {
        let minutes = text.trim().parse::<u32>().ok().filter(|minutes| *minutes > 0);
        minutes.map(|minutes| Duration::from_mins(minutes.into())).ok_or_else(|| {
            CliError::usage(format!("--stop-after: '{text}' is not a positive number of minutes"))
        })
    });
    let at = text(Opt::StopAt).map(|text| {
        let at_ms = clock::now()
            .parse_deadline(&text)
            .map_err(|why| CliError::usage(format!("--stop-at: '{text}': {why}")))?;
        Ok(Duration::from_millis(at_ms.saturating_sub(Timestamp::from(SystemTime::now()).unix_ms())))
    });
    let limits = after.into_iter().chain(at).collect::<Result<Vec<_>, CliError>>()?;
    Ok(limits.into_iter().min().map(|limit| Instant::now() + limit))
}
