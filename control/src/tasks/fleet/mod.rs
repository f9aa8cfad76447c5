//! The fleet's background work.
pub(super) mod orders;
