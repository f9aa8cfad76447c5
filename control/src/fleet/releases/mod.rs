//! Releases: shows which sites differ from the desired release, repairs them, and rolls back. Orders move all the data.
//! `docs/design/releases.md` has the design.
mod repair;
mod rollback;
mod site;
mod view;

pub(crate) use repair::{REPAIR_SERVICE, answer_repair, repair, retry};
pub(crate) use rollback::{revert, roll_back};
pub(crate) use site::{Checked, SiteRelease, desired_here};
pub(crate) use view::list;
