//! What this node records about itself: logs, statistics and history.
pub(crate) mod history;
pub(crate) mod log;
pub(crate) mod log_buffer;
pub(crate) mod nic_speed;
pub(crate) mod stats;
