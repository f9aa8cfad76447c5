//! The dataplane's log, on standard error and in the format that all three processes share. The level is
//! `monitoring.log_level`, which control sends with each configuration, unless `DWCP_LOG_LEVEL` is set.
use std::sync::OnceLock;

use dwcp_abi::ipc::LogLevel;
use dwcp_log::Stream;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

/// The handle for changing the level. Unset if the environment fixes the level.
static FILTER: OnceLock<reload::Handle<Targets, Registry>> = OnceLock::new();

/// Starts logging. Called once, before any other thread is started.
pub fn start() {
    dwcp_log::report_panics(COMPONENT);
    let wanted = std::env::var("DWCP_LOG_LEVEL").ok().and_then(|level| filter(&level));
    let is_given = wanted.is_some();
    let (filter, handle) = reload::Layer::new(wanted.unwrap_or_else(|| for_all_modules(LogLevel::Info)));
    if !is_given {
        // This is the only place that sets it.
        drop(FILTER.set(handle));
    }
    tracing_subscriber::registry().with(filter).with(dwcp_log::layer(COMPONENT, Stream::Stderr)).init();
}

/// The filter for a level in any spelling that control accepts, or for a list of directives. `Targets` would take a
/// word such as `warning` for the name of a module, and log nothing.
fn filter(text: &str) -> Option<Targets> {
    let text = text.trim().trim_matches(['"', '\'']);
    let word = text.to_ascii_lowercase();
    let levels = [LogLevel::Trace, LogLevel::Debug, LogLevel::Info, LogLevel::Warn, LogLevel::Error];
    if text.contains(['=', ',']) || word == "off" {
        // `Targets` would take an empty directive for the level `error`.
        let directives: Vec<_> = text.split(',').map(str::trim).filter(|part| !part.is_empty()).collect();
        return directives.join(",").parse().ok();
    }
    let is_named = |level: &LogLevel| {
        let name = level_filter(*level).to_string();
        word.len() >= 3 && (word.starts_with(&name) || name.starts_with(&word))
    };
    levels.into_iter().find(is_named).map(for_all_modules)
}

const COMPONENT: &str = "dataplane";

/// Applies the log level from control.
pub(crate) fn set_level(level: LogLevel) {
    let Some(filter) = FILTER.get() else { return };
    let wanted = for_all_modules(level);
    let is_new = filter.with_current(|current| *current != wanted).unwrap_or(false);
    if is_new && let Err(error) = filter.reload(wanted) {
        tracing::warn!(%error, "log level not changed");
    }
}

fn for_all_modules(level: LogLevel) -> Targets {
    Targets::new().with_default(level_filter(level))
}

fn level_filter(level: LogLevel) -> LevelFilter {
    match level {
        LogLevel::Trace => LevelFilter::TRACE,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn a_level_may_have_its_usual_spellings() {
        let read = |text| super::filter(text).map(|filter| filter.to_string());
        assert_eq!(["WARNING", "err", "a=debug"].map(read).map(Option::unwrap), ["warn", "error", "a=debug"]);
        assert_eq!(read("info, a=debug,").unwrap(), "a=debug,info");
        assert_eq!(read("off").unwrap(), "off");
        assert_eq!(read(""), None);
    }
}
