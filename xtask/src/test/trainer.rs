//! Lints and tests `dwcp-train`. It depends on burn, which takes minutes to compile, so only `--full` includes it. Both
//! steps use the dev profile: optimising burn takes far longer than the tiny trainings in the tests do.
use anyhow::Result;

use super::{checked, tally::Tally, watchdog::tallied};
use crate::{build::TRAINER, shell};

pub(super) fn lints() -> Result<Tally> {
    let mut clippy = shell::cargo(["clippy", "--quiet", "--all-targets"]);
    checked(clippy.args(SELECTION).args(["--", "-D", "warnings"]))
}

pub(super) fn tests() -> Result<Tally> {
    tallied(shell::cargo(["test", "--no-fail-fast"]).args(SELECTION).args(["--", "--show-output"]))
}

const SELECTION: [&str; 2] = ["--package", TRAINER];
