//! Debian's kernel package: downloaded and unpacked under `target/vm`, never installed. Called by `setup` and `vm`.
use std::{
    fs,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use super::{Report, apt};
use crate::shell;

/// Debian's kernel, unpacked.
#[derive(Debug)]
pub(crate) struct Kernel {
    pub(crate) image: PathBuf,
    /// The directory that contains `lib/modules`.
    pub(crate) tree: PathBuf,
    pub(crate) version: String,
}

/// Downloads and unpacks the kernel if it is missing, and records any failure in `report`.
pub(super) fn fetch(report: &mut Report) {
    if unpacked().is_some() {
        return;
    }
    if shell::find("apt-get").is_none() || shell::find("dpkg-deb").is_none() {
        report.lacks("Debian's kernel package for `vm` (this system has no apt-get)");
        return;
    }
    println!("setup: downloading Debian's kernel package (not installed, only unpacked)");
    match download() {
        Ok(name) => report.did(format!("{name}, unpacked under target/vm")),
        Err(error) => report.lacks(format!("Debian's kernel package for `vm` ({error:#})")),
    }
}

/// The kernel that has been unpacked.
pub(crate) fn unpacked() -> Option<Kernel> {
    let tree = tree();
    let modules = fs::read_dir(tree.join("lib/modules")).ok()?;
    let mut versions = modules.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    versions.find_map(|version| {
        let image = tree.join(format!("boot/vmlinuz-{version}"));
        image.is_file().then(|| Kernel { image, tree: tree.clone(), version })
    })
}

fn tree() -> PathBuf {
    shell::target().join("vm/kernel")
}

fn download() -> Result<String> {
    if shell::is_root() {
        apt::update()?;
    }
    let name = package()?;
    let directory = shell::target().join("vm/download");
    empty(&directory)?;
    shell::run_quietly(
        shell::command("apt-get").args(["download", "-q", "-q", &name]).current_dir(&directory),
    )?;
    let package = fs::read_dir(&directory)
        .context("downloaded package")?
        .next()
        .context("nothing was downloaded")??;
    // Unpack into a temporary directory and rename it, so that an interrupted run leaves no partial kernel.
    let temporary = shell::target().join("vm/kernel.new");
    empty(&temporary)?;
    shell::run_quietly(shell::command("dpkg-deb").arg("-x").arg(package.path()).arg(&temporary))?;
    for version in fs::read_dir(temporary.join("lib/modules")).context("modules of the package")? {
        let version = version?.file_name();
        shell::run_quietly(shell::command("depmod").arg("-b").arg(&temporary).arg(version))?;
    }
    fs::rename(&temporary, tree()).context("target/vm/kernel")?;
    fs::remove_dir_all(&directory).context("downloaded package")?;
    Ok(name)
}

/// The package that the kernel metapackage currently depends on.
fn package() -> Result<String> {
    let output = shell::run_quietly(shell::command("apt-cache").args(["depends", "linux-image-amd64"]))?;
    let name = output.lines().find_map(|line| line.trim().strip_prefix("Depends: linux-image-"));
    Ok(format!("linux-image-{}", name.context("linux-image-amd64 depends on no image")?))
}

fn empty(directory: &Path) -> Result<()> {
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(|| directory.display().to_string())?;
    }
    fs::create_dir_all(directory).with_context(|| directory.display().to_string())
}
