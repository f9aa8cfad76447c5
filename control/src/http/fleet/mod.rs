//! Routes that concern the whole cluster.
pub(super) mod deadlines;
pub(super) mod orders;
pub(super) mod placement;
pub(super) mod view;
