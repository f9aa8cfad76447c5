//! `build`: the release binaries and, beside them, the kernel programs. Called by people, `install`, `demo`, `bench`.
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
    let folder = release()?;
    println!("build: {} ({:.1} s)", folder.display(), started.elapsed().as_secs_f64());
    Ok(Outcome::Done)
}

/// Builds everything that an operator runs; the folder that holds it.
///
/// # Errors
/// A build fails. That the kernel programs cannot be built here is printed, not an error.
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
    cargo.args(hwloc_features());
    // For `dwcp_build_info`; without a repository or a compiler that answers it says that it does not know.
    for (name, question) in [
        ("DWCP_REVISION", ["git", "rev-parse", "--short=12", "HEAD"].as_slice()),
        ("DWCP_RUSTC", &["rustc", "--version"]),
    ] {
        let answer = shell::ask(shell::command(question[0]).args(&question[1..]));
        cargo.envs(answer.map(|answer| (name, answer.trim().to_owned())));
    }
    shell::run(&mut cargo)?;
    match ebpf::build(profile)? {
        Built::Object(object) => println!("build: kernel programs {}", object.display()),
        Built::Impossible(reason) => println!("build: no kernel programs: {reason}; everything else works"),
    }
    Ok(shell::target().join(profile))
}

/// Builds the member that lies, for the demo. No package has it, so it lies with the examples.
///
/// # Errors
/// The build fails.
pub(crate) fn liar() -> Result<()> {
    let mut cargo =
        shell::cargo(["build", "--profile", DEMO_PROFILE, "--package", "dwcp-control", "--example", "liar"]);
    shell::run(cargo.args(hwloc_features()))
}

/// Optimises only the data path, so that a newcomer does not wait for a release build.
pub(crate) const DEMO_PROFILE: &str = "demo";

/// Packages and binaries that an operator runs.
pub(crate) const PACKAGES: [&str; 3] = ["dwcp-cli", "dwcp-control", "dwcp-dataplane"];

/// The topology library is linked where it is there; topology comes from sysfs otherwise.
pub(crate) fn hwloc_features() -> &'static [&'static str] {
    let there = shell::ask(Command::new("pkg-config").args(["--exists", "hwloc"])).is_some();
    if there { &["--features", "dwcp-sys/hwloc"] } else { &[] }
}
