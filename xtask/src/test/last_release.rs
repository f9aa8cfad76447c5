//! Builds the last releases from the git history, and runs their programs together with those of this build.
use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};

use super::{tally::Tally, watchdog::tallied};
use crate::{build, shell};

/// Releases 0.3.0 and 0.2.0. The tests need orders and `dwcp sync`, which 0.1.0 lacks.
const COMMITS: [&str; 2] = ["79be98b0", "49ec2882"];

pub(super) fn mixed() -> Result<Tally> {
    let mut tally = Tally::default();
    for commit in COMMITS {
        println!("with the release at commit {commit}");
        let mut cargo = build::workspace("test");
        cargo.args(["--test", "compat", "--", "mixed::", "--show-output"]);
        tally.add(tallied(cargo.env("DWCP_MIXED_WITH", programs(commit)?))?);
    }
    Ok(tally)
}

fn programs(commit: &str) -> Result<PathBuf> {
    let source = shell::target().join(format!("release-{commit}"));
    let programs = source.join("target/demo");
    if ["dwcp", "dwcp-control", "dwcp-dataplane"].iter().all(|name| programs.join(name).is_file()) {
        return Ok(programs);
    }
    fs::create_dir_all(&source).with_context(|| source.display().to_string())?;
    let archive = source.join("source.tar");
    shell::run_quietly(shell::command("git").args(["archive", commit, "--output"]).arg(&archive))
        .context("the release is not in this clone; run `git fetch --unshallow`")?;
    shell::run_quietly(
        shell::command("tar").arg("--extract").arg("--file").arg(&archive).current_dir(&source),
    )?;
    let mut cargo = shell::cargo(["build", "--quiet", "--locked", "--profile", "demo"]);
    cargo.args(build::PACKAGES.iter().flat_map(|package| ["--package", package]));
    shell::run(cargo.current_dir(&source).env("CARGO_TARGET_DIR", source.join("target")))?;
    Ok(programs)
}
