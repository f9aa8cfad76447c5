//! Metrics of the lanes that move the data of orders.
use super::page::Page;
use crate::swarm::Swarms;

/// Writes all swarm families.
pub(super) fn swarm(page: &mut Page, swarms: &Swarms) {
    let totals = swarms.totals();
    page.one("dwcp_swarm_bytes_sent_total", totals.sent_bytes);
    page.one("dwcp_swarm_bytes_forwarded_total", totals.forwarded_bytes);
    page.one("dwcp_swarm_bytes_received_total", totals.received_bytes);
    page.one("dwcp_swarm_pieces_rejected_total", totals.rejected_pieces);
    page.one("dwcp_swarm_lanes", u64::from(totals.lanes));
}
