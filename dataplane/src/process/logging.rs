//! The dataplane's log, on standard error and in the format that all three processes share. The level is
//! `monitoring.log_level`, which control sends with each configuration, unless `DWCP_LOG_LEVEL` is set.
use std::sync::OnceLock;

use dwcp_abi::ipc::LogLevel;
use dwcp_log::Stream;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, reload};

/// The handle for changing the level. Unset if the environment fixes the level.
static FILTER: OnceLock<reload::Handle<EnvFilter, Registry>> = OnceLock::new();

/// Starts logging. Called once, before any other thread is started.
pub fn start() {
    dwcp_log::report_panics(COMPONENT);
    let wanted = std::env::var("DWCP_LOG_LEVEL").ok().and_then(|level| filter(&level));
    let is_given = wanted.is_some();
    let (filter, handle) = reload::Layer::new(wanted.unwrap_or_else(|| EnvFilter::new(name(LogLevel::Info))));
    if !is_given {
        // This is the only place that sets it.
        drop(FILTER.set(handle));
    }
    tracing_subscriber::registry().with(filter).with(dwcp_log::layer(COMPONENT, Stream::Stderr)).init();
}

/// The filter for a level in any spelling that control accepts, or for a list of directives. `EnvFilter` would take a
/// word such as `warning` for the name of a module, and log nothing.
fn filter(text: &str) -> Option<EnvFilter> {
    let text = text.trim().trim_matches(['"', '\'']);
    let word = text.to_ascii_lowercase();
    let levels = [LogLevel::Trace, LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];
    let is_named = |level: &&str| word.len() >= 3 && (word.starts_with(level) || level.starts_with(&word));
    if text.contains(['=', ',']) || word == "off" {
        return EnvFilter::try_new(text).ok();
    }
    levels.map(name).into_iter().find(is_named).map(EnvFilter::new)
}

const COMPONENT: &str = "dataplane";

/// Applies the log level from control.
pub(crate) fn set_level(level: LogLevel) {
    let Some(filter) = FILTER.get() else { return };
    let is_new = filter.with_current(|filter| filter.to_string() != name(level)).unwrap_or(false);
    if is_new && let Err(error) = filter.reload(EnvFilter::new(name(level))) {
        tracing::warn!(%error, "log level not changed");
    }
}

fn name(level: LogLevel) -> &'static str {
    match level {
        LogLevel::Trace => "trace",
        LogLevel::Debug => "debug",
        LogLevel::Info => "info",
        LogLevel::Warn => "warn",
        LogLevel::Error => "error",
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_level_may_have_its_usual_spellings() {
        let read = |text| super::filter(text).map(|filter| filter.to_string());
        assert_eq!(["WARNING", "err", "a=debug"].map(read).map(Option::unwrap), ["warn", "error", "a=debug"]);
        assert_eq!(read(""), None);
    }
}
