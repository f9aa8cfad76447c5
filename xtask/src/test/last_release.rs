//! Builds the last release from the git history, and runs its programs together with those of this build.
use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};

use super::{tally::Tally, watchdog::tallied};
use crate::{build, shell};

/// Release 0.2.0.
const COMMIT: &str = "49ec2882";

pub(super) fn mixed() -> Result<Tally> {
    let mut cargo = build::workspace("test");
    cargo.args(["--test", "compat", "--", "mixed::", "--show-output"]);
    tallied(cargo.env("DWCP_MIXED_WITH", programs()?))
}

fn programs() -> Result<PathBuf> {
    let source = shell::target().join(format!("release-{COMMIT}"));
    let programs = source.join("target/demo");
    if ["dwcp", "dwcp-control", "dwcp-dataplane"].iter().all(|name| programs.join(name).is_file()) {
        return Ok(programs);
    }
    fs::create_dir_all(&source).with_context(|| source.display().to_string())?;
    let archive = source.join("source.tar");
    shell::run_quietly(shell::command("git").args(["archive", COMMIT, "--output"]).arg(&archive))
        .context("the release is not in this clone; run `git fetch --unshallow`")?;
    shell::run_quietly(
        shell::command("tar").arg("--extract").arg("--file").arg(&archive).current_dir(&source),
    )?;
    let mut cargo = shell::cargo(["build", "--quiet", "--locked", "--profile", "demo"]);
    cargo.args(build::PACKAGES.iter().flat_map(|package| ["--package", package]));
    shell::run(cargo.current_dir(&source).env("CARGO_TARGET_DIR", source.join("target")))?;
    Ok(programs)
}
