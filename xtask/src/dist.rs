//! `dist`: builds the [tarball](crate::tarball) and a Debian package of a release build. `install` fills a staging
//! root and dpkg-deb packs it. The maintainer scripts are in this file. Nothing is published.
use std::{
    fs,
    os::unix::fs::PermissionsExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, Result};

use crate::{Outcome, build, install, linkage, package_version, remote, shell, tarball};

/// Entry point of the command.
///
/// # Errors
/// A build fails, or a file cannot be written.
pub(crate) fn run(arguments: &[String]) -> Result<Outcome> {
    match arguments {
        [] => {}
        [only] if only == "--remote-only" => return remote::build(&build::release_directory()),
        _ => {
            eprintln!("xtask dist: unknown arguments '{}'; it takes only --remote-only", arguments.join(" "));
            return Ok(Outcome::Usage);
        }
    }
    let built = build::with_trainer()?;
    let outcome = pack_with_remote_programs(&built);
    // `install` does not rebuild these programs, so after a change of the code it would copy outdated ones.
    remote::remove(&built)?;
    outcome
}

fn pack_with_remote_programs(built: &Path) -> Result<Outcome> {
    let directory = shell::target().join("dist");
    let outcome = remote::build(built)?;
    println!("dist: {}", tarball::pack(built, &directory)?.display());
    if shell::find("dpkg-deb").is_none() {
        println!("dist: the Debian package is skipped: this system has no dpkg-deb");
        return Ok(Outcome::Skipped);
    }
    println!("dist: {}", package(built, &directory, "xz")?.display());
    Ok(outcome)
}

/// Packages the programs in `built` and returns the package's path in `directory`. `compression` is a dpkg-deb
/// compressor.
///
/// # Errors
/// A program is missing or needs more than a plain host has, or a file cannot be written.
pub(crate) fn package(built: &Path, directory: &Path, compression: &str) -> Result<PathBuf> {
    let staged = directory.join("root");
    if staged.exists() {
        fs::remove_dir_all(&staged).with_context(|| staged.display().to_string())?;
    }
    let root =
        fs::create_dir_all(&staged).and_then(|()| staged.canonicalize()).context("target/dist/root")?;
    install::stage(&root, built)?;
    strip(&root)?;
    let glibc = linkage::check(&programs(&root))?;
    remove_packages(directory)?;
    // The units and the service's user need systemd.
    pack(&root, directory, &format!("libc6 (>= {glibc}), libgcc-s1, systemd"), compression)
}

/// Strips the programs if `strip` is installed. The eBPF object keeps its debug information, which the kernel reads.
fn strip(root: &Path) -> Result<()> {
    if shell::find("strip").is_none() {
        println!("dist: the programs keep their debug information: no strip here");
        return Ok(());
    }
    shell::run_quietly(shell::command("strip").args(programs(root)))?;
    Ok(())
}

/// Packs a staging root and returns the package's path.
fn pack(root: &Path, directory: &Path, depends: &str, compression: &str) -> Result<PathBuf> {
    let architecture =
        shell::run_quietly(shell::command("dpkg").arg("--print-architecture"))?.trim().to_owned();
    let version = package_version::of(env!("CARGO_PKG_VERSION"), &shell::root())?;
    let usage = shell::run_quietly(shell::command("du").args(["-sk", "--apparent-size"]).arg(root))?;
    let installed_kib = usage.split_whitespace().next().context("du has printed nothing")?;
    let control = root.join("DEBIAN");
    fs::create_dir_all(&control).with_context(|| control.display().to_string())?;
    let fields = format!(
        "Package: dwcp\nVersion: {version}\nArchitecture: {architecture}\nMaintainer: The DWCP developers <dwcp@localhost>\n\
         Section: net\nPriority: optional\nInstalled-Size: {installed_kib}\nDepends: {depends}\n\
         Description: moves data between sites\n Files, disk images and trees over many lanes at once, verified and durable at the other end.\n"
    );
    write(&control.join("control"), &fields, 0o644)?;
    // dpkg preserves local changes to these files.
    write(&control.join("conffiles"), "/etc/dwcp/config.yaml\n", 0o644)?;
    for (name, script) in [("postinst", POSTINST), ("prerm", PRERM), ("postrm", POSTRM)] {
        write(&control.join(name), script, 0o755)?;
    }
    let package = directory.join(format!("dwcp_{version}_{architecture}.deb"));
    shell::run_quietly(
        shell::command("dpkg-deb")
            .args(["--root-owner-group", "-Z", compression, "--build"])
            .arg(root)
            .arg(&package),
    )?;
    Ok(package)
}

/// Removes the packages of earlier builds, so that `*.deb` names only the new one.
fn remove_packages(directory: &Path) -> Result<()> {
    for entry in fs::read_dir(directory)? {
        let entry = entry?;
        if entry.file_name().to_str().is_some_and(|name| name.starts_with("dwcp_") && name.ends_with(".deb"))
        {
            fs::remove_file(entry.path()).with_context(|| entry.path().display().to_string())?;
        }
    }
    Ok(())
}

fn write(path: &Path, text: &str, mode: u32) -> Result<()> {
    let written =
        fs::write(path, text).and_then(|()| fs::set_permissions(path, fs::Permissions::from_mode(mode)));
    written.with_context(|| path.display().to_string())
}

/// The staged executables.
fn programs(root: &Path) -> Vec<PathBuf> {
    let trainer = Some(root.join("usr/libexec/dwcp/dwcp-train")).filter(|path| path.is_file());
    PROGRAMS.map(|program| root.join(program)).into_iter().chain(trainer).collect()
}

const PROGRAMS: [&str; 3] =
    ["usr/bin/dwcp", "usr/libexec/dwcp/dwcp-control", "usr/libexec/dwcp/dwcp-dataplane"];

/// Creates the user and directories, and restarts a running node after an upgrade. Restarting the dataplane closes
/// lanes and tunnels, so it is restarted only if its binary changed. State that an earlier version stored directly in
/// /var/lib/dwcp stays there and is reached through a symlink.
const POSTINST: &str = "\
#!/bin/sh
set -e
if [ \"$1\" = configure ]; then
    systemd-sysusers dwcp.conf
    systemd-tmpfiles --create dwcp.conf
    # A container cannot load modules. dwcp doctor reports if BBR is missing.
    modprobe -b tcp_bbr 2>/dev/null || true
    if [ -e /var/lib/dwcp/identity.pem ] && [ ! -e /var/lib/dwcp/state ]; then
        ln -s . /var/lib/dwcp/state
    fi
    unit=/etc/systemd/system/dwcp-dataplane.service
    if [ -e $unit ] && ! grep -q '^ExecStart=/usr/libexec/dwcp/' $unit; then
        echo 'dwcp: units in /etc/systemd/system hide those of this package, and start another version:' >&2
        echo 'dwcp: cargo xtask install --uninstall removes them; then systemctl restart dwcp' >&2
    fi
    if [ -d /run/systemd/system ]; then
        systemctl daemon-reload
        if [ -n \"$2\" ]; then
            units=dwcp-manager.service
            pid=$(systemctl show --value --property=MainPID dwcp-dataplane.service)
            if [ \"$pid\" != 0 ] && ! cmp -s \"/proc/$pid/exe\" /usr/libexec/dwcp/dwcp-dataplane; then
                echo 'dwcp: restarting the dataplane because its binary changed; transfers will resume'
                units=\"$units dwcp-dataplane.service\"
            fi
            systemctl try-restart $units
        fi
    fi
fi
";
const PRERM: &str = "\
#!/bin/sh
set -e
if [ \"$1\" = remove ] && [ -d /run/systemd/system ]; then
    systemctl disable --now dwcp.service dwcp-manager.service dwcp-dataplane.service
    systemctl stop 'dwcp-reload@*'
fi
";
/// Removal keeps configuration, identity and state; purging deletes them. The user is kept, as Debian policy requires,
/// because it owns files in exports and its UID must not be reused.
const POSTRM: &str = "\
#!/bin/sh
set -e
if [ \"$1\" = purge ]; then
    rm -rf /var/lib/dwcp /var/cache/dwcp /var/log/dwcp /var/log/dwcp.log /var/backups/dwcp /run/dwcp /sys/fs/bpf/dwcp
    rm -f /etc/systemd/system/dwcp-dataplane.service.d/grants.conf
    rmdir /etc/systemd/system/dwcp-dataplane.service.d 2>/dev/null || true
    rm -rf /etc/systemd/system/sockets.target.wants/dwcp-reload@*.socket /run/dwcp-reload
    rmdir --ignore-fail-on-non-empty /etc/dwcp/certs /etc/dwcp 2>/dev/null || true
    # The empty mount point for pinned objects, left by the unit's BindPaths.
    rmdir /run/dwcp-bpf 2>/dev/null || true
fi
if [ -d /run/systemd/system ]; then
    systemctl daemon-reload
fi
";

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;

    #[test]
    fn the_package_has_its_files_fields_and_scripts() {
        if shell::find("dpkg-deb").is_none() {
            println!("skipped: this system has no dpkg-deb");
            return;
        }
        let directory = std::env::temp_dir().join(format!("dwcp-dist-{}", std::process::id()));
        let root = directory.join("root");
        fs::create_dir_all(root.join("etc/dwcp")).unwrap();
        fs::write(root.join("etc/dwcp/config.yaml"), "enabled: true\n").unwrap();
        let package = pack(&root, &directory, "libc6, systemd", "xz").unwrap();
        let ask =
            |option: &str| shell::run_quietly(shell::command("dpkg-deb").arg(option).arg(&package)).unwrap();
        let fields = ask("--field");
        assert!(
            fields.contains("Package: dwcp\n") && fields.contains("Depends: libc6, systemd\n"),
            "{fields}"
        );
        assert!(ask("--contents").contains("./etc/dwcp/config.yaml"));
        let info = ask("--info");
        for part in ["conffiles", "postinst", "prerm", "postrm"] {
            assert!(info.contains(part), "{info}");
        }
        for script in [POSTINST, PRERM, POSTRM] {
            let checked = Command::new("sh").arg("-n").arg("-c").arg(script).status().unwrap();
            assert!(checked.success(), "{script}");
        }
        fs::remove_dir_all(directory).unwrap();
    }
}
