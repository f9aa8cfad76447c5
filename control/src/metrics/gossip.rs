//! Gossip metrics. A node that does not gossip exports no samples, so no alert fires.
use super::page::Page;
use crate::cluster::gossip::Gossip;

/// Writes all gossip families.
pub(super) fn gossip(page: &mut Page, gossip: &Gossip) {
    let Some(stats) = gossip.stats() else { return };
    let latency = super::cluster::buckets(&stats.latency);
    page.family("dwcp_ass_sync_latency_seconds").summary(&stats.quantiles, latency.count, latency.sum);
    page.family("dwcp_ass_sync_duration_seconds").histogram(&[], latency);
    let exchanges = stats.exchanges;
    page.family("dwcp_ass_exchanges_total");
    page.sample(&[("result", "answered")], exchanges.answered);
    page.sample(&[("result", "unanswered")], exchanges.unanswered);
    page.one("dwcp_ass_compared_total", exchanges.compared);
    page.one("dwcp_ass_refused_total", exchanges.refused);
    page.family("dwcp_ass_staleness_seconds");
    for (name, age) in &stats.ages {
        page.sample(&[("peer", name)], *age);
    }
    page.family("dwcp_ass_entries").sample(&[("kind", "value")], stats.entries as u64);
    page.sample(&[("kind", "removal")], stats.tombstones as u64);
    page.one("dwcp_ass_bytes", stats.bytes as u64);
}
