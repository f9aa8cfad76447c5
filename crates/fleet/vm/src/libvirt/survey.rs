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
use super::virsh::field;
use super::{Host, PathMap, state};
use crate::Problem;
use crate::decide::{Domain, Goal, Plan, Settings, State};
use crate::record::{FileKind, GuestFile, Layout};

/// The result of the source's checks.
pub struct Survey {
    /// The guest at both hosts.
    pub plan: Plan,
    /// The request for the destination's checks.
    pub needs: Needs,
    /// The first path of each map that applies to nothing of this guest.
    pub unused_maps: Vec<String>,
    /// The files that [`FileNeed::marker`] names, which are removed with this value.
    _markers: Vec<NamedTempFile>,
}

/// What a guest needs from its destination.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Needs {
    pub(super) uuid: String,
    pub(super) overwrites: bool,
    pub(super) machine: Vec<String>,
    pub(super) cpu: Option<String>,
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
    /// The name of a file beside the source's image, or the identity of its device. A destination that finds it shares
    /// the storage.
    pub(super) marker: String,
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct Sizes {
    pub(super) length: u64,
    pub(super) allocated: u64,
}

/// One file of a pass.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Transfer {
    /// The disk's name in the guest.
    pub target: String,
    /// The frozen file at the source.
    pub source: String,
    /// The stage file at the destination.
    pub destination: String,
}

impl Needs {
    /// The data on all disks. A block device counts as full.
    #[must_use]
    pub fn disk_bytes(&self) -> u64 {
        self.files.iter().map(|need| need.sizes.allocated).sum()
    }
}

impl Host {
    /// The stage files that a pass would write. A login must name them before the checks can run.
    #[must_use]
    pub fn stage_files(&self, maps: &[PathMap]) -> Vec<String> {
        // The checks report the cause of a failure, and a guest that has left has nothing to send.
        let Ok(Some(domain)) = self.programs.domain(&self.guest) else { return Vec::new() };
        let files = self
            .programs
            .persistent_xml(&domain.uuid)
            .and_then(|xml| Definition::parse(&xml))
            .unwrap_or_default()
            .files;
        files.iter().map(|file| self.directory.stage(&mapped(file, maps))).collect()
    }

    /// The files that a pass sends.
    #[must_use]
    pub fn transfers(&self, plan: &Plan) -> Vec<Transfer> {
        let transfer = |(near, far): (&GuestFile, &GuestFile)| Transfer {
            target: near.target.clone(),
            source: if near.kind == FileKind::Variables {
                self.directory.overlay(near)
            } else {
                near.path.clone()
            },
            destination: self.directory.stage(far),
        };
        plan.near.files.iter().zip(&plan.far.files).map(transfer).collect()
    }

    /// Checks that the guest can be copied.
    ///
    /// # Errors
    /// A refusal that lists every obstacle.
    pub fn survey(&self, settings: &Settings, maps: &[PathMap]) -> Result<Survey, Problem> {
        let domain =
            self.programs.domain(&self.guest)?.ok_or_else(|| Problem::failure("the guest has vanished"))?;
        let persistent_xml = self.programs.persistent_xml(&domain.uuid)?;
        let mut persistent = Definition::parse(&persistent_xml)?;
        let present = Definition::parse(&self.programs.virsh(&["dumpxml", &domain.uuid])?)?;
        let info = self.programs.virsh(&["dominfo", &domain.uuid])?;
        let mut obstacles = [&persistent.obstacles[..], &present.obstacles].concat();
        if present.files != persistent.files {
            obstacles.push(
                "it runs with other disks than its definition has; restart it, or make both agree".to_owned(),
            );
        }
        // libvirt creates the variables at the first start.
        persistent.files.retain(|file| file.kind != FileKind::Variables || Path::new(&file.path).exists());
        obstacles.extend(self.obstacles_of_files(&persistent, maps)?);
        obstacles.extend(self.obstacles_of_state(&domain, &info, settings.goal)?);
        refuse(&format!("'{}' cannot be copied", self.guest), obstacles)?;

        let far_files = Vec::from_iter(persistent.files.iter().map(|file| mapped(file, maps)));
        let layout = |files: &[GuestFile], maps| {
            let xml = definition::rewritten(&persistent_xml, files, maps)?;
            let autostart = field(&info, "Autostart") == Some("enable");
            Ok(Layout { uuid: domain.uuid.clone(), xml, autostart, files: files.to_vec() })
        };
        let plan = Plan { near: layout(&persistent.files, &[])?, far: layout(&far_files, maps)? };
        let is_live = settings.goal == Goal::Move && domain.state != State::Off;
        let definitions = if is_live { vec![&persistent, &present] } else { vec![&persistent] };
        let all = |list: fn(&Definition) -> &Vec<String>| {
            Vec::from_iter(BTreeSet::from_iter(definitions.iter().flat_map(|found| list(found).clone())))
        };
        let medium = |path: String| {
            Ok((PathMap::apply(maps, &path), sizes(&path).map_err(Problem::at("read", &path))?.length))
        };
        let prefix = format!(".dwcp-probe.{}.", domain.uuid);
        persistent.files.iter().try_for_each(|file| remove_markers(file, &prefix))?;
        let mut markers = Vec::new();
        let files = persistent
            .files
            .iter()
            .zip(far_files)
            .map(|(near, far)| file_need(near, far, &prefix, &mut markers));
        let needs = Needs {
            uuid: domain.uuid.clone(),
            overwrites: settings.overwrites,
            machine: definitions[definitions.len() - 1].machine.clone(),
            cpu: if is_live { self.live_cpu(&present)? } else { persistent.cpu.clone() },
            networks: all(|found| &found.networks),
            interfaces: all(|found| &found.interfaces),
            media: all(|found| &found.media).into_iter().map(medium).collect::<Result<_, Problem>>()?,
            files: files.collect::<Result<_, _>>()?,
            memory_bytes: if is_live { present.memory_bytes } else { 0 },
        };
        let paths =
            || present.files.iter().map(|file| &file.path).chain(&present.media).chain(&persistent.media);
        let unused_maps = maps.iter().filter_map(|map| map.unused(paths())).collect();
        Ok(Survey { plan, needs, unused_maps, _markers: markers })
    }

    fn obstacles_of_files(&self, guest: &Definition, maps: &[PathMap]) -> Result<Vec<String>, Problem> {
        let mut obstacles = Vec::new();
        if guest.files.iter().all(|file| file.kind == FileKind::Variables) && guest.obstacles.is_empty() {
            obstacles.push("it has no writable disk; use `virsh migrate`".to_owned());
        }
        for file in &guest.files {
            let overlay = self.directory.overlay(file);
            if file.format == "qcow2" {
                let info = self.programs.image_info("qcow2", &file.path)?;
                if info["backing-filename"].is_string()
                    || info["format-specific"]["data"]["data-file"].is_string()
                {
                    obstacles.push(format!("its disk {} has a backing file or a data file; flatten it with `virsh blockpull` or `qemu-img convert`", file.target));
                }
            }
            // QEMU pauses a guest whose overlay cannot grow.
            let directory = state::parent(Path::new(&overlay));
            if file.kind != FileKind::Variables && state::free_bytes(directory)? < OVERLAY_SPACE_MIB << 20 {
                obstacles.push(format!("{} has less than {OVERLAY_SPACE_MIB} MiB free for its writes during the copy; free space there", directory.display()));
            }
            if Path::new(&overlay).exists() {
                obstacles.push(format!(
                    "{overlay} is in the way, and may hold writes of an earlier guest; remove it"
                ));
            }
        }
        let far_paths = BTreeSet::from_iter(guest.files.iter().map(|file| PathMap::apply(maps, &file.path)));
        if far_paths.len() < guest.files.len() {
            obstacles.push("two of its disks would get the same path; correct --map".to_owned());
        }
        Ok(obstacles)
    }

    fn obstacles_of_state(&self, domain: &Domain, info: &str, goal: Goal) -> Result<Vec<String>, Problem> {
        let lists = |command| Ok(!self.programs.virsh(&[command, &domain.uuid, "--name"])?.trim().is_empty());
        let is_move = goal == Goal::Move;
        let conditions = [
            (!domain.is_persistent, "it is transient; define it with `virsh define`"),
            (field(info, "Managed save") == Some("yes"), "its RAM is in a saved image; start it first"),
            (is_move && domain.state == State::Paused, "it is paused; resume it or shut it down"),
            (
                is_move && lists("snapshot-list")?,
                "it has snapshots, which libvirt does not migrate; remove them with `virsh snapshot-delete`",
            ),
            (
                lists("checkpoint-list")?,
                "it has checkpoints, whose bitmaps would miss the writes to an overlay; remove them with `virsh checkpoint-delete`",
            ),
        ];
        Ok(conditions.into_iter().filter(|(holds, _)| *holds).map(|(_, text)| text.to_owned()).collect())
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

/// A disk is a device at the destination if its path there is under `/dev`.
fn mapped(file: &GuestFile, maps: &[PathMap]) -> GuestFile {
    let path = PathMap::apply(maps, &file.path);
    let kind = match file.kind {
        kind if path == file.path || kind == FileKind::Variables => kind,
        _ if path.starts_with("/dev/") && !path.starts_with("/dev/shm/") => FileKind::Device,
        _ => FileKind::Image,
    };
    GuestFile { path, kind, ..file.clone() }
}

/// Removes the markers that a killed command has left beside a file. The guest's lock excludes any that are in use.
fn remove_markers(file: &GuestFile, prefix: &str) -> Result<(), Problem> {
    let entries = fs::read_dir(state::parent(Path::new(&file.path))).into_iter().flatten().flatten();
    entries
        .filter(|entry| entry.file_name().as_encoded_bytes().starts_with(prefix.as_bytes()))
        .try_for_each(|entry| state::remove(&entry.path()))
}

fn file_need(
    near: &GuestFile,
    far: GuestFile,
    prefix: &str,
    markers: &mut Vec<NamedTempFile>,
) -> Result<FileNeed, Problem> {
    let sizes = sizes(&near.path).map_err(Problem::at("read", &near.path))?;
    let marker = if near.kind == FileKind::Device {
        device_identity(&near.path).unwrap_or_default()
    } else {
        let directory = state::parent(Path::new(&near.path));
        let marker = tempfile::Builder::new().prefix(prefix).rand_bytes(16).tempfile_in(directory);
        let marker = marker.map_err(Problem::at("create a file in", directory))?;
        let name = marker.path().file_name().unwrap_or_default().display().to_string();
        markers.push(marker);
        name
    };
    Ok(FileNeed { file: far, source: near.path.clone(), sizes, marker })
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

const OVERLAY_SPACE_MIB: u64 = 128;
