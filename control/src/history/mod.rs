//! Performance and allocation history. Does no I/O: the monitor polls it and the store persists the results.
mod age;
mod allocations;
mod performance;

pub(crate) use age::{Horizon, Retention};
pub(crate) use allocations::{Allocation, Scope, Terms, changes, given};
pub(crate) use performance::{Sample, Sampler, merge};
