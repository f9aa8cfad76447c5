//! Lists every file of a guest. The source copies by this list, and the destination spares the files of its own guests.
use std::collections::BTreeSet;
use std::path::Path;

use super::definition::{self, Definition};
use super::virsh::Programs;
use super::{edit, state};
use crate::Problem;
use crate::record::{FileKind, GuestFile, Layer};

/// Reads a definition, and completes it with the files that it only implies: those of volumes, the backing files, the UEFI
/// variables that libvirt chooses, and the TPM's state. Each file that cannot be found is an obstacle.
pub(super) fn list(programs: &Programs, xml: &str) -> Result<Definition, Problem> {
    let xml = with_paths(programs, xml)?;
    let mut found = Definition::parse(&xml)?;
    let mut paths = BTreeSet::from_iter(definition::all_sources(&xml)?);
    for (mut disk, is_complete) in definition::chains(&xml)? {
        let own = found.files.iter_mut().find(|file| file.target == disk.target);
        let followed = if is_complete { Ok(()) } else { follow(programs, &mut disk, &mut paths) };
        paths.extend(disk.chain().cloned());
        let Some(own) = own else { continue };
        let is_readable =
            |layer: &Layer| layer.path.starts_with('/') && ["raw", "qcow2"].contains(&&*layer.format);
        if let Err(problem) = followed {
            found
                .obstacles
                .push(format!("its disk {} cannot be read ({}); repair it", own.target, problem.message));
        } else if !disk.backing.iter().all(is_readable) {
            found.obstacles.push(format!(
                "its disk {} has a backing file that is not a local raw or qcow2 file; flatten it with `virsh blockpull`",
                own.target
            ));
        }
        own.backing = disk.backing;
    }
    found.files.extend(implied(&found));
    // libvirt creates the variables and the TPM's state at the first start.
    paths.extend(found.files.iter().map(|file| file.path.clone()));
    found.files.retain(|file| file.is_disk() || Path::new(&file.path).exists());
    paths.extend(found.media.iter().cloned());
    found.paths = paths;
    Ok(found)
}

/// The files that libvirt names by the guest's name and UUID.
pub(super) fn implied(guest: &Definition) -> Vec<GuestFile> {
    let mut files = Vec::new();
    if guest.has_implied_variables {
        let path = format!("{}/qemu/nvram/{}_VARS.fd", state::LIBVIRT, guest.name);
        files.push(GuestFile::new(definition::VARIABLES, &path, FileKind::Variables, "raw"));
    }
    if let Some(version) = &guest.tpm_version {
        let name = if version == "1.2" { "tpm1.2/tpm-00.permall" } else { "tpm2/tpm2-00.permall" };
        let path = format!("{}/swtpm/{}/{name}", state::LIBVIRT, guest.uuid);
        files.push(GuestFile::new("tpm", &path, FileKind::Tpm, "raw"));
    }
    files
}

/// Replaces each volume of a storage pool by its path.
pub(super) fn with_paths(programs: &Programs, xml: &str) -> Result<String, Problem> {
    edit::with_volumes_resolved(xml, |pool, volume| {
        if let Ok(path) = programs.virsh(&["vol-path", "--pool", pool, "--vol", volume]) {
            return Some(path.trim_end_matches('\n').to_owned());
        }
        // libvirt lists no volumes of a pool that is inactive, but its guests still own their files.
        let pool = programs.virsh(&["pool-dumpxml", "--pool", pool]).ok()?;
        let document = definition::parse(&pool).ok()?;
        let directory = document.descendants().find(|node| node.has_tag_name("path"))?.text()?;
        Some(format!("{directory}/{volume}"))
    })
}

/// The files to which the guest's snapshots would return it.
pub(super) fn of_snapshots(programs: &Programs, uuid: &str) -> Result<Vec<String>, Problem> {
    let mut paths = Vec::new();
    for name in programs.virsh(&["snapshot-list", uuid, "--name"])?.lines().filter(|name| !name.is_empty()) {
        let xml = programs.virsh(&["snapshot-dumpxml", uuid, "--snapshotname", name])?;
        paths.extend(definition::all_sources(&xml)?);
    }
    Ok(paths)
}

/// Adds the backing files that the images name, after those that the definition has named.
fn follow(programs: &Programs, disk: &mut GuestFile, paths: &mut BTreeSet<String>) -> Result<(), Problem> {
    while disk.backing.len() < CHAIN_MAX {
        let (path, format) =
            disk.backing.last().map_or((&disk.path, &disk.format), |last| (&last.path, &last.format));
        // The guest can write any header into a raw disk.
        if format == "raw" {
            return Ok(());
        }
        let info = programs.image_info(format, path)?;
        paths.extend(info["format-specific"]["data"]["data-file"].as_str().map(str::to_owned));
        let Some(backing) = info["full-backing-filename"].as_str() else { return Ok(()) };
        let format = info["backing-filename-format"].as_str();
        let unrecorded =
            format!("{path} does not record its backing file's format, as `qemu-img rebase -u -F` does");
        disk.backing.push(Layer { path: backing.to_owned(), format: format.unwrap_or_default().to_owned() });
        if format.is_none() {
            return Err(Problem::failure(unrecorded));
        }
    }
    Err(Problem::failure(format!("it has more than {CHAIN_MAX} backing files")))
}

/// libvirt's own limit.
const CHAIN_MAX: usize = 200;
