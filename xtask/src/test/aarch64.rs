//! Type-checks the shipped programs for aarch64, whose C types (`nlink_t`, `c_char`) differ from those of x86-64.
use anyhow::Result;

use super::{checked, tally::Tally};
use crate::{build::PACKAGES, ebpf::Toolchain, shell};

/// Builds the standard library from source with the toolchain of the eBPF programs, so no rustup target is needed.
pub(super) fn check() -> Result<Tally> {
    if cfg!(target_arch = "aarch64") {
        return Ok(Tally::passed());
    }
    let (Some(toolchain), Some(_)) = (Toolchain::find_compiler(), shell::find("aarch64-linux-gnu-gcc"))
    else {
        return Ok(Tally::skipped("no aarch64 toolchain; `cargo xtask setup --for all` installs it"));
    };
    let mut cargo = toolchain.cargo(&shell::root());
    cargo.args(["check", "--quiet", "--target", TARGET, "-Z", "build-std=std"]);
    cargo.args(PACKAGES.iter().flat_map(|package| ["--package", package]));
    cargo.arg("--target-dir").arg(shell::target().join("aarch64"));
    // The C objects are never linked, so optimising them would only cost time.
    checked(cargo.env("CFLAGS_aarch64_unknown_linux_gnu", "-O0 -g0"))
}

const TARGET: &str = "aarch64-unknown-linux-gnu";
