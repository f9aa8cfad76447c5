//! The guest agent and the AppArmor profiles, for the tests of `dwcp vm`. They are unpacked under `target/vm` and never
//! installed, so that no service starts and no profile is loaded on the host.
use std::fs;

use anyhow::{Context as _, Result};

use super::{Report, apt};
use crate::shell;

/// Downloads and unpacks the packages if they are missing, and records any failure in `report`.
pub(super) fn fetch(report: &mut Report) {
    let tree = shell::target().join("vm/guests");
    if tree.exists() {
        return;
    }
    let download = || -> Result<()> {
        if shell::is_root() {
            apt::update()?;
        }
        let temporary = tree.with_extension("new");
        apt::unpack(&PACKAGES, &temporary)?;
        fs::rename(&temporary, &tree).context("target/vm/guests")
    };
    let list = PACKAGES.join(" ");
    match download() {
        Ok(()) => report.did(format!("{list}, unpacked under target/vm")),
        Err(error) => report.lacks(format!("{list} for the tests of `dwcp vm` ({error:#})")),
    }
}

const PACKAGES: [&str; 3] = ["qemu-guest-agent", "apparmor", "libvirt-daemon-system"];
