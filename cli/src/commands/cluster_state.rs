//! `dwcp cluster state` and `dwcp stats gossip`: the state that cluster members exchange by gossip.
use dwcp_api::{ClusterNodeState, ClusterState, NodeFreshness};

use crate::context::Context;
use crate::exit::{CliError, Code};
use crate::output::{self, plain};
use crate::table::{Align, Table};
use crate::units;

pub(super) async fn nodes(context: &Context) -> Result<(), CliError> {
    let Some(state) = read(context).await? else { return Ok(()) };
    let columns = [
        ("NODE", Align::Left),
        ("NEWS", Align::Left),
        ("AGE", Align::Right),
        ("HEALTH", Align::Left),
        ("BREAKER", Align::Left),
        ("LANES", Align::Right),
        ("TRANSFERS", Align::Right),
        ("THROUGHPUT", Align::Right),
        ("KEPT", Align::Right),
        ("VERSION", Align::Left),
    ];
    let mut table =
        Table::new(&columns).dropping(&["KEPT", "BREAKER", "LANES", "AGE", "TRANSFERS", "THROUGHPUT"]);
    state.nodes.iter().for_each(|node| table.row(row(node)));
    output::result(&table.render())?;
    context.note(&format!("sent by all nodes: {}", units::bytes(state.carried_bytes)));
    Ok(())
}

fn row(node: &ClusterNodeState) -> [String; 10] {
    let none = || "-".to_owned();
    let news = match node.freshness {
        NodeFreshness::Fresh => "fresh",
        NodeFreshness::Stale => "stale",
        NodeFreshness::Unheard => "none yet",
    };
    // An old report says nothing about a member that may have died since.
    let report = if node.freshness == NodeFreshness::Fresh { node.report } else { None };
    [
        plain(&node.name),
        news.to_owned(),
        node.age_seconds.map_or_else(none, |age| format!("{age:.1} s")),
        report.map_or_else(none, |report| word(&report.health)),
        report.map_or_else(none, |report| word(&report.circuit_breaker)),
        report.map_or_else(none, |report| report.streams.to_string()),
        report.map_or_else(none, |report| report.transfers.to_string()),
        report
            .and_then(|report| report.throughput_bytes_per_s)
            .map_or_else(none, |rate| units::rate(rate as u64)),
        report.map_or_else(none, |report| units::bytes(report.baseline_bytes)),
        node.presence.as_ref().map_or_else(none, |presence| plain(&presence.version)),
    ]
}

/// The name of a state as the API serializes it.
fn word(state: &impl serde::Serialize) -> String {
    serde_json::to_value(state).ok().and_then(|value| value.as_str().map(str::to_owned)).unwrap_or_default()
}

pub(super) async fn exchange(context: &Context) -> Result<Code, CliError> {
    let Some(state) = read(context).await? else { return Ok(Code::Ok) };
    let Some(exchange) = state.exchange else { return Ok(Code::Ok) };
    let time = |time: Option<f64>| time.map_or_else(|| "-".to_owned(), |s| format!("{:.1} ms", s * 1000.0));
    let mut table = Table::new(&[("SYNC", Align::Left), ("VALUE", Align::Right)]);
    for (name, value) in [
        ("interval", format!("{} s", exchange.interval_seconds)),
        ("latency, p50", time(exchange.latency_seconds_p50)),
        ("latency, p99", time(exchange.latency_seconds_p99)),
        ("questions answered", exchange.answered.to_string()),
        ("not answered in time", exchange.unanswered.to_string()),
        ("compared as a whole", exchange.compared.to_string()),
        ("messages refused", exchange.refused.to_string()),
        ("keys", exchange.entries.to_string()),
        ("their bytes", units::bytes(exchange.bytes)),
    ] {
        table.row([name.to_owned(), value]);
    }
    output::result(&table.render())?;
    Ok(Code::Ok)
}

/// Fetches the state. Returns `None` if the output is already complete: JSON was printed, or gossip is off.
async fn read(context: &Context) -> Result<Option<ClusterState>, CliError> {
    let state = context.client()?.cluster_state().await?;
    if context.json {
        output::json(&state)?;
        return Ok(None);
    }
    if !state.enabled {
        context.note(
            "gossip is off on this node; to enable it, run `dwcp config set --cluster sync.enabled=true`",
        );
        return Ok(None);
    }
    Ok(Some(state))
}
