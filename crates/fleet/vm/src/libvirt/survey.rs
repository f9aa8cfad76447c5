//! The source's half of the checks: what the guest consists of, and what it needs from another host.
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::io::{self, Seek as _};
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _};
use std::path::Path;

use nix::sys::stat::{major, minor};
use serde::{Deserialize, Serialize};
use tempfile::NamedTempFile;

use super::definition::{self, Definition};
use super::observe::{self, Observed};
use super::plan::{self, Image};
use super::{Host, PathMap, state};
use crate::Problem;
use crate::decide::{Domain, Goal, Plan, Settings, Stage, State, View};
use crate::record::{FileKind, GuestFile};

/// The result of the source's checks.
pub struct Survey {
    /// The guest at both hosts.
    pub plan: Plan,
    /// The request for the destination's checks.
    pub needs: Needs,
    /// The first path of each map that applies to nothing of this guest.
    pub unused_maps: Vec<String>,
    /// The files that [`FileNeed::marker`] names, which are removed with this value.
    markers: Vec<NamedTempFile>,
}

/// What a guest needs from its destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needs {
    pub(super) uuid: String,
    pub(super) overwrites: bool,
    pub(super) machine: Vec<String>,
    pub(super) cpu: Option<String>,
    pub(super) has_tpm: bool,
    pub(super) networks: Vec<String>,
    pub(super) interfaces: Vec<String>,
    /// The path and the length of each file that is not copied.
    pub(super) media: Vec<(String, u64)>,
    pub(super) files: Vec<FileNeed>,
    /// The guest's RAM if it is moved while it runs, and otherwise zero.
    pub memory_bytes: u64,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct FileNeed {
    /// At the destination.
    pub(super) file: GuestFile,
    pub(super) source: String,
    pub(super) sizes: Sizes,
    /// The form in which it arrives, unless only its changes do.
    pub(super) stage: Option<Stage>,
    /// The name of a file beside the source's image, or the identity of its device. A destination that finds it shares
    /// the storage.
    pub(super) marker: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sizes {
    pub(super) length: u64,
    pub(super) allocated: u64,
}

impl Survey {
    /// Removes the markers, once the destination has looked for them.
    pub fn remove_markers(&mut self) {
        self.markers.clear();
    }
}

impl Needs {
    /// The data on all disks. A block device counts as full.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.files.iter().map(|need| need.sizes.allocated).sum()
    }
}

impl Host {
    /// Checks that the guest can be copied to a host with this view.
    ///
    /// # Errors
    /// A refusal that lists every obstacle.
    pub fn survey(&self, settings: &Settings, maps: &[PathMap], far: &View) -> Result<Survey, Problem> {
        let domain =
            self.programs.domain(&self.guest)?.ok_or_else(|| Problem::failure("the guest has vanished"))?;
        let found = observe::of_domain(&self.programs, &domain)?;
        let Observed { stored, present, .. } = &found;
        let subject = format!("'{}' cannot be copied", self.guest);
        let of_state = obstacles_of_state(&domain, &found, settings.goal);
        refuse(&subject, [stored.obstacles.clone(), present.obstacles.clone(), of_state].concat())?;

        let images =
            present.files.iter().map(|file| plan::image(self, file)).collect::<Result<Vec<_>, _>>()?;
        let plan = plan::new(self, settings, maps, far, &found, &images)?;
        refuse(&subject, self.obstacles_of_files(settings.goal, &plan, &images)?)?;

        let is_live = settings.goal == Goal::Move && plan.shape.is_active;
        let definitions = if is_live { vec![stored, present] } else { vec![stored] };
        let all = |list: fn(&Definition) -> &Vec<String>| {
            Vec::from_iter(BTreeSet::from_iter(definitions.iter().flat_map(|found| list(found).clone())))
        };
        let medium = |path: String| {
            Ok((PathMap::apply(maps, &path), sizes(&path).map_err(Problem::at("read", &path))?.length))
        };
        let prefix = format!(".dwcp-probe.{}.", domain.uuid);
        present.files.iter().try_for_each(|file| remove_markers(file, &prefix))?;
        let mut markers = Vec::new();
        let mut files = Vec::new();
        for ((near, far), image) in plan.near.files.iter().zip(&plan.far.files).zip(&images) {
            files.push(FileNeed {
                file: far.clone(),
                source: near.path.clone(),
                sizes: sizes_at(near, far, image)?,
                stage: (!plan.has_basis(&far.target)).then(|| plan.whole_stage(far)),
                marker: marker(near, &prefix, &mut markers)?,
            });
        }
        let needs = Needs {
            uuid: domain.uuid.clone(),
            overwrites: settings.overwrites,
            machine: definitions[definitions.len() - 1].machine.clone(),
            cpu: if is_live { self.live_cpu(present)? } else { stored.cpu.clone() },
            has_tpm: stored.tpm_version.is_some(),
            networks: all(|found| &found.networks),
            interfaces: all(|found| &found.interfaces),
            media: all(|found| &found.media).into_iter().map(medium).collect::<Result<_, Problem>>()?,
            files,
            memory_bytes: if is_live { present.memory_bytes } else { 0 },
        };
        let unused_maps =
            maps.iter().filter_map(|map| map.unused(present.paths.union(&stored.paths))).collect();
        Ok(Survey { plan, needs, unused_maps, markers })
    }

    fn obstacles_of_files(&self, goal: Goal, plan: &Plan, images: &[Image]) -> Result<Vec<String>, Problem> {
        let mut obstacles = Vec::new();
        if plan.near.disks().next().is_none() {
            obstacles.push("it has no writable disk; use `virsh migrate`".to_owned());
        }
        let files = plan.near.files.iter().zip(&plan.far.files).zip(images);
        for ((file, far), image) in files.filter(|((file, _), _)| file.is_disk()) {
            let target = &file.target;
            if image.is_unsupported {
                obstacles.push(format!(
                    "its disk {target} has a data file or is encrypted; convert it with `qemu-img convert`"
                ));
            }
            if plan.verbatim.contains(target) && (!file.backing.is_empty() || far.format != "qcow2") {
                obstacles.push(format!("its disk {target} has internal snapshots, which would be lost with its backing files; remove them with `qemu-img snapshot -d`"));
            }
            let overlay = self.directory.overlay(file);
            // The guest's writes need the overlay or the scratch file, which are in the same directory.
            let directory = state::parent(Path::new(&overlay));
            if plan.shape.is_active && state::free_bytes(directory)? < WORKING_SPACE_MIB << 20 {
                obstacles.push(format!("{} has less than {WORKING_SPACE_MIB} MiB free for its writes during the copy; free space there", directory.display()));
            }
            if goal == Goal::Move && Path::new(&overlay).exists() {
                obstacles.push(format!(
                    "{overlay} is left from an earlier move, and may hold writes that the disk lacks; remove it if a commit has merged it, and otherwise move it away"
                ));
            }
        }
        if BTreeSet::from_iter(plan.far.files.iter().map(|file| &file.path)).len() < plan.far.files.len() {
            obstacles.push("two of its disks would get the same path; correct --map".to_owned());
        }
        Ok(obstacles)
    }

    /// A running guest keeps the features that it has seen. With the host's own CPU, those are the host's.
    fn live_cpu(&self, present: &Definition) -> Result<Option<String>, Problem> {
        if !present.has_host_cpu {
            return Ok(present.cpu.clone());
        }
        let machine = present.machine.iter().map(String::as_str);
        let capabilities =
            self.programs.virsh(&Vec::from_iter(["domcapabilities"].into_iter().chain(machine)))?;
        let document = definition::parse(&capabilities)?;
        let mode = document
            .descendants()
            .find(|node| node.has_tag_name("mode") && node.attribute("name") == Some("host-model"));
        let parts = mode
            .into_iter()
            .flat_map(|mode| mode.children())
            .filter(|node| ["model", "vendor", "feature"].contains(&node.tag_name().name()));
        let parts: String = parts.map(|node| &capabilities[node.range()]).collect();
        Ok((!parts.is_empty()).then(|| format!("<cpu mode='custom' match='exact'>{parts}</cpu>")))
    }
}

fn obstacles_of_state(domain: &Domain, found: &Observed, goal: Goal) -> Vec<String> {
    let (shape, is_move) = (&found.shape, goal == Goal::Move);
    let tops = |guest: &Definition| {
        Vec::from_iter(guest.files.iter().map(|file| (file.target.clone(), file.path.clone())))
    };
    let conditions = [
        (!domain.is_persistent, "it is transient; define it with `virsh define`"),
        (
            tops(&found.present) != tops(&found.stored),
            "it runs with other disks than its definition has; restart it, or make both agree",
        ),
        (shape.has_managed_save, "its RAM is in a saved image; start it first"),
        (shape.has_block_job, "a block job is copying one of its disks; wait for its end"),
        (is_move && domain.state == State::Paused, "it is paused; resume it or shut it down"),
        (
            is_move && found.has_checkpoints,
            "it has checkpoints, which libvirt does not migrate; remove them with `virsh checkpoint-delete`",
        ),
        (
            is_move && shape.has_snapshots && !found.has_checkpoints,
            "it has snapshots, which libvirt does not migrate; remove them with `virsh snapshot-delete --metadata`",
        ),
    ];
    conditions.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned()).collect()
}

/// Fails if there is any obstacle. Each has the form `cause; fix`.
pub(super) fn refuse(subject: &str, mut obstacles: Vec<String>) -> Result<(), Problem> {
    let mut seen = BTreeSet::new();
    obstacles.retain(|obstacle| seen.insert(obstacle.clone()));
    if obstacles.is_empty() {
        return Ok(());
    }
    let lines: String = obstacles.iter().map(|obstacle| format!("\n  - {obstacle}")).collect();
    Err(Problem { message: format!("{subject}:{lines}"), hint: None, is_refusal: true })
}

/// Removes the markers that a killed command has left beside a file. The guest's lock excludes any that are in use.
fn remove_markers(file: &GuestFile, prefix: &str) -> Result<(), Problem> {
    let entries = fs::read_dir(state::parent(Path::new(&file.path))).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()))
        .try_for_each(|entry| state::remove(&entry.path()))
}

/// As [`FileNeed::marker`].
fn marker(near: &GuestFile, prefix: &str, markers: &mut Vec<NamedTempFile>) -> Result<String, Problem> {
    if near.kind == FileKind::Device {
        return Ok(device_identity(&near.path).unwrap_or_default());
    }
    let directory = state::parent(Path::new(&near.path));
    let marker = tempfile::Builder::new().prefix(prefix).rand_bytes(16).tempfile_in(directory);
    let marker = marker.map_err(Problem::at("create a file in", directory))?;
    let name = marker.path().file_name().unwrap_or_default().display().to_string();
    markers.push(marker);
    Ok(name)
}

/// The sizes that a file will have at the destination, with the data of its backing files.
fn sizes_at(near: &GuestFile, far: &GuestFile, image: &Image) -> Result<Sizes, Problem> {
    let layers = near.chain().map(|path| sizes(path).map_err(Problem::at("read", path)));
    let layers = layers.collect::<Result<Vec<_>, _>>()?;
    let guest_bytes = image.guest_bytes.unwrap_or(layers[0].length);
    Ok(Sizes {
        length: if far.format == "raw" { guest_bytes } else { layers[0].length },
        allocated: layers.iter().map(|layer| layer.allocated).sum::<u64>().min(guest_bytes),
    })
}

pub(super) fn sizes(path: &str) -> io::Result<Sizes> {
    let found = fs::metadata(path)?;
    if !found.file_type().is_block_device() {
        return Ok(Sizes { length: found.len(), allocated: found.len().min(found.blocks() * 512) });
    }
    let length = File::open(path)?.seek(io::SeekFrom::End(0))?;
    Ok(Sizes { length, allocated: length })
}

/// A name that a device has on every host that sees it: its UUID in the device mapper, or its WWID. Any other device
/// counts as local to this kernel.
pub(super) fn device_identity(path: &str) -> Option<String> {
    let device = fs::metadata(path).ok()?.rdev();
    let number = format!("{}:{}", major(device), minor(device));
    let read =
        |path: &str| Some(fs::read_to_string(path).ok()?.trim().to_owned()).filter(|text| !text.is_empty());
    let attribute = |name: &str| read(&format!("/sys/dev/block/{number}/{name}"));
    let of_disk = |prefix: &str| {
        ["dm/uuid", "wwid", "device/wwid"].iter().find_map(|name| attribute(&format!("{prefix}{name}")))
    };
    let global = of_disk("").or_else(|| Some(format!("{} {}", attribute("partition")?, of_disk("../")?)));
    global.or_else(|| Some(format!("{} {number}", read("/proc/sys/kernel/random/boot_id")?)))
}

const WORKING_SPACE_MIB: u64 = 128;
