//! Answers the calls of other members. The cluster limits the number of unanswered calls of each.
use std::rc::Rc;

use dwcp_cluster::Call;
use dwcp_consensus::ReplicaId;

use crate::fleet::{Fleet, deadlines, orders, placement, releases};
use crate::ports::LocalMember;

/// A service that the core offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Service {
    /// Whether this node would run its part of an order.
    Check,
    /// A receiver's report that its copy is complete.
    Completion,
    /// The private texts about a part, for the order's author.
    Details,
    /// What an order would delete.
    DryRun,
    /// Verifying or repairing a release.
    Repair,
    /// Measuring a link.
    Probe,
    /// Requests about pools.
    Placement,
}

impl Service {
    /// Every service.
    pub const ALL: [Self; 7] = [
        Self::Check,
        Self::Completion,
        Self::Details,
        Self::DryRun,
        Self::Repair,
        Self::Probe,
        Self::Placement,
    ];

    /// Its name on the wire.
    pub fn name(self) -> &'static str {
        match self {
            Self::Check => orders::CHECK_SERVICE,
            Self::Completion => orders::COMPLETION_SERVICE,
            Self::Details => orders::details::SERVICE,
            Self::DryRun => orders::DRY_RUN_SERVICE,
            Self::Repair => releases::REPAIR_SERVICE,
            Self::Probe => deadlines::PROBE_SERVICE,
            Self::Placement => placement::SERVICE,
        }
    }

    pub(crate) fn answer(self, fleet: &Rc<Fleet>, mut call: Call) {
        let Ok(local) = fleet.cluster.member() else { return };
        let own = Rc::clone(fleet);
        // A measurement or a change of a pool is useful even if its caller has timed out.
        let needs_caller = !matches!(self, Self::Probe | Self::Placement);
        fleet.runtime.spawn_detached(async move {
            let answer = tokio::select! {
                biased;
                answer = self.run(&own, &local, call.from, &call.request) => answer,
                () = call.reply.closed(), if needs_caller => return,
            };
            drop(call.reply.send(answer));
        });
    }

    async fn run(self, fleet: &Rc<Fleet>, local: &LocalMember, from: ReplicaId, request: &[u8]) -> Vec<u8> {
        fleet.orders.opened(local.roster().cluster).await;
        match self {
            Self::Check => orders::answer_check(fleet, local, from, request).await,
            Self::Completion => {
                orders::handle_completion(fleet, local, from, request);
                Vec::new()
            }
            Self::Details => orders::details::answer(fleet, local, from, request),
            Self::DryRun => orders::answer_dry_run(fleet, local, from, request).await,
            Self::Repair => releases::answer_repair(fleet, local, from, request).await,
            Self::Probe => deadlines::answer_probe(fleet, request).await,
            Self::Placement => placement::answer(fleet, local, from, request).await,
        }
    }
}
