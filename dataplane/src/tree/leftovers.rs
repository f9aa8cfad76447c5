//! What former attempts and former jobs have left in the directories that objects go to. Each directory is looked
//! through once per attempt: what is of this job and was not taken up goes when the job ends, what is of a job that
//! nobody came back to goes by its age. That of which nobody can make use goes sooner, unless somebody still writes to
//! it: whoever does [holds](hold) it, in whatever process.
use std::collections::HashSet;
use std::fs::{File, TryLockError};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use nix::dir::Dir;
use nix::fcntl::{AtFlags, OFlag, openat};
use nix::sys::stat::{Mode, SFlag, fstat, fstatat};

use super::directories::Directory;
use super::name::{TemporaryNames, is_numbered, is_temporary};
use super::staged::remove;

/// Names of one directory that are looked at.
const NAMES_MAX: usize = 4096;
/// Directories that are remembered to have been looked through, and leftovers that are kept in mind. Others are looked
/// through again, or stay until they are old.
const SEEN_MAX: usize = 4096;
const OWN_MAX: usize = 256;
/// How long a stream's file stays without a change, and one that no other attempt can find: its sender may be back after
/// an outage of hours, and what is sent each night finds the room of the night before.
const BROKEN_OFF_MAX: Duration = Duration::from_secs(12 * 3600);

/// The leftovers that one receiver has met.
#[derive(Debug, Default)]
pub(super) struct Leftovers {
    seen: HashSet<(u64, u64)>,
    last: Option<Arc<Directory>>,
    own: Vec<(Arc<Directory>, Vec<u8>)>,
    abandoned_before: Option<SystemTime>,
    /// The same for what no other attempt can find.
    broken_off_before: Option<SystemTime>,
}

impl Leftovers {
    /// None met yet. Those of other jobs that were last changed before this time go.
    pub(super) fn new(abandoned_before: Option<SystemTime>) -> Self {
        let broken_off_before = SystemTime::now().checked_sub(BROKEN_OFF_MAX);
        Self { abandoned_before, broken_off_before, ..Self::default() }
    }

    /// An object is about to be made in a directory.
    pub(super) fn visit(&mut self, directory: &Arc<Directory>, names: &TemporaryNames) {
        if self.last.as_ref().is_some_and(|last| Arc::ptr_eq(last, directory)) {
            return;
        }
        self.last = Some(Arc::clone(directory));
        let Ok(stat) = fstat(directory) else { return };
        if self.seen.len() >= SEEN_MAX {
            self.seen.clear();
        }
        if self.seen.insert((stat.st_dev, stat.st_ino)) {
            self.look_through(directory, names);
        }
    }

    fn look_through(&mut self, directory: &Arc<Directory>, names: &TemporaryNames) {
        let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
        // One that may be written to but not be listed keeps what is in it.
        let Ok(mut listing) = Dir::openat(directory.as_fd(), c".", flags, Mode::empty()) else { return };
        let found: Vec<Vec<u8>> = (listing.iter().take(NAMES_MAX))
            .filter_map(|entry| Some(entry.ok()?.file_name().to_bytes().to_vec()))
            .filter(|name| is_temporary(name))
            .collect();
        for name in found {
            // Small files of this attempt may wait for their names beside it.
            let is_own = names.is_object(&name) || names.is_waiting(&name);
            if is_own && self.own.len() < OWN_MAX {
                self.own.push((Arc::clone(directory), name));
            } else if self.is_abandoned(directory, &name) {
                tracing::info!(name = %String::from_utf8_lossy(&name), "removes what nobody came back for");
                remove(directory, &name);
            }
        }
    }

    /// Whether nobody comes back for what has a temporary name of another job.
    pub(super) fn is_abandoned(&self, directory: &impl AsFd, name: &[u8]) -> bool {
        let is_older = |time: Option<SystemTime>| time.is_some_and(|time| is_older(directory, name, time));
        if !is_numbered(name) {
            return is_older(self.abandoned_before);
        }
        is_older(self.broken_off_before)
            && is_held(directory, name).map_or_else(|| is_older(self.abandoned_before), |held| !held)
    }

    /// The job is over, and whatever of it was taken up has been named or removed.
    pub(super) fn remove_own(&mut self) {
        for (directory, name) in self.own.drain(..) {
            remove(&directory, &name);
        }
    }
}

/// Says that a living job writes to a file that no other attempt can find. That ends with the file's last descriptor, or
/// with [`let_go`].
pub(super) fn hold(file: &OwnedFd) {
    let held = file.try_clone().map(|file| File::from(file).try_lock());
    if !matches!(held, Ok(Ok(()))) {
        tracing::debug!(?held, "a file is written that others may take for a leftover after a week");
    }
}

/// The file is complete: it is its users' to lock.
pub(super) fn let_go(file: &OwnedFd) {
    let free = file.try_clone().and_then(|file| File::from(file).unlock());
    if let Err(error) = free {
        tracing::debug!(%error, "a file stays locked until it is closed");
    }
}

/// Whether a living job of any process writes to a file. None where nobody can say.
fn is_held(directory: &impl AsFd, name: &[u8]) -> Option<bool> {
    // Locks of NFS are for those who may write (flock(2)).
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = openat(directory, name, flags, Mode::empty()).ok()?;
    match File::from(file).try_lock() {
        Ok(()) => Some(false),
        Err(TryLockError::WouldBlock) => Some(true),
        Err(TryLockError::Error(_)) => None,
    }
}

/// Whether nobody has touched a file since. The time of its last change of any kind counts: the time of its content is
/// the source's already when it is about to be named.
fn is_older(directory: &impl AsFd, name: &[u8], time: SystemTime) -> bool {
    fstatat(directory, name, AtFlags::AT_SYMLINK_NOFOLLOW).is_ok_and(|stat| {
        let is_directory = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits();
        let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(stat.st_ctime).unwrap_or(0));
        !is_directory && changed < time
    })
}

#[cfg(test)]
impl Leftovers {
    /// Everything that is there now has not changed for half a day.
    pub(super) fn half_a_day_later() -> Self {
        let broken_off_before = Some(SystemTime::now() + BROKEN_OFF_MAX);
        Self { broken_off_before, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::name::NameSpace;
    use super::super::volumes::Volumes;
    use super::*;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::path::Path;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn a_file_is_as_old_as_its_last_change_whatever_time_its_content_has() {
        let space = tempfile::tempdir().unwrap();
        File::create(space.path().join("part")).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let directory = File::open(space.path()).unwrap();
        let now = SystemTime::now();
        assert!(!is_older(&directory, b"part", now - HOUR) && is_older(&directory, b"part", now + HOUR));
        assert!(!is_older(&directory, b"none", now + HOUR));
    }

    fn open(path: &Path) -> Arc<Directory> {
        let descriptor = OwnedFd::from(File::open(path).unwrap());
        Volumes::default().adopt(descriptor).unwrap()
    }

    #[test]
    fn what_nobody_can_make_use_of_goes_after_half_a_day_unless_it_is_written() {
        let space = tempfile::tempdir().unwrap();
        let names = TemporaryNames::new([1; 8]);
        let mut name = NameSpace::new();
        let part = space.path().join(OsStr::from_bytes(TemporaryNames::new([2; 8]).object(0, &mut name)));
        let file = OwnedFd::from(File::create(&part).unwrap());
        hold(&file);
        let directory = open(space.path());
        Leftovers::half_a_day_later().visit(&directory, &names);
        assert!(part.exists(), "somebody writes to it");
        drop(file);
        Leftovers::new(None).visit(&directory, &names);
        assert!(part.exists(), "it is young");
        Leftovers::half_a_day_later().visit(&directory, &names);
        assert!(!part.exists());
    }

    #[test]
    fn what_others_have_left_stays_while_no_clock_says_that_it_is_old() {
        let space = tempfile::tempdir().unwrap();
        let names = TemporaryNames::new([1; 8]);
        let mut name = NameSpace::new();
        let part = space.path().join(OsStr::from_bytes(TemporaryNames::new([2; 8]).keyed(7, &mut name)));
        File::create(&part).unwrap();
        let directory = open(space.path());
        for (abandoned_before, stays) in
            [(None, true), (Some(SystemTime::now() - HOUR), true), (Some(SystemTime::now() + HOUR), false)]
        {
            Leftovers::new(abandoned_before).visit(&directory, &names);
            assert_eq!(part.exists(), stays, "{abandoned_before:?}");
        }
    }
}
