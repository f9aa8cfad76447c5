//! Finds the toolchain for the eBPF programs and compiles them. It needs bpf-linker and a compiler with the source of
//! `core`. The dataplane's build script and xtask both include this file, so it uses only the standard library.
use std::{
    path::{Path, PathBuf},
    process::{Command, Stdio},
};

/// The toolchain that compiles the eBPF programs.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Toolchain {
    /// rustup's nightly with rust-src.
    Nightly,
    /// Debian's rustc-web, cargo-web and rust-web-src.
    Debian,
}

impl Toolchain {
    /// Finds the compiler and checks for the linker.
    ///
    /// # Errors
    /// A description of what is missing.
    pub(crate) fn find() -> Result<Self, String> {
        let path = std::env::var_os("PATH").unwrap_or_default();
        let has_linker = std::env::split_paths(&path).any(|directory| directory.join("bpf-linker").is_file());
        match (Self::find_compiler(), has_linker) {
            (Some(toolchain), true) => Ok(toolchain),
            (Some(_), false) => Err("bpf-linker is not installed".into()),
            (None, true) => Err(format!("{NO_COMPILER} is installed")),
            (None, false) => Err(format!("{NO_COMPILER} is installed, and no bpf-linker")),
        }
    }

    /// Finds only the compiler.
    pub(crate) fn find_compiler() -> Option<Self> {
        if nightly_source().is_some_and(|source| source.is_dir()) {
            return Some(Self::Nightly);
        }
        let version = output(command(DEBIAN_RUSTC).arg("-vV"))?;
        let root = output(command(DEBIAN_RUSTC).args(["--print", "sysroot"]))?;
        let is_complete = Path::new(root.trim()).join(SOURCE).is_dir() && Path::new(DEBIAN_CARGO).is_file();
        (is_complete && fits_linker(&version)).then_some(Self::Debian)
    }

    /// This toolchain's cargo, which can build the standard library from source, running in `workspace`.
    pub(crate) fn cargo(self, workspace: &Path) -> Command {
        let mut cargo = command(if self == Self::Nightly { "rustup" } else { DEBIAN_CARGO });
        match self {
            Self::Nightly => cargo.args(["run", "nightly", "cargo"]),
            // A stable compiler allows build-std only with RUSTC_BOOTSTRAP.
            Self::Debian => cargo.env("RUSTC", DEBIAN_RUSTC).env("RUSTC_BOOTSTRAP", "1"),
        };
        cargo.current_dir(workspace);
        cargo
    }

    /// Compiles the programs in the build directory `directory`, and returns the object's path.
    ///
    /// # Errors
    /// The build fails. Cargo has then printed the cause to stderr.
    pub(crate) fn build(self, workspace: &Path, directory: &Path) -> Result<PathBuf, String> {
        let mut cargo = self.cargo(workspace);
        cargo.args(["build", "--quiet", "--package", "dwcp-ebpf", "--bin", "dwcp-ebpf", "--profile", "bpf"]);
        cargo.args(["--target", TARGET, "-Z", "build-std=core", "--target-dir"]).arg(directory);
        // A build directory shared with an outer cargo would be locked.
        cargo.env("CARGO_BUILD_BUILD_DIR", directory);
        // Without this flag the object has no .BTF section, and verifier errors have no line numbers.
        cargo.env("CARGO_ENCODED_RUSTFLAGS", "-Clink-arg=--btf").env_remove("RUSTFLAGS");
        let status =
            cargo.stdin(Stdio::null()).status().map_err(|error| format!("cannot run cargo: {error}"))?;
        if !status.success() {
            return Err(format!("the eBPF programs do not compile ({status})"));
        }
        Ok(directory.join(TARGET).join("bpf/dwcp-ebpf"))
    }
}

/// The path at which rustup's nightly has the source of `core` if rust-src is installed. Returns `None` if there is no
/// nightly that bpf-linker supports.
pub(crate) fn nightly_source() -> Option<PathBuf> {
    let rustc = |argument| output(command("rustup").args(["run", "nightly", "rustc", argument]));
    let root = rustc("--print=sysroot")?;
    fits_linker(&rustc("-vV")?).then(|| Path::new(root.trim()).join(SOURCE))
}

/// bpf-linker reads the bitcode of its own LLVM and of older ones only.
fn fits_linker(version: &str) -> bool {
    let llvm = version.lines().find_map(|line| line.strip_prefix("LLVM version: "));
    let major = llvm.and_then(|llvm| llvm.split('.').next()).and_then(|major| major.parse::<u32>().ok());
    major.is_some_and(|major| major <= LINKER_LLVM_MAJOR)
}

/// A command without the variables through which an outer cargo would select its own toolchain.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    for name in OUTER_VARIABLES {
        command.env_remove(name);
    }
    command
}

fn output(command: &mut Command) -> Option<String> {
    let output = command.stdin(Stdio::null()).output().ok()?;
    output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
}

const OUTER_VARIABLES: [&str; 6] = [
    "CARGO",
    "LD_LIBRARY_PATH",
    "RUSTC",
    "RUSTC_WORKSPACE_WRAPPER",
    "RUSTUP_TOOLCHAIN",
    "RUST_RECURSION_COUNT",
];
const NO_COMPILER: &str = "neither a rustup nightly with rust-src nor Debian's rustc-web with rust-web-src";
const TARGET: &str = "bpfel-unknown-none";
const SOURCE: &str = "lib/rustlib/src/rust/library/core";
const DEBIAN_RUSTC: &str = "/usr/bin/rustc";
const DEBIAN_CARGO: &str = "/usr/bin/cargo";
const LINKER_LLVM_MAJOR: u32 = 22;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_linker_reads_its_own_llvm_and_older() {
        assert!(fits_linker("rustc 1.96.0\nLLVM version: 22.1.8\n"));
        assert!(fits_linker("LLVM version: 19.1.7"));
        assert!(!fits_linker("LLVM version: 23.0.0"));
        assert!(!fits_linker(""));
    }
}
