//! The tasks that sample this node and export the samples.
pub(crate) mod monitor;
pub(crate) mod trace_export;
pub(crate) mod traffic;
