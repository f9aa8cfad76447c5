//! Releases: stores their records, acts on an operator's commands, switches this node's trees, and lists the sites. The rules
//! are in `dwcp_orchestration::release`, and orders move all the data. `docs/design/releases.md` has the design.
mod abort;
mod change;
mod choice;
mod exchange;
mod holds;
mod notice;
mod presence;
mod repair;
mod rollback;
mod rows;
mod site;
mod status;
mod steps;
mod store;
mod submission;
mod switch;
mod troubles;
mod view;
mod words;

pub(crate) use abort::{abort, note_abort};
pub use change::Operator;
pub(crate) use change::resume;
pub use change::{Changed, change};
pub(crate) use holds::{Hold, describe_hold, known_hold, look_up_hold, needs_lookup};
pub(crate) use presence::Presences;
pub use repair::repair;
pub(crate) use repair::{REPAIR_SERVICE, answer_repair, confirm, retry};
pub use rollback::{revert, roll_back};
pub(crate) use site::{Assigned, Checked, SiteRelease, assigned_here, note_assignments};
pub(crate) use status::{of_order, without_returning_sites};
pub use store::catalog;
pub(crate) use store::{Snapshot, report_write};
pub(crate) use submission::{Provenance, add_submission, check_nesting, repeated_candidate};
pub(crate) use switch::{begin_switch, is_due, resume_switches};
pub(crate) use troubles::add_blocked;
pub use view::{list, sites_behind};
