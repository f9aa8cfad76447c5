//! Adds up the blocked and the failed work of all features, for the status and the metrics.
use dwcp_api::WorkReport;
use dwcp_outcome::CauseKind;

use crate::fleet::Fleet;
use crate::node::Node;
use crate::node::state::NodeState;
use crate::work::{Tally, Work};

/// The work that cannot advance now.
pub(crate) async fn blocked(fleet: &Fleet) -> Vec<WorkReport> {
    let of_fleet = fleet.core.query(dwcp_member::fleet::reports::blocked).await;
    let node = &fleet.node;
    let mesh = node.mesh();
    let mut blocked = node.work.blocked();
    let state = node.lock();
    state.jobs.add_blocked(&mut blocked);
    state.tunnels.add_blocked(&mesh.config, &mut blocked);
    add_stalled_storage(&state, &mut blocked);
    of_fleet.into_iter().for_each(|trouble| blocked.add(trouble.into()));
    blocked.reports()
}

/// The failures since control started.
pub(crate) fn failed(node: &Node) -> Vec<WorkReport> {
    let mut failed = node.work.failed();
    let state = node.lock();
    failed.add_all(state.jobs.failed());
    failed.add_all(state.incoming.failed());
    failed.add_all(state.tunnels.failed());
    failed.reports()
}

fn add_stalled_storage(state: &NodeState, blocked: &mut Tally) {
    let Some(Ok(stalls)) = state.dataplane.attachment().map(|dataplane| dataplane.node.stalls()) else {
        return;
    };
    for stall in stalls.lines() {
        let message = format!("the storage of {} has not responded for {} s", stall.name, stall.state);
        blocked.add(Work::Storage.trouble(CauseKind::Timeout, message));
    }
}
