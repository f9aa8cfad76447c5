//! `dwcp history`: past performance, and past allocations of rates and lanes.
use std::time::Duration;

use dwcp_api::{AllocationHistory, AllocationQuery, PerformanceHistory, PerformanceQuery};

use crate::arguments::{History, HistorySubject};
use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn run(context: &Context, arguments: &History) -> Result<Code, CliError> {
    let client = context.client()?;
    let seconds = |since: Duration| u32::try_from(since.as_secs()).unwrap_or(u32::MAX);
    let seconds = arguments.since.map(seconds);
    match arguments.subject {
        HistorySubject::Performance => {
            let history =
                client.performance_history(&PerformanceQuery { seconds, points: arguments.points }).await?;
            if context.json {
                output::json(&history)?;
            } else {
                output::result(&render_performance(&history))?;
            }
        }
        HistorySubject::Allocations => {
            let history = client.allocation_history(&AllocationQuery { seconds }).await?;
            if context.json {
                output::json(&history)?;
            } else {
                output::result(&render_allocations(&history))?;
            }
        }
    }
    Ok(Code::Ok)
}

fn render_performance(history: &PerformanceHistory) -> String {
    if history.points.is_empty() {
        return "no history yet: the first point is recorded after one full minute\n".to_owned();
    }
    let mut table = Table::new(&[
        ("FROM", Align::Left),
        ("SENT", Align::Right),
        ("RECEIVED", Align::Right),
        ("LANES", Align::Right),
        ("RATIO", Align::Right),
        ("P50", Align::Right),
        ("P99", Align::Right),
        ("REQUESTS", Align::Right),
        ("ERRORS", Align::Right),
    ])
    .dropping(&["REQUESTS", "P50", "LANES", "RATIO", "P99"]);
    let latency = |ms: Option<f64>| ms.map_or_else(|| "-".to_owned(), |ms| format!("{ms} ms"));
    for point in &history.points {
        table.row([
            point.timestamp.to_string(),
            units::rate(point.sent_bytes_per_s),
            units::rate(point.received_bytes_per_s),
            point.lanes.to_string(),
            units::ratio(point.compression_ratio),
            latency(point.latency_p50_ms),
            latency(point.latency_p99_ms),
            point.requests.to_string(),
            point.errors.to_string(),
        ]);
    }
    table.render()
}

fn render_allocations(history: &AllocationHistory) -> String {
    let mut table = Table::new(&[
        ("FROM", Align::Left),
        ("FOR", Align::Left),
        ("RATE", Align::Right),
        ("EACH", Align::Right),
        ("LANES", Align::Right),
    ]);
    let rate = |rate: Option<u64>| rate.map_or_else(|| "-".to_owned(), units::rate);
    for change in &history.changes {
        let name = format!("{} {}", plain(&change.scope), plain(&change.name));
        let lanes = match (change.given, change.lanes_min, change.lanes_max) {
            (false, ..) => "gone".to_owned(),
            (true, Some(min), Some(max)) => format!("{min}-{max}"),
            (true, ..) => "-".to_owned(),
        };
        table.row([
            change.timestamp.to_string(),
            name.trim_end().to_owned(),
            rate(change.rate_bytes_per_s),
            rate(change.flow_rate_bytes_per_s),
            lanes,
        ]);
    }
    table.render()
}
