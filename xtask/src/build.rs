//! `build`: builds the programs and the eBPF object. The other commands build through this module too, so that they
//! select the same profiles and features, and share what they have built.
use std::{path::PathBuf, process::Command, time::Instant};

use anyhow::Result;

use crate::{Outcome, ebpf, ebpf::Built, released, shell};

/// Entry point of the command.
///
/// # Errors
/// A build fails.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let started = Instant::now();
    let words: Vec<&str> = arguments.iter().map(String::as_str).collect();
    let directory = match words[..] {
        [] => optimised()?,
        ["--trainer"] => with_trainer()?,
        ["--released", version] => match released::find(version) {
            Ok(release) => release.programs("release")?,
            Err(message) => {
                eprintln!("xtask build: {message}");
                return Ok(Outcome::Usage);
            }
        },
        _ => {
            let given = words.join(" ");
            eprintln!("xtask build: unknown arguments '{given}'; it takes --trainer or --released VERSION");
            return Ok(Outcome::Usage);
        }
    };
    println!("build: {} ({:.1} s)", directory.display(), started.elapsed().as_secs_f64());
    Ok(Outcome::Done)
}

/// The directory in which cargo puts the programs that people run.
pub(crate) fn release_directory() -> PathBuf {
    shell::target().join("release")
}

/// Builds the node's programs and the eBPF object, and returns their directory.
///
/// # Errors
/// A build fails. A missing eBPF toolchain is printed and is not an error.
pub(crate) fn optimised() -> Result<PathBuf> {
    let mut cargo = shell::cargo(["build", "--release"]);
    cargo.args(PACKAGES.iter().flat_map(|package| ["--package", package]));
    // A label of `dwcp_build_info`. If the query fails, the metric reports it as unknown.
    let compiler = shell::try_output(shell::command("rustc").arg("--version"));
    cargo.envs(compiler.map(|version| ("DWCP_RUSTC", version.trim().to_owned())));
    shell::run(&mut cargo)?;
    match ebpf::build("release")? {
        Built::Object(object) => println!("build: eBPF programs {}", object.display()),
        Built::Impossible(reason) => println!(
            "build: no eBPF programs: {reason}; everything else works, and `cargo xtask setup --for ebpf` adds them"
        ),
    }
    Ok(release_directory())
}

/// Like [`optimised`], and also builds the trainer.
///
/// # Errors
/// As for [`optimised`].
pub(crate) fn with_trainer() -> Result<PathBuf> {
    let directory = optimised()?;
    shell::run(trainer("build").arg("--release"))?;
    Ok(directory)
}

/// A build of the workspace for development.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Variant {
    /// The quickest build, which the demo and the newcomer's tests share. It omits the benchmarks, and the optional
    /// features: AWS-LC, the eBPF loader, the PostgreSQL client and `dwcp top`.
    Lean,
    /// The build of a plain `cargo test`, which has everything.
    Complete,
}

impl Variant {
    /// A cargo subcommand for the workspace. All steps select the same packages, and therefore the same features, so that
    /// nothing is built twice.
    pub(crate) fn cargo(self, subcommand: &str) -> Command {
        let mut cargo = shell::cargo([subcommand, "--workspace"]);
        if self == Self::Lean {
            cargo.args(["--profile", "demo", "--no-default-features", "--exclude", "dwcp-benches"]);
        }
        // Any other build is shared with a plain `cargo test`, which has no wrapper.
        if (self == Self::Lean || shell::is_batch_build())
            && let Ok(wrapper) = shell::own_path()
        {
            // See `compiler.rs`.
            cargo.env("RUSTC_WORKSPACE_WRAPPER", wrapper);
        }
        cargo
    }

    /// The directory in which cargo puts the programs.
    pub(crate) fn directory(self) -> PathBuf {
        shell::target().join(match self {
            Self::Lean => "demo",
            Self::Complete => "debug",
        })
    }

    /// Builds a node's programs and the link emulator.
    ///
    /// # Errors
    /// The build fails.
    pub(crate) fn build_node(self) -> Result<()> {
        self.build(&[])
    }

    /// Builds some of the workspace's programs in addition to [`NODE_PROGRAMS`].
    ///
    /// # Errors
    /// The build fails.
    pub(crate) fn build(self, programs: &[&str]) -> Result<()> {
        shell::run(&mut self.build_command(programs))
    }

    /// The command of [`Self::build`].
    pub(crate) fn build_command(self, programs: &[&str]) -> Command {
        let mut cargo = self.cargo("build");
        cargo.args(NODE_PROGRAMS.iter().chain(programs).flat_map(|program| ["--bin", program]));
        // An example makes cargo select the features of dev-dependencies, as it does for the tests. This one is the
        // demo's Byzantine member.
        cargo.args(["--example", "liar"]);
        cargo
    }
}

/// A cargo subcommand for the trainer's workspace. It shares the target directory, so the trainer ends up beside the
/// other programs.
pub(crate) fn trainer(subcommand: &str) -> Command {
    let mut cargo = shell::cargo([subcommand, "--manifest-path", "train/Cargo.toml"]);
    cargo.env("CARGO_TARGET_DIR", shell::target());
    cargo
}

/// A node's programs and the link emulator. Every build selects them, because cargo shares a library between build
/// scripts and programs only if a selected target links it. Without them, cargo would compile the build dependencies
/// again, and all that depends on them.
pub(crate) const NODE_PROGRAMS: [&str; 4] = ["dwcp", "dwcp-control", "dwcp-dataplane", "dwcp-wan"];

/// The package that trains models. It takes minutes to compile, and a node runs without it.
pub(crate) const TRAINER: &str = "dwcp-train";

/// Packages and binaries that an operator runs.
pub(crate) const PACKAGES: [&str; 3] = ["dwcp-cli", "dwcp-control", "dwcp-dataplane"];
