//! Sets up logging to standard output, in the format shared by all three processes. The level follows the
//! configuration.
use std::sync::Arc;

use dwcp_log::Stream;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, reload};

use crate::monitoring::log_buffer::{LogBuffer, LogBufferLayer};

/// The default `component` of log records.
pub(crate) const COMPONENT: &str = "control";

/// Changes the level while the process runs.
pub(crate) type LevelHandle = reload::Handle<LevelFilter, Registry>;

/// Starts logging on standard output and into the log buffer.
pub(crate) fn start(level: dwcp_config::LogLevel, log_buffer: Arc<LogBuffer>) -> LevelHandle {
    let (filter, handle) = reload::Layer::new(filter(level));
    let registry = tracing_subscriber::registry().with(filter).with(LogBufferLayer(log_buffer));
    registry.with(dwcp_log::layer(COMPONENT, Stream::Stdout)).init();
    handle
}

/// A level handle for tests, attached to no subscriber.
#[cfg(test)]
pub(crate) fn detached_handle() -> LevelHandle {
    reload::Layer::new(LevelFilter::OFF).1
}

/// Changes the log level.
pub(crate) fn set_level(handle: &LevelHandle, level: dwcp_config::LogLevel) {
    if let Err(error) = handle.reload(filter(level)) {
        tracing::warn!(component = "control", %error, "cannot change the log level");
    }
}

fn filter(level: dwcp_config::LogLevel) -> LevelFilter {
    match level {
        dwcp_config::LogLevel::Trace => LevelFilter::TRACE,
        dwcp_config::LogLevel::Debug => LevelFilter::DEBUG,
        dwcp_config::LogLevel::Info => LevelFilter::INFO,
        dwcp_config::LogLevel::Warn => LevelFilter::WARN,
        dwcp_config::LogLevel::Error => LevelFilter::ERROR,
    }
}
