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
    programs("release", &[])
}

/// Builds the programs for the demo, and returns their directory. One call builds the link emulator too, because a
/// second call would select other features of the dependencies and compile them again.
///
/// # Errors
/// A build fails. A missing eBPF toolchain is printed and is not an error.
pub(crate) fn demo(extra_targets: &[&str]) -> Result<PathBuf> {
    programs("demo", &[&["--package", "dwcp-wan", "--bins"], extra_targets].concat())
}

/// Builds the three programs and the eBPF object in a Cargo profile, and returns their directory.
fn programs(profile: &str, selection: &[&str]) -> Result<PathBuf> {
    let mut cargo = shell::cargo(["build", "--profile", profile]);
    cargo.args(PACKAGES.iter().flat_map(|package| ["--package", package])).args(selection);
    // A label of `dwcp_build_info`. If the query fails, the metric reports it as unknown.
    let compiler = shell::try_output(shell::command("rustc").arg("--version"));
    cargo.envs(compiler.map(|version| ("DWCP_RUSTC", version.trim().to_owned())));
    shell::run(&mut cargo)?;
    match ebpf::build(profile)? {
        Built::Object(object) => println!("build: eBPF programs {}", object.display()),
        Built::Impossible(reason) => println!(
            "build: no eBPF programs: {reason}; everything else works, and `cargo xtask setup --for ebpf` adds them"
        ),
    }
    Ok(shell::target().join(profile))
}

/// A cargo subcommand for the whole workspace. All steps select the same packages, and therefore the same features, so
/// that nothing is built twice.
pub(crate) fn workspace(subcommand: &str) -> Command {
    shell::cargo([subcommand, "--workspace"])
}

/// Builds some of the workspace's programs in the profile of the tests.
///
/// # Errors
/// The build fails.
pub(crate) fn for_tests(programs: &[&str]) -> Result<()> {
    let mut cargo = workspace("build");
    cargo.args(programs.iter().flat_map(|program| ["--bin", program]));
    // An example makes cargo select the features of dev-dependencies, as it does for the tests. This one is the demo's
    // Byzantine member.
    shell::run(cargo.args(["--example", "liar"]))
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

/// Packages and binaries that an operator runs.
pub(crate) const PACKAGES: [&str; 3] = ["dwcp-cli", "dwcp-control", "dwcp-dataplane"];
