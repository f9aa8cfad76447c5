//! Simulates a fleet in virtual time, with the real planner and piece picker. Not shipped.
pub mod placement;
