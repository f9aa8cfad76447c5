//! The faults, and the repair of those that affect the trees. After the repair, the trees can be compared with rsync's.
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _, fchown};
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use crate::differential::NOBODY;
use crate::differential::crossing::running::Victim;
use crate::differential::host::{AMPLE_BYTES, leave_free, reattach};

#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum Fault {
    FullDisk {
        disk: PathBuf,
        free_bytes: u64,
    },
    Unmount(PathBuf),
    /// A private entry is given to root. A change of its mode would be copied to the destination.
    Unreadable(PathBuf),
    /// One of the files that rsync transfers grows.
    Growth {
        choice: usize,
    },
    Kill(Victim),
    /// The node's state is backed up at the moment, and restored after the command.
    Restore {
        loses_state: bool,
    },
}

impl Fault {
    pub(super) fn name(&self) -> &'static str {
        match self {
            Self::FullDisk { .. } => "full disk",
            Self::Unmount(_) => "unmount",
            Self::Unreadable(_) => "unreadable entry",
            Self::Growth { .. } => "growing file",
            Self::Kill(_) => "kill",
            Self::Restore { .. } => "restore",
        }
    }
}

/// A fault that is in force until this is dropped.
pub(super) enum Outage {
    FullDisk(PathBuf),
    Unmount { point: PathBuf, parked: PathBuf },
    Unreadable(File),
}

impl Drop for Outage {
    fn drop(&mut self) {
        match self {
            Self::FullDisk(point) => leave_free(point, AMPLE_BYTES),
            Self::Unmount { point, parked } => reattach(parked, point),
            Self::Unreadable(entry) => fchown(entry, Some(NOBODY.0), None).unwrap(),
        }
    }
}

/// A source file to which [`TAIL`] was appended.
pub(super) struct Growth {
    pub(super) source: PathBuf,
    copy: PathBuf,
    original: Vec<u8>,
    modified: SystemTime,
    /// If the copy was complete, a move may have been between its last check and the removal. rsync has that gap too.
    must_survive: bool,
}

impl Growth {
    /// Returns `None` if the source has been moved already, or if its disk is full.
    pub(super) fn append(source: &Path, copy: &Path) -> Option<Self> {
        let file = File::options().write(true).open(source).ok()?;
        let original = fs::read(source).ok()?;
        let modified = file.metadata().unwrap().modified().unwrap();
        if file.write_at(TAIL, original.len() as u64).is_err() {
            file.set_modified(modified).unwrap();
            return None;
        }
        let must_survive = read_regular(copy) != original && file.metadata().unwrap().nlink() > 0;
        Some(Self { source: source.to_owned(), copy: copy.to_owned(), original, modified, must_survive })
    }

    /// Removes the tail from the source and the copy. Returns whether it was lost.
    pub(super) fn undo(&self) -> bool {
        let mut has_survived = false;
        for path in [&self.source, &self.copy] {
            let content = read_regular(path);
            if let Some(tail) = content.strip_prefix(&self.original[..]).filter(|tail| TAIL.starts_with(tail))
            {
                has_survived |= !tail.is_empty();
                let file = File::options().write(true).open(path).unwrap();
                file.set_len(self.original.len() as u64).unwrap();
                file.set_modified(self.modified).unwrap();
            }
        }
        self.must_survive && !has_survived
    }
}

/// Any other entry counts as empty, because reading a named pipe would block.
fn read_regular(path: &Path) -> Vec<u8> {
    let is_regular = path.symlink_metadata().is_ok_and(|status| status.is_file());
    if is_regular { fs::read(path).unwrap_or_default() } else { Vec::new() }
}

const TAIL: &[u8] = b"This line was appended during the run.\n";
