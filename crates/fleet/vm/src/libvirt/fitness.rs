//! The destination's half of the checks. They change nothing.
use std::collections::BTreeMap;
use std::fs::{self, File};
use std::io::Read as _;
use std::os::unix::fs::{FileTypeExt as _, MetadataExt as _, OpenOptionsExt as _};
use std::path::Path;

use super::survey::{self, FileNeed, Needs, sizes};
use super::virsh::field;
use super::{Host, definition, state};
use crate::Problem;
use crate::decide::View;
use crate::record::{FileKind, GuestFile, Role};

pub(super) fn check(host: &Host, view: &View, needs: &Needs) -> Result<(), Problem> {
    let mut obstacles = Vec::from_iter(of_machine(host, needs));
    obstacles.extend(of_networks(host, needs)?);
    obstacles.extend(of_other_guests(host, needs)?);
    for (path, length) in &needs.media {
        // Firmware differs between distributions, but a migration fails if its size does.
        if sizes(path).ok().is_none_or(|found| found.length != *length) {
            obstacles.push(format!("{path} is missing or has another size, and read-only files are not copied; copy it with `dwcp sync`, eject it, or pass --map"));
        }
    }
    let standby = view.record.as_ref().filter(|record| record.role == Role::Standby);
    let owned = standby.map(|record| &record.layout.files[..]).unwrap_or_default();
    let of_files =
        Vec::from_iter(needs.files.iter().filter_map(|need| of_file(need, owned, needs.overwrites)));
    if of_files.is_empty() {
        obstacles.extend(of_space(host, needs)?);
    }
    obstacles.extend(of_files);
    let memory = fs::read_to_string("/proc/meminfo").map_err(Problem::at("read", "/proc/meminfo"))?;
    let kib = |name| {
        field(&memory, name).and_then(|value| value.trim_end_matches(" kB").parse::<u64>().ok()).unwrap_or(0)
    };
    let available = 1024 * (kib("MemAvailable") + kib("HugePages_Free") * kib("Hugepagesize"));
    if available < needs.memory_bytes {
        obstacles.push(format!(
            "it has {} MiB of available memory, and the guest needs {} MiB; stop another guest there",
            available >> 20,
            needs.memory_bytes >> 20
        ));
    }
    survey::refuse(&format!("cannot take '{}'", host.guest), obstacles)
}

fn of_machine(host: &Host, needs: &Needs) -> Option<String> {
    let machine = Vec::from_iter(needs.machine.iter().map(String::as_str));
    if let Err(problem) = host.programs.virsh(&[&["domcapabilities"], &machine[..]].concat()) {
        return Some(format!(
            "it lacks the guest's emulator or machine type ({}); upgrade QEMU there, or change the guest's <os><type>",
            problem.message
        ));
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

fn of_other_guests(host: &Host, needs: &Needs) -> Result<Vec<String>, Problem> {
    let real = |path: &str| fs::canonicalize(path).unwrap_or_else(|_| path.into());
    let mut obstacles = Vec::new();
    let mut users = BTreeMap::new();
    for (uuid, name) in host.programs.domains()? {
        if uuid == needs.uuid {
            obstacles.push(format!(
                "its guest '{name}' has the same UUID; undefine that guest if it is an outdated copy"
            ));
        }
        for options in [&[][..], &["--inactive"]] {
            let xml = host.programs.virsh(&[&["dumpxml", &uuid], options].concat())?;
            users.extend(definition::all_sources(&xml)?.iter().map(|path| (real(path), name.clone())));
        }
    }
    for name in state::GuestDirectory::names().into_iter().filter(|name| *name != host.guest) {
        let files = state::GuestDirectory::of(&name)?
            .read()?
            .into_iter()
            .flat_map(|record| [record.layout.files, record.staging])
            .flatten();
        users.extend(files.map(|file| (real(&file.path), name.clone())));
    }
    for FileNeed { file, .. } in &needs.files {
        let user = users.get(&real(&file.path));
        obstacles.extend(user.map(|name| {
            format!("{} belongs to its guest '{name}'; choose another path with --map", file.path)
        }));
    }
    Ok(obstacles)
}

fn of_file(need: &FileNeed, owned: &[GuestFile], overwrites: bool) -> Option<String> {
    let FileNeed { file, source, marker, .. } = need;
    let path = &file.path;
    let directory = state::parent(Path::new(path));
    let is_shared = match file.kind {
        FileKind::Device => survey::device_identity(path).as_ref() == Some(marker),
        FileKind::Image | FileKind::Variables => marker.starts_with('.') && directory.join(marker).exists(),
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
        _ if !directory.is_dir() => Some(format!(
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
    let is_device = fs::metadata(path).is_ok_and(|found| found.file_type().is_block_device());
    // QEMU's mirror needs equal sizes.
    if !is_device || sizes(path).ok().is_none_or(|found| found.length != length) {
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

/// Each file needs its stage file. A live move keeps that beside the file, which replaces the old version.
fn of_space(host: &Host, needs: &Needs) -> Result<Vec<String>, Problem> {
    let allocated = |path: &str| sizes(path).unwrap_or_default().allocated;
    let mut file_systems = BTreeMap::new();
    for need in &needs.files {
        let stage = host.directory.stage(&need.file);
        let directory = state::parent(Path::new(&stage)).to_owned();
        let is_file = need.file.kind != FileKind::Device;
        let old = if is_file { allocated(&need.file.path) } else { 0 };
        let growth = need.sizes.allocated.saturating_sub(old);
        let bytes = match (is_file && has_reflinks(host, &directory), is_file && needs.memory_bytes > 0) {
            (true, _) => growth,
            (false, true) => need.sizes.allocated + growth,
            (false, false) => need.sizes.allocated,
        };
        let device = fs::metadata(&directory).map_err(Problem::at("read", &directory))?.dev();
        file_systems.entry(device).or_insert((directory, 0)).1 += bytes.saturating_sub(allocated(&stage));
    }
    let mut obstacles = Vec::new();
    for (directory, bytes) in file_systems.into_values() {
        let free = state::free_bytes(&directory)?;
        if free < bytes {
            obstacles.push(format!(
                "{} has {} MiB free, and the copy needs {} MiB; free space there, or pass --map",
                directory.display(),
                free >> 20,
                bytes.div_ceil(1 << 20)
            ));
        }
    }
    Ok(obstacles)
}

fn has_reflinks(host: &Host, directory: &Path) -> bool {
    let create = || tempfile::tempfile_in(directory).ok();
    let (Some(from), Some(to)) = (create(), create()) else { return false };
    let [from, to] = [&from, &to].map(super::virsh::path_of);
    fs::write(&from, [1; 4096]).is_ok() && host.programs.run("cp", &["--reflink=always", &from, &to]).is_ok()
}

/// Partition tables and the superblocks of common file systems lie in the first MiB.
const SIGNATURE_BYTES: u64 = 1 << 20;
