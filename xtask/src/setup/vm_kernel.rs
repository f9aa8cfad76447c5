//! Debian's kernel package: downloaded and unpacked under `target/vm`, never installed. Called by `setup` and `vm`.
use std::{fs, path::PathBuf};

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

/// The kernel series that Debian 12 offers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Series {
    /// Linux 6.1.
    Default,
    /// Linux 6.12.
    Newer,
}

impl Series {
    fn metapackage(self) -> &'static str {
        match self {
            Self::Default => "linux-image-amd64",
            Self::Newer => "linux-image-6.12-amd64",
        }
    }

    fn tree(self) -> PathBuf {
        shell::target().join(match self {
            Self::Default => "vm/kernel",
            Self::Newer => "vm/newer-kernel",
        })
    }
}

/// Downloads and unpacks the kernel if it is missing, and records any failure in `report`.
pub(super) fn fetch(series: Series, report: &mut Report) {
    if unpacked(series).is_some() {
        return;
    }
    if shell::find("apt-get").is_none() || shell::find("dpkg-deb").is_none() {
        report.lacks("Debian's kernel package for `vm` (this system has no apt-get)");
        return;
    }
    println!("setup: downloading Debian's kernel package (not installed, only unpacked)");
    match download(series) {
        Ok(name) => report.did(format!("{name}, unpacked under target/vm")),
        Err(error) => report.lacks(format!("Debian's kernel package for `vm` ({error:#})")),
    }
}

/// The kernel that has been unpacked.
pub(crate) fn unpacked(series: Series) -> Option<Kernel> {
    let tree = series.tree();
    let modules = fs::read_dir(tree.join("lib/modules")).ok()?;
    let mut versions = modules.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    versions.find_map(|version| {
        let image = tree.join(format!("boot/vmlinuz-{version}"));
        image.is_file().then(|| Kernel { image, tree: tree.clone(), version })
    })
}

fn download(series: Series) -> Result<String> {
    if shell::is_root() {
        apt::update()?;
    }
    let name = package(series)?;
    // Unpack into a temporary directory and rename it, so that an interrupted run leaves no partial kernel.
    let temporary = shell::target().join("vm/kernel.new");
    apt::unpack(&[&name], &temporary)?;
    for version in fs::read_dir(temporary.join("lib/modules")).context("modules of the package")? {
        let version = version?.file_name();
        shell::run_quietly(shell::command("depmod").arg("-b").arg(&temporary).arg(version))?;
    }
    fs::rename(&temporary, series.tree()).context("the unpacked kernel")?;
    Ok(name)
}

/// The package that the kernel metapackage currently depends on.
fn package(series: Series) -> Result<String> {
    let output = shell::run_quietly(shell::command("apt-cache").args(["depends", series.metapackage()]))?;
    let name = output.lines().find_map(|line| line.trim().strip_prefix("Depends: linux-image-"));
    Ok(format!("linux-image-{}", name.context("the kernel metapackage depends on no image")?))
}
