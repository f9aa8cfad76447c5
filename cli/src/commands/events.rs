//! `dwcp events` and `dwcp logs`: print or follow the node's events and control's log.
use std::time::{Duration, Instant};

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{EventQuery, NodeEvent};

use serde::Serialize;

use crate::arguments::{Events, Level};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, Tone, plain};
use crate::progress;

/// Whether to read events or log lines.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    Events,
    Logs,
}

pub(super) async fn run(context: &Context, source: Source, arguments: &Events) -> Result<Code, CliError> {
    let client = context.client()?;
    let mut query = EventQuery {
        // The daemon cannot filter by level, so fetch everything and filter here.
        limit: if arguments.level.is_some() { Some(EventQuery::LIMIT_MAX) } else { arguments.lines },
        component: arguments.component.clone(),
        ..EventQuery::default()
    };
    let mut found = read(&client, source, &query).await?;
    let last = found.last().map(|event| event.number);
    found.retain(|event| is_wanted(event, arguments.level));
    let most = usize::from(arguments.lines.unwrap_or(EventQuery::LIMIT_DEFAULT));
    print(context, &found[found.len().saturating_sub(most)..])?;
    if !arguments.follow {
        if found.is_empty() {
            context.note("no entries yet: only those since the daemon started are kept");
        }
        return Ok(Code::Ok);
    }
    // The long poll must return before the request times out.
    let wait_s = if context.return_timeout().as_secs() > u64::from(WAIT_S) { WAIT_S } else { 1 };
    (query.limit, query.wait) = (Some(EventQuery::LIMIT_MAX), Some(wait_s));
    query.after = last;
    loop {
        let mut found = tokio::select! {
            interrupted = tokio::signal::ctrl_c() => {
                return interrupted.map(|()| Code::Interrupted).map_err(|error| CliError::general(error.to_string()));
            }
            found = next(context, &client, source, &query) => found?,
        };
        query.after = found.last().map(|event| event.number).or(query.after);
        found.retain(|event| is_wanted(event, arguments.level));
        print(context, &found)?;
    }
}

/// Polls for new entries, retrying while the daemon restarts.
async fn next(
    context: &Context,
    client: &Client,
    source: Source,
    query: &EventQuery,
) -> Result<Vec<NodeEvent>, CliError> {
    let mut unreachable_since = None;
    loop {
        let error = match read(client, source, query).await {
            Err(error) if error.is_passing() => error,
            answer => return Ok(answer?),
        };
        if unreachable_since.is_none() {
            context.note(progress::AWAY);
        }
        if unreachable_since.get_or_insert_with(Instant::now).elapsed() >= context.return_timeout() {
            return Err(error.into());
        }
        tokio::time::sleep(PAUSE).await;
    }
}

async fn read(client: &Client, source: Source, query: &EventQuery) -> Result<Vec<NodeEvent>, ClientError> {
    match source {
        Source::Events => client.events(query).await.map(|list| list.events),
        Source::Logs => client.logs(query).await.map(|list| list.lines),
    }
}

fn print(context: &Context, events: &[NodeEvent]) -> Result<(), CliError> {
    for event in events {
        if context.json {
            output::json_line(&Line { schema: "dwcp.event/1", event })?;
        } else {
            output::result(&render(context, event))?;
        }
    }
    Ok(())
}

fn is_wanted(event: &NodeEvent, level: Option<Level>) -> bool {
    level.is_none_or(|level| level.takes(&event.level))
}

/// A line of `--json`.
#[derive(Serialize)]
struct Line<'a> {
    schema: &'static str,
    #[serde(flatten)]
    event: &'a NodeEvent,
}

fn render(context: &Context, event: &NodeEvent) -> String {
    let tone = match event.level.as_str() {
        "error" => Tone::Bad,
        "warn" => Tone::Odd,
        _ => Tone::Good,
    };
    let level = context.colour.paint(tone, &format!("{:<5}", plain(&event.level)));
    let fields = event.fields.iter().filter(|(_, value)| !value.is_null());
    let fields = fields.map(|(name, value)| match value {
        serde_json::Value::String(text) => format!(" {}={}", plain(name), plain(text)),
        other => format!(" {}={}", plain(name), plain(&other.to_string())),
    });
    let (component, message) = (plain(&event.component), plain(&event.message));
    format!("{}  {level}  {component:<9}  {message}{}\n", event.timestamp, fields.collect::<String>())
}

/// Duration of a long poll; shorter than the default request timeout.
const WAIT_S: u16 = 5;
/// Delay between retries while the daemon is unreachable.
const PAUSE: Duration = Duration::from_millis(200);
