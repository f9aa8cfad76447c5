//! The peers, with the state of the paths to each.
use std::time::SystemTime;

use dwcp_api::{NetworkPath, PeerState, PeerStats, Timestamp};

use crate::network_paths::rtt;
use crate::output::plain;
use crate::table::{Align, Table};
use crate::units;

/// Peers that are down come first, so that they stay visible if the table is truncated.
pub(super) fn table(peers: &[PeerStats], columns: usize) -> String {
    let mut peers: Vec<&PeerStats> = peers.iter().collect();
    peers.sort_by_key(|peer| peer.state != PeerState::Down);
    let now = Timestamp::from(SystemTime::now());
    let mut table = Table::new(&[
        ("PEER", Align::Left),
        ("STATE", Align::Left),
        ("LANES", Align::Right),
        ("BUSY", Align::Right),
        ("RTT", Align::Right),
        ("DELIVERED", Align::Right),
        ("CEILING", Align::Right),
        ("RESENT", Align::Right),
    ])
    .dropping(&["BUSY", "CEILING", "RESENT", "LANES"]);
    for peer in peers {
        let none = || "-".to_owned();
        let path = peer.path.as_ref();
        // The dataplane reports a path only while it has traffic.
        let current =
            path.filter(|path| now.unix_ms().saturating_sub(path.measured_at.unix_ms()) < CURRENT_MS);
        let rtt_us =
            current.map(|path| path.rtt_us).filter(|rtt_us| *rtt_us > 0).or(path.map(|path| path.rtt_min_us));
        table.row([
            plain(&peer.name),
            peer.state.name().to_owned(),
            peer.lanes.to_string(),
            current.map_or_else(none, |path| path.busy_lanes.to_string()),
            rtt_us.filter(|rtt_us| *rtt_us > 0).map_or_else(none, rtt),
            current.map_or_else(none, |path| units::rate(path.delivered_bytes_per_s)),
            path.and_then(|path| path.ceiling_bytes_per_s).map_or_else(none, units::rate),
            path.map_or_else(none, |path| format!("{:.1} %", path.resent_share * 100.0)),
        ]);
        if peer.paths.len() > 1 {
            peer.paths.iter().for_each(|path| table.row(path_row(path)));
        }
    }
    table.render_unwrapped(columns)
}

fn path_row(path: &NetworkPath) -> [String; 8] {
    let none = || "-".to_owned();
    [
        format!("  {}", plain(&path.name)),
        path.state.name().to_owned(),
        path.lanes.to_string(),
        none(),
        path.rtt_us.map_or_else(none, rtt),
        units::rate(path.send_bytes_per_s),
        none(),
        format!("{:.1} %", path.resent_share * 100.0),
    ]
}

/// The age up to which a measurement describes the present. A busy path is measured every second.
const CURRENT_MS: u64 = 5000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_is_down_is_not_hidden_behind_others() {
        let peer = |(name, state): (&str, &str)| -> PeerStats {
            let peer = serde_json::json!({"name": name, "fingerprint": "", "state": state, "lanes": 0});
            serde_json::from_value(peer).unwrap()
        };
        let table = table(&[("berlin", "idle"), ("oslo", "up"), ("paris", "down")].map(peer), 80);
        let names: Vec<&str> = table.lines().skip(1).filter_map(|row| row.split(' ').next()).collect();
        assert_eq!(names, ["paris", "berlin", "oslo"]);
    }
}
