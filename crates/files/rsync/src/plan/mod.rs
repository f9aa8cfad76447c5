//! Checks parsed arguments and turns them into a plan.
//!
//! `sync`, `list` and `check` each plan one kind of command, from the parts that the other modules build. A command
//! stops at its first error, so the order of their steps decides which message and exit code a user gets.
mod about;
mod check;
mod handed_over;
mod job;
mod list;
mod output_settings;
mod places;
mod request;
mod route;
mod scheduled;
mod stop_time;
mod sync;

pub use check::{CheckOperand, CheckPlan};
pub use handed_over::{HandedOver, HandedPaths};
pub use job::JobPlan;
pub use list::{ListPlan, LsPlan};
pub(crate) use places::Place;
pub use places::{Host, Operands, Origin, is_remote, split_at_marker};
pub(crate) use request::read_once;
pub use request::{ResolvedOptions, bandwidth_limit};
pub use route::{Hosts, RemoteDirectory, RoutePlan, SshPlan};
pub use sync::{Plan, Run, Supervision, TransferPlan, WatchPlan};
