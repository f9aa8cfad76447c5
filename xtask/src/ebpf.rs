//! `build-ebpf`: compiles the eBPF programs. The build needs bpf-linker and a compiler with the source of `core`. If
//! either is missing, the command prints a one-line message. `setup` installs them.
#[path = "../../dataplane/build/toolchain.rs"]
mod toolchain;

use std::{
    path::{Path, PathBuf},
    time::Instant,
};

use anyhow::{Context as _, Result};
pub(crate) use toolchain::{Toolchain, nightly_source};

use crate::{Outcome, shell, suggest};

/// Entry point of the command.
///
/// # Errors
/// The build fails.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    let profile = match arguments {
        [] => "debug",
        [flag] if flag == "--release" => "release",
        [other, ..] => {
            eprintln!(
                "xtask build-ebpf: unknown argument '{other}'{}",
                suggest::hint(other, ["--release"].into_iter())
            );
            return Ok(Outcome::Usage);
        }
    };
    let started = Instant::now();
    match build(profile)? {
        Built::Object(object) => {
            println!("build-ebpf: {} ({:.1} s)", object.display(), started.elapsed().as_secs_f64());
            Ok(Outcome::Done)
        }
        Built::Impossible(reason) => {
            println!("build-ebpf: skipped: {reason}; `cargo xtask setup` installs it if it has permission");
            Ok(Outcome::Skipped)
        }
    }
}

/// The result of a build.
#[derive(Debug)]
pub(crate) enum Built {
    /// The path of the object file.
    Object(PathBuf),
    /// The toolchain is incomplete, for this reason.
    Impossible(String),
}

/// Builds the object and copies it to `target/bpf/dwcp-ebpf` and to `target/<profile>`.
///
/// # Errors
/// Compilation fails, or the object cannot be copied.
pub(crate) fn build(profile: &str) -> Result<Built> {
    let toolchain = match Toolchain::find() {
        Ok(toolchain) => toolchain,
        Err(reason) => return Ok(Built::Impossible(reason)),
    };
    let directory = shell::target().join("bpf");
    let built = toolchain.build(&shell::root(), &directory).map_err(anyhow::Error::msg)?;
    let object = directory.join("dwcp-ebpf");
    copy_object(&built, &object)?;
    let binaries = shell::target().join(profile);
    std::fs::create_dir_all(&binaries).with_context(|| binaries.display().to_string())?;
    copy_object(&built, &binaries.join("dwcp-ebpf.o"))?;
    Ok(Built::Object(object))
}

fn copy_object(from: &Path, to: &Path) -> Result<()> {
    std::fs::copy(from, to).with_context(|| format!("copy {} to {}", from.display(), to.display()))?;
    Ok(())
}
