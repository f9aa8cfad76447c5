//! The catalog of received files, used to find a baseline for a file whose name is new. A candidate has a content ID
//! that the sender listed ([`super::sent_catalog`]), the same size and mtime (a rename or copy), or a name that differs
//! only in its digits. The sender checks the actual similarity, so a wrong guess costs one request.
//!
//! The catalog is saved in the state directory when a job ends, and is only a hint. A file is reopened only if it is in
//! an export that the peer may read or the peer itself sent it, and it is hashed again unless it is unmodified.
//!
//! A write-only peer must learn nothing about files that others wrote, even identical bytes under the same name. The
//! files that the peer itself sent are therefore identified by inode, which also survives a rename.
mod entry;

use std::collections::{HashSet, VecDeque};
use std::ffi::OsStr;
use std::fs;
use std::os::fd::{AsRawFd as _, OwnedFd};
use std::os::unix::ffi::{OsStrExt as _, OsStringExt as _};
use std::path::{Path, PathBuf};
use std::sync::{Mutex, MutexGuard, PoisonError};

use dwcp_abi::wire::{ContentId, EntryExtension, extension_records};
use dwcp_compression::PARTS_MAX;
use dwcp_sys::fs::{Durability, PRIVATE, replace};

use crate::sent_catalog::Tag;
use crate::{FileBaseline, PendingHash};
use dwcp_fstree::{FileStamp, IncomingFile, is_similar_size, name_pattern};
use dwcp_sys::identity;
use entry::{FileIdentity, ReceivedFile, read, write};

/// The most recently received files, newest last.
#[derive(Debug, Default)]
pub struct ReceivedCatalog {
    file: Option<PathBuf>,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    files: VecDeque<ReceivedFile>,
    is_saved: bool,
}

/// A received file that may resemble an incoming one.
#[derive(Debug)]
pub struct Candidate {
    /// How it was found.
    pub match_kind: MatchKind,
    /// The requesting peer sent this file.
    pub is_own: bool,
    stored: ReceivedFile,
}

/// How a candidate was found, most reliable first.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum MatchKind {
    /// The sender listed its content ID.
    Listed,
    /// It has the same size and mtime.
    Same,
    /// Its name differs only in its digits.
    Series,
}

/// Maximum number of entries. Paths take about 100 bytes each.
const FILES_MAX: usize = 4096;
/// Longest path that is recorded, in bytes.
const PATH_BYTES_MAX: usize = 1024;
/// Candidates per file. Several are needed because some may be unreadable or deleted.
const CANDIDATES_MAX: usize = 4;

impl ReceivedCatalog {
    /// Loads the catalog from the state directory. A corrupt catalog is discarded.
    #[must_use]
    pub fn open(state: &Path) -> Self {
        let file = state.join("received");
        let files = fs::read(&file).ok().and_then(|bytes| read(&bytes)).unwrap_or_default();
        Self { file: Some(file), state: Mutex::new(State { files, is_saved: true }) }
    }

    /// Records a committed file. Duplicate entries are dropped when the catalog is saved.
    pub fn note(&self, peer: identity::Fingerprint, file: &OwnedFd, content: Option<ContentId>) {
        self.add(peer, path_of(file), FileIdentity::of(file), content);
    }

    /// Records a baseline that will get the last component of `name`, in the directory of the file `beside`.
    pub fn note_moved(
        &self,
        peer: identity::Fingerprint,
        moved: &FileBaseline,
        beside: &OwnedFd,
        name: &[u8],
        content: Option<ContentId>,
    ) {
        let path = path_of(beside)
            .zip(Path::new(OsStr::from_bytes(name)).file_name())
            .map(|(path, leaf)| path.with_file_name(leaf));
        let found = moved.first_file().try_clone().ok().and_then(|file| FileIdentity::of(&file.into()));
        self.add(peer, path, found, content);
    }

    fn add(
        &self,
        peer: identity::Fingerprint,
        path: Option<PathBuf>,
        found: Option<(FileIdentity, (i64, i64))>,
        content: Option<ContentId>,
    ) {
        let Some((mark, changed)) = found else { return };
        let Some(path) = path else { return };
        let path = path.into_os_string().into_vec();
        if path.len() > PATH_BYTES_MAX {
            return;
        }
        let mut state = self.lock();
        state.files.push_back(ReceivedFile { peer: Tag::of(&peer.0), mark, changed, content, path });
        if state.files.len() > FILES_MAX {
            state.files.pop_front();
        }
        state.is_saved = false;
    }

    /// Records a stream's file, which other processes may have had time to modify. It is recorded only if it still has
    /// the received size and mtime (seconds and nanoseconds).
    pub fn note_unhashed(&self, peer: identity::Fingerprint, file: &OwnedFd, received: (u64, (i64, i64))) {
        let found = FileIdentity::of(file).filter(|(mark, _)| (mark.size, mark.modified) == received);
        self.add(peer, path_of(file), found, None);
    }

    /// Returns baseline candidates for an incoming file, best first. Other peers' files never displace the peer's own,
    /// because that would reveal their existence.
    #[must_use]
    pub fn like(&self, peer: identity::Fingerprint, incoming: IncomingFile<'_>) -> Vec<Candidate> {
        let (peer, state) = (Tag::of(&peer.0), self.lock());
        let series: Vec<u8> = series(incoming.name).collect();
        let (like, _) = listed_contents(incoming);
        let is_next = |stored: &ReceivedFile| {
            is_similar_size(stored.mark.size, incoming.size)
                && self::series(&stored.path).eq(series.iter().copied())
        };
        let is_same =
            |FileIdentity { size, modified, .. }| (size, modified) == (incoming.size, incoming.modified);
        let mut candidates = Vec::new();
        for is_own in [true, false] {
            let latest = || state.latest().filter(move |stored| (stored.peer == peer) == is_own);
            let with = |content: &ContentId| latest().find(|stored| stored.content == Some(*content));
            let listed = like.iter().filter_map(with).map(|stored| (MatchKind::Listed, stored));
            let same = latest().filter(|stored| is_same(stored.mark)).map(|stored| (MatchKind::Same, stored));
            let next = latest().filter(|stored| is_next(stored)).map(|stored| (MatchKind::Series, stored));
            let found = listed.chain(same).chain(next).take(CANDIDATES_MAX);
            candidates.extend(found.map(|(likeness, stored)| {
                let stored = stored.clone();
                Candidate { match_kind: likeness, is_own, stored }
            }));
        }
        candidates.sort_by_key(|candidate| candidate.match_kind);
        candidates
    }

    /// Returns the candidates for each part that the sender listed, the peer's own file first.
    #[must_use]
    pub fn parts(&self, peer: identity::Fingerprint, incoming: IncomingFile<'_>) -> Vec<Vec<Candidate>> {
        let (peer, state, (_, parts)) = (Tag::of(&peer.0), self.lock(), listed_contents(incoming));
        let find = |content: ContentId, is_own: bool| {
            let stored = state.with(content).find(|stored| (stored.peer == peer) == is_own)?.clone();
            Some(Candidate { match_kind: MatchKind::Listed, is_own, stored })
        };
        let both = |content| [find(content, true), find(content, false)].into_iter().flatten();
        parts.into_iter().map(|content| both(content).collect()).collect()
    }

    /// Returns the content ID of a file that this peer sent, if it appears unmodified. Hashing it later confirms that.
    #[must_use]
    pub fn content_from(&self, peer: identity::Fingerprint, file: &OwnedFd) -> Option<ContentId> {
        let (peer, (mark, _)) = (Tag::of(&peer.0), FileIdentity::of(file)?);
        self.lock().latest().find(|stored| (stored.peer, stored.mark) == (peer, mark))?.content
    }

    /// Returns the stamp of a file that this peer sent, if its metadata alone proves that it is unmodified.
    #[must_use]
    pub fn untouched_from(&self, peer: identity::Fingerprint, file: &OwnedFd) -> Option<FileStamp> {
        let seen = FileStamp::of_file(file).ok()?;
        let found = (Tag::of(&peer.0), FileIdentity::of(file)?.0, seen.ctime);
        let is_it = |stored: &ReceivedFile| (stored.peer, stored.mark, stored.changed) == found;
        self.lock().latest().any(is_it).then_some(seen)
    }

    /// Saves the catalog if it has changed.
    pub fn save(&self) {
        let Some(file) = &self.file else { return };
        let mut state = self.lock();
        if state.is_saved {
            return;
        }
        let mut known = HashSet::new();
        let latest: Vec<ReceivedFile> = state
            .files
            .drain(..)
            .rev()
            .filter(|stored| known.insert((stored.path.clone(), stored.mark.inode)))
            .collect();
        state.files = latest.into_iter().rev().collect();
        // The catalog reveals what was transferred and where, so only the owner may read it.
        let written = replace(file, &write(&state.files), PRIVATE, Durability::Unsynced);
        state.is_saved = true;
        drop(state);
        if let Err(error) = written {
            tracing::debug!(%error, "cannot save the catalog of received files");
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn path_of(file: &OwnedFd) -> Option<PathBuf> {
    fs::read_link(format!("/proc/self/fd/{}", file.as_raw_fd())).ok()
}

/// Returns the content IDs that the sender listed: similar files, and files that contain parts.
fn listed_contents(incoming: IncomingFile<'_>) -> (Vec<ContentId>, Vec<ContentId>) {
    let (mut like, mut parts) = (Vec::new(), Vec::new());
    for extra in extension_records(incoming.extra).map_while(Result::ok) {
        match extra {
            EntryExtension::Similar(content) if like.len() < CANDIDATES_MAX => like.push(content),
            EntryExtension::Part(content) if parts.len() < PARTS_MAX => parts.push(content),
            EntryExtension::Similar(_)
            | EntryExtension::Part(_)
            | EntryExtension::Digest(_)
            | EntryExtension::Attribute(_)
            | EntryExtension::User(_)
            | EntryExtension::Group(_)
            | EntryExtension::Node(_)
            | EntryExtension::Allocated(_)
            | EntryExtension::Sparse(_)
            | EntryExtension::FirstName(_)
            | EntryExtension::CopyOf(_)
            | EntryExtension::Content(_)
            | EntryExtension::ExitStatus(_)
            | EntryExtension::AccessTime(_) => {}
        }
    }
    (like, parts)
}

impl Candidate {
    /// The path at which the file was committed.
    #[must_use]
    pub fn path(&self) -> &[u8] {
        &self.stored.path
    }

    /// Whether `file` is the received file and appears unmodified.
    #[must_use]
    pub fn is(&self, file: &OwnedFd) -> bool {
        self.stored.is(file)
    }

    /// Opens the file if the requesting peer sent it and it appears unmodified. With `is_searched`, a moved file is
    /// searched for by inode.
    #[must_use]
    pub fn open_own(&self, is_searched: bool) -> Option<PendingHash> {
        let content = self.stored.content.filter(|_| self.is_own)?;
        let moved = || if is_searched { self.stored.find() } else { None };
        let file = self.stored.open().or_else(moved)?;
        PendingHash::new(file).ok().map(|naming| naming.only(content))
    }
}

impl State {
    fn latest(&self) -> impl Iterator<Item = &ReceivedFile> {
        self.files.iter().rev()
    }

    fn with(&self, content: ContentId) -> impl Iterator<Item = &ReceivedFile> {
        self.latest().filter(move |stored| stored.content == Some(content))
    }
}

/// The pattern of a path's last component.
fn series(path: &[u8]) -> impl Iterator<Item = u8> {
    name_pattern(path.rsplit(|byte| *byte == b'/').next().unwrap_or(path))
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::time::SystemTime;

    use super::*;
    use crate::test_corruption::each_damaged;
    use dwcp_abi::codec::Encoded as _;

    const PEER: identity::Fingerprint = identity::Fingerprint([1; 32]);

    fn note(catalog: &ReceivedCatalog, path: &Path, bytes: &[u8]) -> (i64, i64) {
        fs::write(path, bytes).unwrap();
        let file = OwnedFd::from(File::open(path).unwrap());
        catalog.note(PEER, &file, Some(dwcp_compression::content_id(bytes)));
        FileStamp::of_file(&file).unwrap().mtime
    }

    #[test]
    fn a_file_is_found_by_size_and_time_and_by_its_series() {
        let space = tempfile::tempdir().unwrap();
        let directory = space.path().canonicalize().unwrap();
        let path = |name: &str| directory.join(name);
        let found_with = |catalog: &ReceivedCatalog, name: &str, size, modified, extra: &[u8]| {
            let like = catalog.like(PEER, IncomingFile { name: name.as_bytes(), size, modified, extra });
            let name =
                |path: &[u8]| String::from_utf8_lossy(&path[directory.as_os_str().len() + 1..]).into_owned();
            like.iter().map(|found| (found.match_kind, name(found.path()))).collect::<Vec<_>>()
        };
        let found = |catalog: &ReceivedCatalog, name: &str, size, modified| {
            found_with(catalog, name, size, modified, b"")
        };
        let catalog = ReceivedCatalog::open(&directory);
        let modified = note(&catalog, &path("db-2024-01-31.dump"), &[1; 1000]);
        note(&catalog, &path("db-2024-02-01.dump"), &[1; 1100]);
        note(&catalog, &path("photo"), &[1; 1000]);
        let other = (7, 7);
        let series = [
            (MatchKind::Series, "db-2024-02-01.dump".to_owned()),
            (MatchKind::Series, "db-2024-01-31.dump".to_owned()),
        ];
        assert_eq!(found(&catalog, "there/db-2024-2-2.dump", 1050, other), series);
        assert_eq!(found(&catalog, "db-2024-2-2.dump", 5000, other), []);
        assert_eq!(found(&catalog, "renamed", 1000, other), []);
        assert!(found(&catalog, "renamed", 1000, modified).contains(&(MatchKind::Same, series[1].1.clone())));
        catalog.save();
        let again = ReceivedCatalog::open(&directory);
        assert_eq!(found(&again, "db-2024-2-2.dump", 1050, other), series, "it survives a restart");
        let mut listed = [0; 34];
        for (record, like) in listed.chunks_exact_mut(17).zip([&[9][..], &[1; 1100]]) {
            EntryExtension::Similar(dwcp_compression::content_id(like)).encode(record).unwrap();
        }
        let listed = found_with(&again, "renamed", 7, other, &listed);
        assert_eq!(listed, [(MatchKind::Listed, series[0].1.clone())]);
        let mode = std::os::unix::fs::MetadataExt::mode(&fs::metadata(path("received")).unwrap());
        assert_eq!(mode & 0o777, 0o600, "others may not read where files are");
        let saved = fs::read(path("received")).unwrap();
        each_damaged(&saved, |bytes| {
            let files = read(bytes).unwrap_or_default();
            assert!(
                files.is_empty() || bytes.starts_with(&write(&files)),
                "parsed an entry that is not in the catalog"
            );
        });
    }

    #[test]
    fn ownership_follows_a_rename_but_not_a_copy() {
        let space = tempfile::tempdir().unwrap();
        let directory = space.path().canonicalize().unwrap();
        let (path, moved) = (directory.join("file"), directory.join("file.1"));
        let (catalog, other) = (ReceivedCatalog::open(&directory), identity::Fingerprint([2; 32]));
        let modified = note(&catalog, &path, b"content");
        let open = |path: &Path| OwnedFd::from(File::open(path).unwrap());
        let content = dwcp_compression::content_id(b"content");
        assert_eq!(catalog.content_from(PEER, &open(&path)), Some(content));
        assert!(catalog.content_from(other, &open(&path)).is_none());
        assert!(catalog.untouched_from(PEER, &open(&path)).is_some());
        assert!(catalog.untouched_from(other, &open(&path)).is_none());
        let mut listed = [0; 17];
        EntryExtension::Similar(content).encode(&mut listed).unwrap();
        let own = |peer, is_searched| {
            let incoming = IncomingFile { name: b"new", size: 9, modified: (7, 7), extra: &listed };
            let found = catalog.like(peer, incoming);
            assert_eq!(found.len(), 1);
            found[0].open_own(is_searched).is_some()
        };
        assert!(own(PEER, false) && !own(other, true));
        // Another user replaces the peer's file with a copy of the same content, size and mtime.
        fs::rename(&path, &moved).unwrap();
        fs::write(&path, b"content").unwrap();
        let time = std::time::Duration::new(modified.0 as u64, modified.1 as u32);
        let copy = File::options().write(true).open(&path).unwrap();
        copy.set_modified(SystemTime::UNIX_EPOCH + time).unwrap();
        assert!(catalog.content_from(PEER, &open(&path)).is_none() && !own(PEER, false));
        assert!(catalog.content_from(PEER, &open(&moved)).is_some() && own(PEER, true));
        fs::remove_file(&moved).unwrap();
        assert!(!own(PEER, true));
    }

    #[test]
    fn oldest_entries_are_evicted() {
        let space = tempfile::tempdir().unwrap();
        let catalog = ReceivedCatalog::default();
        for number in 0..FILES_MAX + 3 {
            let path = number.to_string().into_bytes();
            let mark = FileIdentity { inode: 1, born: 1, size: 1, modified: (0, 0) };
            let stored = ReceivedFile { peer: Tag(1), mark, changed: (0, 0), content: None, path };
            catalog.lock().files.push_back(stored);
        }
        note(&catalog, &space.path().join("last"), b"1");
        assert_eq!(catalog.lock().files.len(), FILES_MAX + 3, "adding an entry evicts one");
        catalog.save();
    }
}
