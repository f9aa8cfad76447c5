//! Checks what the shipped programs need from the host that runs them: only glibc and libgcc_s, and no newer glibc than
//! the manual states.
use std::fmt;
use std::path::{Path, PathBuf};

use anyhow::{Context as _, Result, bail};

use crate::{build, shell};

/// A version of glibc, such as 2.34.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Glibc {
    major: u32,
    minor: u32,
}

impl Glibc {
    fn parse(text: &str) -> Option<Self> {
        let mut numbers = text.split('.').map(str::parse);
        Some(Self { major: numbers.next()?.ok()?, minor: numbers.next()?.ok()? })
    }
}

impl fmt::Display for Glibc {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}.{}", self.major, self.minor)
    }
}

/// Returns the oldest glibc on which all of `programs` start.
///
/// # Errors
/// A program cannot be read, or needs more than the manual states.
pub(crate) fn check(programs: &[PathBuf]) -> Result<Glibc> {
    let host = shell::run_quietly(shell::command("getconf").arg("GNU_LIBC_VERSION"))?;
    let host =
        host.split_whitespace().last().and_then(Glibc::parse).context("this host does not use glibc")?;
    let mut needed = STATED;
    for program in programs {
        needed = needed.max(check_one(program, &dynamic_sections(program)?, host)?);
    }
    Ok(needed)
}

fn dynamic_sections(program: &Path) -> Result<String> {
    let mut readelf = shell::command("readelf");
    readelf.env("LC_ALL", "C").args(["--wide", "--dynamic", "--dyn-syms"]).arg(program);
    shell::run_quietly(&mut readelf).context("readelf, from the package binutils, must inspect the programs")
}

fn check_one(program: &Path, sections: &str, host: Glibc) -> Result<Glibc> {
    let is_trainer = program.ends_with(build::TRAINER);
    let program = program.display();
    let libraries =
        sections.lines().filter_map(|line| line.split_once("Shared library: [")?.1.strip_suffix(']'));
    for library in libraries {
        if !LIBRARIES.iter().any(|allowed| library.starts_with(allowed)) {
            bail!(
                "{program} needs {library}, which a plain host lacks; build it without the Cargo feature that links \
                 this library, or load the library at run time"
            );
        }
    }
    let symbols = sections.split_whitespace().filter_map(|word| word.split_once("@GLIBC_"));
    let newest = symbols.filter_map(|(symbol, version)| Some((Glibc::parse(version)?, symbol))).max();
    let Some((version, symbol)) = newest else { return Ok(STATED) };
    if version <= STATED {
        return Ok(version);
    }
    let excess = format!("{program} needs glibc {version} for `{symbol}`, but the manual states {STATED}");
    // On a newer host, Rust's standard library binds newer symbols whatever our code does. The trainer's framework does
    // so too, and a node works without the trainer.
    if host <= DEBIAN_12 && !is_trainer {
        bail!("{excess}; avoid that function, and those of Rust's standard library that call it");
    }
    println!("dist: note: {excess}");
    Ok(version)
}

/// The requirement in `docs/reference/installation.md`. RHEL 9 and Amazon Linux 2023 have this version.
const STATED: Glibc = Glibc { major: 2, minor: 34 };
const DEBIAN_12: Glibc = Glibc { major: 2, minor: 36 };
/// The beginnings of the names of glibc's libraries and its loader, and of libgcc_s.
const LIBRARIES: [&str; 7] =
    ["ld-linux", "libc.so.", "libdl.so.", "libgcc_s.so.", "libm.so.", "libpthread.so.", "librt.so."];

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Links a C program that calls `function`, and checks it as if it had been built on `host`.
    fn check_call(function: &str, library: &str, host: Glibc) -> Result<Glibc> {
        let directory = std::env::temp_dir().join(format!("dwcp-linkage-{}", std::process::id()));
        let source = directory.join("main.c");
        let program = directory.join("program");
        fs::create_dir_all(&directory)?;
        fs::write(&source, format!("void {function}(void); int main(void) {{ {function}(); }}"))?;
        let options = ["-w", "-fno-builtin", "-Wl,--no-as-needed", library, "-o"];
        shell::run_quietly(shell::command("cc").arg(source).args(options).arg(&program))?;
        let sections = dynamic_sections(&program)?;
        fs::remove_dir_all(directory)?;
        check_one(&program, &sections, host)
    }

    #[test]
    fn another_library_or_a_newer_symbol_is_refused() {
        assert!(check_call("exp", "-lm", DEBIAN_12).unwrap() <= STATED);
        let error = check_call("abort", "-lresolv", DEBIAN_12).unwrap_err().to_string();
        assert!(error.contains("needs libresolv.so"), "{error}");
        let error = check_call("hypot", "-lm", DEBIAN_12).unwrap_err().to_string();
        assert!(error.contains("needs glibc 2.35 for `hypot`"), "{error}");
        assert_eq!(check_call("hypot", "-lm", Glibc { major: 2, minor: 39 }).unwrap().to_string(), "2.35");
    }

    #[test]
    fn the_manual_states_the_requirement() {
        let manual = fs::read_to_string(shell::root().join("docs/reference/installation.md")).unwrap();
        assert!(manual.contains(&format!("glibc {STATED} or later")));
    }
}
