//! What each end remembers from one job to the next. An unmounted disk looks like an empty directory, and another disk
//! looks like a changed one, so only the earlier runs can show that something is wrong.
//!
//! - Every run remembers its mount points. They are remembered by path, because a dated destination makes each night a new
//!   job. `/etc/fstab` adds those that no run has seen.
//! - A job that deletes or moves also remembers its disks, its peer and its route.
//!
//! [`Memory::check`] refuses a run if one of these has changed, and [`Memory::confirm`] accepts the change. An empty source
//! is never a reason to refuse, because `--delete empty/ dir/` is the usual way to empty a directory.
mod check;
mod confirmation;
mod deletions;
mod job;
mod links;
mod mount_points;
mod records;
mod route;

use std::io;
use std::path::PathBuf;

pub use check::Acceptance;
pub use confirmation::is_token;
pub use deletions::RecentDeletions;
pub use links::LinkCheck;
pub use records::Memory;
pub use route::RouteUse;

use super::JobRoot;

/// One end of a job that is about to start.
#[derive(Debug, Clone, Copy, Default)]
pub struct Run<'a> {
    /// The sources, or the destination.
    pub roots: &'a [JobRoot],
    /// Distinguishes the jobs that have the same sources, such as by their destination.
    pub counterpart: &'a [u8],
    /// The peer that has started the job, if this end has not.
    pub owner: Option<&'a [u8]>,
    /// The name and the fingerprint of the configured peer for which this end has started the job.
    pub peer: Option<(&'a str, &'a str)>,
    /// The destination loses what the source lacks.
    pub deletes: bool,
    /// The sources are removed.
    pub moves: bool,
    /// The run is checked, but leaves no record.
    pub is_dry_run: bool,
    /// The caller handles [`Checked::absent`]. Otherwise a mount that may be needed refuses the run.
    pub handles_absent_mounts: bool,
    /// An operator has confirmed the roots as they are.
    pub is_confirmed: bool,
}

/// How a job treats a mount point inside one of its roots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Reach {
    /// It is excluded.
    Outside,
    /// The job does not read the file system, and leaves its copy alone, as with `--one-file-system`.
    Boundary,
    /// The job reads or writes it.
    Inside,
    /// The job names it, or a path below it, as with `--relative`.
    Named,
}

/// A run that may start.
#[derive(Debug, Default)]
pub struct Checked {
    /// The bare mount points inside the roots that matter only if the job meets files for them.
    pub absent: Vec<AbsentMount>,
    /// Set for a dry run on an unknown destination disk. Apply it if the run finds nothing to delete or replace.
    pub acceptance: Option<Acceptance>,
    /// Names the record of the sources of a job that deletes.
    pub mirror: Option<String>,
}

/// A bare mount point inside a root.
#[derive(Debug, Clone)]
pub struct AbsentMount {
    /// The index of the root.
    pub root: usize,
    /// The path below the root.
    pub point: PathBuf,
    /// The message with which the job fails if it has files for that path. `None` at a [`Reach::Boundary`].
    pub refusal: Option<String>,
}

/// Why a run must not start.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// The message names the change, and the command that accepts it.
    #[error("{0}")]
    Changed(String),
    /// As `Changed`, but the destination's disk is the only change. A dry run that only adds files accepts that too.
    #[error("{0}")]
    UnknownDisk(String),
    /// The records or the mount table cannot be read.
    #[error("the earlier runs cannot be compared with this one: {0}")]
    Unreadable(#[from] io::Error),
}
