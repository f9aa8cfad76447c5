//! Performance and allocation history. Does no I/O: the monitor polls it and the store persists the results.
mod allocations;
mod performance;
mod retention;

pub(crate) use allocations::{Allocation, Scope, Terms, changes, given};
pub(crate) use performance::{Sample, Sampler, merge};
pub(crate) use retention::{Horizon, Retention};
