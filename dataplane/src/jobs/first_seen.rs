//! When this node first heard of a job that it receives: an empty file per job in the state directory, whose time says
//! it. A later attempt keeps files that are equal in size and time and were put in place after that, because this job
//! has put them there; one that was there before may be equal by chance, and is replaced. A second file says that
//! differences of the job's small files did not fit once: they come whole from then on. A third file carries
//! the change counts from one attempt to the next.
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::SystemTime;

/// The records of a node. Without a directory it remembers nothing.
#[derive(Debug, Default)]
pub struct FirstSeen {
    directory: Option<PathBuf>,
    /// Old ones are looked for once in the life of a process.
    has_forgotten: AtomicBool,
}

impl FirstSeen {
    /// Keeps records below the state directory.
    ///
    /// # Errors
    /// When the directory cannot be made.
    pub fn open(state: &Path) -> io::Result<Self> {
        let directory = state.join("receiving");
        fs::create_dir_all(&directory)?;
        Ok(Self { directory: Some(directory), has_forgotten: AtomicBool::new(false) })
    }

    /// Forgets jobs that were first heard of before `time` and whose end never came.
    pub(super) fn forget_before(&self, time: SystemTime) {
        let Some(directory) = &self.directory else { return };
        if self.has_forgotten.swap(true, Ordering::Relaxed) {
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

    /// Notes that an attempt starts. For a later one: the time of the first, in seconds and nanoseconds since 1970.
    pub(super) fn attempt(&self, tag: [u8; 8], attempt: u32) -> Option<(i64, i64)> {
        let path = self.path(tag)?;
        if attempt <= 1 {
            self.forget(tag);
        } else if let Ok(known) = fs::symlink_metadata(&path) {
            return Some((known.mtime(), known.mtime_nsec()));
        }
        if let Err(error) = File::create(&path) {
            tracing::debug!(%error, "a later attempt of the job will send everything again");
        }
        None
    }

    /// Notes that differences of a small file did not make what they should have.
    pub(super) fn note_mismatch(&self, tag: [u8; 8]) {
        let Some(path) = self.path(tag) else { return };
        if let Err(error) = File::create(path.with_extension(MISMATCH)) {
            tracing::debug!(%error, "a later attempt of the job may get differences that do not fit again");
        }
    }

    /// Whether an attempt may get differences of small files: after a mismatch none does. Where nothing is remembered,
    /// only the first does, so that no job is tried for ever.
    pub(super) fn takes_patches(&self, tag: [u8; 8], attempt: u32) -> bool {
        let is_known = |path: PathBuf| path.exists() && !path.with_extension(MISMATCH).exists();
        attempt <= 1 || self.path(tag).is_some_and(is_known)
    }

    /// The file that carries a job's change counts to its next attempt.
    pub(super) fn changes_path(&self, tag: [u8; 8]) -> Option<PathBuf> {
        Some(self.path(tag)?.with_extension(CHANGES))
    }

    /// The job is over.
    pub(super) fn forget(&self, tag: [u8; 8]) {
        if let Some(path) = self.path(tag) {
            drop_file(&path.with_extension(MISMATCH));
            drop_file(&path.with_extension(CHANGES));
            drop_file(&path);
        }
    }

    fn path(&self, tag: [u8; 8]) -> Option<PathBuf> {
        Some(self.directory.as_ref()?.join(format!("{:016x}", u64::from_be_bytes(tag))))
    }
}

/// Ends the name of the second file.
const MISMATCH: &str = "mismatch";
/// Ends the name of the third file.
const CHANGES: &str = "changes";

fn drop_file(path: &Path) {
    match fs::remove_file(path) {
        Ok(()) => {}
        Err(error) if error.kind() == io::ErrorKind::NotFound => {}
        Err(error) => tracing::debug!(%error, "a record of a job stays"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;

    #[test]
    fn a_later_attempt_hears_of_the_first_until_the_job_is_over() {
        let space = tempfile::tempdir().unwrap();
        let (tag, other) = ([1; 8], [2; 8]);
        let seen = FirstSeen::open(space.path()).unwrap();
        assert_eq!(seen.attempt(tag, 1), None);
        let first = seen.attempt(tag, 2);
        assert!(first.is_some());
        assert_eq!(seen.attempt(other, 2), None, "its first attempt never came here");
        let seen = FirstSeen::open(space.path()).unwrap();
        assert_eq!(seen.attempt(tag, 3), first, "it outlives the process");
        assert_eq!(seen.attempt(tag, 1), None, "another job of the same number begins anew");
        seen.forget(tag);
        assert_eq!(seen.attempt(tag, 2), None);
        let first = seen.attempt(tag, 3);
        let hour = Duration::from_secs(3600);
        seen.forget_before(SystemTime::now() - hour);
        assert_eq!(seen.attempt(tag, 4), first, "it is young");
        let seen = FirstSeen::open(space.path()).unwrap();
        assert_eq!(seen.attempt(tag, 4), first, "a start alone makes nobody old");
        seen.forget_before(SystemTime::now() + hour);
        assert_eq!(seen.attempt(tag, 5), None, "it was too long ago");
        assert_eq!(FirstSeen::default().attempt(tag, 2), None);
    }

    #[test]
    fn after_a_mismatch_no_attempt_of_the_job_gets_differences() {
        let space = tempfile::tempdir().unwrap();
        let (tag, other) = ([1; 8], [2; 8]);
        let seen = FirstSeen::open(space.path()).unwrap();
        assert!(seen.takes_patches(tag, 1) && !seen.takes_patches(tag, 2), "nobody knows of a first one");
        for tag in [tag, other] {
            assert_eq!(seen.attempt(tag, 1), None);
        }
        let first = seen.attempt(tag, 2);
        assert!(seen.takes_patches(tag, 2), "it was interrupted for another reason");
        seen.note_mismatch(tag);
        assert!(!seen.takes_patches(tag, 3) && seen.takes_patches(other, 3));
        assert_eq!(seen.attempt(tag, 3), first, "the time stays");
        seen.attempt(tag, 1);
        assert!(seen.takes_patches(tag, 2), "another job of the same number begins anew");
        seen.note_mismatch(tag);
        seen.forget(tag);
        seen.forget(other);
        assert_eq!(fs::read_dir(space.path().join("receiving")).unwrap().count(), 0);
    }
}
