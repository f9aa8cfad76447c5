//! Routes that concern the whole cluster.
pub(crate) mod deadlines;
pub(crate) mod leave;
pub(crate) mod orders;
pub(crate) mod placement;
pub(crate) mod releases;
pub(crate) mod restore;
pub(crate) mod roster;
pub(crate) mod view;
