//! Deletes the stored versions of files that no longer exist, on a thread that [`super::sender_cache`] starts.
//!
//! Any program may delete a source, so the thread looks up each path periodically, and soon after a job that deletes. A
//! file that was renamed within its directory, as in log rotation, takes its versions with it. Earlier versions of a file,
//! and the files of a disk that is not mounted, stay until they have been unused for [`UNCONFIRMED_AGE_MAX`].
use std::collections::{BTreeMap, HashMap, HashSet};
use std::ffi::OsStr;
use std::fs::{self, Metadata};
use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStrExt as _;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime};

use crossbeam_channel::{Receiver, RecvTimeoutError, Sender, bounded};
use dwcp_compression::VersionRecord;
use dwcp_sys::roots::MountTable;

use crate::UNCONFIRMED_AGE_MAX;
use crate::metadata::since_epoch;
use crate::sent_catalog::{SentCatalog, Tag};
use crate::source_mounts::Storage;
use crate::store::Store;
use crate::writer::STORED_BYTES_MIN;

/// A handle to the threads. Dropping it stops them.
pub(crate) struct Sweeper {
    requests: Vec<Sender<()>>,
}

/// Checks the sources on one kind of storage.
struct Sweep {
    store: Arc<Store>,
    sent: Arc<SentCatalog>,
    storage: Storage,
    /// The paths that were missing in the previous pass.
    missing: HashSet<Arc<[u8]>>,
}

/// The stored versions of one path, oldest first.
struct Source {
    object: Arc<[u8]>,
    versions: Vec<VersionRecord>,
}

/// What is at the path of a source.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Found {
    /// The file has not changed since its newest version was stored.
    Unchanged,
    /// The file has changed, or cannot be examined.
    Unconfirmed,
    Nothing,
}

impl Sweeper {
    /// Remote storage has its own thread, so that a server that has stopped delays no other deletion.
    pub(crate) fn start(store: &Arc<Store>, sent: &Arc<SentCatalog>) -> io::Result<Self> {
        let mut requests = Vec::new();
        for (storage, interval) in [(Storage::Local, LOCAL_INTERVAL), (Storage::Remote, REMOTE_INTERVAL)] {
            let (sender, received) = bounded(1);
            let sweep = Sweep::new(store, sent, storage);
            thread::Builder::new()
                .name("baseline-sweep".into())
                .spawn(move || sweep.run(&received, interval))?;
            requests.push(sender);
        }
        Ok(Self { requests })
    }

    /// Requests a pass that deletes the versions of a missing file at once.
    pub(crate) fn request(&self) {
        for requests in &self.requests {
            // A request that is already waiting has the same effect.
            let _ = requests.try_send(());
        }
    }
}

impl Sweep {
    fn new(store: &Arc<Store>, sent: &Arc<SentCatalog>, storage: Storage) -> Self {
        Self { store: Arc::clone(store), sent: Arc::clone(sent), storage, missing: HashSet::new() }
    }

    fn run(mut self, requests: &Receiver<()>, interval: Duration) {
        let mut cost = Duration::ZERO;
        loop {
            let pause = (cost * PAUSE_PER_COST).min(PAUSE_MAX);
            let is_confirming = !self.missing.is_empty();
            let is_requested =
                match requests.recv_timeout(pause.max(if is_confirming { GRACE } else { interval })) {
                    Ok(()) => true,
                    Err(RecvTimeoutError::Timeout) => false,
                    Err(RecvTimeoutError::Disconnected) => return,
                };
            if is_requested {
                // A lookup keeps a mount busy, and a script may unmount the source directly after its job. The delay also
                // bounds the cost for a watch, whose jobs follow each other closely.
                thread::sleep(REQUEST_DELAY.max(pause / 10));
            }
            let started = Instant::now();
            self.pass(SystemTime::now(), is_requested);
            cost = started.elapsed();
        }
    }

    /// Unless `is_requested`, a file must be missing in two passes, because a script may delete it just before it writes the
    /// next version.
    fn pass(&mut self, now: SystemTime, is_requested: bool) {
        let missed_before = std::mem::take(&mut self.missing);
        let sources = self.sources();
        if sources.is_empty() {
            return;
        }
        let table = MountTable::read().unwrap_or_default();
        let mut vanished = Vec::new();
        for source in &sources {
            let found = match self.store.mounts.storage_of(&table, source.path()) {
                Storage::Unmounted => Found::Unconfirmed,
                storage if storage == self.storage => source.look_up(now),
                Storage::Local | Storage::Remote => continue,
            };
            match found {
                Found::Unchanged => self.expire(source.versions.iter().rev().skip(1), now),
                Found::Unconfirmed => self.expire(source.versions.iter(), now),
                Found::Nothing if is_requested || missed_before.contains(&source.object) => {
                    vanished.push(source)
                }
                Found::Nothing => _ = self.missing.insert(Arc::clone(&source.object)),
            }
        }
        self.follow_or_remove(&vanished);
    }

    fn sources(&self) -> Vec<Source> {
        let mut by_path = BTreeMap::<_, Vec<_>>::new();
        let versions = self.store.lock();
        for record in versions.contents().filter_map(|content| versions.record(content)) {
            by_path.entry(Arc::clone(&record.object)).or_default().push(record.clone());
        }
        drop(versions);
        by_path.values_mut().for_each(|versions| versions.sort_by_key(|record| record.kept_at));
        by_path.into_iter().map(|(object, versions)| Source { object, versions }).collect()
    }

    fn expire<'a>(&self, versions: impl Iterator<Item = &'a VersionRecord>, now: SystemTime) {
        let used_before = since_epoch(now).saturating_sub(UNCONFIRMED_AGE_MAX);
        versions
            .filter(|record| record.used_at < used_before)
            .for_each(|record| self.store.remove_version(record));
    }

    /// Gives the versions of each file its new name, if it has one, and deletes the others.
    fn follow_or_remove(&self, vanished: &[&Source]) {
        if vanished.is_empty() {
            return;
        }
        let inodes = self.sent.inodes();
        let mut listings = HashMap::new();
        for source in vanished {
            let inode = source.versions.iter().rev().find_map(|record| inodes.get(&record.content));
            let new_path = inode.zip(source.path().parent()).and_then(|(inode, directory)| {
                listings.entry(directory).or_insert_with(|| files_in(directory)).get(inode).cloned()
            });
            for record in &source.versions {
                if let Some(path) = &new_path
                    && let Err(error) = self.store.rename(record.content, path.as_os_str().as_bytes().into())
                {
                    tracing::debug!(%error, "cannot rename a stored baseline; deleting it");
                }
                // This spares a version that has the new name now. One that is stored as a delta cannot be renamed.
                self.store.remove_version(record);
            }
        }
        let sources = self.sources();
        self.store.mounts.retain(&Vec::from_iter(sources.iter().map(Source::path)));
    }
}

impl Source {
    fn path(&self) -> &Path {
        Path::new(OsStr::from_bytes(&self.object))
    }

    fn look_up(&self, now: SystemTime) -> Found {
        // A provider has a name that is no path. An empty name is that of a file which was already deleted.
        if self.path().is_relative() {
            return if self.object.is_empty() { Found::Nothing } else { Found::Unconfirmed };
        }
        let found = match fs::symlink_metadata(self.path()) {
            Ok(found) => found,
            // A node that may no longer read a file must not keep its copy either.
            Err(error)
                if matches!(
                    error.kind(),
                    ErrorKind::NotFound | ErrorKind::NotADirectory | ErrorKind::PermissionDenied
                ) =>
            {
                return Found::Nothing;
            }
            Err(_) => return Found::Unconfirmed,
        };
        if found.is_dir() || found.is_symlink() {
            return Found::Nothing;
        }
        // The status of a block device says nothing about its content.
        if !found.is_file() {
            return Found::Unconfirmed;
        }
        let Some(modified) = found.modified().ok() else {
            return Found::Unconfirmed;
        };
        // The file was emptied or replaced, and no program is still writing its next version.
        if found.len() < STORED_BYTES_MIN
            && now.duration_since(modified).is_ok_and(|age| age >= SETTLED_AFTER)
        {
            return Found::Nothing;
        }
        let is_stored = |newest: &VersionRecord| {
            since_epoch(modified) <= newest.kept_at && found.len() == newest.stored_bytes
        };
        if self.versions.last().is_some_and(is_stored) { Found::Unchanged } else { Found::Unconfirmed }
    }
}

/// The files of a directory that are large enough to be stored, by their identity.
fn files_in(directory: &Path) -> HashMap<Tag, PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten().map_while(Result::ok);
    let files = entries.filter(|entry| entry.file_type().is_ok_and(|kind| kind.is_file()));
    let is_large = |found: &Metadata| found.len() >= STORED_BYTES_MIN;
    files
        .filter_map(|entry| Some((Tag::of_inode(&entry.metadata().ok().filter(is_large)?)?, entry.path())))
        .collect()
}

const LOCAL_INTERVAL: Duration = Duration::from_secs(5);
const REMOTE_INTERVAL: Duration = Duration::from_secs(300);
/// The time between the two passes that must miss a file.
const GRACE: Duration = Duration::from_secs(5);
const REQUEST_DELAY: Duration = Duration::from_secs(1);
/// The periodic passes over a large store take at most 1/N of the time, unless that needs a pause beyond the maximum.
const PAUSE_PER_COST: u32 = 500;
const PAUSE_MAX: Duration = Duration::from_secs(600);
const SETTLED_AFTER: Duration = Duration::from_secs(3600);

#[cfg(test)]
mod tests {
    use tempfile::TempDir;

    use super::*;
    use crate::test_data::open_source;

    struct Space {
        directory: TempDir,
        sweep: Sweep,
    }

    impl Space {
        fn new() -> Self {
            let directory = TempDir::new_in(std::env::temp_dir().canonicalize().unwrap()).unwrap();
            let store = Arc::new(Store::open(directory.path()).unwrap());
            let storage = store.mounts.storage_of(&MountTable::read().unwrap(), directory.path());
            Self { sweep: Sweep::new(&store, &Arc::default(), storage), directory }
        }

        fn path(&self, name: &str) -> PathBuf {
            self.directory.path().join(name)
        }

        fn send(&self, name: &str, byte: u8) {
            let bytes = vec![byte; STORED_BYTES_MIN as usize];
            fs::write(self.path(name), &bytes).unwrap();
            let (file, content) = (open_source(self.path(name)), dwcp_compression::content_id(&bytes));
            self.sweep.sent.note(Tag(1), &file, &file.path(), file.size(), content).unwrap();
            self.sweep.store.keep(&file, &file.path(), &file.stamp(), content).unwrap();
            // The times of versions are in milliseconds.
            thread::sleep(Duration::from_millis(2));
        }

        /// Makes one periodic pass after this time, and returns the source's name for each version that stays.
        fn pass_after(&mut self, time: Duration) -> Vec<String> {
            self.sweep.pass(SystemTime::now() + time, false);
            let name = |source: &Source| source.path().file_name().unwrap().to_str().unwrap().to_owned();
            let sources = self.sweep.sources();
            let names =
                Vec::from_iter(sources.iter().flat_map(|source| vec![name(source); source.versions.len()]));
            assert_eq!(fs::read_dir(self.path("baselines")).unwrap().count(), names.len());
            names
        }
    }

    const NOW: Duration = Duration::ZERO;
    const DAY: Duration = Duration::from_secs(86_400);

    #[test]
    fn all_versions_end_with_their_source_unless_it_returns_at_once() {
        let mut space = Space::new();
        for (name, byte) in [("deleted", 1), ("deleted", 2), ("rewritten", 3), ("stays", 4)] {
            space.send(name, byte);
        }
        fs::remove_file(space.path("deleted")).unwrap();
        fs::remove_file(space.path("rewritten")).unwrap();
        assert_eq!(space.pass_after(NOW).len(), 4);
        fs::write(space.path("rewritten"), "the start of the next version").unwrap();
        assert_eq!(space.pass_after(NOW), ["rewritten", "stays"]);
        space.pass_after(DAY);
        assert_eq!(space.pass_after(DAY), ["stays"], "the file has stayed small");
    }

    #[test]
    fn versions_follow_a_rotated_file_until_it_is_deleted() {
        let mut space = Space::new();
        space.send("log", 1);
        if fs::metadata(space.path("log")).unwrap().created().is_err() {
            return;
        }
        for (old, new) in [("log", "log.1"), ("log.1", "log.2")] {
            fs::rename(space.path(old), space.path(new)).unwrap();
            space.pass_after(NOW);
            assert_eq!(space.pass_after(NOW), [new]);
        }
        fs::remove_file(space.path("log.2")).unwrap();
        fs::write(space.path("may have the same inode"), vec![2; STORED_BYTES_MIN as usize]).unwrap();
        space.pass_after(NOW);
        assert!(space.pass_after(NOW).is_empty());
    }

    #[test]
    fn only_the_current_content_of_a_file_stays_without_a_use() {
        let mut space = Space::new();
        for (name, byte) in [("changed", 1), ("current", 2), ("current", 3)] {
            space.send(name, byte);
        }
        fs::write(space.path("changed"), vec![4; STORED_BYTES_MIN as usize + 1]).unwrap();
        assert_eq!(space.pass_after(UNCONFIRMED_AGE_MAX - DAY).len(), 3);
        assert_eq!(space.pass_after(UNCONFIRMED_AGE_MAX + DAY), ["current"]);
    }

    #[test]
    fn an_unmounted_disk_is_no_deletion_even_after_a_restart() {
        let mut space = Space::new();
        fs::create_dir(space.path("disk")).unwrap();
        space.send("disk/image", 1);
        fs::remove_file(space.path("disk/image")).unwrap();
        fs::write(space.path("baseline-mounts"), space.path("disk").as_os_str().as_bytes()).unwrap();
        space.sweep.store = Arc::new(Store::open(space.directory.path()).unwrap());
        space.pass_after(DAY);
        assert_eq!(space.pass_after(DAY), ["image"]);
        assert!(space.pass_after(UNCONFIRMED_AGE_MAX + DAY).is_empty());
    }
}
