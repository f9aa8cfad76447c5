//! Formats one event as one line of JSON.
use std::fmt;

use serde_json::Value;
use tracing::{Event, Level, Subscriber};
use tracing_subscriber::fmt::format::Writer;
use tracing_subscriber::fmt::time::{FormatTime as _, SystemTime};
use tracing_subscriber::fmt::{FmtContext, FormatEvent, FormatFields};
use tracing_subscriber::registry::LookupSpan;

use crate::Fields;

/// The event formatter.
pub(crate) struct JsonLines {
    /// Used for events that name no component.
    pub(crate) component: &'static str,
}

impl<S, N> FormatEvent<S, N> for JsonLines
where
    S: Subscriber + for<'a> LookupSpan<'a>,
    N: for<'a> FormatFields<'a> + 'static,
{
    fn format_event(
        &self,
        _context: &FmtContext<'_, S, N>,
        mut writer: Writer<'_>,
        event: &Event<'_>,
    ) -> fmt::Result {
        let mut fields = Fields::default();
        event.record(&mut fields);
        writer.write_str(&line(*event.metadata().level(), self.component, &fields))
    }
}

/// Returns the line, with the current time and a final newline.
pub(crate) fn line(level: Level, default_component: &str, fields: &Fields) -> String {
    let head = [
        ("timestamp", Value::from(timestamp())),
        ("level", level.as_str().to_ascii_lowercase().into()),
        ("component", fields.component.as_deref().unwrap_or(default_component).into()),
        ("message", fields.message.as_str().into()),
    ];
    // JSON parsers keep the last of two equal keys, so a field must not repeat one of the first four.
    let rest = fields.rest.iter().map(|(name, value)| {
        let prefix = if head.iter().any(|(reserved, _)| reserved == name) { "field_" } else { "" };
        format!("{}:{value}", Value::from(format!("{prefix}{name}")))
    });
    let members: Vec<String> =
        head.iter().map(|(name, value)| format!("\"{name}\":{value}")).chain(rest).collect();
    format!("{{{}}}\n", members.join(","))
}

/// The current time, such as `2026-11-21T09:30:00.000Z`.
fn timestamp() -> String {
    let mut text = String::new();
    // Writing to a string cannot fail.
    let _written = SystemTime.format_time(&mut Writer::new(&mut text));
    match text.split_once('.') {
        Some((seconds, fraction)) => format!("{seconds}.{fraction:.3}Z"),
        None => text,
    }
}
