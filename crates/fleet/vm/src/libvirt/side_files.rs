//! Frozen copies of the UEFI variables and the TPM's state. libvirt's backups and snapshots include neither.
use std::fs;
use std::path::Path;

use super::{Host, stage, state};
use crate::Problem;
use crate::record::{GuestFile, Record};

/// Calls `freeze`, and copies the files as they were at its instant. If the guest has changed one meanwhile, there are no
/// copies, and the procedure tries again.
pub(super) fn copy_around(
    host: &Host,
    record: &Record,
    freeze: impl FnOnce() -> Result<(), Problem>,
) -> Result<(), Problem> {
    remove_copies(host, record)?;
    let read = || {
        let read = |file: &GuestFile| fs::read(&file.path).map_err(Problem::at("read", &file.path));
        of(record).map(read).collect::<Result<Vec<_>, _>>()
    };
    let before = read()?;
    freeze()?;
    if read()? != before {
        return Ok(());
    }
    of(record)
        .zip(before)
        .try_for_each(|(file, content)| state::replace(host.directory.copy(file), &content, 0o600))
}

pub(super) fn are_copied(host: &Host, record: &Record) -> bool {
    copied(host, record).count() == of(record).count()
}

pub(super) fn rewind(host: &Host, record: &Record) -> Result<(), Problem> {
    copied(host, record).try_for_each(|file| stage::place_side_file(host, &host.directory.copy(file), file))
}

/// libvirt deletes the TPM's state at the source of a migration.
pub(super) fn restore_missing(host: &Host, record: &Record) -> Result<(), Problem> {
    let mut missing = copied(host, record).filter(|file| !Path::new(&file.path).exists());
    missing.try_for_each(|file| stage::place_side_file(host, &host.directory.copy(file), file))
}

pub(super) fn remove_copies(host: &Host, record: &Record) -> Result<(), Problem> {
    of(record).try_for_each(|file| state::remove(Path::new(&host.directory.copy(file))))
}

fn copied<'a>(host: &Host, record: &'a Record) -> impl Iterator<Item = &'a GuestFile> {
    of(record).filter(|file| Path::new(&host.directory.copy(file)).exists())
}

fn of(record: &Record) -> impl Iterator<Item = &GuestFile> {
    record.layout.files.iter().filter(|file| !file.is_disk())
}
