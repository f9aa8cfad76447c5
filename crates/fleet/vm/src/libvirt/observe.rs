//! Builds a [`View`] from libvirt and the file system. It changes nothing.
use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use nix::sys::stat::{major, minor};

use super::definition::{self, Definition};
use super::state::{self, GuestDirectory};
use super::virsh::{Programs, field};
use super::{Host, backup, domain, drill, edit, files, overlays, side_files, stage, survey};
use crate::Problem;
use crate::decide::{Domain, Shape, State, View};
use crate::record::{GuestFile, Record, Role, Stamp};

/// A domain, as one round of questions to libvirt has found it.
pub(super) struct Observed {
    pub(super) shape: Shape,
    /// The persistent definition, in the form for another host.
    pub(super) stored_xml: String,
    pub(super) stored: Definition,
    /// The definition with which the guest runs, or else the persistent one.
    pub(super) present: Definition,
    pub(super) autostart: bool,
    pub(super) has_checkpoints: bool,
}

/// The names of all guests that libvirt or a record knows, with their records, domains and stamps. It takes no lock.
///
/// # Errors
/// libvirt cannot be reached, or a record cannot be read.
pub fn guests() -> Result<Vec<(String, View)>, Problem> {
    state::require_root()?;
    let programs = Programs::default();
    let mut names = BTreeSet::from_iter(GuestDirectory::names());
    names.extend(programs.domains()?.into_iter().map(|(_, name)| name));
    names.retain(|name| !name.starts_with(drill::PREFIX));
    let mut guests = Vec::new();
    for name in names {
        let directory = GuestDirectory::of(&name)?;
        let mut view = View { domain: programs.domain(&name)?, ..View::default() };
        // A refresh changes the record before and after it changes the files.
        while let record = directory.read()?
            && record != view.record
        {
            view.stamps = record.iter().flat_map(|record| stamps(&name, &directory, record)).collect();
            view.record = record;
        }
        if view.record.is_some() || view.domain.is_some() {
            guests.push((name, view));
        }
    }
    Ok(guests)
}

pub(super) fn view(host: &Host) -> Result<View, Problem> {
    let mut view = View { domain: host.programs.domain(&host.guest)?, ..View::default() };
    let Some(record) = host.directory.read()? else { return Ok(view) };
    let is_source = matches!(record.role, Role::Primary | Role::Leaving(_));
    let mut observed = None;
    if let Some(own) = view.domain.as_ref().filter(|domain| is_source && domain.uuid == record.layout.uuid) {
        match of_domain(&host.programs, own) {
            Ok(found) => observed = Some(found),
            // A migration that ends removes the domain between two questions.
            Err(_) if host.programs.domain(&host.guest)?.is_none() => view.domain = None,
            Err(problem) => return Err(problem),
        }
    }
    view.overlays = overlays::list(host, &record, observed.as_ref())?;
    view.stamps = stamps(&host.guest, &host.directory, &record);
    if record.is_frozen && observed.as_ref().is_some_and(|found| found.shape.is_active) {
        view.has_backup = !record.has_overlays && backup::job(host, &record).is_some();
        view.has_copies = side_files::are_copied(host, &record);
    }
    view.was_redefined = domain::departed(host).is_some_and(|xml| !is_same(&xml, &record.layout.xml));
    Ok(View { record: Some(record), shape: observed.map(|found| found.shape), ..view })
}

pub(super) fn of_domain(programs: &Programs, domain: &Domain) -> Result<Observed, Problem> {
    let stored = "dumpxml --inactive --migratable --security-info";
    let [info, stored_xml, present_xml, checkpoints, snapshots] = programs.ask_all(
        &domain.uuid,
        ["dominfo", stored, "dumpxml", "checkpoint-list --name", "snapshot-list --name"],
    )?;
    let is_active = Programs::state_in(&info) != State::Off;
    let stored = files::list(programs, &stored_xml)?;
    let present = if is_active { files::list(programs, &present_xml)? } else { stored.clone() };
    let has_checkpoints = !checkpoints.trim().is_empty();
    let autostart = field(&info, "Autostart") == Some("enable");
    let (disks, others): (Vec<_>, Vec<_>) = stored.files.iter().partition(|file| file.is_disk());
    let blank = |file: &&GuestFile| GuestFile::new(&file.target, "", crate::record::FileKind::Image, "");
    let without_paths = edit::rewritten(&stored_xml, &Vec::from_iter(disks.iter().map(blank)), &[])?;
    let chain = |file: &GuestFile| (file.target.clone(), file.chain().cloned().collect());
    let shape = Shape {
        definition: format!(
            "{:?} {others:?} {autostart}",
            without_paths.split_whitespace().collect::<String>()
        ),
        chains: present.files.iter().filter(|file| file.is_disk()).map(chain).collect(),
        stored: disks.iter().map(|file| (file.target.clone(), file.path.clone())).collect(),
        is_active,
        has_managed_save: field(&info, "Managed save") == Some("yes"),
        has_snapshots: has_checkpoints || !snapshots.trim().is_empty(),
        has_block_job: present.has_block_job,
    };
    Ok(Observed { shape, stored_xml, stored, present, autostart, has_checkpoints })
}

/// The versions of the files on which the record's role depends.
pub(super) fn stamps(guest: &str, directory: &GuestDirectory, record: &Record) -> Vec<Stamp> {
    let is_source = matches!(record.role, Role::Primary | Role::Leaving(_));
    // A running guest keeps writing its UEFI variables and its TPM's state, and the migration carries them.
    let files = record.layout.files.iter().filter(|file| file.is_disk() || !record.has_overlays);
    let mut stamps = Vec::new();
    for file in files {
        let version = if record.is_staged && stage::is_whole(directory, file) {
            Some("staged".to_owned())
        } else if is_source {
            strict_version(&file.path)
        } else {
            version(&file.path)
        };
        stamps.push(Stamp { path: file.path.clone(), version });
        let backing = file.backing.iter();
        stamps.extend(
            backing.map(|layer| Stamp { path: layer.path.clone(), version: self::version(&layer.path) }),
        );
    }
    if is_source && !record.has_overlays {
        // libvirt logs each start. That shows a start even if no write has reached the disks yet.
        let path = format!("/var/log/libvirt/qemu/{guest}.log");
        stamps.push(Stamp { version: Some(version(&path).unwrap_or_default()), path });
    }
    stamps
}

/// The size and the mtime. libvirt changes the ctime of every file that a guest reads, when it sets the owner.
pub(super) fn version(path: &str) -> Option<String> {
    let found = fs::metadata(path).ok()?;
    if found.file_type().is_block_device() {
        return Some(format!("{} {}", survey::sizes(path).ok()?.length, writes_to(found.rdev())));
    }
    Some(format!("{} {}.{}", found.len(), found.mtime(), found.mtime_nsec()))
}

/// A device has no mtime, but the kernel counts its written and discarded sectors since the boot (docs.kernel.org/block/stat.html).
fn writes_to(device: u64) -> String {
    let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
    let statistics = read(&format!("/sys/dev/block/{}:{}/stat", major(device), minor(device)));
    let [written, discarded] =
        [6, 13].map(|index| statistics.split_whitespace().nth(index).unwrap_or_default());
    format!("{} {written} {discarded}", read("/proc/sys/kernel/random/boot_id").trim())
}

/// Also notices a file that has been replaced by one with the same mtime.
fn strict_version(path: &str) -> Option<String> {
    let found = fs::metadata(Path::new(path)).ok()?;
    if !found.is_file() {
        return version(path);
    }
    Some(format!("{} {} {}.{}", version(path)?, found.ino(), found.ctime(), found.ctime_nsec()))
}

fn is_same(first: &str, second: &str) -> bool {
    definition::parse(first).is_ok() && first.split_whitespace().eq(second.split_whitespace())
}
