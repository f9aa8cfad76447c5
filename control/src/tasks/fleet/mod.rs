//! The fleet's background work.
pub(super) mod deadlines;
pub(super) mod orders;
pub(super) mod placement;
