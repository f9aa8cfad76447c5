//! Programs that only tests need. Their Debian packages are downloaded and unpacked under `target/tools`. They are
//! never installed, because that would start services.
use std::{
    fs,
    path::{Path, PathBuf},
    time::Duration,
};

use anyhow::{Context as _, Result};

use super::{Report, apt};
use crate::shell;

/// Each package, and a program that the tests need from it.
const TOOLS: &[(&str, &str)] =
    &[("prometheus", "promtool"), ("prometheus", "prometheus"), ("sslscan", "sslscan")];

/// Downloads and unpacks the missing tools, and records any failure in `report`.
pub(super) fn fetch(report: &mut Report) {
    for (package, program) in TOOLS {
        if shell::find(program).is_some() || location(program).is_file() {
            continue;
        }
        if shell::find("apt-get").is_none() || shell::find("dpkg-deb").is_none() {
            report.lacks(format!("{program} of Debian's {package} (this system has no apt-get)"));
            continue;
        }
        println!("setup: downloading Debian's {package} for {program} (not installed, only unpacked)");
        match download(package, program) {
            Ok(()) => report.did(format!("{program}, unpacked under target/tools")),
            Err(error) => report.lacks(format!("{program} of Debian's {package} ({error:#})")),
        }
    }
}

/// Installs schemathesis into a virtual environment, because Debian does not package it.
pub(super) fn fetch_schemathesis(report: &mut Report) {
    let location = shell::target().join("tools/schemathesis");
    if shell::find("schemathesis").is_some() || location.join("bin/schemathesis").is_file() {
        return;
    }
    println!("setup: installing {SCHEMATHESIS} from PyPI into target/tools");
    match install_python(&location) {
        Ok(()) => report.did(format!("{SCHEMATHESIS}, in target/tools")),
        Err(error) => report.lacks(format!("{SCHEMATHESIS} ({error:#})")),
    }
}

fn install_python(location: &Path) -> Result<()> {
    let mut venv = shell::command("python3");
    shell::run_quietly(&mut shell::bounded(
        venv.args(["-m", "venv", "--clear"]).arg(location),
        PYTHON_LIMIT,
    ))?;
    let mut pip = shell::command(location.join("bin/pip"));
    pip.args(["install", "--quiet", "--disable-pip-version-check", SCHEMATHESIS]);
    shell::run_quietly(&mut shell::bounded(&pip, PYTHON_LIMIT))?;
    Ok(())
}

/// Builds cargo-deny, which Debian does not package. A debug build is enough to check one lock file.
pub(super) fn install_deny(report: &mut Report) {
    if shell::find("cargo-deny").is_some() {
        return;
    }
    println!("setup: building cargo-deny (a few minutes)");
    let install =
        shell::cargo(["install", "cargo-deny", "--version", CARGO_DENY, "--locked", "--quiet", "--debug"]);
    match shell::run_quietly(&mut shell::bounded(&install, CARGO_LIMIT)) {
        Ok(_) => report.did("cargo-deny"),
        Err(error) => report.lacks(format!("cargo-deny ({error:#})")),
    }
}

/// Returns the path of mdBook, which Debian 12 does not package. The first call builds it under `target/tools`. An
/// installed one is not used, because its version may name anchors and settings differently.
pub(crate) fn mdbook() -> Result<PathBuf> {
    let root = location(&format!("mdbook-{MDBOOK}"));
    let program = root.join("bin/mdbook");
    if !program.is_file() {
        println!("setup: building mdBook {MDBOOK} into target/tools (a few minutes)");
        let mut install =
            shell::cargo(["install", "mdbook", "--version", MDBOOK, "--locked", "--quiet", "--debug"]);
        install.args(["--no-default-features", "--features", "search", "--root"]).arg(&root);
        shell::run_quietly(&mut shell::bounded(&install, CARGO_LIMIT))?;
    }
    Ok(program)
}

/// The location that tests search in addition to `PATH`.
fn location(program: &str) -> PathBuf {
    shell::target().join("tools").join(program)
}

fn download(package: &str, program: &str) -> Result<()> {
    if shell::is_root() {
        apt::update()?;
    }
    let directory = shell::target().join("tools/download");
    if directory.exists() {
        fs::remove_dir_all(&directory).with_context(|| directory.display().to_string())?;
    }
    fs::create_dir_all(&directory).with_context(|| directory.display().to_string())?;
    shell::run_quietly(
        shell::command("apt-get").args(["download", "-q", "-q", package]).current_dir(&directory),
    )?;
    let archive = fs::read_dir(&directory)
        .context("downloaded package")?
        .next()
        .context("nothing was downloaded")??;
    let unpacked = directory.join("unpacked");
    shell::run_quietly(shell::command("dpkg-deb").arg("-x").arg(archive.path()).arg(&unpacked))?;
    fs::rename(unpacked.join("usr/bin").join(program), location(program))
        .with_context(|| format!("{program} in {package}"))?;
    fs::remove_dir_all(&directory).context("downloaded package")
}

/// The pinned version that the API is checked with.
const SCHEMATHESIS: &str = "schemathesis==4.32.5";
const PYTHON_LIMIT: Duration = Duration::from_secs(1800);
const CARGO_DENY: &str = "0.20.2";
const MDBOOK: &str = "0.5.4";
const CARGO_LIMIT: Duration = Duration::from_secs(1800);
