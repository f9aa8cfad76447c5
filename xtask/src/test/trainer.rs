//! Checks `dwcp-train`, which has its own workspace. The tests use the dev profile, because optimising burn takes far
//! longer than their tiny trainings do.
use anyhow::Result;

use super::{checked, tally::Tally, watchdog::tallied};
use crate::build;

pub(super) fn lints() -> Result<Tally> {
    checked(build::trainer("fmt").arg("--check"))?;
    checked(build::trainer("clippy").args(["--quiet", "--locked", "--all-targets", "--", "-D", "warnings"]))
}

pub(super) fn tests() -> Result<Tally> {
    tallied(build::trainer("test").args(["--no-fail-fast", "--", "--show-output"]))
}
