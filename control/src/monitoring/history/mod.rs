//! Performance and allocation history. Does no I/O: the monitor polls it and the store persists the results.
mod allocations;
mod pending;
mod performance;
mod rates;
mod retention;

pub(crate) use allocations::{Allocation, AllocationLimits, Scope, changes, configured};
pub(crate) use pending::PendingHistory;
pub(crate) use performance::{Sample, Sampler, merge};
pub(crate) use rates::RecentRates;
pub(crate) use retention::{Horizon, Retention};
