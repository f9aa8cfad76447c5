//! Metrics of data sets and of this node's pool.
use dwcp_api::CopyStats;

use super::page::Page;

pub(super) fn placement(page: &mut Page, stats: &CopyStats) {
    let counts = stats.placements;
    page.family("dwcp_itp_placements_total").sample(&[("result", "placed")], counts.placed);
    page.sample(&[("result", "late")], counts.late);
    page.sample(&[("result", "refused")], counts.refused);
    page.sample(&[("result", "failed")], counts.failed);
    if let Some(ratio) = stats.success_ratio {
        page.one("dwcp_itp_placement_success_ratio", ratio);
    }
    page.one("dwcp_itp_datasets", stats.datasets);
    page.one("dwcp_itp_unavailable_datasets", stats.datasets_unavailable);
    page.one("dwcp_itp_missing_copies", stats.copies_missing);
    page.one("dwcp_itp_deleted_copies_total", stats.copies_deleted);
    page.one("dwcp_itp_pool_size_bytes", stats.pool_size_bytes);
    page.one("dwcp_itp_pool_used_bytes", stats.pool_used_bytes);
}
