//! What this node records about itself: logs, statistics, history and traces.
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod log_buffer;
pub(crate) mod nic_speed;
pub(crate) mod routes;
pub(crate) mod stats;
pub(crate) mod tasks;
pub(crate) mod traces;
