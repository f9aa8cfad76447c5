//! `build`: builds the release binaries and the eBPF object. Also used by `install`, `demo` and `bench`.
use std::{path::PathBuf, process::Command, time::Instant};

use anyhow::Result;

use crate::{Outcome, ebpf, ebpf::Built, shell};

/// Entry point of the command.
///
/// # Errors
/// A build fails.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    if let Some(argument) = arguments.first() {
        eprintln!("xtask build: unknown argument '{argument}'; it takes none");
        return Ok(Outcome::Usage);
    }
    let started = Instant::now();
    let directory = shipped()?;
    println!("build: {} ({:.1} s)", directory.display(), started.elapsed().as_secs_f64());
    Ok(Outcome::Done)
}

/// Builds the programs that `install` needs (the node's programs and the trainer), and returns their directory.
///
/// # Errors
/// A build fails. A missing eBPF toolchain is printed and is not an error.
pub(crate) fn shipped() -> Result<PathBuf> {
    let directory = release()?;
    shell::run(trainer("build").arg("--release"))?;
    Ok(directory)
}

/// Builds the node's programs in release mode and returns their directory.
///
/// # Errors
/// A build fails. A missing eBPF toolchain is printed and is not an error.
pub(crate) fn release() -> Result<PathBuf> {
    programs("release")
}

/// Builds the three programs and the eBPF object in a Cargo profile, and returns their directory.
///
/// # Errors
/// A build fails. A missing eBPF toolchain is printed and is not an error.
pub(crate) fn programs(profile: &str) -> Result<PathBuf> {
    let mut cargo = shell::cargo(["build", "--profile", profile]);
    for package in PACKAGES {
        cargo.args(["--package", package]);
    }
    // A label of `dwcp_build_info`. If the query fails, the metric reports it as unknown.
    let compiler = shell::try_output(shell::command("rustc").arg("--version"));
    cargo.envs(compiler.map(|version| ("DWCP_RUSTC", version.trim().to_owned())));
    shell::run(&mut cargo)?;
    match ebpf::build(profile)? {
        Built::Object(object) => println!("build: eBPF programs {}", object.display()),
        Built::Impossible(reason) => println!("build: no eBPF programs: {reason}; everything else works"),
    }
    Ok(shell::target().join(profile))
}

/// Builds the Byzantine cluster member for the demo. It is a Cargo example, so it is never packaged.
///
/// # Errors
/// The build fails.
pub(crate) fn byzantine_member() -> Result<()> {
    let mut cargo =
        shell::cargo(["build", "--profile", DEMO_PROFILE, "--package", "dwcp-control", "--example", "liar"]);
    shell::run(&mut cargo)
}

/// Builds the link emulator for the demo.
///
/// # Errors
/// The build fails.
pub(crate) fn emulator() -> Result<()> {
    let mut cargo = shell::cargo(["build", "--profile", DEMO_PROFILE, "--package", "dwcp-wan"]);
    shell::run(&mut cargo)
}

/// A cargo subcommand for the whole workspace. All steps select the same packages, and therefore the same features, so
/// that nothing is built twice.
pub(crate) fn workspace(subcommand: &str) -> Command {
    shell::cargo([subcommand, "--workspace"])
}

/// A cargo subcommand for the trainer's workspace. It shares the target directory, so the trainer ends up beside the
/// other programs.
pub(crate) fn trainer(subcommand: &str) -> Command {
    let mut cargo = shell::cargo([subcommand, "--manifest-path", "train/Cargo.toml"]);
    cargo.env("CARGO_TARGET_DIR", shell::target());
    cargo
}

/// The package that trains models. It takes minutes to compile, and a node runs without it.
pub(crate) const TRAINER: &str = "dwcp-train";

/// Optimises only the data path, so that a newcomer does not wait for a release build.
pub(crate) const DEMO_PROFILE: &str = "demo";

/// Packages and binaries that an operator runs.
pub(crate) const PACKAGES: [&str; 3] = ["dwcp-cli", "dwcp-control", "dwcp-dataplane"];
