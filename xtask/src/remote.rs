//! Builds `dwcp-remote`, the far end of `dwcp sync`, as one static program for each architecture. `dist` ships both in
//! every package, because `dwcp sync --install-remote` needs the far end's architecture, not the local one.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context as _, Result, ensure};

use crate::{Outcome, ebpf::Toolchain, shell};

/// Puts the programs into `directory`. The outcome is `Skipped` if this machine lacks the toolchain for one of them.
///
/// # Errors
/// A build fails, or its program is not static.
pub(crate) fn build(directory: &Path) -> Result<Outcome> {
    let mut outcome = Outcome::Done;
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())?;
    // The program of an earlier build must not be shipped.
    remove(directory)?;
    for (architecture, name) in PROGRAMS {
        let shipped = directory.join(name);
        let Some(built) = build_one(architecture, PROFILE)? else {
            println!("dist: {name} is skipped: no toolchain; `cargo xtask setup --for all` installs it");
            outcome = Outcome::Skipped;
            continue;
        };
        let bytes = fs::copy(&built, &shipped).with_context(|| shipped.display().to_string())?;
        println!("dist: {} ({:.1} MB)", shipped.display(), bytes as f64 / 1e6);
    }
    Ok(outcome)
}

/// Removes the programs from `directory`.
///
/// # Errors
/// A file cannot be removed.
pub(crate) fn remove(directory: &Path) -> Result<()> {
    for program in PROGRAMS.iter().map(|(_, name)| directory.join(name)).filter(|path| path.exists()) {
        fs::remove_file(&program).with_context(|| program.display().to_string())?;
    }
    Ok(())
}

/// Builds the static program for one architecture. Returns `None` if this machine lacks the toolchain.
///
/// # Errors
/// As for [`build`].
pub(crate) fn build_one(architecture: &str, profile: &str) -> Result<Option<PathBuf>> {
    let Some((target, mut cargo)) = cargo_for(architecture) else { return Ok(None) };
    let target_directory = shell::target().join("static");
    cargo.args(["--package", "dwcp-sync-node", "--bin", "dwcp-remote", "--profile", profile]);
    cargo.args(["--target", &target, "--target-dir"]).arg(&target_directory);
    // With `--target`, the flag does not apply to build scripts and procedural macros, which cannot be static.
    cargo.env("CARGO_ENCODED_RUSTFLAGS", "-Ctarget-feature=+crt-static").env_remove("RUSTFLAGS");
    shell::run(&mut cargo)?;
    let built = target_directory.join(target).join(profile).join("dwcp-remote");
    check_static(&built)?;
    Ok(Some(built))
}

/// The target and the `cargo build` for an architecture. The code does not compile for musl.
fn cargo_for(architecture: &str) -> Option<(String, Command)> {
    let gnu = format!("{architecture}-unknown-linux-gnu");
    if architecture == std::env::consts::ARCH {
        return Some((gnu, shell::cargo(["build"])));
    }
    let compiler = shell::find(&format!("{architecture}-linux-gnu-gcc"))?;
    let mut cargo = if is_installed(&gnu) {
        shell::cargo(["build"])
    } else {
        // The toolchain of the eBPF programs can build the standard library from source.
        let mut cargo = Toolchain::find_compiler()?.cargo(&shell::root());
        cargo.args(["build", "-Z", "build-std=std,panic_abort"]);
        cargo
    };
    cargo.env(linker_variable(&gnu), compiler);
    Some((gnu, cargo))
}

/// Whether the toolchain has the standard library of a target.
fn is_installed(target: &str) -> bool {
    let directory =
        shell::try_output(shell::command("rustc").args(["--print", "target-libdir", "--target", target]));
    directory.is_some_and(|directory| Path::new(directory.trim()).is_dir())
}

fn linker_variable(target: &str) -> String {
    format!("CARGO_TARGET_{}_LINKER", target.replace('-', "_").to_uppercase())
}

fn check_static(program: &Path) -> Result<()> {
    let mut readelf = shell::command("readelf");
    readelf.env("LC_ALL", "C").args(["--program-headers", "--dynamic"]).arg(program);
    let headers =
        shell::run_quietly(&mut readelf).context("readelf, from binutils, must inspect the program")?;
    ensure!(
        !headers.contains("INTERP") && !headers.contains("(NEEDED)"),
        "{} needs a loader or a shared library; a dependency must link it statically",
        program.display()
    );
    Ok(())
}

/// Each architecture as uname(1) names it, and the name of its program. `cli/src/sync/route/install.rs` looks for these.
pub(crate) const PROGRAMS: [(&str, &str); 2] =
    [("x86_64", "dwcp-remote-x86_64"), ("aarch64", "dwcp-remote-aarch64")];
const PROFILE: &str = "remote";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_dynamic_program_is_refused() {
        let error = check_static(&std::env::current_exe().unwrap()).unwrap_err();
        assert!(error.to_string().contains("needs a loader"), "{error}");
    }
}
