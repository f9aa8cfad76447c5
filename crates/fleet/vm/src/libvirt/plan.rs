//! Decides where each file of a guest arrives, and which disks a bitmap can track.
use super::definition::Definition;
use super::observe::{self, Observed};
use super::{Host, PathMap, edit, files};
use crate::Problem;
use crate::decide::{Basis, Goal, Plan, Settings, View};
use crate::record::{FileKind, GuestFile, Layout, Role, TrackedDisk};

/// What `qemu-img` reports about the top file of a disk.
#[derive(Default)]
pub(super) struct Image {
    pub(super) guest_bytes: Option<u64>,
    can_store_bitmaps: bool,
    pub(super) has_snapshots: bool,
    /// It has a data file, or is encrypted.
    pub(super) is_unsupported: bool,
}

/// `images` describes the files that the guest uses now.
pub(super) fn new(
    host: &Host,
    settings: &Settings,
    maps: &[PathMap],
    far: &View,
    found: &Observed,
    images: &[Image],
) -> Result<Plan, Problem> {
    let Observed { stored, present, stored_xml, .. } = found;
    let place = |file| far_file(settings, maps, far, file, mapped(stored, file, maps));
    let far_files = Vec::from_iter(present.files.iter().map(place));
    let layout = |xml, files| Layout { uuid: stored.uuid.clone(), xml, autostart: found.autostart, files };
    let far_xml = edit::rewritten(&files::with_paths(&host.programs, stored_xml)?, &far_files, maps)?;
    let mut plan = Plan {
        near: layout(stored_xml.clone(), present.files.clone()),
        far: layout(far_xml, far_files),
        shape: found.shape.clone(),
        ..Plan::default()
    };
    for (file, image) in present.files.iter().zip(images) {
        match settings.goal {
            Goal::Move if image.has_snapshots => plan.verbatim.push(file.target.clone()),
            Goal::Move => {}
            Goal::Sync => plan.tracked.extend(tracked(file, image)),
        }
    }
    let record = host.directory.read()?.filter(|record| record.layout.uuid == stored.uuid);
    plan.basis = record.and_then(|record| Basis::of(&record, &plan.tracked, far, &plan.far.files));
    Ok(plan)
}

/// Returns `None` if the disk gets no bitmap.
pub(super) fn tracked(file: &GuestFile, image: &Image) -> Option<TrackedDisk> {
    // QEMU does not return a disk with a bitmap to an internal snapshot.
    if !image.can_store_bitmaps || image.has_snapshots {
        return None;
    }
    let backing = Vec::from_iter(file.backing.iter().map(|layer| observe::version(&layer.path)));
    let identity = format!("{:?}", (image.guest_bytes, Vec::from_iter(file.chain()), backing));
    Some(TrackedDisk { target: file.target.clone(), identity })
}

pub(super) fn image(host: &Host, file: &GuestFile) -> Result<Image, Problem> {
    if file.format != "qcow2" {
        return Ok(Image::default());
    }
    let info = host.programs.image_info("qcow2", &file.path)?;
    let specific = &info["format-specific"]["data"];
    Ok(Image {
        guest_bytes: info["virtual-size"].as_u64(),
        can_store_bitmaps: specific["compat"] != "0.10",
        has_snapshots: info["snapshots"].is_array(),
        is_unsupported: specific["data-file"].is_string() || info["encrypted"] == true,
    })
}

/// The file at the destination, without backing files. A disk is a device there if its path is under `/dev`.
pub(super) fn mapped(guest: &Definition, file: &GuestFile, maps: &[PathMap]) -> GuestFile {
    // libvirt looks for these files only at their usual paths.
    if files::implied(guest).contains(file) {
        return file.clone();
    }
    let path = PathMap::apply(maps, &file.path);
    let kind = match file.kind {
        kind if path == file.path || !file.is_disk() => kind,
        _ if path.starts_with("/dev/") && !path.starts_with("/dev/shm/") => FileKind::Device,
        _ => FileKind::Image,
    };
    GuestFile::new(&file.target, &path, kind, &file.format)
}

/// Snapshots and commits give a disk another top file. Its standby then keeps its path and its format.
fn far_file(
    settings: &Settings,
    maps: &[PathMap],
    far: &View,
    near: &GuestFile,
    mapped: GuestFile,
) -> GuestFile {
    let standby = far.record.iter().filter(|record| record.role == Role::Standby && !settings.overwrites);
    let earlier = standby.flat_map(|record| record.layout.disks()).find(|own| own.target == near.target);
    let Some(earlier) =
        earlier.filter(|own| own.path != mapped.path && ["raw", "qcow2"].contains(&&*own.format))
    else {
        return mapped;
    };
    let is_related = near.chain().any(|path| earlier.chain().any(|own| *own == PathMap::apply(maps, path)));
    // A commit leaves no trace of the earlier top. The paths of a standby do not matter as those of a moved guest do.
    let is_refresh = settings.goal == Goal::Sync && !PathMap::names(maps, &near.path);
    if is_related || is_refresh { GuestFile { backing: Vec::new(), ..earlier.clone() } } else { mapped }
}
