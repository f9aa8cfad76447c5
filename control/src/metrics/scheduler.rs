//! Metrics of deadlines and of the scheduler. The ratios have no sample until 100 deadlines have been scored.
use dwcp_api::PlacementStats;

use super::page::Page;
use crate::scheduler::Scheduler;

pub(super) fn scheduler(page: &mut Page, scheduler: &Scheduler, stats: &PlacementStats) {
    page.family("dwcp_itp_allocation_seconds").histogram(&[], scheduler.allocation_times.snapshot());
    page.family("dwcp_itp_inference_seconds").histogram(&[], scheduler.inference_times.snapshot());
    let counts = stats.deadlines;
    page.family("dwcp_itp_deadlines_total").sample(&[("result", "met")], counts.met);
    page.sample(&[("result", "missed")], counts.missed);
    page.family("dwcp_itp_promises_total").sample(&[("result", "kept")], counts.promises_kept);
    page.sample(&[("result", "broken")], counts.promises_broken);
    page.one("dwcp_itp_deadlines_at_risk", stats.at_risk);
    let capped = stats.transfers.iter().filter(|transfer| transfer.cap_bytes_per_s.is_some());
    page.one("dwcp_itp_capped_transfers", capped.count() as u64);
    if let Some(ratio) = stats.optimization_ratio {
        page.one("dwcp_itp_optimization_ratio", ratio);
    }
    if let Some(ratio) = stats.sla_compliance_ratio {
        page.one("dwcp_itp_sla_compliance_ratio", ratio);
    }
}
