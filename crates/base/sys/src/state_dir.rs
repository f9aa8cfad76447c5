//! Creates the node's directories with safe permissions, regardless of the umask. Write access to the state directory
//! gives control of the configuration, and write access to the socket directory allows impersonating the node.
use std::fs::{self, DirBuilder, Permissions};
use std::io::{ErrorKind, Result};
use std::os::unix::fs::{DirBuilderExt as _, PermissionsExt as _};
use std::path::Path;

/// Mode of the state directory.
pub const STATE_MODE: u32 = 0o700;
/// Mode of the runtime directory. Each socket in it has its own permissions.
pub const RUNTIME_MODE: u32 = 0o755;

/// Creates a directory with `mode` if it is missing. An existing directory may hold other files, so only its
/// world-write permission is removed. A sticky directory is left unchanged. Returns a warning if the directory was
/// world-writable.
///
/// # Errors
/// The directory does not exist and cannot be created.
pub fn make(directory: &Path, mode: u32) -> Result<Option<&'static str>> {
    if let Some(parent) = directory.parent() {
        DirBuilder::new().recursive(true).mode(PARENT_MODE).create(parent)?;
    }
    match DirBuilder::new().mode(mode).create(directory) {
        Err(error) if error.kind() != ErrorKind::AlreadyExists => return Err(error),
        _ => {}
    }
    let metadata = fs::metadata(directory)?;
    if !metadata.is_dir() {
        return Err(ErrorKind::NotADirectory.into());
    }
    let found = metadata.permissions().mode() & 0o7777;
    if found & OTHERS_WRITE == 0 {
        return Ok(None);
    }
    let narrowed = Permissions::from_mode(found & !OTHERS_WRITE);
    let is_narrowed = found & STICKY == 0 && fs::set_permissions(directory, narrowed).is_ok();
    Ok(Some(if is_narrowed {
        "the directory was world-writable; that permission has been removed"
    } else {
        "the directory is world-writable; use a dedicated directory for the node"
    }))
}

const PARENT_MODE: u32 = 0o755;
const OTHERS_WRITE: u32 = 0o002;
const STICKY: u32 = 0o1000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn world_write_permission_is_removed() {
        let root = tempfile::tempdir().unwrap();
        let directory = root.path().join("var/state");
        let mode = |path: &Path| fs::metadata(path).unwrap().permissions().mode() & 0o7777;
        assert_eq!(make(&directory, STATE_MODE).unwrap(), None);
        assert_eq!(mode(&directory), STATE_MODE);
        // An existing directory may be shared, so read permissions and sticky directories stay unchanged.
        for (before, after) in [(0o777, 0o775), (0o755, 0o755), (0o750, 0o750), (0o1777, 0o1777)] {
            fs::set_permissions(&directory, Permissions::from_mode(before)).unwrap();
            let was_open = make(&directory, STATE_MODE).unwrap().is_some();
            assert_eq!((mode(&directory), was_open), (after, before & OTHERS_WRITE != 0), "{before:o}");
        }
        let file = root.path().join("file");
        fs::write(&file, "").unwrap();
        assert_eq!(make(&file, STATE_MODE).unwrap_err().kind(), ErrorKind::NotADirectory);
    }
}
