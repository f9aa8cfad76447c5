//! Checks of the workspace that start no node: clippy, the loom models and the optional feature.
use anyhow::Result;

use super::{checked, tally::Tally, watchdog::tallied};
use crate::{
    build::{self, Variant},
    shell,
};

pub(super) fn lints() -> Result<Tally> {
    checked(Variant::Complete.cargo("clippy").args(["--quiet", "--all-targets", "--", "-D", "warnings"]))
}

/// The packages with optional features, without those features. No other step of CI compiles their replacements.
pub(super) fn lean_lints() -> Result<Tally> {
    let mut cargo = shell::cargo(["clippy", "--quiet", "--no-default-features", "--all-targets"]);
    cargo.args(build::PACKAGES.iter().flat_map(|package| ["--package", package]));
    checked(cargo.args(["--", "-D", "warnings"]))
}

/// Runs the loom models, which replace the atomics of `abi` and `sys` and explore thread interleavings. They need a
/// separate target directory.
pub(super) fn loom() -> Result<Tally> {
    let mut cargo = shell::cargo(["test", "--package", "dwcp-abi", "--package", "dwcp-sys", "--lib"]);
    // Optimise only the modelled crates and loom itself.
    for package in ["dwcp-abi", "dwcp-sys", "loom", "generator"] {
        cargo.arg("--config").arg(format!("profile.dev.package.{package}.opt-level = 3"));
    }
    cargo.arg("--target-dir").arg(shell::target().join("loom")).args(["--", "--show-output"]);
    cargo.env("RUSTFLAGS", "--cfg loom");
    tallied(&mut cargo)
}

/// No shipped build enables this feature, so no other step compiles it.
pub(super) fn hwloc() -> Result<Tally> {
    let selection = ["--quiet", "--package", "dwcp-sys", "--features", "hwloc"];
    checked(shell::cargo(["clippy", "--all-targets"]).args(selection).args(["--", "-D", "warnings"]))?;
    tallied(shell::cargo(["test", "--lib"]).args(selection).args(["--", "topology", "--show-output"]))
}
