//! Small definitions that many modules use. This module imports nothing from the rest of the crate.
pub(crate) mod affinity;
mod histogram;
pub(crate) mod http_post;
mod policy_types;
mod rate_limits;
mod sync;
pub(crate) mod ticks;
mod time;

pub(crate) use dwcp_config::week_time;
pub(crate) use dwcp_outcome::text::{clean, printable};
pub(crate) use histogram::{Histogram, RecentHistogram};
pub(crate) use policy_types::{FromPolicy, ToPolicy};
pub(crate) use rate_limits::Limits;
pub(crate) use sync::lock;
#[cfg(test)]
pub(crate) use time::fake_clock;
pub(crate) use time::{Clock, Now, unix_ms};
