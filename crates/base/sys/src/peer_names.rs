//! The file in which control publishes the names of its peers, one per line. `dwcp sync` reads it if it cannot ask the
//! node, so that it never takes a peer for an ssh host.
use std::fs::{self, Permissions};
use std::io;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;

use crate::fs::{Durability, remove_if_present, replace};

/// The packaged service's `CacheDirectory=`. Unlike its other directories, this one is open to all users.
pub const PUBLIC_DIRECTORY: &str = "/var/cache/dwcp";

/// Stores the names in a directory, unless it has them already.
///
/// # Errors
/// The system's error. The previous file is then removed, because a reader would trust it.
pub fn publish(directory: &Path, names: &[&str]) -> io::Result<()> {
    if read(directory).is_ok_and(|published| published == names) {
        return Ok(());
    }
    let path = directory.join(FILE_NAME);
    if let Err(error) = replace(&path, names.join("\n").as_bytes(), MODE, Durability::Synced) {
        return remove_if_present(&path).and(Err(error));
    }
    // The service's umask excludes other users.
    fs::set_permissions(&path, Permissions::from_mode(MODE))
}

/// Reads the names that a node has published in a directory.
///
/// # Errors
/// The system's error.
pub fn read(directory: &Path) -> io::Result<Vec<String>> {
    Ok(fs::read_to_string(directory.join(FILE_NAME))?.lines().map(str::to_owned).collect())
}

const FILE_NAME: &str = "peer-names";
const MODE: u32 = 0o644;
