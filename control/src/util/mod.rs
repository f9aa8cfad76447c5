//! Small definitions that many modules use. This module imports nothing from the rest of the crate.
mod histogram;
mod policy_types;
mod sync;
mod time;

pub(crate) use dwcp_job::share::week_time;
pub(crate) use dwcp_job::text::{clean, printable};
pub(crate) use histogram::{Histogram, RecentHistogram};
pub(crate) use policy_types::{FromPolicy, ToPolicy};
pub(crate) use sync::lock;
pub(crate) use time::{Now, unix_ms};
