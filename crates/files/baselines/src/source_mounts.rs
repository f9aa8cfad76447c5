//! Remembers the mount points from which files were stored, so that [`super::sweep`] can tell an unmounted disk from a
//! deletion. A nightly backup often mounts a snapshot or a removable disk only while it runs.
use std::collections::BTreeSet;
use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dwcp_sys::fs::{Durability, PRIVATE, replace};
use dwcp_sys::roots::MountTable;

/// The mount points. They are saved in the state directory, separated by null bytes.
pub(crate) struct SourceMounts {
    file: PathBuf,
    points: Mutex<BTreeSet<PathBuf>>,
}

/// The kind of storage that holds a path at present.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Storage {
    Local,
    /// A lookup asks a server or a daemon, and may never return.
    Remote,
    Unmounted,
}

impl SourceMounts {
    pub(crate) fn open(state: &Path) -> Self {
        let file = state.join("baseline-mounts");
        let bytes = std::fs::read(&file).unwrap_or_default();
        let points = bytes.split(|byte| *byte == 0).map(|point| PathBuf::from(OsStr::from_bytes(point)));
        Self { file, points: Mutex::new(points.filter(|point| point.is_absolute()).collect()) }
    }

    /// Records the mount that holds an existing file.
    pub(crate) fn note(&self, table: &MountTable, file: &Path) {
        let Some((holder, _)) = table.holder_of(file) else { return };
        self.change(|points| {
            // The file is in the directory that such a mount used to hide.
            points.retain(|point| !hides(point, file, holder));
            points.insert(holder.to_owned());
        });
    }

    /// Forgets the mount points that have none of these files.
    pub(crate) fn retain(&self, files: &[&Path]) {
        self.change(|points| points.retain(|point| files.iter().any(|file| file.starts_with(point))));
    }

    /// Touches no file system, so it triggers no automount either.
    pub(crate) fn storage_of(&self, table: &MountTable, file: &Path) -> Storage {
        // In a chroot, the table may lack the root.
        let (holder, id) = table.holder_of(file).unzip();
        if self.lock().iter().any(|point| hides(point, file, holder.unwrap_or(Path::new("/")))) {
            Storage::Unmounted
        } else if id.and_then(|id| table.is_local(id)) == Some(false) {
            Storage::Remote
        } else {
            Storage::Local
        }
    }

    fn change(&self, change: impl FnOnce(&mut BTreeSet<PathBuf>)) {
        let mut points = self.lock();
        let before = points.clone();
        change(&mut points);
        if *points == before {
            return;
        }
        let bytes = Vec::from_iter(points.iter().map(|point| point.as_os_str().as_bytes())).join(&0);
        if let Err(error) = replace(&self.file, &bytes, PRIVATE, Durability::Unsynced) {
            tracing::debug!(%error, "cannot save the mount points of baselines");
        }
    }

    fn lock(&self) -> MutexGuard<'_, BTreeSet<PathBuf>> {
        self.points.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Whether a mount at `point` would hide the file that the mount at `holder` has.
fn hides(point: &Path, file: &Path, holder: &Path) -> bool {
    file.starts_with(point) && !holder.starts_with(point)
}
