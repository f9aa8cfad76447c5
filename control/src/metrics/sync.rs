//! Gossip metrics. A node that does not gossip exports no samples, so no alert fires.
use super::families::FAMILIES;
use super::text::Page;
use crate::cluster::LATENCY_BOUNDS_S;
use crate::gossip::Sync;

/// Writes all gossip families.
pub(super) fn sync(page: &mut Page, sync: &Sync) {
    let Some(figures) = sync.figures() else {
        for family in FAMILIES.iter().filter(|family| family.name.starts_with("dwcp_ass_")) {
            page.family(family.name);
        }
        return;
    };
    let latency = &figures.latency;
    let count: u64 = latency.counts.iter().sum();
    page.family("dwcp_ass_sync_latency_seconds");
    for (name, quantile) in figures.quantiles {
        page.sample(&[("quantile", name)], quantile);
    }
    page.suffixed("_sum", &[], latency.sum_s).suffixed("_count", &[], count);
    let name = "dwcp_ass_sync_duration_seconds";
    page.histogram(name, &LATENCY_BOUNDS_S, &latency.counts, count, latency.sum_s);
    let exchanges = figures.exchanges;
    page.family("dwcp_ass_exchanges_total");
    page.sample(&[("result", "answered")], exchanges.answered);
    page.sample(&[("result", "unanswered")], exchanges.unanswered);
    page.one("dwcp_ass_compared_total", exchanges.compared);
    page.one("dwcp_ass_refused_total", exchanges.refused);
    page.family("dwcp_ass_staleness_seconds");
    for (name, age) in &figures.ages {
        page.sample(&[("peer", name)], *age);
    }
    let (entries, removals, bytes) = figures.size;
    page.family("dwcp_ass_entries").sample(&[("kind", "value")], entries as u64);
    page.sample(&[("kind", "removal")], removals as u64);
    page.one("dwcp_ass_bytes", bytes as u64);
}
