//! Decisions for the whole cluster: orders, forwarding plans, deadlines, placement and rollout. Sans-io.
pub mod order;
pub mod placement;
pub mod planner;
