//! Freezes a guest's disks under qcow2 overlays, and merges those again (libvirt.org/kbase/merging_disk_image_chains.html).
use std::fs;
use std::os::unix::fs::MetadataExt as _;
use std::path::Path;

use super::block_job::Disk;
use super::definition::{self, Definition, active_source, escaped};
use super::{Host, stage, state};
use crate::Problem;
use crate::decide::State;
use crate::record::{FileKind, GuestFile, Record};

pub(super) fn freeze(host: &Host, record: &Record) -> Result<(), Problem> {
    let uuid = &record.layout.uuid;
    let present = Definition::parse(&host.programs.virsh(&["dumpxml", uuid])?)?;
    let frozen = disks(record).map(|file| {
        let overlay = escaped(&host.directory.overlay(file));
        format!("<disk name='{}' snapshot='external' type='file'><driver type='qcow2'/><source file='{overlay}'/></disk>", file.target)
    });
    let others = present
        .read_only_targets
        .iter()
        .map(|target| format!("<disk name='{}' snapshot='no'/>", escaped(target)));
    let snapshot = format!(
        "<domainsnapshot><disks>{}</disks></domainsnapshot>",
        frozen.chain(others).collect::<String>()
    );
    let create = |options: &[&str]| {
        let fixed = ["snapshot-create", uuid, "--disk-only", "--atomic", "--no-metadata"];
        host.programs.virsh_with_xml(&[&fixed, options, &["--xmlfile"]].concat(), &snapshot)
    };
    let variables = record.layout.files.iter().find(|file| file.kind == FileKind::Variables);
    let read = |file: &GuestFile| fs::read(&file.path).map_err(Problem::at("read", &file.path));
    let before = variables.map(read).transpose()?;
    // With `--quiesce`, the daemon freezes and thaws within one call, even if this process is killed. A guest whose agent
    // refuses still gets a crash-consistent snapshot.
    let is_quiesced = present.has_agent && create(&["--quiesce"]).is_ok();
    if !is_quiesced {
        thaw(host, uuid, &present);
        let is_off = host.programs.domain(&host.guest)?.is_some_and(|domain| domain.state == State::Off);
        if is_off {
            disks(record).try_for_each(|file| create_overlay(host, file))?;
        }
        create(if is_off { &["--reuse-external"] } else { &[] })?;
    }
    state::flush_definitions()?;
    for file in disks(record) {
        state::flush(state::parent(Path::new(&host.directory.overlay(file))))?;
    }
    let (Some(file), Some(before)) = (variables, before) else { return Ok(()) };
    if read(file)? != before {
        return Err(Problem::failure("the firmware is writing its variables")
            .with_hint("run the command again after the guest has booted"));
    }
    let copy = host.directory.overlay(file);
    // The copy gets the original's mode before it gets the content.
    fs::copy(&file.path, &copy).and_then(|_| fs::write(&copy, before)).map_err(Problem::at("write", &copy))
}

/// For a guest that is shut off, libvirt would double each comma in the name (`qemuSnapshotCreateInactiveExternal`).
fn create_overlay(host: &Host, file: &GuestFile) -> Result<(), Problem> {
    let overlay = host.directory.overlay(file);
    stage::create_private(&overlay)?;
    host.programs
        .run("qemu-img", &["create", "-f", "qcow2", "-F", &file.format, "-b", &file.path, &overlay])?;
    stage::give(&overlay, host.programs.qemu_owner()?)?;
    state::flush(Path::new(&overlay))
}

fn thaw(host: &Host, uuid: &str, present: &Definition) {
    if present.has_agent {
        // An agent that does not answer cannot be helped, and must not prevent the merge.
        drop(host.programs.virsh(&["domfsthaw", uuid]));
    }
}

/// Only an overlay that the domain still uses is merged. Any other is left over from a finished merge, and is outdated.
pub(super) fn merge(host: &Host, record: &Record) -> Result<(), Problem> {
    let uuid = &record.layout.uuid;
    let xml = host.programs.virsh(&["dumpxml", uuid])?;
    // libvirt's daemon may have died between the freeze and the thaw.
    thaw(host, uuid, &Definition::parse(&xml)?);
    let mut files = Vec::from_iter(disks(record));
    // Under AppArmor, a pivot can deny the cheap kind of merge to the remaining disks.
    files.sort_by_key(|file| {
        std::cmp::Reverse(super::survey::sizes(&file.path).unwrap_or_default().allocated)
    });
    for file in files {
        let mut merged = merge_disk(host, record, file);
        // A pivot fails if the guest has just written, and a job fails if the guest starts or stops.
        for _ in 1..MERGE_ATTEMPTS {
            merged = merged.or_else(|_| merge_disk(host, record, file));
        }
        merged.map_err(|problem| {
            problem.with_hint(
                "the guest keeps its overlay and all writes; fix the cause, and run the command again",
            )
        })?;
    }
    let persistent = host.programs.virsh(&["dumpxml", uuid, "--inactive", "--security-info"])?;
    let sources = definition::all_sources(&persistent)?;
    let outdated =
        Vec::from_iter(disks(record).filter(|file| sources.contains(&host.directory.overlay(file))).cloned());
    if !outdated.is_empty() {
        host.define(&definition::rewritten(&persistent, &outdated, &[])?)?;
    }
    state::flush_definitions()?;
    let sources = definition::all_sources(&host.programs.virsh(&["dumpxml", uuid])?)?;
    if let Some(file) = disks(record).find(|file| sources.contains(&host.directory.overlay(file))) {
        return Err(Problem::failure(format!("the disk {} still uses its overlay", file.target)).with_hint(
            "merge or remove the snapshots that were taken during the copy, and run the command again",
        ));
    }
    remove(host, record)
}

fn merge_disk(host: &Host, record: &Record, file: &GuestFile) -> Result<(), Problem> {
    let (uuid, programs) = (&record.layout.uuid, &host.programs);
    let overlay = host.directory.overlay(file);
    let source = || {
        Ok(active_source(&programs.virsh(&["dumpxml", uuid])?, &file.target)?
            .filter(|(path, _)| *path == overlay))
    };
    if source()?.is_none() {
        return Ok(());
    }
    if programs.domain(&host.guest)?.is_some_and(|domain| domain.state == State::Off) {
        return merge_offline(host, file, &overlay);
    }
    let disk = Disk { programs, uuid, target: &file.target };
    disk.abort();
    let Some((_, has_backing)) = source()? else { return Ok(()) };
    if has_backing {
        match disk.mirror("blockcommit", &["--active"]) {
            // Whenever libvirt rewrites a guest's AppArmor profile, as at its start, it denies writes to all backing files
            // (`add_file_path` in virt-aa-helper.c). Once the overlay has all data, the disk is no longer one.
            Err(problem) if problem.message.contains("Permission denied") => disk.pull()?,
            committed => return committed,
        }
    }
    let mut options =
        vec!["--dest", &file.path, "--format", &file.format, "--reuse-external", "--transient-job"];
    options.extend((file.kind == FileKind::Device).then_some("--blockdev"));
    disk.mirror("blockcopy", &options)
}

fn merge_offline(host: &Host, file: &GuestFile, overlay: &str) -> Result<(), Problem> {
    if host.programs.image_info("qcow2", overlay)?["backing-filename"].is_string() {
        // `-d` keeps the overlay's content, so the domain stays valid until it is defined again.
        host.programs.run("qemu-img", &["commit", "-q", "-d", "-f", "qcow2", overlay])?;
    } else {
        host.programs
            .run("qemu-img", &["convert", "-n", "-f", "qcow2", "-O", &file.format, overlay, &file.path])?;
    }
    state::flush(Path::new(&file.path))
}

pub(super) fn remove(host: &Host, record: &Record) -> Result<(), Problem> {
    record.layout.files.iter().try_for_each(|file| state::remove(Path::new(&host.directory.overlay(file))))
}

/// The record's definition, on the overlays if it has any.
pub(super) fn definition(host: &Host, record: &Record) -> Result<String, Problem> {
    let overlay = |file: &GuestFile| GuestFile {
        target: file.target.clone(),
        path: host.directory.overlay(file),
        kind: FileKind::Image,
        format: "qcow2".to_owned(),
    };
    definition::rewritten(
        &record.layout.xml,
        &Vec::from_iter(disks(record).filter(|_| record.has_overlays).map(overlay)),
        &[],
    )
}

pub(super) fn bytes(host: &Host, record: &Record) -> u64 {
    disks(record)
        .filter_map(|file| fs::metadata(host.directory.overlay(file)).ok())
        .map(|found| found.blocks() * 512)
        .sum()
}

/// Whether the guest has written anything since the freeze.
pub(super) fn are_written(host: &Host, record: &Record) -> Result<bool, Problem> {
    for file in &record.layout.files {
        let overlay = host.directory.overlay(file);
        let is_written = if file.kind == FileKind::Variables {
            fs::read(&overlay).ok() != fs::read(&file.path).ok()
        } else {
            // Without its backing file, the overlay reports only its own clusters as present.
            let alone = serde_json::json!({"driver": "qcow2", "backing": null, "file": {"driver": "file", "filename": overlay}});
            let map = host.programs.run("qemu-img", &["map", "--output=json", &format!("json:{alone}")])?;
            let extents: Vec<serde_json::Value> =
                serde_json::from_str(&map).map_err(Problem::at("read the map of", &overlay))?;
            extents.iter().any(|extent| extent["data"] == true || extent["present"] == true)
        };
        if is_written {
            return Ok(true);
        }
    }
    Ok(false)
}

pub(super) fn disks(record: &Record) -> impl Iterator<Item = &GuestFile> {
    record.layout.files.iter().filter(|file| file.kind != FileKind::Variables)
}

const MERGE_ATTEMPTS: usize = 3;
