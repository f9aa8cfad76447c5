//! The sender's cache of sent files, which lets it send their next versions as deltas. One thread copies sent files
//! ([`super::writer`]) and another serves control's requests. [`super::store`] manages the files, and
//! [`super::sweep`] deletes those whose sources are gone.
use std::fs::File;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::{io, thread};

use crossbeam_channel::{Sender, bounded};
use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::VersionRules;
use nix::sys::stat::stat;

use crate::admin::{PendingPrune, PruneRequest, PruneResult, answer};
use crate::metadata::name;
use crate::sent_catalog::{SentCatalog, SentTo, Tag};
use crate::store::Store;
use crate::sweep::Sweeper;
use crate::writer::{BaselineWriter, DeliveredFile, WriterCommand};
use crate::{BaselineIndex, FileBaseline, PreparedBaseline};
use dwcp_fstree::{Content, FileStamp};
use dwcp_sys::identity;

/// Stored versions of sent files. The default value has no directory and stores nothing.
#[derive(Default)]
pub struct SenderCache {
    store: Option<Arc<Store>>,
    /// The directory of versions that are stored in full.
    directory: PathBuf,
    sent: Arc<SentCatalog>,
    writer: Option<BaselineWriter>,
    sweeper: Option<Sweeper>,
    prune_requests: Option<Sender<PendingPrune>>,
    /// The file systems of `/` and of the state directory, which cannot be unmounted while the node runs.
    busy_devices: Vec<u64>,
    named: AtomicU64,
    found: AtomicU64,
}

/// The size and hit rate of the cache.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SenderCacheStats {
    /// Number of stored versions.
    pub kept: u64,
    /// Their total size in bytes.
    pub kept_bytes: u64,
    /// Lookups of a baseline that a receiver reported.
    pub named: u64,
    /// Lookups that found the baseline.
    pub found: u64,
}

/// Capacity of the queue of prune requests.
const PRUNE_QUEUE_MAX: usize = 16;

impl SenderCache {
    /// Opens the cache in the state directory and loads the existing versions.
    ///
    /// # Errors
    /// Fails if the directories cannot be created or read, or a thread cannot be spawned.
    pub fn open(state: &Path) -> io::Result<Self> {
        let store = Arc::new(Store::open(state)?);
        let sent = Arc::new(SentCatalog::open(state));
        let writer = Some(BaselineWriter::start(&store, &sent)?);
        let sweeper = Some(Sweeper::start(&store, &sent)?);
        let (prune_requests, requests) = bounded(PRUNE_QUEUE_MAX);
        let answering = Arc::clone(&store);
        thread::Builder::new().name("baseline-list".into()).spawn(move || answer(&answering, &requests))?;
        let (prune_requests, directory) = (Some(prune_requests), state.join("baselines"));
        let busy_devices =
            [Path::new("/"), state].into_iter().flat_map(stat).map(|stat| stat.st_dev).collect();
        Ok(Self {
            store: Some(store),
            busy_devices,
            directory,
            sent,
            writer,
            sweeper,
            prune_requests,
            ..Self::default()
        })
    }

    /// Applies the configured retention rules.
    pub fn limit(&self, rules: VersionRules) {
        let Some(store) = &self.store else { return };
        store.lock().set_rules(rules);
        self.submit(WriterCommand::Evict);
    }

    /// Whether [`Self::keep`] stores files of this size.
    #[must_use]
    pub fn accepts(&self, size: u64) -> bool {
        self.store.as_ref().is_some_and(|store| crate::writer::accepts(store, size))
    }

    /// Queues a delivered file to be stored, provided that it still has the content that was sent.
    ///
    /// If the open file could keep a volume or a mount busy, `hold` is dropped only after the file is closed.
    pub fn keep(
        &self,
        peer: identity::Fingerprint,
        file: &Content,
        seen: FileStamp,
        content: ContentId,
        hold: impl Send + 'static,
    ) {
        if !self.accepts(seen.size.unsigned_abs()) {
            return;
        }
        let is_busy_anyway = self.busy_devices.contains(&seen.device) && file.is_regular_file();
        let hold = (!is_busy_anyway).then(|| Box::new(hold) as _);
        self.submit(WriterCommand::Keep(Box::new(DeliveredFile {
            peer: Tag::of(&peer.0),
            file: file.duplicate(),
            path: file.path(),
            seen,
            content,
            _hold: hold,
        })));
    }

    /// As [`Self::keep`], if the peer has received other content from the file's path. Otherwise the file is not read,
    /// and only its path and content ID are recorded.
    pub fn keep_if_updated(
        &self,
        peer: identity::Fingerprint,
        file: &Content,
        seen: FileStamp,
        content: ContentId,
        hold: impl Send + 'static,
    ) {
        let version = BaselineRef { content, length: seen.size.unsigned_abs() };
        if self.accepts(version.length) && !self.sent.note_first_version(Tag::of(&peer.0), file, version) {
            self.keep(peer, file, seen, content, hold);
        }
    }

    /// Soon deletes the versions of files that no longer exist. Call it after a job that deletes or moves.
    pub fn sweep(&self) {
        if let Some(sweeper) = &self.sweeper {
            sweeper.request();
        }
    }

    /// Waits briefly at shutdown for queued files, so that the next process knows which files peers have.
    pub fn stop(&self) {
        if let Some(writer) = &self.writer {
            writer.stop();
        }
    }

    /// The files sent to a peer, for similarity search, or `None` if there are none.
    #[must_use]
    pub fn sent_to(&self, peer: identity::Fingerprint) -> Option<SentTo> {
        self.sent.to(Tag::of(&peer.0))
    }

    fn submit(&self, command: WriterCommand) {
        if let Some(writer) = &self.writer {
            writer.submit(command);
        }
    }

    /// Deletes the selected versions and lists the rest. If the queue is full, `answer` is never called.
    pub fn prune(&self, request: PruneRequest, answer: Box<dyn FnOnce(PruneResult) + Send>) {
        match &self.prune_requests {
            Some(prune_requests) => drop(prune_requests.try_send((request, answer))),
            None => answer(PruneResult::default()),
        }
    }

    /// Prepares a stored version for delta encoding. Returns `None` if it is not stored.
    #[must_use]
    pub fn find(&self, held: BaselineRef) -> Option<PreparedBaseline> {
        self.find_all(&[held])
    }

    /// Like [`Self::find`], for versions that the receiver has concatenated into one baseline.
    #[must_use]
    pub fn find_all(&self, parts: &[BaselineRef]) -> Option<PreparedBaseline> {
        self.named.fetch_add(1, Ordering::Relaxed);
        let against = match parts {
            [only] => self.prepare(*only),
            _ => self.prepare_all(parts),
        }?;
        self.found.fetch_add(1, Ordering::Relaxed);
        Some(against)
    }

    /// Like [`Self::find`], for a version that the receiver probably has. A miss is not counted, because the receiver
    /// will report its baseline later.
    #[must_use]
    pub fn find_expected(&self, held: BaselineRef) -> Option<PreparedBaseline> {
        let against = self.prepare(held)?;
        self.named.fetch_add(1, Ordering::Relaxed);
        self.found.fetch_add(1, Ordering::Relaxed);
        Some(against)
    }

    fn prepare(&self, held: BaselineRef) -> Option<PreparedBaseline> {
        self.open_version(held).map(|(baseline, map)| PreparedBaseline::new(baseline, map))
    }

    fn prepare_all(&self, parts: &[BaselineRef]) -> Option<PreparedBaseline> {
        let versions = parts.iter().map(|part| self.open_part(*part));
        let compound = FileBaseline::compound(versions.collect::<Option<Vec<_>>>()?)?;
        let maps = &self.store.as_ref()?.maps;
        let map = maps.of_all(&compound).unwrap_or_else(|error| {
            tracing::debug!(%error, "cannot read the parts of a concatenated baseline");
            None
        });
        if map.is_none() {
            // Verify each part separately, which deletes the corrupt ones.
            for part in parts {
                maps.forget(part.content);
                drop(self.open_version(*part));
            }
        }
        Some(PreparedBaseline::new(compound, map?))
    }

    /// Opens one part of a concatenated baseline without indexing it. Indexing the concatenation verifies every part,
    /// so a separate index would read the file twice.
    fn open_part(&self, held: BaselineRef) -> Option<FileBaseline> {
        let file = File::open(self.directory.join(name(held.content))).ok();
        match file.filter(|file| file.metadata().is_ok_and(|found| found.len() == held.length)) {
            Some(file) => {
                self.store.as_ref()?.used(held.content);
                Some(FileBaseline::new(file.into(), held.content, held.length))
            }
            // The version is stored as a delta and must be expanded, or is missing.
            None => self.open_version(held).map(|(part, _)| part),
        }
    }

    /// Forces verification before the next use, because a receiver could not decode a delta. Bit rot does not change a
    /// file's timestamps.
    pub fn distrust(&self, against: &PreparedBaseline) {
        if let (Some(store), Some(content)) = (&self.store, against.content()) {
            store.maps.forget(content);
        }
    }

    fn open_version(&self, held: BaselineRef) -> Option<(FileBaseline, BaselineIndex)> {
        let store = self.store.as_ref()?;
        match store.open_version(held) {
            Ok(Some(version)) => {
                store.used(held.content);
                if store.is_too_large() {
                    // Expanding the version may have pushed the store over its limit.
                    self.submit(WriterCommand::Evict);
                }
                Some(version)
            }
            Ok(None) => {
                tracing::warn!(content = %name(held.content), "stored baseline does not match its content ID; deleting it");
                store.remove(held.content);
                None
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => None,
            Err(error) => {
                tracing::warn!(content = %name(held.content), %error, "cannot read a stored baseline");
                None
            }
        }
    }

    /// Returns the current statistics.
    #[must_use]
    pub fn stats(&self) -> SenderCacheStats {
        let (named, found) = (self.named.load(Ordering::Relaxed), self.found.load(Ordering::Relaxed));
        let (kept, kept_bytes) = self.store.as_ref().map_or((0, 0), |store| {
            let versions = store.lock();
            (versions.count() as u64, versions.stored_bytes())
        });
        SenderCacheStats { kept, kept_bytes, named, found }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_data::open_source;
    use std::fs;
    use std::time::{Duration, Instant};

    const PEER: identity::Fingerprint = identity::Fingerprint([1; 32]);

    fn rules(chain_max: u32, bytes_max: u64) -> VersionRules {
        VersionRules { chain_max, interval: Duration::ZERO, bytes_max }
    }

    fn send(kept: &SenderCache, path: &Path, bytes: &[u8]) -> BaselineRef {
        fs::write(path, bytes).unwrap();
        let file = open_source(path);
        let seen = file.stamp();
        let content = dwcp_compression::content_id(bytes);
        kept.keep(PEER, &file, seen, content, ());
        BaselineRef { content, length: bytes.len() as u64 }
    }

    fn wait_for(kept: &SenderCache, versions: u64) {
        wait_until(kept, |stats| stats.kept == versions);
    }

    fn wait_until(kept: &SenderCache, is_so: impl Fn(&SenderCacheStats) -> bool) {
        let start = Instant::now();
        while !is_so(&kept.stats()) {
            assert!(start.elapsed() < Duration::from_secs(20), "{:?}", kept.stats());
            thread::sleep(Duration::from_millis(5));
        }
    }

    fn wait_to_find(kept: &SenderCache, held: BaselineRef) {
        let start = Instant::now();
        while kept.find(held).is_none() {
            assert!(start.elapsed() < Duration::from_secs(20), "{held:?}");
            thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn sent_versions_are_found_unless_corrupt() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("source");
        let first = {
            let kept = SenderCache::open(space.path()).unwrap();
            let first = send(&kept, &path, &[7; 300_000]);
            wait_for(&kept, 1);
            kept.stop();
            assert_eq!(kept.store.as_ref().unwrap().maps.count(), 0, "it has not been used");
            assert!(kept.find(first).is_some());
            assert_eq!(kept.store.as_ref().unwrap().maps.count(), 1, "it was indexed once");
            assert!(kept.find(BaselineRef { length: 5, ..first }).is_none(), "the length differs");
            first
        };
        let kept = SenderCache::open(space.path()).unwrap();
        let against = kept.find(first).expect("it survives a restart");
        kept.distrust(&against);
        assert_eq!(kept.store.as_ref().unwrap().maps.count(), 0, "it is hashed again before it is used");
        let second = send(&kept, &path, &[8; 300_000]);
        wait_for(&kept, 2);
        fs::write(space.path().join("baselines").join(name(second.content)), [9; 300_000]).unwrap();
        assert!(kept.find(second).is_none());
        let stats = kept.stats();
        assert_eq!((stats.kept, stats.kept_bytes), (1, 300_000));
        assert_eq!((stats.named, stats.found), (2, 1));
        assert!(kept.find_expected(second).is_none());
        assert_eq!(kept.stats().named, 2, "no receiver reported it");
    }

    #[test]
    fn only_other_content_from_a_known_path_is_an_update() {
        let space = tempfile::tempdir().unwrap();
        for (name, byte, stored) in [("a", 1, 0), ("a", 1, 0), ("b", 2, 0), ("a", 3, 1)] {
            let kept = SenderCache::open(space.path()).unwrap();
            let bytes = vec![byte; 300_000];
            fs::write(space.path().join(name), &bytes).unwrap();
            let file = open_source(space.path().join(name));
            let seen = file.stamp();
            kept.keep_if_updated(PEER, &file, seen, dwcp_compression::content_id(&bytes), ());
            kept.stop();
            wait_for(&kept, stored);
        }
    }

    #[test]
    fn sent_catalog_survives_a_restart() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        send(&kept, &space.path().join("source"), &[7; 300_000]);
        kept.stop();
        assert!(SenderCache::open(space.path()).unwrap().sent_to(PEER).is_some());
    }

    /// The machine may be powered off right after a backup.
    #[test]
    fn sent_catalog_is_saved_when_idle() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        send(&kept, &space.path().join("source"), &[7; 300_000]);
        let start = Instant::now();
        while !space.path().join("sent").exists() {
            assert!(start.elapsed() < Duration::from_secs(20), "it is not written");
            thread::sleep(Duration::from_millis(5));
        }
    }

    #[test]
    fn concatenated_baseline_needs_all_its_parts() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        let parts = [7_u8, 8].map(|byte| send(&kept, &space.path().join(byte.to_string()), &[byte; 300_000]));
        wait_for(&kept, 2);
        drop(kept);
        let kept = SenderCache::open(space.path()).unwrap();
        let against = kept.find_all(&parts).unwrap();
        assert_eq!(against.content(), Some(dwcp_compression::compound(&parts).content));
        assert_eq!((kept.stats().named, kept.stats().found), (1, 1));
        assert_eq!(kept.store.as_ref().unwrap().maps.count(), 1, "the parts need no separate indexes");
        let last = space.path().join("baselines").join(name(parts[1].content));
        fs::write(&last, [9; 300_000]).unwrap();
        File::open(&last).unwrap().set_modified(std::time::SystemTime::UNIX_EPOCH).unwrap();
        assert!(kept.find_all(&parts).is_none() && !last.exists(), "its content has changed");
        assert!(kept.find_all(&parts).is_none() && kept.find(parts[0]).is_some());
    }

    #[test]
    fn store_enforces_its_limit_and_skips_changed_files() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        kept.limit(rules(0, 1_000_000));
        for number in 0..5u8 {
            let bytes = vec![number; 300_000 + usize::from(number)];
            let sent = send(&kept, &space.path().join(format!("{number}")), &bytes);
            wait_to_find(&kept, sent);
        }
        // Timestamps have millisecond resolution, and ties are evicted in any order.
        thread::sleep(Duration::from_millis(2));
        let last = send(&kept, &space.path().join("last"), &[77; 400_000]);
        wait_to_find(&kept, last);
        wait_until(&kept, |stats| stats.kept_bytes <= 1_000_000);
        send(&kept, &space.path().join("long"), &[1; 600_000]);
        let path = space.path().join("changes");
        let file = File::create(&path).unwrap();
        file.set_len(300_000).unwrap();
        let file = open_source(&path);
        let seen = FileStamp { size: 300_000, ..file.stamp() };
        fs::write(&path, [3; 300_000]).unwrap();
        kept.keep(PEER, &file, seen, ContentId([4; 16]), ());
        thread::sleep(Duration::from_millis(2));
        let after = send(&kept, &space.path().join("after"), &[5; 300_000]);
        wait_to_find(&kept, after);
        assert!(kept.find(BaselineRef { content: ContentId([4; 16]), length: 300_000 }).is_none());
    }

    fn prune_and_wait(kept: &SenderCache, request: &PruneRequest) -> PruneResult {
        let (sender, answer) = std::sync::mpsc::channel();
        kept.prune(request.clone(), Box::new(move |answer| sender.send(answer).unwrap()));
        answer.recv_timeout(Duration::from_secs(20)).unwrap()
    }

    const LIST: PruneRequest =
        PruneRequest { keep_bytes: u64::MAX, unused: Duration::ZERO, path: Vec::new() };

    /// Sends slightly different versions of a file to a store that has space for three full ones.
    fn send_versions(kept: &SenderCache, path: &Path, count: usize) -> Vec<BaselineRef> {
        let mut bytes = dwcp_testkit::data::random_bytes(1_200_000, 1);
        kept.limit(rules(2, 3_900_000));
        let versions = (0..count).map(|number| {
            bytes[100_000 * number] ^= 1;
            let held = send(kept, path, &bytes);
            wait_to_find(kept, held);
            held
        });
        let versions = versions.collect();
        // A version can be found by its file before the store has counted it.
        wait_until(kept, |stats| usize::try_from(stats.kept) == Ok(count) && stats.kept_bytes <= 3_900_000);
        versions
    }

    #[test]
    fn old_versions_are_stored_as_deltas_and_expanded_on_use() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().canonicalize().unwrap().join("source");
        let kept = SenderCache::open(space.path()).unwrap();
        let versions = send_versions(&kept, &path, 8);
        let listed = prune_and_wait(&kept, &LIST).objects;
        assert_eq!((listed.len(), listed[0].versions), (1, 8));
        assert!(listed[0].packed >= 5 && listed[0].stored_bytes <= 3_900_000, "{listed:?}");
        assert_eq!(&listed[0].object[..], path.as_os_str().as_encoded_bytes());
        drop(kept);
        let kept = SenderCache::open(space.path()).unwrap();
        assert_eq!(prune_and_wait(&kept, &LIST).objects, listed, "it survives a restart");
        for held in &versions {
            assert!(kept.find(*held).is_some(), "{held:?}");
            let whole = fs::read(space.path().join("baselines").join(name(held.content))).unwrap();
            assert_eq!(dwcp_compression::content_id(&whole), held.content);
        }
        assert!(kept.find(BaselineRef { length: 7, ..versions[0] }).is_none());
        assert_eq!(kept.stats().kept, 8);
    }

    #[test]
    fn corrupt_deltas_are_not_used() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        let versions = send_versions(&kept, &space.path().join("source"), 6);
        let is_packed =
            |held: &&BaselineRef| !space.path().join("baselines").join(name(held.content)).exists();
        wait_until(&kept, |_| versions.iter().filter(is_packed).count() >= 3);
        let packed: Vec<_> = versions.iter().filter(is_packed).collect();
        for (number, held) in packed.iter().enumerate() {
            let note = space.path().join("versions").join(name(held.content));
            let mut bytes = fs::read(&note).unwrap();
            let at = [5, bytes.len() / 2, bytes.len() - 1][number % 3];
            bytes[at] ^= 0x10;
            fs::write(&note, bytes).unwrap();
            assert!(kept.find(**held).is_none(), "{number}");
        }
    }

    #[test]
    fn version_over_the_chain_limit_is_deleted_on_lookup() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        let versions = send_versions(&kept, &space.path().join("source"), 6);
        let is_packed =
            |held: &&BaselineRef| !space.path().join("baselines").join(name(held.content)).exists();
        let packed = versions.iter().find(is_packed).unwrap();
        let note = space.path().join("versions").join(name(packed.content));
        assert!(note.exists());
        kept.limit(rules(0, u64::MAX));
        assert!(kept.find(*packed).is_none());
        assert!(!note.exists());
    }

    #[test]
    fn prune_deletes_the_selected_versions() {
        let space = tempfile::tempdir().unwrap();
        let kept = SenderCache::open(space.path()).unwrap();
        let directory = space.path().canonicalize().unwrap();
        for name in ["a", "b", "c"] {
            send(&kept, &directory.join(name), &[name.as_bytes()[0]; 300_000]);
        }
        wait_for(&kept, 3);
        let unused = PruneRequest { keep_bytes: 0, unused: Duration::from_secs(3600), path: Vec::new() };
        assert_eq!(prune_and_wait(&kept, &unused).deleted, 0);
        let of_b = PruneRequest { path: directory.join("b").into_os_string().into_encoded_bytes(), ..LIST };
        let answer = prune_and_wait(&kept, &PruneRequest { keep_bytes: 0, ..of_b });
        assert_eq!((answer.deleted, answer.deleted_bytes, answer.objects.len()), (1, 300_000, 2));
        let answer = prune_and_wait(&kept, &PruneRequest { keep_bytes: 300_000, ..LIST });
        assert_eq!((answer.deleted, answer.objects.len()), (1, 1));
        assert_eq!(fs::read_dir(space.path().join("baselines")).unwrap().count(), 1);
        assert_eq!(fs::read_dir(space.path().join("versions")).unwrap().count(), 1);
        assert_eq!(
            prune_and_wait(&SenderCache::default(), &LIST),
            PruneResult::default(),
            "nothing is kept without a directory"
        );
    }
}
