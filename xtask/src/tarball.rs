//! The release tarball, for hosts without dpkg and for the container image. It unpacks into `dwcp-vVERSION/`.
use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::{install, linkage, shell};

/// Packs the programs in `built` and returns the tarball's path in `directory`.
///
/// # Errors
/// A program is missing or needs more than a plain host has, or a file cannot be written.
pub(crate) fn pack(built: &Path, directory: &Path) -> Result<PathBuf> {
    stage(built, directory)?;
    let architecture = match std::env::consts::ARCH {
        "x86_64" => "amd64",
        "aarch64" => "arm64",
        other => other,
    };
    let tarball = directory.join(format!("{TOP}-linux-{architecture}.tar.gz"));
    let mut tar = shell::command("tar");
    tar.args(["--create", "--gzip", "--sort=name", "--owner=0", "--group=0", "--numeric-owner", "--file"]);
    shell::run_quietly(tar.arg(&tarball).arg("--directory").arg(directory).arg(TOP))?;
    Ok(tarball)
}

/// Writes the tarball's content below `directory`, and returns its top directory.
///
/// # Errors
/// A program is missing or needs more than a plain host has, or a file cannot be written.
pub(crate) fn stage(built: &Path, directory: &Path) -> Result<PathBuf> {
    let top = directory.join(TOP);
    if top.exists() {
        fs::remove_dir_all(&top).with_context(|| top.display().to_string())?;
    }
    install::stage_tarball(&top, built)?;
    let names = ["dwcp", "dwcp-control", "dwcp-dataplane", "dwcp-train"];
    let programs = names.into_iter().map(|name| top.join("bin").join(name));
    let programs: Vec<PathBuf> = programs.filter(|path| path.is_file()).collect();
    linkage::check(&programs)?;
    if shell::find("strip").is_some() {
        shell::run_quietly(shell::command("strip").args(programs))?;
    }
    Ok(top)
}

const TOP: &str = concat!("dwcp-v", env!("CARGO_PKG_VERSION"));
