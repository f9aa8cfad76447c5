//! Small definitions that many modules use. This module imports nothing from the rest of the crate.
mod histogram;
mod policy_types;
mod sync;
mod text;
mod time;

pub(crate) use histogram::{Histogram, RecentHistogram};
pub(crate) use policy_types::{FromPolicy, ToPolicy};
pub(crate) use sync::lock;
pub(crate) use text::{clean, printable};
pub(crate) use time::{Now, unix_ms, week_time};
