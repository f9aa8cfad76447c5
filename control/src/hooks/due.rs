//! Lists the files of the hooks that are due ([`dwcp_abi::disk::DueHook`]). The dataplane creates them.
//! The extension of a file counts the starts of its hook. All functions block on disk.
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use dwcp_abi::disk::DUE_HOOKS_DIRECTORY;

/// The file of one hook.
pub(super) struct DueFile {
    pub(super) path: PathBuf,
    /// The starts that a restart has interrupted.
    pub(super) starts: u32,
}

/// Creates the directory, so that it belongs to control even if the dataplane runs as another user.
pub(super) fn create_directory(state: &Path) -> io::Result<()> {
    match fs::create_dir(state.join(DUE_HOOKS_DIRECTORY)) {
        Err(error) if error.kind() == ErrorKind::AlreadyExists => Ok(()),
        created => created.and_then(|()| File::open(state)?.sync_all()),
    }
}

/// The files, oldest first.
pub(super) fn list(state: &Path) -> io::Result<Vec<DueFile>> {
    let mut files = Vec::new();
    for entry in fs::read_dir(state.join(DUE_HOOKS_DIRECTORY))? {
        let path = entry?.path();
        // A file with another extension is still being written.
        let starts = path.extension().map_or(Some(0), |count| count.to_str()?.parse().ok());
        files.extend(starts.map(|starts| DueFile { path, starts }));
    }
    files.sort_unstable_by(|one, other| one.path.cmp(&other.path));
    Ok(files)
}

/// Counts a start durably, because the hook may reset the machine. Returns the file's new path.
pub(super) fn count_start(path: &Path, starts: u32) -> io::Result<PathBuf> {
    let renamed = path.with_extension((starts + 1).to_string());
    fs::rename(path, &renamed)?;
    File::open(dwcp_sys::fs::parent(path))?.sync_all()?;
    Ok(renamed)
}
