//! Records when this node first saw each job that it receives, as the mtime of an empty file in the state directory.
//!
//! A later attempt skips a file of equal size and mtime only if the file was committed after that time, which means
//! that this job wrote it. An older file may match by chance, so it is replaced.
//!
//! A second file records that a patch for a small file failed to apply, after which small files are sent in full. A
//! third carries the change counts from one attempt to the next, a fourth the deletions for `--max-delete`, and a fifth
//! the findings of the job's passes.
use std::fs;
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::SystemTime;

use dwcp_sys::state_files::{self, Access};

/// A node's job records. The default value has no directory and records nothing.
#[derive(Debug, Default)]
pub struct FirstSeen {
    directory: Option<PathBuf>,
    /// The cutoff of the last removal of expired records, in hours since the Unix epoch.
    cutoff_hour: AtomicU64,
}

impl FirstSeen {
    /// Opens the records in the state directory.
    ///
    /// # Errors
    /// Fails if the directory cannot be created.
    pub fn open(state: &Path) -> io::Result<Self> {
        let directory = state.join("receiving");
        state_files::create_directory(&directory)?;
        Ok(Self { directory: Some(directory), cutoff_hour: AtomicU64::new(0) })
    }

    /// Removes the records of unfinished jobs that were first seen before `time`.
    pub(crate) fn forget_before(&self, time: SystemTime) {
        let Some(directory) = &self.directory else { return };
        // Every job calls this, so the directory is read only once an hour.
        let hour = time.duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default().as_secs() / 3600;
        if self.cutoff_hour.swap(hour, Ordering::Relaxed) == hour {
            return;
        }
        let Ok(records) = fs::read_dir(directory) else { return };
        for record in records.filter_map(Result::ok) {
            let changed = record.metadata().and_then(|metadata| metadata.modified());
            if changed.is_ok_and(|changed| changed < time) {
                drop_file(&record.path());
            }
        }
    }

    /// Records the start of an attempt. For a retry, returns the time of the first attempt, in seconds and nanoseconds
    /// since the Unix epoch.
    pub(crate) fn attempt(&self, tag: [u8; 8], attempt: u32) -> Option<(i64, i64)> {
        let path = self.path(tag)?;
        if attempt <= 1 {
            self.forget(tag);
        } else if let Ok(known) = state_files::open(&path, Access::Read).and_then(|file| file.metadata()) {
            return Some((known.mtime(), known.mtime_nsec()));
        }
        if let Err(error) = state_files::write(&path, &[]) {
            tracing::debug!(%error, "cannot record a job's start; a retry will send everything again");
        }
        None
    }

    /// Records that a patch for a small file produced the wrong content.
    pub(crate) fn note_mismatch(&self, tag: [u8; 8]) {
        let Some(path) = self.path(tag) else { return };
        if let Err(error) = state_files::write(&path.with_extension(MISMATCH), &[]) {
            tracing::debug!(%error, "cannot record a patch mismatch; a retry may hit it again");
        }
    }

    /// Whether an attempt may receive patches for small files. None may after a mismatch. Without a record only the
    /// first attempt may, so that a job cannot be retried forever.
    pub(crate) fn takes_patches(&self, tag: [u8; 8], attempt: u32) -> bool {
        let exists = |path: &Path| state_files::open(path, Access::Read).is_ok();
        let is_known = |path: PathBuf| {
            let has_record = exists(&path) || exists(&path.with_extension(dwcp_fstree::HISTORY_EXTENSION));
            has_record && !exists(&path.with_extension(MISMATCH))
        };
        attempt <= 1 || self.path(tag).is_some_and(is_known)
    }

    /// The file that carries a job's change counts to its next attempt.
    pub(crate) fn changes_path(&self, tag: [u8; 8]) -> Option<PathBuf> {
        Some(self.path(tag)?.with_extension(CHANGES))
    }

    /// Removes the records of a finished job.
    pub(crate) fn forget(&self, tag: [u8; 8]) {
        if let Some(path) = self.path(tag) {
            drop_file(&path.with_extension(MISMATCH));
            drop_file(&path.with_extension(CHANGES));
            drop_file(&path.with_extension(dwcp_fstree::DELETIONS_EXTENSION));
            drop_file(&path.with_extension(dwcp_fstree::HISTORY_EXTENSION));
            drop_file(&path);
        }
    }

    fn path(&self, tag: [u8; 8]) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(format!("{:016x}", u64::from_be_bytes(tag))))
    }
}

/// Extension of the file that records a patch mismatch.
const MISMATCH: &str = "mismatch";
/// Extension of the file with the change counts.
const CHANGES: &str = "changes";

fn drop_file(path: &Path) {
    match state_files::remove(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::debug!(%error, "cannot remove a job record"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn retries_get_the_first_attempts_time_until_the_job_ends() {
        let space = tempfile::tempdir().unwrap();
        let (tag, other) = ([1; 8], [2; 8]);
        let seen = FirstSeen::open(space.path()).unwrap();
        assert_eq!(seen.attempt(tag, 1), None);
        let first = seen.attempt(tag, 2);
        assert!(first.is_some());
        assert_eq!(seen.attempt(other, 2), None, "its first attempt never came here");
        let seen = FirstSeen::open(space.path()).unwrap();
        assert_eq!(seen.attempt(tag, 3), first, "it survives a restart");
        assert_eq!(seen.attempt(tag, 1), None, "a new job with the same ID starts afresh");
        seen.forget(tag);
        assert_eq!(seen.attempt(tag, 2), None);
        let first = seen.attempt(tag, 3);
        let hour = Duration::from_secs(3600);
        seen.forget_before(SystemTime::now() - hour);
        assert_eq!(seen.attempt(tag, 4), first, "it is young");
        let seen = FirstSeen::open(space.path()).unwrap();
        assert_eq!(seen.attempt(tag, 4), first, "a restart expires no record");
        seen.forget_before(SystemTime::now() - hour);
        seen.forget_before(SystemTime::now() + hour);
        assert_eq!(seen.attempt(tag, 5), None, "it was too long ago");
        assert_eq!(FirstSeen::default().attempt(tag, 2), None);
    }

    #[test]
    fn mismatch_disables_patches_for_the_job() {
        let space = tempfile::tempdir().unwrap();
        let (tag, other) = ([1; 8], [2; 8]);
        let seen = FirstSeen::open(space.path()).unwrap();
        assert!(seen.takes_patches(tag, 1) && !seen.takes_patches(tag, 2), "no first attempt is recorded");
        for tag in [tag, other] {
            assert_eq!(seen.attempt(tag, 1), None);
        }
        let first = seen.attempt(tag, 2);
        assert!(seen.takes_patches(tag, 2), "it was interrupted for another reason");
        seen.note_mismatch(tag);
        assert!(!seen.takes_patches(tag, 3) && seen.takes_patches(other, 3));
        assert_eq!(seen.attempt(tag, 3), first, "the time stays");
        seen.attempt(tag, 1);
        assert!(seen.takes_patches(tag, 2), "a new job with the same ID starts afresh");
        seen.note_mismatch(tag);
        seen.forget(tag);
        seen.forget(other);
        assert_eq!(fs::read_dir(space.path().join("receiving")).unwrap().count(), 0);
    }
}
