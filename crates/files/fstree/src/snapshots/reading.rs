//! Keeps a snapshot from being pruned while a job reads it. The reader may be another process, so it holds a shared
//! flock(2) on the snapshot's directory. A job that will be retried also leaves a *mark*, which lasts between its
//! attempts.
use std::collections::BTreeSet;
use std::fs::{File, TryLockError};
use std::os::fd::OwnedFd;
use std::os::unix::ffi::OsStringExt as _;
use std::time::{Duration, SystemTime};

use nix::fcntl::{AtFlags, readlinkat};
use nix::sys::stat::fstatat;

use super::series::create_file;
use super::{LATEST, RECORDS, SnapshotName};
use crate::destination::removal::remove_entry;
use crate::paths::beneath::{self, Links, open_directory};
use crate::paths::export::Cursor;
use crate::source::roots::{Base, Source};

/// The snapshots that one attempt reads. Dropping it leaves their marks for the next attempt.
#[derive(Debug, Default)]
pub struct ReadHolds(Vec<Hold>);

#[derive(Debug)]
struct Hold {
    _locked: File,
    records: OwnedFd,
    name: SnapshotName,
    mark: Option<File>,
    /// The mark's time, if this attempt has created it.
    created_at: Option<SystemTime>,
}

impl ReadHolds {
    /// Holds each snapshot that contains a source. A source that cannot be opened is left for the scan to report.
    #[must_use]
    pub fn take(sources: &[Source]) -> Self {
        let (mut holds, mut seen) = (Vec::new(), BTreeSet::new());
        for source in sources {
            let (export, links) = match &source.base {
                Base::Local | Base::Restricted(_) => (None, Links::Follow),
                Base::Export(export) | Base::PrivilegedExport(export) => (Some(&**export), Links::Refuse),
                Base::Provided(_) => continue,
            };
            let components = beneath::components(&source.path, links).unwrap_or_default();
            // Only such a name costs a system call, so other jobs do not pay for this.
            let is_candidate =
                |name: &&[u8]| *name == LATEST.as_bytes() || SnapshotName::parse(name).is_some();
            for (at, name) in components.iter().enumerate().filter(|(_, name)| is_candidate(name)) {
                let place = (export.map(std::ptr::from_ref), components[..=at].to_vec());
                if seen.len() < HOLDS_MAX
                    && seen.insert(place)
                    && let Ok(parent) = Cursor::new(export).and_then(|cursor| cursor.walk(&components[..at]))
                {
                    holds.extend(Hold::take(&parent, name));
                }
            }
        }
        Self(holds)
    }

    /// Also holds the snapshots for a day after an unfinished attempt, if this process may write to their series.
    pub fn mark(&mut self) {
        for hold in &mut self.0 {
            let name = mark_name(hold.name);
            let is_new = fstatat(&hold.records, name.as_str(), AtFlags::AT_SYMLINK_NOFOLLOW).is_err();
            hold.mark = create_file(&hold.records, &name).ok();
            hold.renew_mark();
            hold.created_at = hold.mark_time().filter(|_| is_new);
        }
    }

    /// Ends the holds of a job that has read everything.
    pub fn release(mut self) {
        for hold in &mut self.0 {
            // All readers of a snapshot share its mark, so one that another attempt has created or renewed must stay.
            if hold.created_at.is_some() && hold.created_at == hold.mark_time() {
                // A mark that stays only delays the pruning.
                let _removed = remove_entry(&hold.records, mark_name(hold.name).as_bytes());
            }
        }
    }
}

impl Hold {
    fn take(series: &OwnedFd, name: &[u8]) -> Option<Self> {
        let records = open_directory(series, RECORDS.as_bytes(), Links::Refuse).ok()?;
        let name = readlinkat(series, name).map_or_else(|_| name.to_vec(), |target| target.into_vec());
        let parsed = SnapshotName::parse(&name)?;
        let locked = File::from(open_directory(series, &name, Links::Refuse).ok()?);
        // If a pruner has the lock, the snapshot is about to lose its name, and the scan must not find it.
        locked.lock_shared().ok()?;
        Some(Self { _locked: locked, records, name: parsed, mark: None, created_at: None })
    }

    fn mark_time(&self) -> Option<SystemTime> {
        self.mark.as_ref()?.metadata().ok()?.modified().ok()
    }

    fn renew_mark(&self) {
        if let Some(Err(error)) = self.mark.as_ref().map(|mark| mark.set_modified(SystemTime::now())) {
            tracing::debug!(%error, "the mark of a restore cannot be renewed");
        }
    }
}

impl Drop for Hold {
    fn drop(&mut self) {
        self.renew_mark();
    }
}

/// Keeps new readers out of a snapshot until the result is dropped. Returns `None` if it has a reader.
pub(super) fn exclude_readers(
    series: &OwnedFd,
    records: &OwnedFd,
    name: SnapshotName,
) -> Option<Option<File>> {
    let snapshot = open_directory(series, name.to_string().as_bytes(), Links::Refuse).ok().map(File::from);
    // Other errors mean that the file system has no such locks, so that only the mark can tell.
    if snapshot.as_ref().is_some_and(|snapshot| matches!(snapshot.try_lock(), Err(TryLockError::WouldBlock)))
    {
        return None;
    }
    let now_s = jiff::Timestamp::now().as_second();
    let mark = fstatat(records, mark_name(name).as_str(), AtFlags::AT_SYMLINK_NOFOLLOW);
    let is_marked = mark.is_ok_and(|mark| mark.st_mtime.abs_diff(now_s) < MARK_LIFETIME.as_secs());
    (!is_marked).then_some(snapshot)
}

pub(super) fn mark_name(name: SnapshotName) -> String {
    format!("{name}.read")
}

/// A job waits this long for its peer.
const MARK_LIFETIME: Duration = Duration::from_secs(24 * 3600);
/// Each hold takes three descriptors.
const HOLDS_MAX: usize = 64;
