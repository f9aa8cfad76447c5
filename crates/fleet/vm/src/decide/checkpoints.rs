//! Which bitmap may spare a comparison, and which are no longer needed. A primary keeps one checkpoint for each standby.
use serde::{Deserialize, Serialize};

use super::{Action, View, admission, store};
use crate::record::{Checkpoint, FileKind, GuestFile, Record, Role, TrackedDisk};

/// The checkpoint of a standby's version, and the disks whose changes its bitmaps should know.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Basis {
    /// As [`Checkpoint::name`].
    pub name: String,
    /// The disks' targets.
    pub targets: Vec<String>,
}

impl Basis {
    /// The basis for a refresh that writes `far_files`. The source's host must still find each bitmap intact.
    #[must_use]
    pub fn of(near: &Record, tracked: &[TrackedDisk], far: &View, far_files: &[GuestFile]) -> Option<Self> {
        let standby = far.record.as_ref().filter(|record| record.role == Role::Standby)?;
        let checkpoint =
            near.checkpoints.iter().find(|own| Some(&own.name) == standby.checkpoint.as_ref())?;
        if far.damaged_files().next().is_some() {
            return None;
        }
        let is_unchanged = |disk: &&TrackedDisk| {
            let file = far_files.iter().find(|file| file.target == disk.target);
            // A device's stamp misses the writes of other hosts, and those that are still cached.
            let file = file.filter(|file| file.kind == FileKind::Image);
            checkpoint.disks.contains(disk) && file.is_some_and(|file| standby.layout.files.contains(file))
        };
        let targets = Vec::from_iter(tracked.iter().filter(is_unchanged).map(|disk| disk.target.clone()));
        (!targets.is_empty()).then(|| Self { name: checkpoint.name.clone(), targets })
    }
}

/// Removes the checkpoints for the far host, except that of the version which it has.
pub(super) fn prune(near: &View, far: &View, far_host: &str) -> Option<Vec<Action>> {
    let record = near.record.as_ref().filter(|record| record.role == Role::Primary)?;
    let copy = far.record.as_ref().filter(|other| admission::is_older_copy(other, near));
    let current = copy.and_then(|copy| copy.checkpoint.as_ref());
    remove(record, |checkpoint| checkpoint.host == far_host && Some(&checkpoint.name) != current)
}

/// Removes the checkpoints that `selects` accepts. Returns `None` if there are none.
pub(super) fn remove(record: &Record, selects: impl Fn(&Checkpoint) -> bool) -> Option<Vec<Action>> {
    let (removed, checkpoints): (Vec<_>, _) = record.checkpoints.iter().cloned().partition(selects);
    if removed.is_empty() {
        return None;
    }
    let actions = removed.into_iter().map(Action::RemoveCheckpoint);
    Some(actions.chain([store(Record { checkpoints, ..record.clone() })]).collect())
}
