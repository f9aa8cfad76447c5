//! Simulates a fleet in virtual time. Not shipped.
//!
//! [`fleet`] runs the members' core, and [`releases`] adds operators and faults; see docs/design/member.md.
//!
//! [`Star`] and [`Tally`] run that core over links with limited rates; see docs/design/scheduling.md.
mod deadlines;
pub mod fleet;
mod fluid;
pub mod placement;
pub mod releases;

pub use deadlines::{
    Conditions, Outcome, Row, Star, Tally, mean_time_over_bound, predict, quote_seconds, table,
};
pub use fluid::Variation;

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
