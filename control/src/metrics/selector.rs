//! Metrics of the compression selector's trials and of its REST service.
use super::page::Page;
use crate::selector::SelectorHandle;

/// Writes all `dwcp_hde_selector_*` families.
pub(super) fn selector(page: &mut Page, handle: &SelectorHandle) {
    let (selector, latency) = (&handle.selector, handle.selector.latency.snapshot());
    page.one("dwcp_hde_selector_requests_total", latency.get_sample_count());
    page.family("dwcp_hde_selector_seconds").histogram(&[], latency);
    page.one("dwcp_hde_selector_trials_total", selector.trial_count());
    if let Some(accuracy) =
        handle.models.compression().loaded.and_then(|loaded| selector.accuracy(&loaded.file.id()))
    {
        page.one("dwcp_hde_selector_accuracy", accuracy);
    }
    if let Some(slowdown) = selector.slowdown() {
        page.one("dwcp_hde_selector_host_slowdown", f64::from(slowdown));
    }
}
