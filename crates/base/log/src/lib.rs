//! The log format of the supervisor, control and the dataplane. Each process chooses its own level filter.
//!
//! On a terminal, lines are plain text. Otherwise each line is one JSON object that starts with `timestamp` (RFC 3339,
//! UTC, milliseconds), `level` (lower case), `component` and `message`, followed by the fields of the event.
mod fields;
mod file;
mod json;

use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{IsTerminal as _, Write as _, stderr, stdout};
use std::panic::PanicHookInfo;

use tracing::{Level, Subscriber};
use tracing_subscriber::Layer;
use tracing_subscriber::fmt::writer::BoxMakeWriter;
use tracing_subscriber::registry::LookupSpan;

pub use fields::Fields;
use file::LogFile;
pub use file::directory;
use json::JsonLines;

/// The stream that a process logs to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Stream {
    /// Standard output.
    Stdout,
    /// Standard error.
    Stderr,
}

/// Returns the layer that writes events to `stream`, and to the log file if there is a [`directory`] for it. Events
/// without a `component` field get `component`.
#[must_use]
pub fn layer<S>(component: &'static str, stream: Stream) -> Box<dyn Layer<S> + Send + Sync>
where
    S: Subscriber + for<'a> LookupSpan<'a>,
{
    let (writer, is_terminal) = match stream {
        Stream::Stdout => (BoxMakeWriter::new(stdout), stdout().is_terminal()),
        Stream::Stderr => (BoxMakeWriter::new(stderr), stderr().is_terminal()),
    };
    let layer = tracing_subscriber::fmt::layer().with_writer(writer);
    let layer = if is_terminal {
        layer.with_target(false).boxed()
    } else {
        layer.event_format(JsonLines { component }).boxed()
    };
    match directory() {
        Some(directory) => layer.and_then(LogFile::new(directory, component)).boxed(),
        None => layer,
    }
}

/// Writes an error to standard error and the log file, regardless of the log level and even before logging has started.
pub fn report_error(component: &'static str, message: &str, details: &[(&'static str, &str)]) {
    let rest = details.iter().map(|&(name, text)| (name, text.into())).collect();
    let fields = Fields { component: None, message: message.to_owned(), rest };
    let json_line = json::line(Level::ERROR, component, &fields);
    let line = if stderr().is_terminal() {
        let details: String = details.iter().map(|(name, text)| format!("  {name}: {text}\n")).collect();
        format!("dwcp {component}: {message}\n{details}")
    } else {
        json_line.clone()
    };
    // One write, so that lines of the three processes do not interleave. A failure cannot be reported anywhere.
    drop(stderr().write_all(line.as_bytes()));
    if let Some(directory) = directory() {
        file::append(&directory, &json_line);
    }
}

/// Reports panics as JSON lines, unless standard error is a terminal.
pub fn report_panics(component: &'static str) {
    if !stderr().is_terminal() {
        std::panic::set_hook(Box::new(move |panic| report_panic(component, panic)));
    }
}

/// Bypasses `tracing`, because the panicking thread may hold a lock of the subscriber.
fn report_panic(component: &'static str, panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let location = panic.location().map(ToString::to_string).unwrap_or_default();
    let backtrace = Backtrace::capture();
    let backtrace = (backtrace.status() == BacktraceStatus::Captured).then(|| backtrace.to_string());
    let mut details = vec![("thread", thread.name().unwrap_or("unnamed")), ("location", location.as_str())];
    details.extend(backtrace.as_deref().map(|text| ("backtrace", text)));
    let message = format!("panicked: {}", panic.payload_as_str().unwrap_or("no message"));
    report_error(component, &message, &details);
}
