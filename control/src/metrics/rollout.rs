//! Metrics of the rollout, and the latency of the data path.
use dwcp_orchestration::rollout::Phase;

use super::page::Page;
use crate::rollout::RolloutHandle;

pub(super) fn rollout(page: &mut Page, handle: &RolloutHandle) {
    page.one("dwcp_v3_rollout_percentage", u64::from(handle.node.settings().config.rollout.percent()));
    let current = handle.rollouts.current().map(|stored| stored.rollout().phase);
    page.family("dwcp_rollout_state");
    for phase in Phase::ALL {
        page.sample(&[("state", phase.name())], current == Some(phase));
    }
    let now = handle.node.now();
    let observer = handle.rollouts.observer();
    let groups = || ["v1", "v3"].into_iter().zip(observer.totals);
    page.family("dwcp_rollout_transfers_total");
    for (group, totals) in groups() {
        page.sample(&[("group", group), ("result", "ok")], totals.ok);
        page.sample(&[("group", group), ("result", "failed")], totals.failed);
    }
    page.family("dwcp_rollout_bytes_total");
    for (group, totals) in groups() {
        page.sample(&[("group", group)], totals.bytes);
    }
    page.family("dwcp_data_latency_seconds").histogram(&[], observer.latency.snapshot());
    page.one("dwcp_data_latency_p99_ms", observer.recent_latency.quantile_ms(now.uptime, 0.99));
}
