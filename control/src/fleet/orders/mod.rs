//! Submits, changes and describes orders. The rules are in `dwcp_fleet::order`, the state is in `crate::orders`, and
//! `tasks::fleet::orders` runs this node's parts.
mod access;
mod audit;
mod change;
mod check;
mod dry_run;
mod error;
mod progress;
mod records;
mod request;
mod safeguards;
mod status;
mod submit;

pub(crate) use access::{Access, access, part_options};
pub(crate) use audit::{audit, audit_end};
pub(crate) use change::{change, withdraw};
pub(crate) use check::{CHECK_SERVICE, answer_check};
pub(crate) use dry_run::{DRY_RUN_SERVICE, answer_dry_run, deletions};
pub(crate) use error::OrderError;
pub(crate) use progress::{progress, publish_progress, retract_progress, with_unrecorded_ends};
pub(crate) use records::{has_quorum, refresh, writable_member};
pub(crate) use request::{on_miss, parse_deadline, priority, resolve};
pub(crate) use safeguards::announce_safeguards;
pub(crate) use status::{list, status};
pub(crate) use submit::{Submission, Submitted, prepare, replayed, submit, unless_in_doubt};
