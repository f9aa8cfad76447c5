//! Probes and describes the individual paths to a peer, for `dwcp path`, `dwcp top` and `dwcp doctor`.
use std::time::Duration;

use dwcp_api::client::{Client, ClientError};
use dwcp_api::{NetworkPath, PathState, PeerStats};
use tokio::time::Instant;

use crate::output::plain;
use crate::table::{Align, Table};
use crate::units;

/// Whether the peer's paths show more than its summary does.
pub(crate) fn are_notable(peer: &PeerStats) -> bool {
    // The dataplane reports a new peer's paths after a delay, so the configured addresses count too.
    !peer.addresses.is_empty() || peer.paths.len() > 1 || peer.paths.iter().any(|path| path.fault.is_some())
}

/// Has the node dial the peer's paths that have no lane, and updates `peer` with the result.
pub(crate) async fn probe(client: &Client, peer: &mut PeerStats) -> Result<(), ClientError> {
    // An empty list has not been reported yet. The dataplane reports it before it answers the ping.
    if !peer.paths.is_empty() && peer.paths.iter().all(|path| path.lanes > 0) {
        return Ok(());
    }
    let deadline = Instant::now() + PROBE_TIMEOUT;
    // The first path that works answers the ping, while the others may still be connecting.
    client.ping(&peer.name).await?;
    // A path stays down while it is dialled, so its state does not show that a result is still to come.
    if peer.paths.iter().any(|path| path.state == PathState::Down) {
        tokio::time::sleep(RECOVERY_TIME).await;
    }
    while let Some(current) = client.peers().await?.peers.into_iter().find(|other| other.name == peer.name) {
        *peer = current;
        if peer.paths.iter().all(|path| path.state != PathState::Connecting) || Instant::now() >= deadline {
            break;
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
    Ok(())
}

/// A table of the paths, followed by their faults.
pub(crate) fn render(paths: &[NetworkPath]) -> String {
    let mut table = Table::new(&[
        ("PATH", Align::Left),
        ("STATE", Align::Left),
        ("LANES", Align::Right),
        ("RTT", Align::Right),
        ("SENDING", Align::Right),
        ("RECEIVING", Align::Right),
        ("CAPACITY", Align::Right),
        ("RESENT", Align::Right),
        ("FAILURES", Align::Right),
    ])
    .dropping(&["FAILURES", "RESENT", "CAPACITY", "RECEIVING", "LANES"]);
    let mut notes = String::new();
    let none = || "-".to_owned();
    for path in paths {
        let name = plain(&path.name);
        if let Some(fault) = fault(path) {
            notes.push_str(&format!("fault     {name}: {fault}\n"));
        } else if path.shares_bottleneck {
            notes.push_str(&format!(
                "shared    {name}: yields to another path that has the same bottleneck\n"
            ));
        }
        table.row([
            name,
            path.state.name().to_owned(),
            path.lanes.to_string(),
            path.rtt_us.map_or_else(none, rtt),
            units::rate(path.send_bytes_per_s),
            units::rate(path.receive_bytes_per_s),
            path.capacity_bytes_per_s.map_or_else(none, units::rate),
            format!("{:.1} %", path.resent_share * 100.0),
            path.failures.to_string(),
        ]);
    }
    table.render() + if notes.is_empty() { "" } else { "\n" } + &notes
}

/// The cause of the path's fault, if it has one.
pub(crate) fn fault(path: &NetworkPath) -> Option<String> {
    path.fault.map(|_| plain(path.error.as_deref().unwrap_or("the cause is unknown")))
}

pub(crate) fn rtt(rtt_us: u32) -> String {
    let decimals = if rtt_us < 1000 { 2 } else { 1 };
    format!("{:.decimals$} ms", f64::from(rtt_us) / 1000.0)
}

/// The dataplane ends a probe after 5 s, and then has to report it.
const PROBE_TIMEOUT: Duration = Duration::from_secs(7);
const RECOVERY_TIME: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(200);
