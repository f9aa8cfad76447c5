//! Commands that concern the whole cluster.
pub(super) mod orders;
