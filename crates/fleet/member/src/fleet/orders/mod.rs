//! Submits, changes and describes orders. The rules are in `dwcp_orchestration::order`, the state is in `crate::fleet::state::orders`, and
//! `fleet::tasks::orders` runs this node's parts.
mod access;
mod audit;
mod causes;
mod change;
mod check;
mod completion;
pub mod details;
mod dry_run;
mod error;
mod hook;
mod options;
mod progress;
mod records;
mod repetition;
mod request;
mod restored;
mod retry;
mod routes;
mod standing;
mod status;
mod submit;
mod support;
mod troubles;
mod versions;

pub(crate) use access::{Access, AccessError, access};
pub(crate) use audit::{audit, audit_end};
pub(crate) use change::change;
pub use change::withdraw;
pub(crate) use check::{CHECK_SERVICE, answer_check, silence, source_fault};
pub(crate) use completion::{COMPLETION_SERVICE, handle_completion, send_completion};
pub(crate) use dry_run::{DRY_RUN_SERVICE, answer_dry_run, deletions};
pub use error::OrderError;
pub(crate) use hook::{IN_PLACE, hook, run_hook, run_revert_hook};
pub(crate) use options::{rate_limit, recorded_merge, recorded_options, store_options};
pub(crate) use progress::{progress, publish_progress, retract_progress, with_unrecorded_ends};
pub(crate) use records::{Members, has_quorum, refresh, selected, writable_member};
pub(crate) use repetition::{has_same_source, remember_stamp};
pub(crate) use request::{
    local_clock, on_miss, parse_deadline, parse_selector, parse_switch_time, priority, resolve,
    resolve_parties,
};
pub(crate) use restored::withholds_source;
pub use restored::{await_members, pause_mirrors};
pub(crate) use retry::retry;
pub(crate) use routes::{route_error, source_upgrade};
pub use standing::{changed_stamp, current_version, is_being_delivered, publish_suspension, watch_request};
pub(crate) use standing::{due_version, is_in_force, standing_notice, version_in_force, with_stamp};
pub(crate) use status::listing;
pub use status::{list, status};
pub use submit::Submitted;
pub(crate) use submit::{Prepared, begin_submission, prepare, record, replayed, submit, unless_in_doubt};
pub(crate) use support::announce_support;
pub(crate) use troubles::{add_blocked, count_overdue};
pub(crate) use versions::part_versions;
