//! Finds missing Debian packages and installs them with `apt-get`.
use std::{
    fs,
    path::Path,
    process::Command,
    sync::atomic::{AtomicBool, Ordering},
    time::Duration,
};

use anyhow::{Context as _, Result};

use super::Report;
use crate::shell;

/// Installs those of `packages` that are missing, and records any failure in `report`. Returns whether all are now
/// installed.
pub(crate) fn install(packages: &[&str], report: &mut Report) -> bool {
    if !install_missing(packages, report) {
        return false;
    }
    // apt removes an installed backport that conflicts with a new package, as qemu-utils does with qemu-system-x86.
    // The second pass installs the release's own version of it.
    install_missing(packages, report)
}

fn install_missing(packages: &[&str], report: &mut Report) -> bool {
    let missing = missing(packages);
    if missing.is_empty() {
        return true;
    }
    let list = missing.join(" ");
    if let Some(obstacle) = obstacle() {
        report.lacks(format!("{list} ({obstacle})"));
        return false;
    }
    println!("setup: installing {list}");
    match update().and_then(|()| apt_get(["install", "-y", "--no-install-recommends"], &missing)) {
        Ok(()) => {
            report.did(list);
            true
        }
        Err(error) => {
            report.lacks(format!("{list} ({error:#})"));
            false
        }
    }
}

/// Those of `packages` that are not installed.
pub(crate) fn missing<'a>(packages: &[&'a str]) -> Vec<&'a str> {
    // dpkg-query fails if a name is unknown but still prints the others, so its status is ignored.
    let output = Command::new("dpkg-query")
        .args(["-W", "-f=${Package} ${db:Status-Status}\n"])
        .args(packages)
        .output();
    let Ok(output) = output else {
        return packages.to_vec();
    };
    let text = String::from_utf8_lossy(&output.stdout);
    let installed = |name: &str| text.lines().any(|line| line == format!("{name} installed"));
    packages.iter().copied().filter(|name| !installed(name)).collect()
}

/// Downloads packages and unpacks them into a new `directory`, without installing them.
///
/// # Errors
/// A package cannot be downloaded or unpacked.
pub(crate) fn unpack(packages: &[&str], directory: &Path) -> Result<()> {
    let shown = || directory.display().to_string();
    if directory.exists() {
        fs::remove_dir_all(directory).with_context(shown)?;
    }
    let downloads = directory.join("downloads");
    fs::create_dir_all(&downloads).with_context(shown)?;
    shell::run_quietly(
        shell::command("apt-get").args(["download", "-q", "-q"]).args(packages).current_dir(&downloads),
    )?;
    for package in fs::read_dir(&downloads).with_context(shown)? {
        shell::run_quietly(shell::command("dpkg-deb").arg("-x").arg(package?.path()).arg(directory))?;
    }
    fs::remove_dir_all(&downloads).with_context(shown)
}

/// Why packages cannot be installed, or `None` if they can.
pub(crate) fn obstacle() -> Option<&'static str> {
    if shell::find("apt-get").is_none() {
        return Some("this system has no apt-get");
    }
    (!shell::is_root()).then_some("needs root")
}

/// Refreshes the package lists, at most once per process.
///
/// # Errors
/// apt-get fails.
pub(crate) fn update() -> Result<()> {
    // Relaxed ordering is enough, because only one thread uses the flag. It is a static because the callers share no
    // state.
    if UPDATED.swap(true, Ordering::Relaxed) {
        return Ok(());
    }
    apt_get(["update", "-q", "-q"], &[])
}

fn apt_get<const N: usize>(arguments: [&str; N], packages: &[&str]) -> Result<()> {
    let mut command = shell::command("apt-get");
    command.env("DEBIAN_FRONTEND", "noninteractive");
    // Wait for the lock, because another apt may be running on a fresh machine.
    command.args(["-o", "DPkg::Lock::Timeout=120"]).args(arguments).args(packages);
    shell::run_quietly(&mut shell::bounded(&command, LIMIT))?;
    Ok(())
}

static UPDATED: AtomicBool = AtomicBool::new(false);

const LIMIT: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unknown_packages_are_missing() {
        assert_eq!(missing(&["no-such-package-anywhere"]), ["no-such-package-anywhere"]);
    }
}
