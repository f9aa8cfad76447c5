//! The destination's half of the checks. They change nothing.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::stage::Names;
use super::survey::{self, FileNeed, Needs, sizes};
use super::virsh::field;
use super::{Host, definition, files, observe, state};
use crate::Problem;
use crate::decide::{Stage, View};
use crate::record::{FileKind, GuestFile, Role, Stamp};

pub(super) fn check(host: &Host, view: &View, needs: &Needs) -> Result<(), Problem> {
    let mut obstacles = Vec::from_iter(of_machine(host, needs));
    obstacles.extend(of_networks(host, needs)?);
    obstacles.extend(of_same_uuid(host, &needs.uuid)?);
    for (path, length) in &needs.media {
        // Firmware differs between distributions, but a migration fails if its size does.
        if sizes(path).ok().is_none_or(|found| found.length != *length) {
            obstacles.push(format!("{path} is missing or has another size, and read-only files are not copied; copy it with `dwcp sync`, eject it, or pass --map"));
        }
    }
    let of_files = of_files(host, view, needs)?;
    if of_files.is_empty() {
        obstacles.extend(of_space(host, needs)?);
    }
    obstacles.extend(of_files);
    obstacles.extend(of_memory(needs.memory_bytes)?);
    refuse(host, obstacles)
}

/// Another program may have created or taken a file while the disks were travelling.
pub(super) fn recheck(host: &Host, view: &View, needs: &Needs) -> Result<(), Problem> {
    // The procedure refuses a domain of the guest's name in its own words.
    if view.domain.is_some() {
        return Ok(());
    }
    refuse(host, [of_same_uuid(host, &needs.uuid)?, of_files(host, view, needs)?].concat())
}

pub(super) fn require_unused(host: &Host, files: &[GuestFile]) -> Result<(), Problem> {
    refuse(host, of_other_guests(host, files.iter())?)
}

fn refuse(host: &Host, obstacles: Vec<String>) -> Result<(), Problem> {
    survey::refuse(&format!("cannot take '{}'", host.guest), obstacles)
}

pub(super) fn of_memory(needed_bytes: u64) -> Result<Option<String>, Problem> {
    let memory = fs::read_to_string("/proc/meminfo").map_err(Problem::at("read", "/proc/meminfo"))?;
    let kib = |name| {
        field(&memory, name).and_then(|value| value.trim_end_matches(" kB").parse::<u64>().ok()).unwrap_or(0)
    };
    let available = 1024 * (kib("MemAvailable") + kib("HugePages_Free") * kib("Hugepagesize"));
    Ok((available < needed_bytes).then(|| {
        format!(
            "it has {} MiB of available memory, and the guest needs {} MiB; stop another guest there",
            available >> 20,
            needed_bytes >> 20
        )
    }))
}

fn of_machine(host: &Host, needs: &Needs) -> Option<String> {
    let machine = Vec::from_iter(needs.machine.iter().map(String::as_str));
    let capabilities = match host.programs.virsh(&[&["domcapabilities"], &machine[..]].concat()) {
        Ok(capabilities) => capabilities,
        Err(problem) => {
            return Some(format!(
                "it lacks the guest's emulator or machine type ({}); upgrade QEMU there, or change the guest's <os><type>",
                problem.message
            ));
        }
    };
    let document = definition::parse(&capabilities).ok()?;
    let mut backends =
        document.descendants().filter(|node| node.has_tag_name("tpm")).flat_map(|tpm| tpm.descendants());
    if needs.has_tpm && !backends.any(|node| node.text() == Some("emulator")) {
        return Some("it cannot emulate a TPM; install swtpm there".to_owned());
    }
    // The comparison spells the option differently.
    let machine =
        Vec::from_iter(machine.iter().map(|option| option.replacen("--emulatorbin=", "--emulator=", 1)));
    let compare = ["hypervisor-cpu-compare", "--error"]
        .into_iter()
        .chain(machine.iter().map(String::as_str))
        .chain(["--file"]);
    let problem = host.programs.virsh_with_xml(&Vec::from_iter(compare), needs.cpu.as_ref()?).err()?;
    Some(format!(
        "its CPU cannot run the guest ({}); give the guest a model that both hosts have, as `virsh hypervisor-cpu-baseline` prints it",
        problem.message
    ))
}

fn of_networks(host: &Host, needs: &Needs) -> Result<Vec<String>, Problem> {
    let active = if needs.networks.is_empty() {
        String::new()
    } else {
        host.programs.virsh(&["net-list", "--name"])?
    };
    let networks = needs.networks.iter().filter(|name| !active.lines().any(|line| line.trim_end() == *name));
    let interfaces =
        needs.interfaces.iter().filter(|name| nix::net::if_::if_nametoindex(name.as_str()).is_err());
    let networks = networks.map(|name| {
        format!("its network '{name}' is missing or inactive; define it and run `virsh net-start` there")
    });
    Ok(networks
        .chain(interfaces.map(|name| format!("it has no bridge or interface '{name}'; create it")))
        .collect())
}

fn of_same_uuid(host: &Host, uuid: &str) -> Result<Vec<String>, Problem> {
    let same = host.programs.domains()?.into_iter().filter(|(own, _)| own == uuid);
    let describe = |(_, name)| {
        format!("its guest '{name}' has the same UUID; undefine that guest if it is an outdated copy")
    };
    Ok(same.map(describe).collect())
}

fn of_files(host: &Host, view: &View, needs: &Needs) -> Result<Vec<String>, Problem> {
    let used = of_other_guests(host, needs.files.iter().map(|need| &need.file))?;
    // Any further line would suggest `--overwrite`, which does not help here.
    if !used.is_empty() {
        return Ok(used);
    }
    let standby = view.record.as_ref().filter(|record| record.role == Role::Standby);
    let owned = standby.map(|record| &record.layout.files[..]).unwrap_or_default();
    // A file that has changed since its disk left may belong to someone else by now.
    let is_former = |file: &GuestFile| {
        let present = Stamp { path: file.path.clone(), version: observe::version(&file.path) };
        file.kind != FileKind::Device && standby.is_some_and(|record| record.former_files.contains(&present))
    };
    let may_replace = |file: &GuestFile| needs.overwrites || is_former(file);
    Ok(needs.files.iter().filter_map(|need| of_file(need, owned, may_replace(&need.file))).collect())
}

fn of_other_guests<'a>(
    host: &Host,
    files: impl Iterator<Item = &'a GuestFile>,
) -> Result<Vec<String>, Problem> {
    let programs = &host.programs;
    let mut users = BTreeMap::new();
    for (uuid, name) in programs.domains()? {
        let paths = || {
            let [present, stored, snapshots] =
                programs.ask_all(&uuid, ["dumpxml", "dumpxml --inactive", "snapshot-list --name"])?;
            let mut paths =
                if snapshots.trim().is_empty() { Vec::new() } else { files::of_snapshots(programs, &uuid)? };
            paths.extend(files::list(programs, &present)?.paths);
            paths.extend(files::list(programs, &stored)?.paths);
            Ok(paths)
        };
        match paths() {
            Ok(paths) => users.extend(paths.iter().map(|path| (Identity::of(path), name.clone()))),
            // Transient guests come and go.
            Err(_) if programs.domain(&name)?.is_none() => {}
            Err(problem) => return Err(problem),
        }
    }
    for name in state::GuestDirectory::names().into_iter().filter(|name| *name != host.guest) {
        let Some(record) = state::GuestDirectory::of(&name)?.read()? else { continue };
        let paths = record.layout.files.iter().chain(&record.staging).flat_map(GuestFile::chain);
        users.extend(paths.map(|path| (Identity::of(path), name.clone())));
    }
    let describe = |file: &GuestFile| {
        let name = users.get(&Identity::of(&file.path))?;
        Some(format!("{} belongs to its guest '{name}'; choose another path with --map", file.path))
    };
    Ok(files.filter_map(describe).collect())
}

/// Is equal for all paths that lead to the same storage.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Identity {
    Device(u64),
    File { device: u64, inode: u64 },
    Missing(String),
}

impl Identity {
    fn of(path: &str) -> Self {
        match fs::metadata(path) {
            Ok(found) if state::is_device(path) => Self::Device(found.rdev()),
            Ok(found) => Self::File { device: found.dev(), inode: found.ino() },
            Err(_) => Self::Missing(path.to_owned()),
        }
    }
}

fn of_file(need: &FileNeed, owned: &[GuestFile], overwrites: bool) -> Option<String> {
    let FileNeed { file, source, marker, .. } = need;
    let path = &file.path;
    let directory = state::parent(Path::new(path));
    let is_shared = match file.kind {
        FileKind::Device => survey::device_identity(path).as_ref() == Some(marker),
        FileKind::Image | FileKind::Variables | FileKind::Tpm => {
            marker.starts_with('.') && directory.join(marker).exists()
        }
    };
    if is_shared {
        return Some(format!(
            "{path} is on storage that both hosts share; use `virsh migrate`, or choose another path with --map"
        ));
    }
    // A rename would replace a link, and put the disk on another file system.
    if file.kind != FileKind::Device && fs::symlink_metadata(path).is_ok_and(|found| !found.is_file()) {
        return Some(format!("{path} is not a regular file; name the real file with --map"));
    }
    let earlier = owned.iter().find(|own| own.target == file.target);
    if let Some(earlier) = earlier.filter(|earlier| earlier.path != *path && !overwrites) {
        return Some(format!(
            "its standby has {} at {1}; pass --map {source}={1}, or --overwrite to use {path} from now on",
            file.target, earlier.path
        ));
    }
    let may_replace = overwrites || owned.iter().any(|own| own.path == *path);
    if file.kind == FileKind::Device {
        return of_device(need, may_replace);
    }
    match fs::symlink_metadata(path) {
        _ if !directory.is_dir() && file.kind != FileKind::Tpm => Some(format!(
            "there is no directory {}; create it, or name another with --map",
            directory.display()
        )),
        Ok(_) if !may_replace => Some(format!(
            "{path} exists, and is not a standby of this guest; pass --map, or --overwrite to replace it"
        )),
        Ok(_) | Err(_) => None,
    }
}

fn of_device(need: &FileNeed, may_replace: bool) -> Option<String> {
    let path = &need.file.path;
    let length = need.sizes.length;
    // QEMU's mirror needs equal sizes.
    if !state::is_device(path) || sizes(path).ok().is_none_or(|found| found.length != length) {
        return Some(format!(
            "{path} is not a block device of exactly {length} bytes; create one, or name a file with --map"
        ));
    }
    if need.file.format == "qcow2" && need.marker.starts_with('.') {
        return Some(format!("a qcow2 file could not grow on {path}; name a file with --map"));
    }
    // The kernel refuses `O_EXCL` for a device that is mounted or part of another one (open(2)).
    let Ok(device) = File::options().read(true).custom_flags(nix::libc::O_EXCL).open(path) else {
        return Some(format!("{path} is in use; unmount it, or pass --map"));
    };
    let mut start = Vec::new();
    let is_blank =
        device.take(SIGNATURE_BYTES).read_to_end(&mut start).is_ok() && start.iter().all(|byte| *byte == 0);
    (!is_blank && !may_replace).then(|| {
        format!("{path} holds data, and is not a standby of this guest; pass --overwrite to replace it")
    })
}

/// Each file that is compared as a whole needs its stage. A live move keeps that beside the file, which replaces the old
/// version, and so does a conversion to qcow2 while it runs.
fn of_space(host: &Host, needs: &Needs) -> Result<Vec<String>, Problem> {
    let allocated = |path: &str| sizes(path).unwrap_or_default().allocated;
    let mut file_systems = BTreeMap::new();
    for (need, form) in needs.files.iter().filter_map(|need| Some((need, need.stage.as_ref()?))) {
        let Names { whole, content, .. } = Names::of(&host.directory, &need.file);
        let is_converted = *form != Stage::File;
        let stage = if is_converted { content } else { whole };
        let directory = state::parent(Path::new(&stage)).to_owned();
        let is_file = need.file.kind != FileKind::Device;
        let old = if is_file { allocated(&need.file.path) } else { 0 };
        let growth = need.sizes.allocated.saturating_sub(old);
        let bytes = if !is_file {
            need.sizes.allocated
        } else if !is_converted && has_reflinks(host, &directory) {
            growth
        } else if is_converted || needs.memory_bytes > 0 {
            need.sizes.allocated + growth
        } else {
            need.sizes.allocated
        };
        let device = fs::metadata(&directory).map_err(Problem::at("read", &directory))?.dev();
        file_systems.entry(device).or_insert((directory, 0)).1 += bytes.saturating_sub(allocated(&stage));
    }
    let obstacles = file_systems.into_values().map(|(directory, bytes)| of_free_space(&directory, bytes));
    obstacles.filter_map(Result::transpose).collect()
}

pub(super) fn of_free_space(directory: &Path, needed_bytes: u64) -> Result<Option<String>, Problem> {
    let free = state::free_bytes(directory)?;
    Ok((free < needed_bytes).then(|| {
        format!(
            "{} has {} MiB free, and the copy needs {} MiB; free space there, or pass --map",
            directory.display(),
            free >> 20,
            needed_bytes.div_ceil(1 << 20)
        )
    }))
}

fn has_reflinks(host: &Host, directory: &Path) -> bool {
    let create = || tempfile::tempfile_in(directory).ok();
    let (Some(from), Some(to)) = (create(), create()) else { return false };
    let [from, to] = [&from, &to].map(super::virsh::path_of);
    fs::write(&from, [1; 4096]).is_ok() && host.programs.run("cp", &["--reflink=always", &from, &to]).is_ok()
}

/// Partition tables and the superblocks of common file systems lie in the first MiB.
const SIGNATURE_BYTES: u64 = 1 << 20;
