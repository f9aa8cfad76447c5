//! Checks the free space in the state directory. Without any, the node accepts no transfers and cannot participate in a
//! cluster. This runs for every node; the role check covers the disk's total size.
use std::path::Path;

use nix::sys::statvfs::{Statvfs, statvfs};

use super::{Check, shown};
use crate::units;

/// Checks the space available to unprivileged users. `None` means that the directory is unknown.
pub(crate) fn check(state_directory: Option<&Path>) -> Check {
    let Some(state_directory) = state_directory else {
        return Check::skipped(ID, "the node's state directory on this host is unknown");
    };
    let Some(disk) = disk(state_directory) else {
        return Check::skipped(ID, format!("{}: cannot query its file system", shown(state_directory)));
    };
    evaluate(state_directory, disk.blocks_available().saturating_mul(disk.fragment_size()))
}

/// The file system that holds a directory, or will once it is created. `None` if this user cannot access it.
pub(crate) fn disk(directory: &Path) -> Option<Statvfs> {
    let place = directory.ancestors().find(|place| !matches!(place.try_exists(), Ok(false)))?;
    statvfs(place).ok()
}

fn evaluate(state_directory: &Path, free_bytes: u64) -> Check {
    let directory = shown(state_directory);
    let evidence = format!("{directory}: {} free", units::bytes(free_bytes));
    let next = format!("free up space on the disk of {directory}, the node's state directory");
    if free_bytes < FREE_BYTES_MIN {
        Check::fail(ID, evidence, next)
    } else if free_bytes < FREE_BYTES_ENOUGH {
        Check::warn(ID, evidence, next)
    } else {
        Check::ok(ID, evidence)
    }
}

const ID: &str = "room";
/// The databases grow in steps of several megabytes.
const FREE_BYTES_MIN: u64 = 16 << 20;
const FREE_BYTES_ENOUGH: u64 = 1 << 30;

#[cfg(test)]
mod tests {
    use super::super::Verdict;
    use super::*;

    #[test]
    fn a_full_disk_fails_before_the_node_does() {
        let state = Path::new("/var/lib/dwcp");
        let verdicts = [0, FREE_BYTES_MIN, FREE_BYTES_ENOUGH].map(|free| evaluate(state, free).verdict);
        assert_eq!(verdicts, [Verdict::Fail, Verdict::Warn, Verdict::Ok]);
        // The directory may not exist yet.
        assert_ne!(check(Some(Path::new("/nowhere/at/all"))).verdict, Verdict::Skipped);
        assert_eq!(check(None).verdict, Verdict::Skipped);
    }
}
