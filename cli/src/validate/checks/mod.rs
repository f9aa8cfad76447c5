//! The checks, with one file for each category.
pub(super) mod components;
mod exports;
pub(super) mod flags;
pub(super) mod health;
pub(super) mod infrastructure;
pub(super) mod integration;
mod logs;
pub(super) mod monitoring;
pub(super) mod performance;
pub(super) mod security;

use std::time::Duration;

use super::daemon::Daemon;
use super::facts::Facts;
use crate::checks::finding::{Outcome, all};

/// Applies a check to control and to the dataplane.
fn each_daemon(facts: &Facts<'_>, check: impl Fn(&Daemon) -> Outcome) -> Outcome {
    all(facts.daemons.iter().map(check))
}

fn milliseconds(duration: Duration) -> String {
    format!("{:.1} ms", duration.as_secs_f64() * 1000.0)
}
