//! The tasks that connect this node's cluster member to its configuration.
pub(super) mod address;
pub(super) mod announce;
pub(super) mod audit;
pub(super) mod auto_approve;
pub(super) mod config_sync;
pub(super) mod expect;
pub(super) mod mesh;
pub(super) mod protocol_switch;
pub(super) mod rejoin;
pub(super) mod validation;
