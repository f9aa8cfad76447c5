//! The files of stored versions in the state directory. Full copies are in `baselines`, named by content ID, and every
//! version has a metadata file in `versions`. [`Versions`] decides which versions stay and in which form. Content is
//! always verified against its ID before use.
mod compaction;

use std::borrow::Borrow;
use std::fs::{self, File};
use std::io;
use std::os::unix::fs::OpenOptionsExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, SystemTime};

use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::{ChainError, Discard, Eviction, VersionRecord, VersionRules, Versions};
use dwcp_sys::fs::has_room;
use nix::sys::statvfs::statvfs;

use crate::index_cache::IndexCache;
use crate::metadata::{Note, Notes, content_of, name, since_epoch};
use crate::source_mounts::SourceMounts;
use crate::{BaselineIndex, FileBaseline};
use dwcp_fstree::{Content, FileStamp};

pub(crate) struct Store {
    directory: PathBuf,
    notes: Notes,
    versions: Mutex<Versions>,
    /// Serialises copying, delta-encoding and expanding versions. Lock it before `versions`.
    writing: Mutex<()>,
    pub(crate) maps: IndexCache,
    pub(crate) mounts: SourceMounts,
}

/// The rules until the first configuration arrives: nothing is evicted.
const EVERYTHING: VersionRules =
    VersionRules { chain_max: u32::MAX, interval: Duration::ZERO, bytes_max: u64::MAX };

impl Store {
    /// Loads the existing versions and deletes unusable files.
    pub(crate) fn open(state: &Path) -> io::Result<Self> {
        let directory = state.join("baselines");
        fs::create_dir_all(&directory)?;
        let (notes, mut versions) = (Notes::open(state.join("versions"))?, Versions::new(EVERYTHING));
        for entry in fs::read_dir(&directory)?.filter_map(Result::ok) {
            match (content_of(&entry.file_name()), entry.metadata()) {
                (Some(content), Ok(metadata)) => {
                    let at = metadata.modified().map_or(Duration::ZERO, since_epoch);
                    let (object, stored_bytes) = (Arc::from(&b""[..]), metadata.len());
                    let record = VersionRecord {
                        content,
                        object,
                        parent: None,
                        stored_bytes,
                        kept_at: at,
                        used_at: at,
                    };
                    versions.insert(record);
                }
                // An unfinished copy or a foreign file.
                _ => drop(fs::remove_file(entry.path())),
            }
        }
        for (content, note, bytes, used_at) in notes.all()? {
            let whole = versions.record(content).map(|record| record.stored_bytes);
            let (parent, stored_bytes) = match (whole, note.parent) {
                (Some(stored_bytes), None) => (None, stored_bytes),
                (Some(stored_bytes), Some(_)) => {
                    // The process stopped after writing the delta but before deleting the full copy. Keep the full
                    // copy.
                    let note = Note { parent: None, ..note.clone() };
                    notes.finish(&notes.begin(&note)?, content, used_at)?;
                    (None, stored_bytes)
                }
                (None, Some(parent)) => (Some(parent), bytes),
                (None, None) => {
                    notes.remove(content);
                    continue;
                }
            };
            let Note { object, kept_at, .. } = note;
            versions.insert(VersionRecord { content, object, parent, stored_bytes, kept_at, used_at });
        }
        let store = Self {
            directory,
            notes,
            versions: Mutex::new(versions),
            writing: Mutex::default(),
            maps: IndexCache::default(),
            mounts: SourceMounts::open(state),
        };
        store.remove_broken();
        Ok(store)
    }

    /// Removes versions whose delta chain has a missing parent or a cycle.
    fn remove_broken(&self) {
        let versions = self.lock();
        let chains = versions.contents().map(|content| (content, versions.chain(content)));
        let broken: Vec<_> = chains.filter_map(|(content, chain)| Some((content, chain.err()?))).collect();
        drop(versions);
        broken.iter().for_each(|(content, error)| self.remove_unusable(*content, error));
    }

    fn remove_unusable(&self, content: ContentId, error: &ChainError) {
        tracing::warn!(content = %name(content), %error, "stored baseline has an unusable delta chain; deleting it");
        self.remove(content);
    }

    pub(crate) fn lock(&self) -> MutexGuard<'_, Versions> {
        self.versions.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn begin_writing(&self) -> MutexGuard<'_, ()> {
        self.writing.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a file that was sent from this path, and copies it unless its content is already stored.
    pub(crate) fn keep(
        &self,
        file: impl Borrow<Content>,
        object: &Arc<[u8]>,
        seen: &FileStamp,
        content: ContentId,
    ) -> io::Result<()> {
        let chain = self.lock().chain(content);
        if chain.is_ok_and(|chain| chain.iter().all(|content| self.has_file(*content))) {
            self.used(content);
            return self.rename(content, Arc::clone(object));
        }
        let is_copied = self.copy(file.borrow(), seen, content, Arc::clone(object))?;
        // A job may be waiting for its source to be closed.
        drop(file);
        self.enforce_limits();
        if !is_copied {
            let path = String::from_utf8_lossy(object);
            tracing::debug!(?path, "file changed after it was sent; not storing it as a baseline");
        }
        Ok(())
    }

    /// Copies the sent bytes of a file. Returns false if they have been overwritten.
    fn copy(
        &self,
        file: &Content,
        seen: &FileStamp,
        content: ContentId,
        object: Arc<[u8]>,
    ) -> io::Result<bool> {
        let (_writing, size) = (self.begin_writing(), seen.size.unsigned_abs());
        self.ensure_free_space(size)?;
        let is_copied = self.create().and_then(|mut to| {
            Ok(file.copy_to(&mut to, size)? == size && has_sent_content(to, file, seen, content)?)
        });
        if !matches!(is_copied, Ok(true)) {
            // A copy truncated by a full disk would keep the disk full.
            drop(fs::remove_file(self.new_path()));
            return is_copied;
        }
        self.put(content, size, object, since_epoch(SystemTime::now()))?;
        Ok(true)
    }

    /// Commits the temporary file as a full version.
    fn put(&self, content: ContentId, length: u64, object: Arc<[u8]>, kept_at: Duration) -> io::Result<()> {
        let used_at = since_epoch(SystemTime::now());
        fs::rename(self.new_path(), self.path(content))?;
        let note = Note { length, object: Arc::clone(&object), parent: None, kept_at };
        let noted = self.notes.begin(&note).and_then(|file| self.notes.finish(&file, content, used_at));
        // A file without a record would be neither counted nor deleted until the next start.
        noted.inspect_err(|_| drop(fs::remove_file(self.path(content))))?;
        let stored_bytes = length;
        self.lock().insert(VersionRecord { content, object, parent: None, stored_bytes, kept_at, used_at });
        Ok(())
    }

    /// Updates the source path of a version, unless it is stored as a delta.
    pub(crate) fn rename(&self, content: ContentId, object: Arc<[u8]>) -> io::Result<()> {
        let _writing = self.begin_writing();
        let record = self.lock().record(content).cloned();
        let Some(record) = record.filter(|record| record.object != object && record.parent.is_none()) else {
            return Ok(());
        };
        let (length, kept_at) = (record.stored_bytes, record.kept_at);
        let note = Note { length, object: Arc::clone(&object), parent: None, kept_at };
        self.notes.finish(&self.notes.begin(&note)?, content, record.used_at)?;
        self.lock().insert(VersionRecord { object, ..record });
        Ok(())
    }

    /// Opens a version with its index. Returns `None` if the file does not match its content ID.
    pub(crate) fn open_version(
        &self,
        held: BaselineRef,
    ) -> io::Result<Option<(FileBaseline, BaselineIndex)>> {
        let was_whole = self.is_whole(held.content);
        if was_whole == Some(false) && !self.unpack(held)? {
            return Ok(None);
        }
        let file = File::open(self.path(held.content)).inspect_err(|error| {
            // A version briefly has no file while it is being stored or converted to a delta. If the version was
            // recorded as full the whole time, another process has deleted its file. The version is then stored again
            // the next time it is sent.
            let is_gone = error.kind() == io::ErrorKind::NotFound && was_whole == Some(true);
            if is_gone && self.is_whole(held.content) == Some(true) {
                self.remove(held.content);
            }
        })?;
        if file.metadata()?.len() != held.length {
            return Err(io::ErrorKind::NotFound.into());
        }
        let baseline = FileBaseline::new(file.try_clone()?.into(), held.content, held.length);
        Ok(self.maps.of(held.content, &file, &baseline)?.map(|map| (baseline, map)))
    }

    /// Whether a version is stored in full, or `None` if it is unknown.
    fn is_whole(&self, content: ContentId) -> Option<bool> {
        self.lock().record(content).map(|record| record.parent.is_none())
    }

    /// Whether a version's file exists. If another process deleted or truncated it, the record is removed.
    fn has_file(&self, content: ContentId) -> bool {
        let versions = self.lock();
        let Some(record) = versions.record(content) else { return false };
        let is_whole = record.parent.is_none();
        let path = if is_whole { self.path(content) } else { self.notes.path(content) };
        // Check under the lock, because conversion to a delta switches files under it.
        let is_present = match fs::metadata(path) {
            Ok(found) => !is_whole || found.len() == record.stored_bytes,
            Err(error) => error.kind() != io::ErrorKind::NotFound,
        };
        drop(versions);
        if !is_present {
            self.remove(content);
        }
        is_present
    }

    /// Removes the records of versions whose files another process has deleted.
    pub(crate) fn forget_lost(&self) {
        let contents: Vec<_> = self.lock().contents().collect();
        for content in contents {
            self.has_file(content);
        }
    }

    pub(crate) fn is_too_large(&self) -> bool {
        self.lock().is_too_large()
    }

    /// Deletes versions or converts them to deltas until the store is within its limits.
    pub(crate) fn enforce_limits(&self) {
        loop {
            let step = self.lock().next_eviction();
            match step {
                None => return,
                Some(Eviction::Delete(removed)) => {
                    removed.into_iter().for_each(|content| self.delete(content))
                }
                Some(Eviction::Pack { version, newest }) => {
                    let packed = self.pack(version, newest).unwrap_or_else(|error| {
                        tracing::debug!(%error, "cannot convert an old baseline to a delta; deleting it");
                        false
                    });
                    if !packed {
                        self.remove(version);
                    }
                }
            }
        }
    }

    /// Deletes the selected versions. Returns their number and total size.
    pub(crate) fn discard(&self, selection: Discard<'_>) -> (u32, u64) {
        let mut versions = self.lock();
        let before = versions.stored_bytes();
        let removed = versions.discard(selection);
        let bytes = before - versions.stored_bytes();
        drop(versions);
        removed.iter().for_each(|content| self.delete(*content));
        (removed.len() as u32, bytes)
    }

    /// Records a use of the version.
    pub(crate) fn used(&self, content: ContentId) {
        let now = SystemTime::now();
        // The record and the note change together, so that a restart finds the same time. A version that is still being
        // stored has a note but no record yet.
        let mut versions = self.lock();
        if versions.record(content).is_none() {
            return;
        }
        versions.touch(content, since_epoch(now));
        if let Err(error) = self.notes.touch(content, now) {
            tracing::debug!(%error, "cannot update the last-use time of a stored baseline");
        }
    }

    /// Deletes a version and all deltas that depend on it.
    pub(crate) fn remove(&self, content: ContentId) {
        let removed = self.lock().remove(content);
        removed.into_iter().for_each(|content| self.delete(content));
    }

    /// As [`Self::remove`], unless the version has been given another source since `record` was read.
    pub(crate) fn remove_version(&self, record: &VersionRecord) {
        let is_same = self.lock().record(record.content).is_some_and(|now| now.object == record.object);
        if is_same {
            self.remove(record.content);
        }
    }

    /// Deletes the files and the index of a version whose record is gone.
    fn delete(&self, content: ContentId) {
        if self.lock().record(content).is_some() {
            // The version was stored again in the meantime.
            return;
        }
        self.maps.forget(content);
        self.notes.remove(content);
        match fs::remove_file(self.path(content)) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => {
                tracing::warn!(%error, "cannot delete a stored baseline");
            }
            _ => {}
        }
    }

    fn ensure_free_space(&self, bytes: u64) -> io::Result<()> {
        // The directory may have been removed since startup.
        fs::create_dir_all(&self.directory)?;
        let is_present = has_room(&statvfs(&self.directory)?, bytes);
        if is_present { Ok(()) } else { Err(io::Error::other("the state directory's disk is nearly full")) }
    }

    fn create(&self) -> io::Result<File> {
        File::options().read(true).write(true).create(true).truncate(true).mode(0o600).open(self.new_path())
    }

    /// The temporary file for a version that is being written.
    fn new_path(&self) -> PathBuf {
        self.directory.join("copy")
    }

    fn path(&self, content: ContentId) -> PathBuf {
        self.directory.join(name(content))
    }
}

/// Whether the copy of a source has the bytes that were sent. A change that no timestamp shows is found at the first use.
fn has_sent_content(copy: File, source: &Content, seen: &FileStamp, content: ContentId) -> io::Result<bool> {
    if source.current_stamp() == Ok(*seen) {
        return Ok(true);
    }
    // The source may only have been renamed, unlinked or appended to.
    FileBaseline::new(copy.into(), content, seen.size.unsigned_abs()).verify()
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;
    use crate::test_data::open_source;

    fn keep(store: &Store, space: &Path) -> io::Result<ContentId> {
        let (path, bytes) = (space.join("source"), [7_u8; 1000]);
        fs::write(&path, bytes)?;
        let (file, content) = (open_source(path), dwcp_compression::content_id(&bytes));
        store.keep(&file, &Arc::from(&b"/source"[..]), &file.stamp(), content)?;
        Ok(content)
    }

    fn files(space: &Path) -> usize {
        fs::read_dir(space.join("baselines")).unwrap().count()
    }

    #[test]
    fn failed_metadata_write_leaves_no_file() {
        let space = tempfile::tempdir().unwrap();
        let store = Store::open(space.path()).unwrap();
        // A directory at the temporary name makes writing the note fail.
        let new = space.path().join("versions/new");
        fs::create_dir(&new).unwrap();
        assert!(keep(&store, space.path()).is_err());
        assert_eq!((files(space.path()), store.lock().count()), (0, 0));
        fs::remove_dir(new).unwrap();
        assert!(keep(&store, space.path()).is_ok());
        assert_eq!((files(space.path()), store.lock().count()), (1, 1));
    }

    /// As with a log that grows or is rotated. The sweep deals with a source that stays away.
    #[test]
    fn version_is_stored_after_its_source_is_moved_deleted_or_appended_to() {
        let acts: [fn(&Path); 4] = [
            |path| fs::remove_file(path).unwrap(),
            |path| fs::rename(path, path.with_extension("1")).unwrap(),
            |path| File::options().append(true).open(path).unwrap().write_all(b"a line more").unwrap(),
            |path| File::options().write(true).open(path).unwrap().write_all(b"other").unwrap(),
        ];
        for (act, kept) in acts.into_iter().zip([1, 1, 1, 0]) {
            let space = tempfile::tempdir().unwrap();
            let (store, path) = (Store::open(space.path()).unwrap(), space.path().join("source"));
            fs::write(&path, [7; 1000]).unwrap();
            File::open(&path).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
            let file = open_source(&path);
            let content = dwcp_compression::content_id(&[7; 1000]);
            let seen = file.stamp();
            act(&path);
            store.keep(&file, &Arc::from(&b"/source"[..]), &seen, content).unwrap();
            assert_eq!((files(space.path()), store.lock().count()), (kept, kept));
            assert_eq!(store.open_version(BaselineRef { content, length: 1000 }).is_ok(), kept == 1);
        }
    }

    #[test]
    fn externally_deleted_version_is_stored_again() {
        let space = tempfile::tempdir().unwrap();
        let store = Store::open(space.path()).unwrap();
        let content = keep(&store, space.path()).unwrap();
        for directory in ["baselines", "versions"] {
            fs::remove_dir_all(space.path().join(directory)).unwrap();
        }
        keep(&store, space.path()).unwrap();
        assert_eq!((files(space.path()), store.lock().count()), (1, 1));
        assert!(store.notes.path(content).exists());
        fs::write(store.path(content), b"short").unwrap();
        keep(&store, space.path()).unwrap();
        assert_eq!(fs::read(store.path(content)).unwrap(), [7; 1000]);
        store.delete(content);
        assert!(store.has_file(content), "a version with a record is not deleted");
        fs::remove_file(store.path(content)).unwrap();
        store.forget_lost();
        assert_eq!(store.lock().count(), 0);
    }

    #[test]
    fn version_without_metadata_is_counted_after_restart_and_can_be_pruned() {
        let space = tempfile::tempdir().unwrap();
        let content = keep(&Store::open(space.path()).unwrap(), space.path()).unwrap();
        fs::remove_file(space.path().join("versions").join(name(content))).unwrap();
        let store = Store::open(space.path()).unwrap();
        assert_eq!(store.lock().stored_bytes(), 1000);
        let all = Discard { object: b"", unused_since: Duration::MAX, keep_bytes: 0 };
        assert_eq!(store.discard(all), (1, 1000));
        assert_eq!(files(space.path()), 0);
    }

    #[test]
    fn an_index_is_freed_with_the_full_copy_of_its_version() {
        let space = tempfile::tempdir().unwrap();
        let store = Store::open(space.path()).unwrap();
        let path = space.path().join("source");
        let [old, new] = [300_000, 300_001].map(|length| {
            let bytes = vec![7; length];
            fs::write(&path, &bytes).unwrap();
            let file = open_source(&path);
            let content = dwcp_compression::content_id(&bytes);
            store.keep(&file, &Arc::from(&b"/source"[..]), &file.stamp(), content).unwrap();
            assert!(store.open_version(BaselineRef { content, length: length as u64 }).unwrap().is_some());
            content
        });
        assert_eq!(store.maps.count(), 2);
        assert!(store.pack(old, new).unwrap());
        assert_eq!(store.maps.count(), 1);
        store.remove(new);
        assert_eq!(store.maps.count(), 0);
    }
}
