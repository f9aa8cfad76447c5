//! Chooses the demo's working directory: in `/dev/shm` if there is enough memory, otherwise on disk.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Result, bail};

use crate::shell;

/// Returns a new path with `needed_bytes` of free space. The directory is not created.
///
/// # Errors
/// No location has enough space.
pub(super) fn find(needed_bytes: u64) -> Result<PathBuf> {
    let name = format!("dwcp-demo-{}", std::process::id());
    let memory = Path::new("/dev/shm");
    let free_in_memory = free_bytes(memory).min(available_memory_bytes().saturating_sub(MEMORY_LEFT_BYTES));
    if free_in_memory >= needed_bytes {
        return Ok(memory.join(name));
    }
    let disk = std::env::temp_dir();
    let free_on_disk = free_bytes(&disk);
    if free_on_disk >= needed_bytes {
        return Ok(disk.join(name));
    }
    bail!(
        "the demo needs {} MiB of free space; {} has {} MiB and {} has {} MiB: select a larger file system with \
         TMPDIR, or less data with --data DIR",
        needed_bytes >> 20,
        memory.display(),
        free_in_memory >> 20,
        disk.display(),
        free_on_disk >> 20
    )
}

fn free_bytes(directory: &Path) -> u64 {
    let text =
        shell::try_output(Command::new("df").args(["--block-size=1", "--output=avail"]).arg(directory));
    text.and_then(|text| text.lines().nth(1)?.trim().parse().ok()).unwrap_or(0)
}

fn available_memory_bytes() -> u64 {
    let text = fs::read_to_string("/proc/meminfo").unwrap_or_default();
    let line = text.lines().find_map(|line| line.strip_prefix("MemAvailable:"));
    let kib: Option<u64> = line.and_then(|line| line.trim().trim_end_matches(" kB").parse().ok());
    kib.unwrap_or(0) << 10
}

/// Memory reserved for both nodes and the rest of the machine.
const MEMORY_LEFT_BYTES: u64 = 1 << 30;
