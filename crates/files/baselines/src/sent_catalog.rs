//! The catalog of files sent to each peer, indexed by content. A new file may be an edited copy of a sent file, a part
//! of it, or an archive that contains it, under any name. The file's announcement lists the similar files, and the
//! receiver decides whether they still exist and may be revealed. A wrong guess costs one request. A peer never learns
//! what was sent to other peers.
//!
//! The catalog is saved in the state directory after a short idle time, or once a minute under load. A corrupt catalog
//! is discarded.
mod entry;
mod index;

use std::collections::{BTreeSet, HashMap};
use std::fs::{self, File, Metadata};
use std::io;
use std::os::unix::fs::MetadataExt as _;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::features;
use dwcp_sys::fs::{Durability, PRIVATE, replace};

use crate::file::each_part;
use dwcp_fstree::{Content, LIKE_MAX, SimilarFiles, SimilarityIndex};
use entry::{SentFile, read, write};
use index::State;

/// The most recently sent files, for all peers.
#[derive(Debug, Default)]
pub(crate) struct SentCatalog {
    /// The catalog's path. The lock is held while it is written.
    list: Mutex<Option<PathBuf>>,
    state: Mutex<State>,
}

/// A 64-bit hash of a peer's fingerprint, a path or an inode's identity.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Tag(pub(crate) u64);

impl Tag {
    pub(crate) fn of(bytes: &[u8]) -> Self {
        Self(blake3::hash(bytes).as_bytes().first_chunk().map_or(0, |bytes| u64::from_le_bytes(*bytes)))
    }

    /// The identity under which the catalog knows a file. `None` without a birth time, because a new file may then have the
    /// identity of a deleted one.
    pub(crate) fn of_inode(found: &Metadata) -> Option<Self> {
        let birth = found.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?;
        Some(Self::of_words([found.ino(), birth.as_nanos() as u64]))
    }

    fn of_words(words: [u64; 2]) -> Self {
        Self::of(words.map(u64::to_le_bytes).as_flattened())
    }
}

/// The catalog's entries for one peer.
#[derive(Debug, Clone)]
pub struct SentTo {
    sent: Arc<SentCatalog>,
    peer: Tag,
}

/// A similarity sketch, computed incrementally.
#[derive(Debug, Default)]
struct Features {
    found: BTreeSet<u32>,
    bytes: u64,
}

/// Maximum number of entries, at up to 16 KiB of memory each.
const FILES_MAX: usize = 2048;
/// Previous content IDs recorded per file: a month of nightly transfers.
const HISTORY_MAX: usize = 31;
/// Minimum average distance between features, dense enough to recognise a small file.
const SPACING_MIN: u64 = 16 << 10;
/// Target number of features for a large file.
const FEATURES: u64 = 512;
/// Hard limit on features per file, whatever its content.
const FEATURES_MAX: usize = 1024;

/// A new file is sketched from this many evenly spaced windows.
const WINDOWS: u64 = 8;
/// The windows cover 1/N of the file, within the bounds below. The bounds matter because sending waits for the sketch.
const WINDOWS_SHARE: u64 = 128;
const WINDOWS_BYTES_MIN: u64 = 2 << 20;
const WINDOWS_BYTES_MAX: u64 = 64 << 20;

impl SentCatalog {
    /// Loads the catalog from the state directory.
    pub(crate) fn open(directory: &Path) -> Self {
        let list = directory.join("sent");
        let files = fs::read(&list).ok().and_then(|bytes| read(&bytes).ok()).unwrap_or_default();
        let mut state = State::default();
        files.into_iter().for_each(|file| state.add(file));
        state.is_changed = false;
        Self { list: Mutex::new(Some(list)), state: Mutex::new(state) }
    }

    /// Records that a peer has received the file at `path`. The file is read and sketched unless its content is already
    /// known.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub(crate) fn note(
        &self,
        peer: Tag,
        file: &Content,
        path: &[u8],
        length: u64,
        content: ContentId,
    ) -> io::Result<()> {
        let source = source_of(path, content);
        let (node, mut found) = (node_of(file), BTreeSet::new());
        if self.lock().knows_at(peer, content, source, node) {
            return Ok(());
        }
        each_part(file, length, |bytes| {
            features(bytes, spacing(length), |feature| {
                found.insert(feature);
            });
        })?;
        let features = found.into_iter().take(FEATURES_MAX).collect();
        self.lock().add(SentFile { peer, source, node, length, content, features, history: Vec::new() });
        Ok(())
    }

    /// Records a file without a sketch. Returns false, and records nothing, if the peer has received other content from
    /// the file's path.
    pub(crate) fn note_first_version(&self, peer: Tag, file: &Content, version: BaselineRef) -> bool {
        let BaselineRef { content, length } = version;
        let source = source_of(&file.path(), content);
        let node = node_of(file);
        let mut state = self.lock();
        if let Some(known) = state.files.values().find(|sent| sent.peer == peer && sent.source == source) {
            return known.content == content && known.history.is_empty();
        }
        state.add(SentFile {
            peer,
            source,
            node,
            length,
            content,
            features: Vec::new(),
            history: Vec::new(),
        });
        true
    }

    /// Returns the entries for a peer, or `None` if there are none.
    pub(crate) fn to(self: &Arc<Self>, peer: Tag) -> Option<SentTo> {
        let is_any = self.lock().files.values().any(|sent| sent.peer == peer);
        is_any.then(|| SentTo { sent: Arc::clone(self), peer })
    }

    /// The inode from which each content was last sent.
    pub(crate) fn inodes(&self) -> HashMap<ContentId, Tag> {
        self.lock().files.values().map(|sent| (sent.content, sent.node)).collect()
    }

    /// Saves the catalog if it has changed.
    pub(crate) fn save(&self) {
        let list = self.list.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(list) = &*list else { return };
        let mut state = self.lock();
        if !std::mem::take(&mut state.is_changed) {
            return;
        }
        let bytes = write(state.files.values());
        drop(state);
        // Sync, so that a power failure cannot lose both the old catalog and the new one.
        // The catalog reveals what was transferred and where, so only the owner may read it.
        let written =
            replace(list, &bytes, PRIVATE, Durability::Unsynced).and_then(|()| File::open(list)?.sync_data());
        if let Err(error) = written {
            tracing::debug!(%error, "cannot save the catalog of sent files; similar files will not be found after a restart");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl Features {
    /// Adds bytes to the sketch.
    fn add(&mut self, bytes: &[u8]) {
        features(bytes, SPACING_MIN, |feature| {
            self.found.insert(feature);
        });
        self.bytes += bytes.len() as u64;
    }
}

impl SimilarityIndex for SentTo {
    /// Finds baseline candidates for a file.
    ///
    /// If versions were sent from the same path, they are listed newest first, since the peer may have deleted the
    /// newest. If the path is new, or the file was moved there as in log rotation, the catalog is searched by content,
    /// which reads part of the file.
    fn similar_files(&self, _: &[u8], file: &Content) -> SimilarFiles {
        let length = file.size();
        let (versions, is_moved) = self.versions_of(file);
        let latest = versions.first().copied();
        let mut like: Vec<ContentId> = versions.iter().map(|held| held.content).collect();
        if latest.is_some() && !is_moved {
            return SimilarFiles { previous_version: latest, like, parts: Vec::new() };
        }
        let has_sketches = self.sent.lock().sketched(self.peer).next().is_some();
        // On an object store, each window would start a download.
        let can_match = has_sketches && !file.is_on_object_store();
        // If a read fails, the worker that reads the chunks will report the error.
        let features =
            if can_match { read_windows(file, length).unwrap_or_default() } else { Features::default() };
        if latest.is_none() {
            like = self.sent.lock().like(self.peer, &features);
        }
        let mut parts = self.sent.lock().parts(self.peer, &features, length);
        if let [only] = parts[..]
            && latest.is_none_or(|latest| latest == only)
        {
            // `like` already lists it.
            parts.clear();
        }
        let previous_version = match latest {
            _ if !parts.is_empty() => None,
            None if like.is_empty() => Some(BaselineRef::NOTHING),
            latest => latest,
        };
        SimilarFiles { previous_version, like, parts }
    }
}

impl SentTo {
    /// Returns the versions sent from the file's path, newest first, and whether this inode was sent from another path.
    fn versions_of(&self, file: &Content) -> (Vec<BaselineRef>, bool) {
        let path = file.path();
        if path.is_empty() {
            return (Vec::new(), false);
        }
        let (peer, source, node) = (self.peer, Tag::of(&path), node_of(file));
        let state = self.sent.lock();
        let got = || state.files.values().rev().filter(move |sent| sent.peer == peer);
        let versions = |sent: &SentFile| {
            let previous_version = sent.history.iter().rev().copied();
            std::iter::once(sent.held()).chain(previous_version).take(LIKE_MAX).collect::<Vec<BaselineRef>>()
        };
        let latest = got().find(|sent| sent.source == source);
        let is_moved =
            latest.is_some_and(|latest| latest.node != node) && got().any(|sent| sent.node == node);
        (latest.map(versions).unwrap_or_default(), is_moved)
    }
}

/// A file whose path is unknown is identified by its content.
fn source_of(path: &[u8], content: ContentId) -> Tag {
    Tag::of(if path.is_empty() { &content.0[..] } else { path })
}

fn spacing(length: u64) -> u64 {
    (length / FEATURES).max(SPACING_MIN)
}

/// Identifies a file by inode number and birth time, because inode numbers are reused. Errors are left for the file's
/// reader to report.
fn node_of(file: &Content) -> Tag {
    file.inode_and_birth().map_or(Tag(0), Tag::of_words)
}

/// Sketches evenly spaced windows of a file, or all of a small one.
fn read_windows(file: &Content, length: u64) -> io::Result<Features> {
    let bytes = (length / WINDOWS_SHARE).clamp(WINDOWS_BYTES_MIN, WINDOWS_BYTES_MAX).min(length);
    let (mut window, mut features) = (vec![0; (bytes / WINDOWS) as usize], Features::default());
    for number in 0..WINDOWS {
        let offset = length / WINDOWS * number;
        if file.read_buffered(&mut window, offset)? < window.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        features.add(&window);
    }
    Ok(features)
}

#[cfg(test)]
mod tests {
    use dwcp_testkit::data::random_bytes;

    use super::*;
    use crate::test_corruption::each_damaged;
    use crate::test_data::open_source;

    struct Space {
        directory: tempfile::TempDir,
        sent: Arc<SentCatalog>,
    }

    impl Space {
        fn new() -> Self {
            let directory = tempfile::tempdir().unwrap();
            let sent = Arc::new(SentCatalog::open(directory.path()));
            Self { directory, sent }
        }

        fn file(&self, name: &str, bytes: &[u8]) -> Content {
            let path = self.directory.path().join(name);
            fs::write(&path, bytes).unwrap();
            open_source(path)
        }

        fn note(&self, peer: &[u8], name: &str, bytes: &[u8]) -> ContentId {
            let (file, content) = (self.file(name, bytes), dwcp_compression::content_id(bytes));
            self.sent.note(Tag::of(peer), &file, &file.path(), bytes.len() as u64, content).unwrap();
            content
        }

        fn like(&self, peer: &[u8], bytes: &[u8]) -> Vec<ContentId> {
            let file = self.file("new", bytes);
            let to = self.sent.to(Tag::of(peer));
            to.map(|to| to.similar_files(b"", &file).like).unwrap_or_default()
        }
    }

    #[test]
    fn copies_parts_and_archives_match_and_unrelated_files_do_not() {
        let space = Space::new();
        let (small, large) = (random_bytes(300_000, 1), random_bytes(12_000_000, 2));
        let (one, other) = (space.note(b"a", "one", &small), space.note(b"a", "other", &large));
        let mut changed = small.clone();
        changed.splice(1000..1000, *b"inserted");
        assert_eq!(space.like(b"a", &changed), [one]);
        assert_eq!(space.like(b"a", &large[5_000_001..7_000_000]), [other]);
        assert_eq!(
            space
                .like(b"a", &[&random_bytes(9_000_000, 3)[..], &large, &random_bytes(9_000_000, 4)].concat()),
            [other]
        );
        assert_eq!(space.like(b"a", &random_bytes(3_000_000, 5)), []);
        assert_eq!(space.like(b"a", &vec![0; 3_000_000]), []);
        assert_eq!(space.like(b"b", &changed), [], "another peer must not learn of it");
    }

    #[test]
    fn latest_version_wins_and_survives_a_restart() {
        let mut space = Space::new();
        let mut bytes = random_bytes(1_000_000, 1);
        let versions = [1, 2, 3].map(|number| {
            bytes[500_000] = number;
            space.note(b"a", "file", &bytes)
        });
        assert_eq!(space.like(b"a", &bytes), [versions[2]]);
        let includes = |space: &Space, content| {
            let version = BaselineRef { content, length: bytes.len() as u64 };
            space
                .sent
                .lock()
                .files
                .values()
                .any(|sent| sent.held() == version || sent.history.contains(&version))
        };
        assert!(space.sent.to(Tag::of(b"b")).is_none());
        assert!(versions.iter().all(|version| includes(&space, *version)), "it may have them all");
        assert!(!includes(&space, ContentId([7; 16])));
        assert_eq!(space.note(b"a", "copy", &bytes), versions[2]);
        assert_eq!(space.sent.lock().files.len(), 1, "the same content is noted once");
        space.sent.save();
        space.sent = Arc::new(SentCatalog::open(space.directory.path()));
        assert_eq!(space.like(b"a", &bytes), [versions[2]]);
        assert!(versions.iter().all(|version| includes(&space, *version)));
        let list = space.directory.path().join("sent");
        assert_eq!(fs::metadata(&list).unwrap().mode() & 0o777, 0o600);
        let saved = fs::read(list).unwrap();
        each_damaged(&saved, |bytes| {
            let files = read(bytes).unwrap_or_default();
            assert!(
                files.is_empty() || bytes.starts_with(&write(files.iter())),
                "parsed an entry that is not in the catalog"
            );
        });
    }

    #[test]
    fn previous_versions_take_precedence_over_similar_files() {
        let space = Space::new();
        let (bytes, mut versions) = (random_bytes(600_000, 1), Vec::new());
        let before = |name: &str, bytes: &[u8]| {
            let file = space.file(name, bytes);
            space.sent.to(Tag::of(b"a")).unwrap().similar_files(b"", &file)
        };
        let copy = space.note(b"a", "copy", &[&bytes[..], b"copied"].concat());
        assert_eq!(
            before("file", &bytes),
            SimilarFiles { previous_version: None, like: vec![copy], parts: Vec::new() }
        );
        for number in 0..4 {
            versions.insert(0, space.note(b"a", "file", &[&bytes[..], &[number]].concat()));
            let SimilarFiles { previous_version, like, parts } = before("file", &bytes);
            assert_eq!(previous_version.map(|held| held.content), versions.first().copied());
            let expected: Vec<_> = versions.iter().copied().take(LIKE_MAX).collect();
            assert_eq!((like, parts), (expected, Vec::new()));
        }
    }

    #[test]
    fn archive_members_and_moved_files_are_listed_as_parts() {
        let space = Space::new();
        let contents = [1, 2, 3].map(|seed| random_bytes(1_000_000, seed));
        let [first, second, third] = &contents;
        let noted = [("first", first), ("second", second), ("third", third)]
            .map(|(name, bytes)| space.note(b"a", name, bytes));
        let before = |file: &Content| {
            let SimilarFiles { previous_version, parts, .. } =
                space.sent.to(Tag::of(b"a")).unwrap().similar_files(b"", file);
            assert_eq!(previous_version, None, "only the peer knows which of them it has");
            parts.iter().map(|part| part.content).collect::<BTreeSet<_>>()
        };
        let archive = [&random_bytes(500_000, 4)[..], first, third, &random_bytes(500_000, 5)].concat();
        let file = space.file("archive", &archive);
        assert_eq!(before(&file), BTreeSet::from([noted[0], noted[2]]));
        let path = |name: &str| space.directory.path().join(name);
        fs::rename(path("first"), path("second")).unwrap();
        let file = open_source(path("second"));
        assert_eq!(before(&file), BTreeSet::from([noted[0]]));
    }

    /// Each night every log is renamed to the next number, and only the first is new.
    #[test]
    fn rotated_logs_are_known_by_their_new_names_night_after_night() {
        let (space, length) = (Space::new(), 600_000);
        let path = |number: usize| space.directory.path().join(format!("log.{number}"));
        // The logs' current contents, in order of their numbers.
        let mut contents: Vec<ContentId> = Vec::new();
        for night in 0..5 {
            (0..night).rev().for_each(|number| fs::rename(path(number), path(number + 1)).unwrap());
            let rotated: Vec<(Content, ContentId)> =
                (1..).zip(&contents).map(|(number, content)| (open_source(path(number)), *content)).collect();
            for (file, content) in &rotated {
                let SimilarFiles { like, parts, .. } =
                    space.sent.to(Tag::of(b"a")).unwrap().similar_files(b"", file);
                // The receiver looks for parts first.
                let named = parts.first().map(|part| part.content).or(like.first().copied());
                assert_eq!(named, Some(*content), "night {night}");
            }
            for (file, content) in &rotated {
                space.sent.note(Tag::of(b"a"), file, &file.path(), length, *content).unwrap();
            }
            if let Some(latest) = contents.first() {
                let again = random_bytes(length as usize, night as u64 - 1);
                assert_eq!(space.like(b"a", &again), [*latest], "it has two names, and is named once");
            }
            contents.insert(0, space.note(b"a", "log.0", &random_bytes(length as usize, night as u64)));
        }
    }

    /// The shorter version has denser features.
    #[test]
    fn older_version_is_not_listed_as_a_part_with_the_latest() {
        let (space, bytes) = (Space::new(), random_bytes(16_000_000, 1));
        space.note(b"a", "dump-1", &bytes[..10_000_000]);
        let latest = space.note(b"a", "dump-2", &bytes);
        let next = [&bytes[..], b"one line more"].concat();
        let file = space.file("dump-3", &next);
        let to = space.sent.to(Tag::of(b"a")).unwrap();
        let SimilarFiles { like, parts, .. } = to.similar_files(b"", &file);
        assert_eq!((like[0], parts), (latest, Vec::new()));
    }
}
