//! Simulates a fleet in virtual time, with the real planner and piece picker. Not shipped.
//!
//! [`fleet`] runs the members' core, and [`releases`] adds operators and faults; see docs/design/member.md.
//!
//! In the simulations of rates and deadlines, data is a fluid that shares each site's uplink and downlink fairly. They
//! call the production forwarding core, planner, meters, calendar and scheduler; see docs/design/scheduling.md.
mod deadlines;
pub mod fleet;
mod fluid;
pub mod placement;
pub mod releases;
#[cfg(test)]
mod tests;

pub use deadlines::campaign::Tally;
pub use deadlines::star::{Conditions, Outcome, Star, predict};
pub use deadlines::table::{Row, mean_time_over_bound, quote_seconds, table};
pub use fluid::network::Variation;

/// A site with one member. Its rates are goodput.
#[derive(Debug, Clone, Copy)]
pub struct Site {
    /// The mean rate at which it can send.
    pub uplink_bytes_per_s: f64,
    /// The mean rate at which it can receive.
    pub downlink_bytes_per_s: f64,
    /// Whether it passes pieces on.
    pub forwards: bool,
}

impl Site {
    /// A site that forwards.
    pub fn new(uplink_bytes_per_s: f64, downlink_bytes_per_s: f64) -> Self {
        Self { uplink_bytes_per_s, downlink_bytes_per_s, forwards: true }
    }
}
