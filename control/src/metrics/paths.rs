//! Metrics of the individual paths. A peer with only one path has none, so a large fleet adds no series by default.
use dwcp_api::PathState;

use super::page::{Page, private_label};
use crate::http::Audience;
use crate::peers::Peers;
use crate::peers::path_list::KnownPath;

pub(super) fn paths(page: &mut Page, peers: &Peers, audience: Audience) {
    let mut family = |name: &str, value: fn(&KnownPath) -> Option<f64>| {
        page.family(name);
        for (peer, list) in peers.path_lists().filter(|(_, list)| list.has_several()) {
            for path in list.shown() {
                let Some(value) = value(path) else { continue };
                let uplink = path.report.uplink.as_deref().unwrap_or("");
                let names = list.shown().map(|path| path.report.name.as_str());
                let label = private_label(audience, &path.report.name, names);
                page.sample(&[("peer", peer), ("path", &label), ("uplink", uplink)], value);
            }
        }
    };
    family("dwcp_path_up", |path| Some(f64::from(path.settled != PathState::Down)));
    family("dwcp_path_standby", |path| Some(f64::from(path.settled == PathState::Standby)));
    family("dwcp_path_lanes", |path| Some(path.report.lanes.into()));
    family("dwcp_path_failures_total", |path| Some(path.report.failures.into()));
    family("dwcp_path_sent_bytes_total", |path| Some(path.report.sent_bytes as f64));
    family("dwcp_path_received_bytes_total", |path| Some(path.report.received_bytes as f64));
    family("dwcp_path_rtt_seconds", |path| Some(f64::from(path.report.rtt_us?) / 1e6));
    family("dwcp_path_capacity_bytes_per_second", |path| Some(path.report.capacity_bytes_per_s? as f64));
}
