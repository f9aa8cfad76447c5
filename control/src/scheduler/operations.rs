//! Collects the scheduler's statistics from the parts that own them.
use dwcp_api::PlacementStats;

use crate::scheduler::{SchedulerHandle, sla_compliance_ratio};

impl SchedulerHandle {
    /// What the verdict on a transfer's deadline rests on now.
    pub(crate) fn circumstances<'a>(
        &'a self,
        config: &'a dwcp_config::Config,
    ) -> crate::scheduler::Circumstances<'a> {
        let orders =
            super::OrderLoad { reserved_bytes_per_s: self.fleet.core.summary().reserved_bytes_per_s };
        crate::scheduler::Circumstances {
            config,
            now: self.node.now(),
            orders,
            site: crate::util::lock(&self.scheduler.status).site.clone(),
            predictions: &self.predictions,
        }
    }

    /// The statistics for the API and the metrics. The caller must not hold the state's lock.
    pub(crate) fn placement_stats(&self) -> PlacementStats {
        let state = self.node.lock();
        let (deadlines, at_risk) =
            (state.jobs.deadline_counts(), state.jobs.deadlines_at_risk(self.node.now()));
        drop(state);
        let (choice, status) = (self.models.allocator(), self.scheduler.status());
        PlacementStats {
            schema: PlacementStats::SCHEMA,
            mode: choice.mode.name().to_owned(),
            source: choice.source.name().to_owned(),
            deadlines,
            at_risk,
            sla_compliance_ratio: sla_compliance_ratio(&deadlines),
            optimization_ratio: status.optimization_ratio(),
            shared_bottleneck: status.shared_bottleneck,
            transfers: status.transfers,
            copies: self.fleet.core.summary().copies,
            neighbours: status.neighbours,
            yielding: status.yielding,
        }
    }
}
