//! Resolves a job's options, the peer's rights and the receiver's capabilities into [policies](crate::policies) or a
//! refusal. Transfers, orders, dry runs and `dwcp diff` all pass through here. Nothing in this module makes a system call.
pub(crate) mod fetch_scope;
mod passes;
mod receive;
mod receive_policies;
mod request;
mod rights;
mod scan;
#[cfg(test)]
mod tests;

pub(crate) use receive::{BackupPlan, Boundary, OwnerChoices, PathPlan, SearchPlan};
pub use receive::{Job, Plan, Transfer};
pub use request::Request;
pub use rights::{Capabilities, Rights};
pub use scan::ScanPlan;
