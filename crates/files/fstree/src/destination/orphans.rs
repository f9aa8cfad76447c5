//! Orphaned temporary files of earlier attempts and jobs in the directories that receive objects. Each directory is
//! scanned once per attempt. Files of this job that were not resumed are removed when the job ends, and files of other
//! jobs are removed by age, unless their attempt is [running](super::running). Files that cannot be resumed expire
//! sooner, unless a writer in any process has [locked](lock) them. The others are offered to this job for a takeover.
use std::collections::{BTreeMap, HashMap, HashSet};
use std::fs::{File, TryLockError};
use std::os::fd::{AsFd, OwnedFd};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant, SystemTime};

use dwcp_abi::wire::EntryHeader;
use nix::dir::Dir;
use nix::fcntl::{OFlag, openat};
use nix::sys::stat::{Mode, SFlag};
use nix::unistd::geteuid;

use super::dir_cache::Directory;
use super::files::remove;
use super::running::is_running;
use crate::paths::temp_name::{TemporaryNames, is_numbered, is_temporary, key_of, map_name_of, tag_of};
use crate::storage::caches::{fresh_stat, has_server};
use crate::storage::stamp::FileStamp;
use crate::window::{Operation, Window};

/// A directory with more names than this is large. If it has no temporary files, this process reads only that many of its
/// names for [`CLEAN_FOR`], so that the batches of a watch do not each pay for all of them.
const LARGE_NAMES: usize = 4096;
const CLEAN_FOR: Duration = Duration::from_secs(600);
/// A running job has stalled if it has not written for this long to a file that it had begun.
const STALLED_AFTER: Duration = Duration::from_secs(10);
/// Limits on the scanned directories and the job's own orphans that are remembered. Beyond them, directories are
/// scanned again and orphans stay until they expire.
const SEEN_MAX: usize = 4096;
const OWN_MAX: usize = 256;
/// A stream's file, or a file that no other attempt can find, expires after it has been unchanged for this long. The
/// sender may return after an outage of hours, but a nightly job should find the previous night's space free again.
const UNRESUMABLE_AGE_MAX: Duration = Duration::from_secs(12 * 3600);

/// The orphaned files that one receiver has found.
#[derive(Debug, Default)]
pub(crate) struct Orphans {
    /// The directories that have been scanned, with the partial files that they had.
    seen: HashMap<(u64, u64), Vec<Leftover>>,
    outdated: Vec<Outdated>,
    own: Vec<(Arc<Directory>, Vec<u8>)>,
    abandoned_before: Option<SystemTime>,
    /// The expiry time for files that no other attempt can find.
    unresumable_before: Option<SystemTime>,
    superseded_before: Option<SystemTime>,
    /// A later pass of the job resumes its temporary files.
    pub(crate) spares_own: bool,
}

/// A partial file that this attempt has not created.
#[derive(Debug)]
pub(crate) struct Leftover {
    pub(crate) name: Vec<u8>,
    pub(crate) length: u64,
}

/// The partial file of a job that may be running, for a name that this job writes too.
#[derive(Debug)]
pub(crate) struct Outdated {
    directory: Arc<Directory>,
    name: Vec<u8>,
    has_data: bool,
    stamp: FileStamp,
    /// The final name, and the size that this job gives it.
    leaf: Vec<u8>,
    size: u64,
}

impl Outdated {
    pub(crate) fn new(
        directory: &Arc<Directory>,
        name: &[u8],
        has_data: bool,
        leaf: &[u8],
        header: &EntryHeader,
    ) -> Option<Self> {
        let stamp = FileStamp::of(&fresh_stat(&**directory, name).ok()?);
        let directory = Arc::clone(directory);
        Some(Self { directory, name: name.to_vec(), has_data, stamp, leaf: leaf.to_vec(), size: header.size })
    }

    fn is_untouched(&self) -> bool {
        fresh_stat(&*self.directory, &self.name).is_ok_and(|stat| FileStamp::of(&stat) == self.stamp)
    }

    fn is_delivered(&self) -> bool {
        fresh_stat(&*self.directory, &self.leaf).is_ok_and(|stat| stat.st_size.unsigned_abs() == self.size)
    }
}

impl Orphans {
    /// Files of other jobs are removed if their ctime is before `abandoned_before`.
    pub(crate) fn new(abandoned_before: Option<SystemTime>) -> Self {
        let unresumable_before = SystemTime::now().checked_sub(UNRESUMABLE_AGE_MAX);
        Self { abandoned_before, unresumable_before, ..Self::default() }
    }

    /// Also lets this user's files expire at `time` on local file systems. The tag of a temporary node depends on the
    /// path of its destination, so no later run recognises its files once that directory is renamed.
    pub(crate) fn superseding(self, time: Option<SystemTime>) -> Self {
        Self { superseded_before: time, ..self }
    }

    /// Scans a directory, if that has not been done, before an object is created in it.
    pub(crate) fn visit(&mut self, directory: &Arc<Directory>, names: &TemporaryNames) {
        self.visit_all([directory], names);
    }

    /// As [`Orphans::visit`], but lists the directories concurrently.
    pub(crate) fn visit_all<'a>(
        &mut self,
        directories: impl IntoIterator<Item = &'a Arc<Directory>>,
        names: &TemporaryNames,
    ) {
        if self.seen.len() >= SEEN_MAX {
            self.seen.clear();
        }
        let is_new = |directory: &&Arc<Directory>| {
            !self.seen.contains_key(&directory.inode)
                && self.seen.insert(directory.inode, Vec::new()).is_none()
        };
        let unseen = directories.into_iter().filter(is_new).collect();
        let listings = Window::map_each(
            Operation::List,
            unseen,
            |directory| &directory.window,
            |directory| (directory, temporary_names(directory)),
        );
        for (directory, found) in listings {
            self.clean(directory, found, names);
        }
    }

    fn clean(&mut self, directory: &Arc<Directory>, found: Vec<Vec<u8>>, names: &TemporaryNames) {
        for name in found {
            if !names.is_own(&name) && self.is_abandoned(directory, &name) {
                tracing::info!(name = %String::from_utf8_lossy(&name), "removing an abandoned temporary file");
                remove(directory, &name);
                continue;
            }
            let leftovers = self.seen.entry(directory.inode).or_default();
            if key_of(&name).is_some()
                && leftovers.len() < OWN_MAX
                && let Ok(stat) = fresh_stat(&**directory, &name)
            {
                leftovers.push(Leftover { name: name.clone(), length: stat.st_size.unsigned_abs() });
            }
            // Small files of this attempt may be staged in the same directory, and must stay.
            let is_own = names.is_object(&name) || names.is_waiting(&name);
            if is_own && self.own.len() < OWN_MAX {
                self.own.push((Arc::clone(directory), name));
            }
        }
    }

    /// The partial files that a directory had when it was [visited](Orphans::visit).
    pub(crate) fn leftovers(&self, directory: &Directory) -> &[Leftover] {
        self.seen.get(&directory.inode).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn add_outdated(&mut self, files: Vec<Outdated>) {
        let room = OWN_MAX.saturating_sub(self.outdated.len());
        self.outdated.extend(files.into_iter().take(room));
    }

    /// Removes the outdated files of stalled jobs whose names this job has delivered. A job that makes progress keeps its
    /// files, because it would fail without them.
    pub(crate) fn remove_stalled(&mut self) {
        let files = std::mem::take(&mut self.outdated);
        let (untouched, written): (Vec<_>, Vec<_>) = files.iter().partition(|file| file.is_untouched());
        let long_ago = SystemTime::now() - STALLED_AFTER;
        let has_stalled =
            |file: &&&Outdated| file.has_data && is_older(&*file.directory, &file.name, long_ago);
        let mut stalled: HashSet<_> =
            untouched.iter().filter(has_stalled).map(|file| tag_of(&file.name)).collect();
        written.iter().for_each(|file| _ = stalled.remove(&tag_of(&file.name)));
        for file in
            untouched.iter().filter(|file| stalled.contains(&tag_of(&file.name)) && file.is_delivered())
        {
            map_name_of(&file.name).into_iter().for_each(|map| remove(&file.directory, &map));
            remove(&file.directory, &file.name);
        }
    }

    /// Whether a temporary file of another job has expired.
    pub(crate) fn is_abandoned(&self, directory: &impl AsFd, name: &[u8]) -> bool {
        self.is_expired(directory, name) && !tag_of(name).is_some_and(|tag| is_running(directory, tag))
    }

    fn is_expired(&self, directory: &impl AsFd, name: &[u8]) -> bool {
        let is_older = |time: Option<SystemTime>| time.is_some_and(|time| is_older(directory, name, time));
        if !is_numbered(name) {
            let is_own = || fresh_stat(directory, name).is_ok_and(|stat| stat.st_uid == geteuid().as_raw());
            // A job on another host cannot be seen to run.
            let is_superseded = || is_older(self.superseded_before) && is_own() && !has_server(directory);
            return is_older(self.abandoned_before) || is_superseded();
        }
        is_older(self.unresumable_before)
            && is_locked(directory, name).map_or_else(|| is_older(self.abandoned_before), |held| !held)
    }

    /// Removes this job's remaining orphans when it ends. Resumed files have been renamed or removed by then.
    pub(crate) fn remove_own(&mut self) {
        for (directory, name) in self.own.drain(..) {
            remove(&directory, &name);
        }
    }
}

fn temporary_names(directory: &Directory) -> Vec<Vec<u8>> {
    let flags = OFlag::O_RDONLY | OFlag::O_DIRECTORY | OFlag::O_CLOEXEC;
    // A directory that is writable but not readable cannot be cleaned.
    let Ok(mut listing) = Dir::openat(directory, c".", flags, Mode::empty()) else { return Vec::new() };
    let clean = || CLEAN_DIRECTORIES.lock().unwrap_or_else(PoisonError::into_inner);
    let is_known = clean().get(&directory.inode).is_some_and(|read_at| read_at.elapsed() < CLEAN_FOR);
    let mut count = 0;
    let entries = listing.iter().take(if is_known { LARGE_NAMES } else { usize::MAX }).map_while(Result::ok);
    let temporary =
        entries.inspect(|_| count += 1).filter(|entry| is_temporary(entry.file_name().to_bytes()));
    let names: Vec<_> = temporary.map(|entry| entry.file_name().to_bytes().to_vec()).collect();
    if count > LARGE_NAMES && names.is_empty() {
        let mut clean = clean();
        clean.retain(|_, read_at| read_at.elapsed() < CLEAN_FOR);
        clean.insert(directory.inode, Instant::now());
    }
    names
}

/// The large directories that had no temporary files, and when they were read.
static CLEAN_DIRECTORIES: Mutex<BTreeMap<(u64, u64), Instant>> = Mutex::new(BTreeMap::new());

/// Locks a file that no other attempt can find, to show that a running job writes to it. The lock lasts until the last
/// descriptor is closed or [`unlock`] is called.
pub(crate) fn lock(file: &OwnedFd) {
    let held = file.try_clone().map(|file| File::from(file).try_lock());
    if !matches!(held, Ok(Ok(()))) {
        tracing::debug!(
            ?held,
            "cannot lock a temporary file; other jobs may remove it after a week without changes"
        );
    }
}

/// Unlocks a complete file, so that applications can lock it.
pub(crate) fn unlock(file: &OwnedFd) {
    let free = file.try_clone().and_then(|file| File::from(file).unlock());
    if let Err(error) = free {
        tracing::debug!(%error, "a file stays locked until it is closed");
    }
}

/// Whether a running job in any process has locked the file. `None` if that cannot be determined.
fn is_locked(directory: &impl AsFd, name: &[u8]) -> Option<bool> {
    // On NFS, an exclusive lock needs a descriptor that is open for writing (flock(2)).
    let flags = OFlag::O_RDWR | OFlag::O_NOFOLLOW | OFlag::O_NONBLOCK | OFlag::O_CLOEXEC;
    let file = openat(directory, name, flags, Mode::empty()).ok()?;
    match File::from(file).try_lock() {
        Ok(()) => Some(false),
        Err(TryLockError::WouldBlock) => Some(true),
        Err(TryLockError::Error(_)) => None,
    }
}

/// Whether a file's ctime is before `time`. The mtime is unsuitable, because it is set to the source's before the
/// rename.
fn is_older(directory: &impl AsFd, name: &[u8], time: SystemTime) -> bool {
    fresh_stat(directory, name).is_ok_and(|stat| {
        // Samba reports the mtime as the ctime, and the file may belong to an attempt on another host. That attempt
        // has set the atime to the current time together with the mtime.
        let is_ctime_doubtful = stat.st_ctime == stat.st_mtime && has_server(directory);
        let changed_s = if is_ctime_doubtful { stat.st_ctime.max(stat.st_atime) } else { stat.st_ctime };
        let is_directory = stat.st_mode & SFlag::S_IFMT.bits() == SFlag::S_IFDIR.bits();
        let changed = SystemTime::UNIX_EPOCH + Duration::from_secs(u64::try_from(changed_s).unwrap_or(0));
        !is_directory && changed < time
    })
}

#[cfg(test)]
impl Orphans {
    /// Behaves as if all existing files had been unchanged for half a day.
    pub(crate) fn half_a_day_later() -> Self {
        let unresumable_before = Some(SystemTime::now() + UNRESUMABLE_AGE_MAX);
        Self { unresumable_before, ..Self::default() }
    }
}

#[cfg(test)]
mod tests {
    use super::super::filesystems::Volumes;
    use super::*;
    use crate::paths::temp_name::NameBuffer;
    use std::ffi::OsStr;
    use std::os::unix::ffi::OsStrExt as _;
    use std::path::Path;

    const HOUR: Duration = Duration::from_secs(3600);

    #[test]
    fn age_is_measured_by_ctime() {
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
    fn unresumable_file_expires_after_half_a_day_unless_locked() {
        let space = tempfile::tempdir().unwrap();
        let names = TemporaryNames::new([1; 8]);
        let mut name = NameBuffer::new();
        let part = space.path().join(OsStr::from_bytes(TemporaryNames::new([2; 8]).object(0, &mut name)));
        let file = OwnedFd::from(File::create(&part).unwrap());
        lock(&file);
        let directory = open(space.path());
        Orphans::half_a_day_later().visit(&directory, &names);
        assert!(part.exists(), "it is locked");
        drop(file);
        Orphans::new(None).visit(&directory, &names);
        assert!(part.exists(), "it has not expired");
        Orphans::half_a_day_later().visit(&directory, &names);
        assert!(!part.exists());
    }

    #[test]
    fn all_names_of_a_large_directory_are_searched() {
        let space = tempfile::tempdir().unwrap();
        let mut parts = Vec::new();
        // The order of a listing is unknown, so the partial files are spread among the others.
        for number in 0..2 * LARGE_NAMES as u128 {
            let mut path = space.path().join(number.to_string());
            if number % 256 == 0 {
                let names = TemporaryNames::new([2; 8]);
                path.set_file_name(OsStr::from_bytes(names.keyed(number, &mut NameBuffer::new())));
                parts.push(path.clone());
            }
            File::create(path).unwrap();
        }
        Orphans::new(Some(SystemTime::now() + HOUR)).visit(&open(space.path()), &TemporaryNames::new([1; 8]));
        assert!(parts.iter().all(|part| !part.exists()));
    }

    #[test]
    fn files_of_running_attempts_do_not_expire() {
        let space = tempfile::tempdir().unwrap();
        let below = space.path().join("below");
        std::fs::create_dir(&below).unwrap();
        let parts = [1, 2].map(|tag| {
            below.join(OsStr::from_bytes(TemporaryNames::new([tag; 8]).inline(7, &mut NameBuffer::new())))
        });
        for part in &parts {
            File::create(part).unwrap();
        }
        let scan = || {
            Orphans::new(Some(SystemTime::now() + HOUR)).visit(&open(&below), &TemporaryNames::new([1; 8]));
            parts.each_ref().map(|part| part.exists())
        };
        let other = super::super::running::announce(open(space.path()), u64::from_be_bytes([2; 8]));
        assert_eq!(scan(), [true, true]);
        drop(other);
        assert_eq!(scan(), [true, false]);
    }

    #[test]
    fn other_jobs_files_stay_until_they_are_known_to_be_old() {
        let space = tempfile::tempdir().unwrap();
        let names = TemporaryNames::new([1; 8]);
        let mut name = NameBuffer::new();
        let part = space.path().join(OsStr::from_bytes(TemporaryNames::new([2; 8]).keyed(7, &mut name)));
        File::create(&part).unwrap();
        let directory = open(space.path());
        for (abandoned_before, stays) in
            [(None, true), (Some(SystemTime::now() - HOUR), true), (Some(SystemTime::now() + HOUR), false)]
        {
            Orphans::new(abandoned_before).visit(&directory, &names);
            assert_eq!(part.exists(), stays, "{abandoned_before:?}");
        }
    }
}
