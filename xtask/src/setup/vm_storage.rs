//! The NFS server, Samba and the tools that create file systems, for `vm --storage`. They are unpacked under `target/vm`
//! and never installed, so that no server starts on the host.
use std::{fs, path::PathBuf};

use anyhow::{Context as _, Result};

use super::{Report, apt};
use crate::shell;

/// Downloads and unpacks the packages if they are missing, and records any failure in `report`.
pub(super) fn fetch(report: &mut Report) {
    if tree().exists() {
        return;
    }
    let list = PACKAGES.join(" ");
    match download() {
        Ok(()) => report.did(format!("{list}, unpacked under target/vm")),
        Err(error) => report.lacks(format!("{list} for `vm --storage` ({error:#})")),
    }
}

/// The directory with the unpacked files.
pub(crate) fn tree() -> PathBuf {
    shell::target().join("vm/storage")
}

fn download() -> Result<()> {
    if shell::is_root() {
        apt::update()?;
    }
    // The guest sees the host's files, so it needs only the packages that the host lacks.
    let plan = shell::run_quietly(
        shell::command("apt-get").args(["--simulate", "--no-install-recommends", "install"]).args(PACKAGES),
    )?;
    let missing = plan.lines().filter_map(|line| line.strip_prefix("Inst ")?.split(' ').next());
    // Only Samba's administration tools use Python.
    let needed: Vec<&str> = missing
        .filter(|name| !name.starts_with("python") && !PACKAGES.contains(name))
        .chain(PACKAGES)
        .collect();
    let temporary = tree().with_extension("new");
    apt::unpack(&needed, &temporary)?;
    fs::rename(&temporary, tree()).context("target/vm/storage")
}

const PACKAGES: [&str; 5] = ["nfs-kernel-server", "samba", "btrfs-progs", "dosfstools", "xfsprogs"];
