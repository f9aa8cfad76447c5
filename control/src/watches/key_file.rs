//! The file `watches/ID` in the state directory, which holds what a stored watch must remember between restarts.
//!
//! Its content is the key under which the receiver has pinned the destination, in decimal. Its mtime is the watcher's
//! checkpoint, so that the frequent updates of the checkpoint need no flush and cannot damage the key. The empty file
//! `watches/ID.pinned` exists once the receiver has pinned the destination. `watches/ID.rules` lists the watch's rule
//! files in JSON. They are not in the database, so that release 0.6.0 can still read the watch after a rollback.
use std::fs::{self, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::time::{Duration, UNIX_EPOCH};

use dwcp_api::RuleFile;
use dwcp_api::watcher::new_key;

/// The open file of one watch.
pub(crate) struct KeyFile {
    file: File,
    pub(crate) key: u64,
    /// `None` if the file is new, so that no watcher has run with this key.
    pub(crate) checkpoint_s: Option<i64>,
    pub(crate) is_destination_pinned: bool,
    marker: PathBuf,
}

impl KeyFile {
    /// Reads the file, or creates it with a new key.
    pub(crate) fn open(state: &Path, id: u64) -> io::Result<Self> {
        let path = path(state, id);
        let marker = path.with_extension(MARKER);
        let stored = match fs::read(&path) {
            Ok(bytes) => str::from_utf8(&bytes).ok().and_then(|text| text.strip_suffix('\n')?.parse().ok()),
            Err(error) if error.kind() == ErrorKind::NotFound => None,
            Err(error) => return Err(error),
        };
        if let Some(key) = stored {
            let file = File::open(&path)?;
            let checkpoint_s = Some(file.metadata()?.mtime());
            return Ok(Self { file, key, checkpoint_s, is_destination_pinned: marker.try_exists()?, marker });
        }
        // An incomplete file is from a crash in the following lines, so no job has used its key.
        let directory = state.join(DIRECTORY);
        fs::create_dir_all(&directory)?;
        remove_if_present(&marker)?;
        let key = new_key();
        let mut file = File::create(&path)?;
        file.write_all(format!("{key}\n").as_bytes())?;
        file.sync_all()?;
        File::open(directory)?.sync_all()?;
        File::open(state)?.sync_all()?;
        Ok(Self { file, key, checkpoint_s: None, is_destination_pinned: false, marker })
    }

    /// Removes the file, so that the next watch with this ID adopts the destination that it finds.
    pub(crate) fn remove(state: &Path, id: u64) -> io::Result<()> {
        let path = path(state, id);
        remove_if_present(&path)?;
        remove_if_present(&path.with_extension(RULES))?;
        remove_if_present(&path.with_extension(MARKER))
    }

    /// Records that the receiver has a pin. This needs no flush, because the first batch after a crash repeats it.
    pub(crate) fn mark_destination_pinned(&mut self) -> io::Result<()> {
        if std::mem::replace(&mut self.is_destination_pinned, true) {
            return Ok(());
        }
        File::create(&self.marker).map(drop)
    }

    pub(crate) fn store_checkpoint(&self, checkpoint_s: i64) -> io::Result<()> {
        let since_epoch = Duration::from_secs(checkpoint_s.try_into().unwrap_or(0));
        self.file.set_modified(UNIX_EPOCH.checked_add(since_epoch).unwrap_or(UNIX_EPOCH))
    }
}

/// The rule files of a watch.
pub(crate) fn read_rule_files(state: &Path, id: u64) -> io::Result<Vec<RuleFile>> {
    match fs::read(path(state, id).with_extension(RULES)) {
        Ok(bytes) => Ok(serde_json::from_slice(&bytes)?),
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(error),
    }
}

/// Replaces them durably.
pub(crate) fn write_rule_files(state: &Path, id: u64, files: &[RuleFile]) -> io::Result<()> {
    let path = path(state, id).with_extension(RULES);
    if files.is_empty() {
        return remove_if_present(&path);
    }
    fs::create_dir_all(state.join(DIRECTORY))?;
    dwcp_sys::fs::replace(&path, &serde_json::to_vec(files)?, 0o600, dwcp_sys::fs::Durability::Synced)
}

fn path(state: &Path, id: u64) -> PathBuf {
    state.join(DIRECTORY).join(id.to_string())
}

fn remove_if_present(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

const RULES: &str = "rules";
const MARKER: &str = "pinned";
const DIRECTORY: &str = "watches";
