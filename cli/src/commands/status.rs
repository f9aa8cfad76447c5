//! `dwcp status`: a summary of the node, once or repeatedly. The exit code reflects the node's health.
use std::time::Duration;

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{
    ClusterRoster, DataplaneStatus, Direction, Health, HealthStatus, IncomingTransfer, PeerList, PeerState,
    PeerStats, PeersTotal, ScheduleList, Status, Transfer, TransferQuery, TransferState,
};
use serde_json::Value;

use super::schedules;
use crate::context::Context;
use crate::cores::{self, Column};
use crate::exit::{CliError, Code};
use crate::output::{self, Colour, Tone, plain};
use crate::table::Align;
use crate::{incoming, progress, units, work};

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
    details: Details,
}

/// Further responses for text output, which also works without them.
#[derive(Default)]
struct Details {
    peers: Option<PeerList>,
    transfers: Vec<Transfer>,
    incoming: Vec<IncomingTransfer>,
    schedules: Option<ScheduleList>,
    roster: Option<ClusterRoster>,
    is_roster_partial: bool,
    is_draining: bool,
}

async fn query(context: &Context, client: &Client) -> Result<Snapshot, ClientError> {
    let (status, mut health) = (client.status().await?, client.health().await?);
    let mut details = Details::default();
    if context.json {
        return Ok(Snapshot { status, health, details });
    }
    // `/health` has a fixed length, and cuts a long reason off before its advice.
    if health.error.as_ref().is_some_and(|error| error.ends_with('…')) {
        health = client.health_verbose().await.unwrap_or(health);
    }
    details.is_draining = client.drain_status().await.is_ok_and(|drain| drain.draining);
    let client = &client.accepting_partial_roster();
    details.peers = client.peers().await.ok();
    details.schedules = client.schedules().await.ok();
    if status.transfers_active > 0 {
        details.transfers = unfinished(client).await.unwrap_or_default();
    }
    if status.incoming_active > 0 {
        let query = TransferQuery { state: Some(TransferState::Running), ..TransferQuery::default() };
        details.incoming =
            client.incoming_transfers(&query).await.map(|list| list.transfers).unwrap_or_default();
    }
    if status.phase != OUTSIDE_CLUSTER {
        details.roster = client.cluster_roster().await.ok();
        details.is_roster_partial = client.has_partial_roster();
    }
    Ok(Snapshot { status, health, details })
}

/// The running transfers, however old, and then the other unfinished ones among the newest.
async fn unfinished(client: &Client) -> Result<Vec<Transfer>, ClientError> {
    let query = TransferQuery { state: Some(TransferState::Running), ..TransferQuery::default() };
    let mut transfers = client.transfers(&query).await?.transfers;
    let mut newest = client.transfers(&TransferQuery::default()).await?.transfers;
    newest.retain(|other| !other.state.is_final() && transfers.iter().all(|running| running.id != other.id));
    transfers.append(&mut newest);
    Ok(transfers)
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
        return output::result(&render(snapshot, context));
    }
    let Snapshot { status, health, .. } = snapshot;
    let mut document = serde_json::to_value(status).map_err(|error| CliError::general(error.to_string()))?;
    if let Value::Object(members) = &mut document {
        members.insert("health".to_owned(), Value::from(health.status.name()));
        members.insert("unhealthy_components".to_owned(), Value::from(health.unhealthy_components.clone()));
    }
    output::json_line(&document)
}

fn render(snapshot: &Snapshot, context: &Context) -> String {
    let (Snapshot { status, health, details }, colour) = (snapshot, context.colour);
    let mut text = String::new();
    let mut line = |name: &str, value: &str| {
        text.push_str(&format!("{:<11}{value}\n", format!("{name}:")));
    };
    let name = status.member_name.as_ref().unwrap_or(&status.node_id);
    let node = format!("{name} ({}, {})", status.environment, status.build_version);
    line("Node", &plain(&node));
    line("Health", &health_text(snapshot, colour));
    work::blocked(status).for_each(|text| line("Blocked", &text));
    work::failed(status).for_each(|text| line("Failed", &text));
    let peers = details.peers.as_ref();
    let rows = peers.map(|list| peer_rows(list, colour)).unwrap_or_default();
    line("Peers", &(peers_text(status.peers, peers) + &listed(&rows, "dwcp peers")));
    let incoming = match status.incoming_active {
        0 => String::new(),
        count => format!(", {count} incoming"),
    };
    let rows: Vec<String> =
        details.transfers.iter().map(transfer_row).chain(details.incoming.iter().map(incoming_row)).collect();
    line(
        "Transfers",
        &format!("{} active{incoming}{}", status.transfers_active, listed(&rows, "dwcp transfers")),
    );
    if let Some((counts, rows)) = details.schedules.as_ref().and_then(|list| schedules::summary(list, colour))
    {
        line("Schedules", &(counts + &listed(&rows, "dwcp schedules")));
    }
    if let Some(roster) = &details.roster {
        let more = if details.is_roster_partial { " (and more: `dwcp cluster list`)" } else { "" };
        line("Cluster", &(cluster_text(roster, colour) + more));
        let health_error = health.error.as_deref().unwrap_or_default();
        for finding in roster.findings.iter().filter(|finding| !health_error.contains(&finding.detail)) {
            line("Warning", &plain(&format!("{}; {}", finding.detail, finding.fix)));
        }
    }
    line("Mode", status.mode.name());
    line("Lanes", &status.streams.to_string());
    if status.rollout_percentage < 100 && status.phase != OUTSIDE_CLUSTER {
        line("Rollout", &format!("learned models act on {} % of the transfers", status.rollout_percentage));
    }
    line("Uptime", &units::seconds(status.uptime_seconds));
    line("Dataplane", &dataplane_text(&status.dataplane, colour));
    if let Some(fingerprint) = &status.fingerprint {
        line("Identity", &plain(fingerprint));
    }
    if !context.verbose {
        return text;
    }
    for feature in &status.dataplane.features {
        let reason = if feature.reason.is_empty() { String::new() } else { format!(" ({})", feature.reason) };
        line("Feature", &plain(&format!("{} {}{reason}", feature.name, feature.state.name())));
    }
    if !status.cores.is_empty() {
        text.push('\n');
        text.push_str(&cores::table(&status.cores, &TOTALS).render());
    }
    text
}

/// The first rows, each on an indented line, and the command that lists the rest.
fn listed(rows: &[String], command: &str) -> String {
    let mut text: String = rows.iter().take(ROWS_MAX).map(|row| format!("\n  {row}")).collect();
    if rows.len() > ROWS_MAX {
        text.push_str(&format!("\n  and more: `{command}` lists all"));
    }
    text
}

/// Peers that are down come first, so that they are never among the omitted rows.
fn peer_rows(list: &PeerList, colour: Colour) -> Vec<String> {
    let mut peers: Vec<&PeerStats> = list.peers.iter().collect();
    peers.sort_by_key(|peer| (peer.state != PeerState::Down, peer.state != PeerState::Up));
    let width = peers.iter().take(ROWS_MAX).map(|peer| peer.name.len()).max().unwrap_or(0);
    let row = |peer: &PeerStats| {
        let address = peer.address.as_deref().map_or_else(|| "dials this node".to_owned(), plain);
        let state = match peer.state {
            PeerState::Up => {
                let lanes = units::count(peer.lanes.into(), "lane", "lanes");
                format!("{}    {address}, {lanes}", colour.paint(Tone::Good, "up"))
            }
            PeerState::Idle => format!("idle  {address}"),
            PeerState::Down => {
                let error = super::peers::last_error(peer.last_error.as_deref(), peer.last_error_at);
                format!("{}  {error}", colour.paint(Tone::Bad, "down"))
            }
        };
        format!("{:<width$}  {state}", plain(&peer.name))
    };
    peers.into_iter().map(row).collect()
}

/// `7  /srv/images to berlin: 44 %, 1.2 GiB, 120 MiB/s, 12 s left`
fn transfer_row(transfer: &Transfer) -> String {
    let direction = if transfer.direction == Direction::Send { "to" } else { "from" };
    let parts = match transfer.state {
        TransferState::Running => vec![
            progress::share(transfer),
            Some(units::bytes(transfer.counts.bytes_done)),
            Some(units::rate(transfer.rate_bytes_per_s)),
            progress::time_left(transfer, " left"),
        ],
        state => vec![Some(state.name().to_owned()), progress::waits_for(transfer)],
    };
    let parts: Vec<String> = parts.into_iter().flatten().collect();
    format!(
        "{}  {} {direction} {}: {}",
        transfer.id,
        transfer.title(),
        plain(&transfer.peer),
        parts.join(", ")
    )
}

fn incoming_row(transfer: &IncomingTransfer) -> String {
    let (done, rate) = (units::bytes(transfer.counts.bytes_done), units::rate(transfer.rate_bytes_per_s));
    let (what, peer) = (incoming::what(transfer), plain(&transfer.peer));
    format!("{}  {what}, started by {peer}: {done}, {rate}", transfer.id)
}

/// `4 members, unreachable: oslo`
fn cluster_text(roster: &ClusterRoster, colour: Colour) -> String {
    let mut text = units::count(roster.members.len() as u64, "member", "members");
    let unreachable = roster.members.iter().filter(|member| member.reached == Some(false));
    let names: Vec<String> = unreachable.map(|member| plain(&member.name)).collect();
    if !names.is_empty() {
        text.push_str(&format!(", {}: {}", colour.paint(Tone::Bad, "unreachable"), names.join(" ")));
    }
    if !roster.deciding {
        text.push_str(&format!(", {}", colour.paint(Tone::Bad, "no consensus")));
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

fn health_text(snapshot: &Snapshot, colour: Colour) -> String {
    let Snapshot { status, health, details } = snapshot;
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
    } else if details.is_draining {
        text.push_str(", draining");
    }
    if !status.blocked.is_empty() {
        text.push_str(&format!("; {}", colour.paint(Tone::Odd, "work is blocked")));
    }
    if details.schedules.as_ref().is_some_and(ScheduleList::has_trouble) {
        text.push_str(&format!("; {}", colour.paint(Tone::Bad, "a schedule is overdue or has failed")));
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
/// The most peers, transfers or schedules that are listed.
const ROWS_MAX: usize = 8;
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
