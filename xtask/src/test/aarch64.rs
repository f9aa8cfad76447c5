//! Type-checks the shipped programs for aarch64, whose C types (`nlink_t`, `c_char`) differ from those of x86-64,
//! and runs the far end of `dwcp sync` under qemu-user.
use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{checked, tally::Tally};
use crate::{
    build::{PACKAGES, Variant},
    ebpf::Toolchain,
    remote, shell,
};

/// Builds the standard library from source with the toolchain of the eBPF programs, so no rustup target is needed.
pub(super) fn check() -> Result<Tally> {
    if cfg!(target_arch = "aarch64") {
        return Ok(Tally::passed());
    }
    let (Some(toolchain), Some(_)) = (Toolchain::find_compiler(), shell::find("aarch64-linux-gnu-gcc"))
    else {
        return Ok(Tally::skipped(NO_TOOLCHAIN));
    };
    let mut cargo = toolchain.cargo(&shell::root());
    cargo.args(["check", "--quiet", "--target", TARGET, "-Z", "build-std=std"]);
    cargo.args(PACKAGES.iter().flat_map(|package| ["--package", package]));
    cargo.arg("--target-dir").arg(shell::target().join("aarch64"));
    // The C objects are never linked, so optimising them would only cost time.
    checked(cargo.env("CFLAGS_aarch64_unknown_linux_gnu", "-O0 -g0"))
}

/// Builds the static far end, and lets this machine's `dwcp` exchange a tree with it.
pub(super) fn far_end() -> Result<Tally> {
    if cfg!(target_arch = "aarch64") {
        return Ok(Tally::passed());
    }
    if shell::find(EMULATOR).is_none() {
        return Ok(Tally::skipped(NO_TOOLCHAIN));
    }
    let Some(far) = remote::build_one("aarch64", "emulated")? else {
        return Ok(Tally::skipped(NO_TOOLCHAIN));
    };
    Variant::Complete.build_node()?;
    exchange(&shell::target().join("debug/dwcp"), &far, &shell::target().join("aarch64-sync"))?;
    Ok(Tally::passed())
}

/// Pushes a tree and pulls it back, and does the same after a change. rsync compares content and metadata.
fn exchange(near: &Path, far: &Path, directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory)?;
    }
    let source = directory.join("source");
    fs::create_dir_all(source.join("é"))?;
    fs::copy(far, directory.join("far-end"))?;
    fs::write(directory.join("shell"), "shift; exec sh -c \"$*\"\n")?;
    fs::write(source.join("small"), "small")?;
    fs::hard_link(source.join("small"), source.join("é/linked"))?;
    std::os::unix::fs::symlink("small", source.join("symbolic"))?;
    let content = fs::read(far)?;
    // The first round can move to direct lanes with TLS, and the second stays inside the remote shell.
    for (ports, start) in [("", 1000), ("none", 0)] {
        fs::write(source.join("large"), &content[start..LARGE_BYTES])?;
        for (from, to, copy) in
            [("source/", "127.0.0.1:pushed/", "pushed/"), ("127.0.0.1:pushed/", "pulled/", "pulled/")]
        {
            let mut sync = shell::command(near);
            sync.args(["sync", "-aHz", "--delete", "-e", "sh shell", from, to]);
            sync.arg(format!("--dwcp-path={EMULATOR} ./far-end"));
            sync.env("DWCP_SYNC_PORTS", ports).env("DWCP_SOCKET", directory.join("no-node"));
            shell::run_quietly(shell::bounded(&sync, SYNC_TIME_MAX).current_dir(directory))?;
            let mut compare = shell::command("rsync");
            compare.args(["-aHcni", "--delete", "source/", copy]).current_dir(directory);
            let differences = shell::run_quietly(&mut compare)?;
            ensure!(differences.trim().is_empty(), "{copy} differs from its source:\n{differences}");
        }
    }
    Ok(fs::remove_dir_all(directory)?)
}

const NO_TOOLCHAIN: &str = "no aarch64 toolchain; `cargo xtask setup --for all` installs it";
const EMULATOR: &str = "qemu-aarch64";
const LARGE_BYTES: usize = 3 << 20;
const SYNC_TIME_MAX: Duration = Duration::from_secs(300);
const TARGET: &str = "aarch64-unknown-linux-gnu";
