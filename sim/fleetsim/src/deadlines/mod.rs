//! The scenarios of rates and deadlines: single orders, and campaigns of many. They run the members' core over the fluid
//! dataplane. docs/design/scheduling.md describes them.
mod campaign;
mod foresight;
mod star;
mod table;
mod testbed;
#[cfg(test)]
mod tests;
mod workload;

pub use campaign::Tally;
pub use star::{Conditions, Outcome, Star, predict};
pub use table::{Row, mean_time_over_bound, quote_seconds, table};
