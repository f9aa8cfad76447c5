//! The scheduler: divides one direction of a node's connection by deadline and priority. docs/design/scheduling.md has
//! the design.
//!
//! Everything here is pure: callers pass the queue and the capacities, and apply the rates. Rates are in bytes per
//! second and times in seconds from now. Control and the simulator call the same functions.

mod admission;
mod allocation;
mod index;
mod ledger;
mod queue;
mod replay;
mod reservation;
mod selection;
pub mod simulator;
pub mod site;
pub mod steering;

pub use admission::{Bottleneck, Feasibility, Quote, check_deadline};
pub use allocation::{Rule, SCHEDULER, allocate, divide, finish_times};
pub use index::{FEATURES, Weights};
pub use queue::{Deadline, FLOOR_SHARE, Forecast, Job, LinkCapacity, Path, Priority, Queue};
pub use replay::{History, PastJob, ReplayScore, replay};
