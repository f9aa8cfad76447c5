//! The transfers that this node starts, and those that peers start on it.
pub(crate) mod draining;
pub(crate) mod incoming;
pub(crate) mod jobs;
pub(crate) mod operations;
pub(crate) mod roots;
pub(crate) mod routes;
pub(crate) mod source_sample;
pub(crate) mod tasks;
