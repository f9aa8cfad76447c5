//! Metrics of the transfers that peers start on this node. Every configured peer has all series, starting at zero.
use dwcp_api::IncomingDirection;

use super::page::Page;
use crate::incoming::OUTCOMES;
use crate::node::state::NodeState;

pub(super) fn incoming(page: &mut Page, state: &NodeState) {
    let directions = |peer| IncomingDirection::ALL.map(|direction| (peer, direction));
    let series = state.peers.names().flat_map(directions);
    let series: Vec<_> =
        series.map(|(peer, direction)| (peer, direction, state.incoming.totals(peer, direction))).collect();
    page.family("dwcp_incoming_transfers_active");
    for &(peer, direction, _) in &series {
        let running = state.incoming.running();
        let active =
            running.filter(|transfer| transfer.direction == direction && transfer.peer == peer).count();
        page.sample(&[("peer", peer), ("direction", direction.name())], active as u64);
    }
    page.family("dwcp_incoming_transfers_total");
    for &(peer, direction, totals) in &series {
        for (outcome, count) in OUTCOMES.into_iter().zip(totals.ended) {
            page.sample(
                &[("peer", peer), ("direction", direction.name()), ("outcome", outcome.name())],
                count,
            );
        }
    }
    page.family("dwcp_incoming_bytes_total");
    for &(peer, direction, totals) in &series {
        page.sample(&[("peer", peer), ("direction", direction.name())], totals.bytes);
    }
    page.family("dwcp_incoming_deleted_entries_total");
    for &(peer, _, totals) in
        series.iter().filter(|(_, direction, _)| *direction == IncomingDirection::Receive)
    {
        page.sample(&[("peer", peer)], totals.deleted);
    }
}
