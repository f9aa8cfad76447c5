//! The stage files, in which a new version arrives while the old one stays complete.
use std::fs::{self, File};
use std::os::unix::fs::{OpenOptionsExt as _, chown};
use std::path::Path;

use super::{Host, state};
use crate::Problem;
use crate::record::{FileKind, GuestFile, Record};

/// A stage file from an interrupted run stays, because it is closer to the source than the old version.
pub(super) fn prepare(host: &Host, record: &Record) -> Result<(), Problem> {
    for file in &record.staging {
        let stage = host.directory.stage(file);
        if Path::new(&stage).exists() {
            continue;
        }
        // A partial copy would make the transfer send the rest, so it gets another name.
        let partial = format!("{stage}{PARTIAL}");
        create_private(&partial)?;
        match file.kind {
            FileKind::Device => host
                .programs
                .run("qemu-img", &["convert", "-f", "raw", "-O", "raw", &file.path, &partial])
                .map(drop)?,
            FileKind::Image | FileKind::Variables if Path::new(&file.path).exists() => {
                copy(host, &file.path, &partial)?
            }
            FileKind::Image | FileKind::Variables => {}
        }
        // The transfer writes only the differences, so it relies on this copy being durable.
        state::flush(Path::new(&partial))?;
        fs::rename(&partial, &stage).map_err(Problem::at("create", &stage))?;
        state::flush(state::parent(Path::new(&stage)))?;
    }
    Ok(())
}

pub(super) fn install(host: &Host, record: &Record) -> Result<(), Problem> {
    let owner = host.programs.qemu_owner()?;
    for file in &record.layout.files {
        let stage = host.directory.stage(file);
        if !Path::new(&stage).exists() {
            continue;
        }
        if file.kind == FileKind::Device {
            write_device(host, &stage, file)?;
            state::remove(Path::new(&stage))?;
        } else {
            give(&stage, owner)?;
            let path = Path::new(&file.path);
            fs::rename(&stage, path).map_err(Problem::at("replace", path))?;
            state::flush(state::parent(path))?;
        }
    }
    Ok(())
}

pub(super) fn install_copy(host: &Host, record: &Record) -> Result<(), Problem> {
    let owner = host.programs.qemu_owner()?;
    for file in &record.layout.files {
        let stage = host.directory.stage(file);
        if file.kind == FileKind::Device {
            write_device(host, &stage, file)?;
            continue;
        }
        create_private(&file.path)?;
        copy(host, &stage, &file.path)?;
        give(&file.path, owner)?;
        state::flush(Path::new(&file.path))?;
        state::flush(state::parent(Path::new(&file.path)))?;
    }
    Ok(())
}

pub(super) fn remove(host: &Host, record: &Record) -> Result<(), Problem> {
    let stages = record.staging.iter().map(|file| host.directory.stage(file));
    stages
        .flat_map(|stage| [format!("{stage}{PARTIAL}"), stage])
        .try_for_each(|path| state::remove(Path::new(&path)))
}

/// Replaces a file with an empty one. A QEMU that is still exiting keeps the old one.
pub(super) fn create_private(path: &str) -> Result<(), Problem> {
    state::remove(Path::new(path))?;
    File::options()
        .write(true)
        .create_new(true)
        .mode(0o600)
        .open(path)
        .map(drop)
        .map_err(Problem::at("create", path))
}

fn copy(host: &Host, from: &str, to: &str) -> Result<(), Problem> {
    host.programs.run("cp", &["--reflink=auto", from, to]).map(drop)
}

fn write_device(host: &Host, stage: &str, file: &GuestFile) -> Result<(), Problem> {
    host.programs
        .run("qemu-img", &["convert", "-n", "-t", "none", "-f", "raw", "-O", "raw", stage, &file.path])?;
    state::flush(Path::new(&file.path))
}

/// libvirt does not change the owner itself if `dynamic_ownership` is off.
pub(super) fn give(path: &str, owner: (u32, u32)) -> Result<(), Problem> {
    chown(path, Some(owner.0), Some(owner.1)).map_err(Problem::at("change the owner of", path))
}

const PARTIAL: &str = ".new";
