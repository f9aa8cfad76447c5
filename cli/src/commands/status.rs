//! `dwcp status`: a summary of the node, once or repeatedly. The exit code reflects the node's health.
use std::time::Duration;

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{DataplaneStatus, Health, HealthStatus, PeerList, PeerState, PeersTotal, Status};
use serde_json::Value;

use crate::context::Context;
use crate::cores::{self, Column};
use crate::exit::{CliError, Code};
use crate::output::{self, Colour, Tone, plain};
use crate::table::Align;
use crate::units;

pub(super) async fn run(context: &Context, watch: Option<Duration>) -> Result<Code, CliError> {
    let client = context.client()?;
    match watch {
        None => once(context, &client).await,
        Some(interval) => repeat(context, &client, interval).await,
    }
}

async fn once(context: &Context, client: &Client) -> Result<Code, CliError> {
    let snapshot = query(context, client).await.map_err(as_unreachable)?;
    print(context, &snapshot)?;
    Ok(code(snapshot.health.status))
}

/// Repeats until Ctrl-C. An unreachable daemon is reported and retried.
async fn repeat(context: &Context, client: &Client, interval: Duration) -> Result<Code, CliError> {
    let mut ticks = tokio::time::interval(interval);
    ticks.set_missed_tick_behavior(tokio::time::MissedTickBehavior::Delay);
    loop {
        let next = async {
            ticks.tick().await;
            query(context, client).await
        };
        let snapshot = tokio::select! {
            interrupted = tokio::signal::ctrl_c() => {
                return interrupted.map(|()| Code::Interrupted).map_err(|error| CliError::general(error.to_string()));
            }
            snapshot = next => snapshot,
        };
        if output::stdout_is_terminal() && !context.json {
            output::result(CLEAR)?;
        }
        match snapshot {
            Ok(snapshot) => print(context, &snapshot)?,
            Err(error) => as_unreachable(error).print(context.json),
        }
        if !context.json {
            output::result("\n")?;
        }
    }
}

/// The daemon's responses.
struct Snapshot {
    status: Status,
    health: Health,
    /// Only for text output, which also works without it.
    peers: Option<PeerList>,
}

async fn query(context: &Context, client: &Client) -> Result<Snapshot, ClientError> {
    let (status, health) = (client.status().await?, client.health().await?);
    let peers = if context.json { None } else { client.peers().await.ok() };
    Ok(Snapshot { status, health, peers })
}

/// For `status`, exit codes 1 and 2 are health states. Every error except a denied permission therefore exits with 3.
fn as_unreachable(error: ClientError) -> CliError {
    let mut failure = CliError::from(error);
    if failure.code != Code::Permission {
        failure.code = Code::Unreachable;
    }
    failure
}

fn code(health: HealthStatus) -> Code {
    match health {
        HealthStatus::Healthy => Code::Ok,
        HealthStatus::Degraded => Code::General,
        HealthStatus::Unhealthy => Code::Usage,
    }
}

fn print(context: &Context, snapshot: &Snapshot) -> Result<(), CliError> {
    if !context.json {
        return output::result(&render(snapshot, context.colour));
    }
    let Snapshot { status, health, .. } = snapshot;
    let mut document = serde_json::to_value(status).map_err(|error| CliError::general(error.to_string()))?;
    if let Value::Object(members) = &mut document {
        members.insert("health".to_owned(), Value::from(health.status.name()));
        members.insert("unhealthy_components".to_owned(), Value::from(health.unhealthy_components.clone()));
    }
    output::json_line(&document)
}

fn render(snapshot: &Snapshot, colour: Colour) -> String {
    let Snapshot { status, health, peers } = snapshot;
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        text.push_str(&format!("{:<11}{value}\n", format!("{name}:")));
    };
    let node = format!("{} ({}, {})", status.node_id, status.environment, status.build_version);
    line("Node", &plain(&node));
    line("Mode", status.mode.name());
    line("Health", &health_text(status, health, colour));
    line("Streams", &status.streams.to_string());
    line("Peers", &peers_text(status.peers, peers.as_ref()));
    let incoming = match status.incoming_active {
        0 => String::new(),
        count => format!(", {count} incoming"),
    };
    line("Transfers", &format!("{} active{incoming}", status.transfers_active));
    if status.phase != OUTSIDE_CLUSTER {
        line("Rollout", &format!("{} %, {}", status.rollout_percentage, plain(&status.phase)));
    }
    line("Uptime", &units::seconds(status.uptime_seconds));
    line("Dataplane", &dataplane_text(&status.dataplane, colour));
    if let Some(fingerprint) = &status.fingerprint {
        line("Identity", &plain(fingerprint));
    }
    for feature in &status.dataplane.features {
        let reason = if feature.reason.is_empty() { String::new() } else { format!(" ({})", feature.reason) };
        line("Feature", &plain(&format!("{} {}{reason}", feature.name, feature.state.name())));
    }
    if !status.cores.is_empty() {
        text.push('\n');
        text.push_str(&cores::table(&status.cores, &TOTALS));
    }
    text
}

/// Counts peers by state. A peer without lanes is idle, not failing, if it has no traffic.
fn peers_text(total: PeersTotal, list: Option<&PeerList>) -> String {
    let Some(list) = list else { return format!("{} of {} connected", total.up, total.total) };
    let states = [(PeerState::Up, "connected"), (PeerState::Idle, "idle"), (PeerState::Down, "in trouble")];
    let counts = states.map(|(state, word)| {
        let count = list.peers.iter().filter(|peer| peer.state == state).count();
        (count > 0).then(|| format!("{count} {word}"))
    });
    let counts: Vec<String> = counts.into_iter().flatten().collect();
    if counts.is_empty() { "none".to_owned() } else { counts.join(", ") }
}

fn health_text(status: &Status, health: &Health, colour: Colour) -> String {
    let tone = match health.status {
        HealthStatus::Healthy => Tone::Good,
        HealthStatus::Degraded => Tone::Odd,
        HealthStatus::Unhealthy => Tone::Bad,
    };
    let mut text = colour.paint(tone, health.status.name());
    if !health.unhealthy_components.is_empty() {
        text.push_str(&format!(": {}", plain(&health.unhealthy_components.join(", "))));
    }
    if let Some(error) = &health.error {
        text.push_str(&format!(" ({})", plain(error)));
    }
    if !status.enabled {
        text.push_str(", disabled by configuration");
    }
    if status.drained {
        text.push_str(", drained");
    }
    text
}

fn dataplane_text(dataplane: &DataplaneStatus, colour: Colour) -> String {
    let restarts = match dataplane.restarts {
        1 => "1 restart".to_owned(),
        count => format!("{count} restarts"),
    };
    if !dataplane.connected {
        return format!("{}, {restarts}", colour.paint(Tone::Bad, "not connected"));
    }
    let pid = dataplane.pid.map_or_else(|| "unknown".to_owned(), |pid| pid.to_string());
    let workers = match dataplane.workers {
        1 => "1 worker".to_owned(),
        count => format!("{count} workers"),
    };
    format!("{}, pid {pid}, {workers}, {restarts}", colour.paint(Tone::Good, "connected"))
}

/// Columns for each core's totals since startup, and its load.
const TOTALS: [Column; 3] = [
    ("SENT", Align::Right, |core| units::bytes(core.bytes_sent)),
    ("RECEIVED", Align::Right, |core| units::bytes(core.bytes_received)),
    ("BUSY", Align::Right, |core| {
        core.busy_ratio.map_or_else(|| "-".to_owned(), |ratio| format!("{:.0} %", ratio * 100.0))
    }),
];

/// The phase of a node that is not in a cluster and so has no rollout.
const OUTSIDE_CLUSTER: &str = "phase1";
/// Moves the cursor home and clears the screen.
const CLEAR: &str = "\x1b[H\x1b[J";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_peers_are_not_counted_as_failing() {
        let mut list: PeerList =
            serde_json::from_str(include_str!("../../tests/fixtures/peers.json")).unwrap();
        let total = PeersTotal { total: 2, up: 0 };
        assert_eq!(peers_text(total, Some(&list)), "1 connected, 1 in trouble");
        list.peers.iter_mut().for_each(|peer| peer.state = PeerState::Idle);
        assert_eq!(peers_text(total, Some(&list)), "2 idle");
        list.peers.clear();
        assert_eq!(peers_text(total, Some(&list)), "none");
        assert_eq!(peers_text(total, None), "0 of 2 connected");
    }
}
