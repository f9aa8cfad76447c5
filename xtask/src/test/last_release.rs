//! Runs the programs of releases together with those of this build.
use std::{
    collections::BTreeSet,
    fs,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::{Context as _, Result, ensure};

use super::{
    cache, priority,
    suites::{self, Suite},
    tally::Tally,
    watchdog::tallied,
};
use crate::{
    build::Variant,
    compiler,
    released::{LAST, OUTDATED},
    shell,
};

/// The programs of the last release, which may not be built yet.
pub(super) struct Programs {
    /// The builds of third-party crates in this checkout's target directory.
    third_party: BTreeSet<PathBuf>,
}

impl Programs {
    /// Call this after the node is built, and while no cargo runs, because its temporary files would be listed too.
    pub(super) fn prepare() -> Self {
        Self { third_party: cache::third_party_builds(&shell::target(), "debug") }
    }

    /// Returns their directory. A cached release build spares the build.
    fn directory(&self) -> Result<PathBuf> {
        match LAST.cached("release") {
            Some(directory) => Ok(directory),
            None => LAST.cached_or_built("unoptimised", |source| self.build(source)),
        }
    }

    /// Compiles only the release's own crates, and optimises none. The profile and the selected targets are those of this
    /// build, so cargo accepts a copy of its third-party builds. In the same target directory, the release would replace
    /// this build's programs.
    fn build(&self, source: &Path) -> Result<PathBuf> {
        let target = source.join("target");
        fs::create_dir_all(&target).with_context(|| target.display().to_string())?;
        let mut copy = shell::command("cp");
        copy.args(["--archive", "--parents", "--reflink=auto", "--target-directory"]).arg(&target);
        shell::run_quietly(copy.args(&self.third_party).current_dir(shell::target()))?;

        let mut cargo = priority::with_lowest_nice(&Variant::Complete.build_command(&[]));
        cargo.arg("--locked").env("CARGO_TARGET_DIR", &target).env(compiler::NO_OPTIMISATION, "1");
        shell::run_quietly(cargo.current_dir(source))?;
        Ok(target.join("debug"))
    }
}

/// The tests that CI runs with the last release.
pub(super) fn essential(suites: &[Suite], programs: &Programs) -> Result<Tally> {
    let tests = suites::find(suites, SUITE)?.select(&ESSENTIAL)?;
    without_skips(tests.command().env(VARIABLE, programs.directory()?))
}

/// All tests with the last release.
pub(super) fn mixed() -> Result<Tally> {
    without_skips(suites::command(SUITE, "mixed::")?.env(VARIABLE, Programs::prepare().directory()?))
}

/// The tests of the refusal, with the newest release that gets it.
pub(super) fn outdated() -> Result<Tally> {
    // In this release, the profile `demo` is the quickest to build.
    without_skips(suites::command(SUITE, "outdated::")?.env("DWCP_OUTDATED_WITH", OUTDATED.programs("demo")?))
}

/// Other steps may skip these tests for lack of the programs, so this step must show that they have run.
fn without_skips(command: &mut Command) -> Result<Tally> {
    let tally = tallied(command)?;
    let has_programs = !tally.skips.iter().any(|skip| skip.reason.starts_with("it needs the programs"));
    ensure!(has_programs, "a test has not found the programs of its release");
    Ok(tally)
}

const SUITE: &str = "tests/compat";
const VARIABLE: &str = "DWCP_MIXED_WITH";
const ESSENTIAL: [&str; 5] = [
    "mixed::rolling::",
    "mixed::a_cluster_works_at_each_step_of_a_rolling_upgrade",
    "mixed::shops::",
    "mixed::jobs::",
    "mixed::sync_pushes_and_pulls",
];
