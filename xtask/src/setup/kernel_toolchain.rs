//! Installs the eBPF toolchain: a compiler with the source of `core`, and a bpf-linker for the same LLVM. An existing
//! rustup nightly is preferred; otherwise Debian's rustc-web is used.
use std::time::Duration;

use anyhow::Result;

use super::{Report, apt};
use crate::{
    ebpf::{Toolchain, nightly_source},
    shell,
};

/// Installs the compiler and linker if they are missing.
pub(crate) fn install(report: &mut Report) {
    if Toolchain::find().is_err() {
        install_compiler(report);
    }
    if shell::find("bpf-linker").is_none() {
        install_linker(report);
    }
}

fn install_compiler(report: &mut Report) {
    if nightly_source().is_some_and(|source| !source.is_dir()) {
        let mut add = shell::command("rustup");
        add.args(["component", "add", "rust-src", "--toolchain", "nightly"]);
        if shell::run_quietly(&mut shell::bounded(&add, LIMIT)).is_ok() {
            report.did("rust-src for the nightly toolchain");
        }
    }
    if Toolchain::find_compiler().is_none() {
        apt::install(&["rustc-web", "cargo-web", "rust-web-src"], report);
    }
}

fn install_linker(report: &mut Report) {
    if shell::find("cargo").is_none() {
        report.lacks("bpf-linker (no cargo on the path to build it with)");
        return;
    }
    if !apt::install(&["llvm-22-dev"], report) {
        return;
    }
    println!("setup: building bpf-linker (about a minute)");
    match build_linker() {
        Ok(()) => report.did("bpf-linker"),
        Err(error) => report.lacks(format!("bpf-linker ({error:#})")),
    }
}

/// Builds bpf-linker without optimisation, because it links only one small object and its build time dominates setup.
fn build_linker() -> Result<()> {
    let mut install = shell::cargo(["install", "bpf-linker", "--version", "0.13.0", "--locked", "--quiet"]);
    install.args(["--no-default-features", "--features", "llvm-22"]);
    install.env("LLVM_SYS_221_PREFIX", LLVM_PREFIX).env("LLVM_PREFIX", LLVM_PREFIX);
    install.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0").env("CARGO_PROFILE_RELEASE_LTO", "off");
    install.env("CARGO_PROFILE_RELEASE_DEBUG", "false").env("CARGO_PROFILE_RELEASE_CODEGEN_UNITS", "16");
    shell::run_quietly(&mut shell::bounded(&install, LIMIT))?;
    Ok(())
}

const LLVM_PREFIX: &str = "/usr/lib/llvm-22";
/// This timeout catches a stalled download. It is long because a busy machine compiles slowly.
const LIMIT: Duration = Duration::from_secs(3600);
