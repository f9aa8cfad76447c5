//! The supervisor's log, on standard error and in the format that all three processes share.
use dwcp_log::Stream;
use tracing::level_filters::LevelFilter;
use tracing_subscriber::layer::SubscriberExt as _;
use tracing_subscriber::util::SubscriberInitExt as _;

use crate::context::Context;
use crate::exit::CliError;
use crate::output;

/// Starts logging. `--quiet` turns it off.
pub(super) fn start(context: &Context) {
    dwcp_log::report_panics(COMPONENT);
    let level = if context.quiet { LevelFilter::OFF } else { LevelFilter::INFO };
    tracing_subscriber::registry().with(level).with(dwcp_log::layer(COMPONENT, Stream::Stderr)).init();
}

/// Writes a failure as a log line, and returns an error that carries only the exit code. On a terminal or with
/// `--json`, returns the failure unchanged, so that `main` prints it as for any other command.
pub(super) fn report(context: &Context, failure: CliError) -> CliError {
    if context.json || output::stderr_is_terminal() {
        return failure;
    }
    let hint = failure.hint.as_deref().map(|hint| ("hint", hint));
    dwcp_log::report_error(COMPONENT, &failure.message, hint.as_slice());
    CliError::new(failure.code, "")
}

const COMPONENT: &str = "supervisor";
