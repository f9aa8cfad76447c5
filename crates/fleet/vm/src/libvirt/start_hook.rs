//! libvirt's hook before a guest starts (libvirt.org/hooks.html). It keeps a host that returns after a failover from starting
//! its old copy. libvirt waits for the hook, so nothing here calls libvirt.
use std::fs;
use std::path::{Path, PathBuf};

use super::state::{self, GuestDirectory};
use crate::Problem;
use crate::decide::View;
use crate::record::Record;

/// The record of a guest, without its domain. It takes no lock.
///
/// # Errors
/// The user is not root, or the record cannot be read.
pub fn record_only(guest: &str) -> Result<View, Problem> {
    state::require_root()?;
    Ok(View { record: GuestDirectory::of(guest)?.read()?, ..View::default() })
}

/// Notes that this host has been sure of the guest since its boot.
///
/// # Errors
/// The system's error.
pub fn note_confirmed(guest: &str) -> Result<(), Problem> {
    let path = marker(guest)?;
    fs::write(&path, "").map_err(Problem::at("create", &path))
}

/// Notes that this host's standby has been started, so that `dwcp vm` shows it and no later start depends on the link.
///
/// # Errors
/// Another command has the guest, or the record cannot be written.
pub fn note_conflict(guest: &str, host: &str) -> Result<(), Problem> {
    state::remove(&marker(guest)?)?;
    let directory = GuestDirectory::of(guest)?;
    let _lock = directory.lock(std::time::Duration::ZERO, || {})?;
    let Some(record) = directory.read()? else { return Ok(()) };
    directory.write(&Record { conflict: Some(host.to_owned()), ..record })
}

/// Whether [`note_confirmed`] has been called since the host's boot.
#[must_use]
pub fn is_confirmed(guest: &str) -> bool {
    marker(guest).is_ok_and(|path| path.exists())
}

/// libvirt looks for hooks when its daemon starts, as it does when the host returns.
pub(super) fn install() -> Result<(), Problem> {
    let program = std::env::current_exe().map_err(Problem::at("find", "this program"))?;
    let directory = state::parent(&program).display().to_string().replace('\'', r"'\''");
    let script = SCRIPT.replace("DIRECTORY", &directory);
    if fs::read(HOOK).is_ok_and(|installed| installed == script.as_bytes()) {
        return Ok(());
    }
    let hooks = state::parent(Path::new(HOOK));
    fs::create_dir_all(hooks).map_err(Problem::at("create", hooks))?;
    hooks.ancestors().skip(1).take(2).try_for_each(state::flush)?;
    state::replace(HOOK, script.as_bytes(), 0o755)
}

fn marker(guest: &str) -> Result<PathBuf, Problem> {
    Ok(Path::new(state::runtime_directory()?).join(format!("{guest}.confirmed")))
}

const HOOK: &str = "/etc/libvirt/hooks/qemu.d/dwcp";
/// AppArmor lets libvirt's daemon run programs only from the system's own directories, so `env` runs this one.
const SCRIPT: &str = r#"#!/bin/sh
# `dwcp vm` has written this file. Before a guest with a standby starts, it asks whether that standby has been started.
[ "$2" = prepare ] && [ -e "/var/lib/dwcp-vm/$1.guest/record.json" ] || exit 0
/usr/bin/env PATH='DIRECTORY':/usr/local/bin:/usr/bin:/bin dwcp vm check-start -- "$1"
code=$?
# 2 and 127 mean that no installed program has that command.
[ $code = 0 ] || [ $code = 2 ] || [ $code = 127 ]
"#;
