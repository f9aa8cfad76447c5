//! The node's scheduler. It divides the uplink and the downlink among all claims by deadline and priority, and judges
//! deadlines. The rules are in `dwcp_scheduler`; this module feeds them with the node's jobs, limits and
//! forecasts. [`tasks`] owns the [`Planner`], and publishes its results in [`Scheduler`].
mod allocator;
mod arbiter;
mod claims;
mod direction;
mod links;
mod mailbox;
mod neighbourhood;
mod node;
#[cfg(test)]
mod node_tests;
pub(crate) mod operations;
mod order_parts;
mod outlook;
mod planner;
mod recorder;
mod sharing;
#[cfg(test)]
mod sharing_tests;
mod statements;
pub(crate) mod tasks;
#[cfg(test)]
pub(crate) mod tests;
mod verdict;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use dwcp_api::{DeadlineCounts, TransferAllocation, YieldingWork};
use dwcp_inference::gate::SCORED_MIN;
use dwcp_scheduler::ReplayScore;

pub(crate) use claims::{OrderPart, PartLoad, PeerJob, Traffic};
pub(crate) use links::{OrderLoad, SiteLoad};
use mailbox::Mailbox;
pub(crate) use node::Decisions;
pub(crate) use planner::Planner;
pub(crate) use verdict::Circumstances;

use crate::fleet::Fleet;
use crate::models::Models;
use crate::node::Node;
use crate::prediction::Predictions;
use crate::util::{Histogram, lock};

/// What the scheduler's rounds may use.
pub(crate) struct SchedulerHandle {
    pub(crate) node: Arc<Node>,
    pub(crate) fleet: Arc<Fleet>,
    pub(crate) models: Arc<Models>,
    pub(crate) predictions: Arc<Predictions>,
    pub(crate) scheduler: Scheduler,
}

/// What the scheduler shares with the rest of control.
pub(crate) struct Scheduler {
    pub(crate) allocation_times: Histogram,
    pub(crate) inference_times: Histogram,
    mailbox: Mailbox,
    status: Mutex<Status>,
    backlogs: Mutex<BTreeMap<u64, f64>>,
}

/// The result of the last round, and the scores of all replays.
#[derive(Debug, Clone, Default)]
pub(crate) struct Status {
    pub(crate) transfers: Vec<TransferAllocation>,
    pub(crate) shared_bottleneck: Vec<String>,
    pub(crate) yielding: Vec<YieldingWork>,
    /// The neighbours that have sent a summary.
    pub(crate) neighbours: Vec<String>,
    pub(crate) site: SiteLoad,
    /// Whether this node has sent anything with a deadline since control started.
    pub(crate) has_sent_deadline: bool,
    replayed: u64,
    /// The replayed deadlines that were met under fair sharing, and under the scheduler.
    met_fair: f64,
    met_scheduled: f64,
}

impl Default for Scheduler {
    fn default() -> Self {
        Self {
            allocation_times: Histogram::new(TIME_BOUNDS_US),
            inference_times: Histogram::new(TIME_BOUNDS_US),
            mailbox: Mailbox::default(),
            status: Mutex::default(),
            backlogs: Mutex::default(),
        }
    }
}

impl Scheduler {
    pub(crate) fn status(&self) -> Status {
        lock(&self.status).clone()
    }

    /// Changes the status.
    fn publish(&self, change: impl FnOnce(&mut Status)) {
        change(&mut lock(&self.status));
    }

    /// The [`Decisions::backlogs`] of the last round.
    pub(crate) fn backlogs(&self) -> BTreeMap<u64, f64> {
        lock(&self.backlogs).clone()
    }

    pub(crate) fn publish_backlogs(&self, backlogs: BTreeMap<u64, f64>) {
        *lock(&self.backlogs) = backlogs;
    }

    pub(crate) fn record_replay(&self, score: &ReplayScore) {
        let mut status = lock(&self.status);
        status.replayed += u64::from(score.deadlines);
        status.met_fair += score.fair * f64::from(score.deadlines);
        status.met_scheduled += score.scheduler * f64::from(score.deadlines);
    }
}

impl Status {
    /// The relative gain in deadlines met over fair sharing.
    pub(crate) fn optimization_ratio(&self) -> Option<f64> {
        (self.replayed >= SCORED_MIN as u64).then(|| self.met_scheduled / self.met_fair.max(1.0) - 1.0)
    }
}

/// The share of promises that were kept, once there are enough of them.
pub(crate) fn sla_compliance_ratio(counts: &DeadlineCounts) -> Option<f64> {
    let promises = counts.promises_kept + counts.promises_broken;
    (promises >= SCORED_MIN as u64).then(|| counts.promises_kept as f64 / promises as f64)
}

/// Histogram bounds, from 10 microseconds to 100 ms.
const TIME_BOUNDS_US: &[u64] = &[10, 50, 100, 500, 1000, 5000, 10_000, 50_000, 100_000];
