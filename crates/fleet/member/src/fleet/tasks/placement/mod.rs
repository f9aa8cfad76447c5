//! Maintains this node's pool and data sets.
mod amendments;
mod copies;
mod expiry;
mod fetches;
mod monitor;
mod records;
mod scrub;

pub(super) use amendments::load;
use dwcp_api::CopyStats;

use super::Tasks;
use crate::fleet::Fleet;
use crate::fleet::state::pools::PoolsState;
use crate::ports::Output;

pub(super) fn start(tasks: &mut Tasks) {
    tasks.spawn(async |fleet, local| amendments::run(fleet, local).await);
    tasks.spawn(copies::run);
    tasks.spawn(async |fleet, local| monitor::run(fleet, local).await);
    tasks.spawn(async |fleet, local| records::run(fleet, local).await);
    tasks.spawn(async |fleet, local| expiry::run(fleet, local).await);
    tasks.spawn(async |fleet, _| fetches::run(fleet).await);
    tasks.spawn(async |fleet, local| scrub::run(fleet, local).await);
}

/// Forgets everything about the cluster except the counters.
pub(super) fn reset(fleet: &Fleet) {
    fleet.outbox.push(Output::PlacementError(None));
    let mut state = fleet.pools.state_mut();
    let CopyStats { placements, copies_deleted, .. } = state.stats;
    let stats = CopyStats { placements, copies_deleted, ..CopyStats::default() };
    *state = PoolsState { stats, ..PoolsState::default() };
}
