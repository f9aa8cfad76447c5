//! Freezes a moving guest's disks under qcow2 overlays, and merges those again if the guest stays
//! (libvirt.org/kbase/merging_disk_image_chains.html).
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use serde::{Deserialize, Serialize};

use super::block_job::Disk;
use super::definition::{self, Definition, escaped};
use super::observe::{self, Observed};
use super::state::OVERLAY_SUFFIX;
use super::virsh::{Programs, field};
use super::{Host, domain, edit, files, side_files, start_hook, state, survey};
use crate::Problem;
use crate::decide::{Overlay, State};
use crate::record::{FileKind, GuestFile, Record};

/// The durable proof that an overlay has been merged.
#[derive(Serialize, Deserialize)]
struct Merged {
    overlay: Overlay,
    /// The overlay's version, if the guest was shut off. A running guest writes to both files until it leaves the overlay.
    version: Option<String>,
}

pub(super) fn add(host: &Host, record: &Record) -> Result<(), Problem> {
    let uuid = &record.layout.uuid;
    let xml = host.programs.virsh(&["dumpxml", uuid])?;
    let mut disks = String::new();
    for target in definition::targets(&xml)? {
        disks += &match record.layout.disks().find(|file| file.target == target) {
            Some(file) => {
                state::remove(&host.directory.proof_of_merge(&target))?;
                let overlay = escaped(&host.directory.overlay(file));
                format!(
                    "<disk name='{target}' snapshot='external' type='file'><driver type='qcow2'/><source file='{overlay}'/></disk>"
                )
            }
            None => format!("<disk name='{}' snapshot='no'/>", escaped(&target)),
        };
    }
    // libvirt also covers a disk that is attached just now, and ends its overlay's name with the snapshot's.
    let snapshot =
        format!("<domainsnapshot><name>{OVERLAY_SUFFIX}</name><disks>{disks}</disks></domainsnapshot>");
    let create = |options: &[&str]| {
        let fixed = ["snapshot-create", uuid, "--disk-only", "--atomic", "--no-metadata"];
        host.programs.virsh_with_xml(&[&fixed, options, &["--xmlfile"]].concat(), &snapshot).map(drop)
    };
    let has_agent = Definition::parse(&xml)?.has_agent;
    side_files::copy_around(host, record, || {
        // With `--quiesce`, the daemon freezes and thaws within one call, even if this process is killed. A guest whose
        // agent refuses still gets a crash-consistent snapshot.
        if has_agent && create(&["--quiesce"]).is_ok() {
            return Ok(());
        }
        thaw(host, uuid);
        create(&[])
    })?;
    // libvirt leaves the persistent definition of a pool's volume on the frozen file.
    domain::follow_running_disks(host, record)?;
    state::flush_definitions()?;
    record
        .layout
        .disks()
        .try_for_each(|file| state::flush(state::parent(Path::new(&host.directory.overlay(file)))))
}

/// Thaws the guest's file systems, in case libvirt's daemon has died after it froze them.
pub(super) fn thaw(host: &Host, uuid: &str) {
    let xml = host.programs.virsh(&["dumpxml", uuid]);
    if xml.and_then(|xml| Definition::parse(&xml)).is_ok_and(|found| found.has_agent) {
        // An agent that does not answer cannot be helped, and must not prevent the cleaning up.
        drop(host.programs.virsh(&["domfsthaw", uuid]));
    }
}

/// The overlays that exist, those of the largest disks first. Under AppArmor, a pivot can deny the cheap kind of merge to
/// the remaining disks.
pub(super) fn list(
    host: &Host,
    record: &Record,
    observed: Option<&Observed>,
) -> Result<Vec<Overlay>, Problem> {
    let new =
        |file: GuestFile, path: String| Overlay { file, path, bytes: 0, is_merged: false, is_needed: false };
    let mut all = Vec::new();
    // The chain knows best what lies below an overlay, because another program's snapshot may have come first.
    for top in observed.iter().flat_map(|found| &found.present.files) {
        if top.path.ends_with(OVERLAY_SUFFIX) {
            all.extend(below(top).map(|below| new(below, top.path.clone())));
        }
    }
    let proofs = Vec::from_iter(host.directory.proofs_of_merges().filter_map(|path| {
        // A proof that cannot be read only keeps its overlay.
        serde_json::from_slice::<Merged>(&fs::read(path).ok()?).ok()
    }));
    all.extend(proofs.iter().map(|proof| proof.overlay.clone()));
    if record.has_overlays {
        all.extend(record.layout.disks().map(|file| new(file.clone(), host.directory.overlay(file))));
    }
    let mut overlays: Vec<Overlay> = Vec::new();
    for mut overlay in all {
        let Ok(found) = fs::metadata(&overlay.path) else { continue };
        if overlays.iter().any(|listed| listed.path == overlay.path) {
            continue;
        }
        overlay.bytes = found.blocks() * 512;
        let version = observe::version(&overlay.path);
        let proves = |proof: &Merged| {
            proof.overlay.path == overlay.path && (proof.version.is_none() || proof.version == version)
        };
        overlay.is_merged = proofs.iter().any(proves);
        if let Some(observed) = observed {
            overlay.is_needed = is_needed(host, record, observed, &overlay)?;
        }
        overlays.push(overlay);
    }
    overlays.sort_by_key(|overlay| {
        std::cmp::Reverse(survey::sizes(&overlay.file.path).unwrap_or_default().allocated)
    });
    Ok(overlays)
}

/// The disk without its top file.
fn below(top: &GuestFile) -> Option<GuestFile> {
    let (next, rest) = top.backing.split_first()?;
    let kind = if state::is_device(&next.path) { FileKind::Device } else { FileKind::Image };
    Some(GuestFile { backing: rest.to_vec(), ..GuestFile::new(&top.target, &next.path, kind, &next.format) })
}

fn is_needed(host: &Host, record: &Record, observed: &Observed, overlay: &Overlay) -> Result<bool, Problem> {
    // libvirt refuses block jobs while it knows a checkpoint, whose bitmap is in the overlay.
    if observed.has_checkpoints || !Path::new(&overlay.file.path).exists() {
        return Ok(true);
    }
    if observed.shape.has_snapshots
        && files::of_snapshots(&host.programs, &record.layout.uuid)?.contains(&overlay.path)
    {
        return Ok(true);
    }
    Ok(host.programs.image_info("qcow2", &overlay.path)?["snapshots"].is_array())
}

pub(super) fn merge(host: &Host, record: &Record, overlay: &Overlay) -> Result<(), Problem> {
    let mut merged = merge_once(host, record, overlay);
    // A pivot fails if the guest has just written, and a job fails if the guest starts or stops.
    for _ in 1..MERGE_ATTEMPTS {
        merged = merged.or_else(|_| merge_once(host, record, overlay));
    }
    merged.map_err(|problem| {
        problem
            .with_hint("the guest keeps its overlay and all writes; fix the cause, and run the command again")
    })?;
    state::flush_definitions()
}

fn merge_once(host: &Host, record: &Record, overlay: &Overlay) -> Result<(), Problem> {
    let (uuid, file) = (&record.layout.uuid, &overlay.file);
    let disk = Disk { programs: &host.programs, uuid, target: &file.target };
    let on_overlay = || Ok(disk.present()?.filter(|top| top.path == overlay.path));
    if on_overlay()?.is_none() {
        return Ok(());
    }
    let proof = host.directory.proof_of_merge(&file.target);
    let info = host.programs.virsh(&["dominfo", uuid])?;
    if Programs::state_in(&info) == State::Off {
        // The guest will continue on the overlay, whatever its definition says.
        if field(&info, "Managed save") == Some("yes") {
            return Ok(());
        }
        state::remove(&proof)?;
        return merge_offline(host, record, overlay);
    }
    disk.abort();
    // The job of a killed command may have ended with its pivot.
    let Some(top) = on_overlay()? else { return Ok(()) };
    let mirror = |subcommand, options: &[&str]| {
        state::remove(&proof)?;
        disk.mirror(subcommand, options)?;
        // A proof after the pivot would be missing if the command were killed between the two.
        prove(host, overlay, None)?;
        disk.pivot().or_else(|problem| state::remove(&proof).and(Err(problem)))
    };
    if !top.backing.is_empty() {
        // With `--top`, libvirt refuses if a snapshot has come in between. `--shallow` spares the disk's own backing files.
        match mirror("blockcommit", &["--active", "--shallow", "--top", &overlay.path]) {
            // Whenever libvirt rewrites a guest's AppArmor profile, as at its start, it denies writes to all backing files
            // (`add_file_path` in virt-aa-helper.c). Once the overlay has all data, the disk is no longer one.
            Err(problem) if problem.message.contains("Permission denied") => disk.pull()?,
            // If a mirror fails while QEMU 7.2 pauses the guest, its filter stays on the disk, and blocks every later job.
            // Only a new process is free of it. One `virsh` does both, so that the guest returns if this process is killed.
            Err(problem) if problem.message.contains("Need a root block node") => {
                start_hook::note_confirmed(&host.guest)?;
                host.programs.virsh(&[&format!("managedsave {uuid} ; start {uuid}")])?;
                return Err(problem);
            }
            committed => return committed,
        }
    }
    let mut options =
        vec!["--dest", &file.path, "--format", &file.format, "--reuse-external", "--transient-job"];
    options.extend((file.kind == FileKind::Device).then_some("--blockdev"));
    mirror("blockcopy", &options)
}

fn merge_offline(host: &Host, record: &Record, overlay: &Overlay) -> Result<(), Problem> {
    let (programs, uuid, Overlay { file, path, .. }) = (&host.programs, &record.layout.uuid, overlay);
    if programs.image_info("qcow2", path)?["backing-filename"].is_string() {
        // `-d` keeps the overlay's content, so the domain stays valid until it is defined again.
        programs.run("qemu-img", &["commit", "-q", "-d", "-f", "qcow2", path])?;
    } else {
        programs.run("qemu-img", &["convert", "-n", "-f", "qcow2", "-O", &file.format, path, &file.path])?;
    }
    let version = observe::version(path);
    state::flush(Path::new(&file.path))?;
    prove(host, overlay, version.clone())?;
    let Some(before) = define_without(host, record, overlay)? else { return Ok(()) };
    // A guest that has started just before the new definition is on the overlay, or has written to it.
    let present = Disk { programs, uuid, target: &file.target }.present()?;
    if present.is_some_and(|top| top.chain().any(|own| own == path)) || observe::version(path) != version {
        domain::define_xml(host, &before)?;
        domain::follow_running_disks(host, record)?;
    }
    Ok(())
}

/// Returns the persistent definition to the disk if its top is the overlay, and then returns the earlier definition.
fn define_without(host: &Host, record: &Record, overlay: &Overlay) -> Result<Option<String>, Problem> {
    let before = host.programs.stored_xml(&record.layout.uuid)?;
    let file = &overlay.file;
    if !Definition::parse(&before)?.files.iter().any(|top| top.path == overlay.path) {
        return Ok(None);
    }
    let mut xml = edit::rewritten(&before, std::slice::from_ref(file), &[])?;
    if record.layout.disks().any(|own| own.target == file.target && own.path == file.path) {
        xml = edit::with_volume_of(&xml, &record.layout.xml, &file.target)?;
    }
    domain::define_xml(host, &xml).map(|()| Some(before))
}

fn prove(host: &Host, overlay: &Overlay, version: Option<String>) -> Result<(), Problem> {
    let path = host.directory.proof_of_merge(&overlay.file.target);
    let proof = serde_json::to_vec(&Merged { overlay: overlay.clone(), version });
    state::replace(&path, &proof.map_err(Problem::at("write", &path))?, 0o600)
}

pub(super) fn remove(host: &Host, record: &Record, overlay: &Overlay) -> Result<(), Problem> {
    if host.programs.domain(&host.guest)?.is_some() {
        define_without(host, record, overlay)?;
    }
    state::remove(Path::new(&overlay.path))?;
    state::remove(&host.directory.proof_of_merge(&overlay.file.target))
}

/// The record's definition, on the overlays if it has any.
pub(super) fn definition(host: &Host, record: &Record) -> Result<String, Problem> {
    if !record.has_overlays {
        return Ok(record.layout.xml.clone());
    }
    let overlay = |file: &GuestFile| {
        GuestFile::new(&file.target, &host.directory.overlay(file), FileKind::Image, "qcow2")
    };
    edit::rewritten(&record.layout.xml, &Vec::from_iter(record.layout.disks().map(overlay)), &[])
}

const MERGE_ATTEMPTS: usize = 3;
