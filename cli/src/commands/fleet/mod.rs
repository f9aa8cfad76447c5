//! Commands that concern the whole cluster.
pub(super) mod orders;
pub(super) mod placement;
pub(super) mod releases;
pub(super) mod view;
