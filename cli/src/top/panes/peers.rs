//! The peers, with the state of the path to each.
use dwcp_api::{PeerState, PeerStats};

use crate::output::plain;
use crate::table::{Align, Table};
use crate::units;

/// Peers that are down come first, so that they stay visible if the table is truncated.
pub(super) fn table(peers: &[PeerStats]) -> String {
    let mut peers: Vec<&PeerStats> = peers.iter().collect();
    peers.sort_by_key(|peer| peer.state != PeerState::Down);
    let mut table = Table::new(&[
        ("PEER", Align::Left),
        ("STATE", Align::Left),
        ("LANES", Align::Right),
        ("BUSY", Align::Right),
        ("RTT", Align::Right),
        ("DELIVERED", Align::Right),
        ("CEILING", Align::Right),
        ("RESENT", Align::Right),
    ]);
    for peer in peers {
        let none = || "-".to_owned();
        let path = peer.path.as_ref();
        let rtt = path.filter(|path| path.rtt_us > 0);
        table.row([
            plain(&peer.name),
            peer.state.name().to_owned(),
            peer.lanes.to_string(),
            path.map_or_else(none, |path| path.busy_lanes.to_string()),
            rtt.map_or_else(none, |path| format!("{:.1} ms", f64::from(path.rtt_us) / 1000.0)),
            path.map_or_else(none, |path| units::rate(path.delivered_bytes_per_s)),
            path.and_then(|path| path.ceiling_bytes_per_s).map_or_else(none, units::rate),
            path.map_or_else(none, |path| format!("{:.1} %", path.resent_share * 100.0)),
        ]);
    }
    table.render()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_peer_that_is_down_is_not_hidden_behind_others() {
        let peer = |(name, state): (&str, &str)| -> PeerStats {
            let peer = serde_json::json!({"name": name, "fingerprint": "", "state": state, "lanes": 0});
            serde_json::from_value(peer).unwrap()
        };
        let table = table(&[("berlin", "idle"), ("oslo", "up"), ("paris", "down")].map(peer));
        let names: Vec<&str> = table.lines().skip(1).filter_map(|row| row.split(' ').next()).collect();
        assert_eq!(names, ["paris", "berlin", "oslo"]);
    }
}
