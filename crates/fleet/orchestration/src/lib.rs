//! Decisions for the whole cluster: orders, releases, forwarding plans, deadlines, placement and rollout. Sans-io.
pub mod calendar;
#[cfg(test)]
mod golden_tests;
pub mod order;
pub mod placement;
pub mod planner;
pub mod quote;
pub mod release;
pub mod rollout;
