//! Quotes, promises and ETAs of orders. The rules are in `dwcp_orchestration::{calendar, planner, quote}`; this module gives
//! them the members' links and the orders' progress. `fleet::tasks::deadlines` runs the periodic work.
mod admission;
mod describe;
mod explain;
mod links;
mod outlooks;
mod probation;
mod probe;
mod snapshot;

pub(crate) use admission::{Admission, admit, dry_run, requote};
pub(crate) use describe::{outlook, promise_outcome, receiver_etas};
pub use explain::{capacity, explain};
pub use links::members;
pub(crate) use links::{limits, publish_report};
pub(crate) use outlooks::update_outlooks;
pub(crate) use probation::await_verdict;
pub(crate) use probe::{PROBE_SERVICE, answer_probe};
pub(crate) use snapshot::{Snapshot, own_rates};
pub use snapshot::{coded, order_rates, order_sends};
