//! Caches the content IDs of files that the receiver has committed or hashed, so that an unmodified file is hashed only
//! once. Large files are hashed incrementally.
use std::collections::{HashMap, VecDeque};
use std::fs::File;
use std::io;
use std::os::fd::OwnedFd;
use std::os::unix::fs::FileExt as _;
use std::sync::{Mutex, PoisonError};

use dwcp_abi::wire::{BaselineRef, ContentId};
use dwcp_compression::id_of_digest;

use crate::FileBaseline;
use crate::file::ReadCursor;
use dwcp_fstree::FileStamp;

/// Content IDs by file stamp. The cache is cleared when it is full.
#[derive(Debug, Default)]
pub struct HashCache {
    names: Mutex<HashMap<FileStamp, ContentId>>,
}

/// Maximum number of entries, at about 100 bytes each.
const FILES_MAX: usize = 65_536;

/// Largest file that is hashed for its content ID. The sender waits for the result, which takes minutes at this size.
const HASHED_BYTES_MAX: u64 = 128 << 30;

/// A file that is being hashed for its content ID.
#[derive(Debug)]
pub struct PendingHash {
    file: File,
    seen: FileStamp,
    walk: ReadCursor,
    hasher: Box<blake3::Hasher>,
    /// If set, the only content ID that may be revealed to the peer.
    only: Option<ContentId>,
}

impl PendingHash {
    /// Starts hashing a file.
    ///
    /// # Errors
    /// Fails if `fstat` fails.
    pub fn new(file: OwnedFd) -> io::Result<Self> {
        let seen = FileStamp::of_file(&file)?;
        let walk = ReadCursor { at: 0, length: seen.size.unsigned_abs() };
        Ok(Self { file: File::from(file), seen, walk, hasher: Box::new(blake3::Hasher::new()), only: None })
    }

    /// Restricts the result for a peer that knows this content but may not read the file. No other content is revealed
    /// to it, now or later.
    #[must_use]
    pub fn only(self, content: ContentId) -> Self {
        Self { only: Some(content), ..self }
    }

    /// Lifts that restriction for a peer that may read the file. The baseline then stays usable even after the file is
    /// unlinked.
    #[must_use]
    pub fn for_reader(self) -> Self {
        Self { only: None, ..self }
    }

    /// Bytes still to be read.
    #[must_use]
    pub const fn left(&self) -> u64 {
        self.walk.length.saturating_sub(self.walk.at)
    }

    /// Returns the file as a baseline, or `None` if it got no content ID or its content may not be revealed.
    #[must_use]
    pub fn into_baseline(self, held: BaselineRef) -> Option<FileBaseline> {
        let baseline = FileBaseline::new(self.file.into(), held.content, held.length);
        match self.only {
            _ if held.length == 0 => None,
            Some(content) => (content == held.content).then(|| baseline.while_unmodified(self.seen)),
            None => Some(baseline),
        }
    }
}

/// Files that are hashed in sequence and then concatenated into one baseline.
#[derive(Debug)]
pub struct BaselineParts {
    unhashed: VecDeque<PendingHash>,
    hashed: Vec<FileBaseline>,
}

impl BaselineParts {
    /// Starts with all files unhashed.
    pub fn new(files: impl IntoIterator<Item = PendingHash>) -> Self {
        Self { unhashed: files.into_iter().collect(), hashed: Vec::new() }
    }

    /// Bytes still to be read.
    #[must_use]
    pub fn left(&self) -> u64 {
        self.unhashed.iter().map(PendingHash::left).fold(0, u64::saturating_add)
    }

    /// Concatenates the files that got a content ID. Returns `None` if none did.
    #[must_use]
    pub fn into_baseline(self) -> Option<FileBaseline> {
        FileBaseline::compound(self.hashed)
    }
}

impl HashCache {
    /// Takes a single file as a baseline without a content ID, unless it is empty or its ID is cached.
    /// A file that is restricted to one content must be hashed, and is left in `parts`.
    pub fn take_unhashed(&self, parts: &mut BaselineParts) -> Option<FileBaseline> {
        let is_single = parts.hashed.is_empty() && parts.unhashed.len() == 1;
        let pending = parts.unhashed.pop_front_if(|pending| {
            is_single
                && pending.walk.length > 0
                && pending.only.is_none()
                && !self.lock().contains_key(&pending.seen)
        })?;
        FileBaseline::unhashed(pending.file.into()).ok()
    }

    /// Drops the files that exceed a read budget of `bytes`. Cached files cost nothing, and earlier files take
    /// precedence.
    pub fn apply_read_budget(&self, parts: &mut BaselineParts, mut bytes: u64) {
        parts.unhashed.retain(|pending| {
            let unread = if self.lock().contains_key(&pending.seen) { 0 } else { pending.left() };
            let rest = bytes.checked_sub(unread);
            bytes = rest.unwrap_or(bytes);
            rest.is_some()
        });
    }

    /// Hashes each file for a few milliseconds, and stops at the first that needs longer. Returns whether all files are
    /// done. Unreadable files are skipped.
    pub fn hash_all(&self, parts: &mut BaselineParts) -> bool {
        while let Some(mut pending) = parts.unhashed.pop_front() {
            let held = self.hash(&mut pending).unwrap_or_else(|error| {
                tracing::debug!(%error, "cannot read a baseline candidate");
                Some(BaselineRef::NOTHING)
            });
            let Some(held) = held else {
                parts.unhashed.push_front(pending);
                return false;
            };
            parts.hashed.extend(pending.into_baseline(held));
        }
        true
    }

    /// Hashes a file for a few milliseconds, unless its content ID is cached. Returns `None` until the ID is known, and
    /// [`BaselineRef::NOTHING`] if the file is too large or changes while it is read.
    ///
    /// # Errors
    /// Fails if the file cannot be read.
    pub fn hash(&self, pending: &mut PendingHash) -> io::Result<Option<BaselineRef>> {
        let PendingHash { file, seen, walk, hasher, .. } = pending;
        let (seen, length) = (*seen, walk.length);
        if let Some(&content) = self.lock().get(&seen) {
            return Ok(Some(BaselineRef { content, length }));
        }
        if length > HASHED_BYTES_MAX {
            return Ok(Some(BaselineRef::NOTHING));
        }
        let read_at = |out: &mut [u8], at| file.read_at(out, at);
        let is_more = walk.advance(read_at, ReadCursor::PART_BYTES, |bytes| {
            hasher.update(bytes);
        })?;
        if is_more {
            return Ok(None);
        }
        if walk.at != length || FileStamp::of_file(&*file).ok() != Some(seen) {
            return Ok(Some(BaselineRef::NOTHING));
        }
        let content = id_of_digest(hasher.finalize().as_bytes());
        self.remember(seen, content);
        Ok(Some(BaselineRef { content, length }))
    }

    /// Records the content ID of a file that was verified and committed.
    pub fn note(&self, file: &OwnedFd, content: ContentId) {
        if let Ok(fingerprint) = FileStamp::of_file(file) {
            self.remember(fingerprint, content);
        }
    }

    fn remember(&self, fingerprint: FileStamp, content: ContentId) {
        let mut names = self.lock();
        if names.len() >= FILES_MAX {
            names.clear();
        }
        names.insert(fingerprint, content);
    }

    fn lock(&self) -> std::sync::MutexGuard<'_, HashMap<FileStamp, ContentId>> {
        self.names.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::SignatureBuilder;
    use dwcp_compression::Baseline as _;
    use std::io::Write as _;
    use std::sync::Arc;

    #[test]
    fn content_id_is_cached_until_the_file_changes() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("f");
        let open = || OwnedFd::from(File::open(&path).unwrap());
        let contents = HashCache::default();
        let name = || contents.hash(&mut PendingHash::new(open()).unwrap()).unwrap().unwrap();
        std::fs::write(&path, b"content").unwrap();
        let held = name();
        assert_eq!(held, BaselineRef { content: dwcp_compression::content_id(b"content"), length: 7 });
        assert_eq!(contents.lock().len(), 1);
        assert_eq!(name(), held);
        std::fs::write(&path, b"changed").unwrap();
        assert_eq!(name().content, dwcp_compression::content_id(b"changed"));
        contents.note(&open(), ContentId([1; 16]));
        assert_eq!(name().content, ContentId([1; 16]), "it is not hashed again");
    }

    #[test]
    fn write_only_peer_gets_only_content_it_already_knows() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("f");
        std::fs::write(&path, b"content").unwrap();
        let known = dwcp_compression::content_id(b"content");
        let baseline = |content| {
            let mut pending = PendingHash::new(File::open(&path).unwrap().into()).unwrap().only(content);
            let held = HashCache::default().hash(&mut pending).unwrap().unwrap();
            pending.into_baseline(held)
        };
        assert!(baseline(ContentId([1; 16])).is_none());
        let [read, signed, changed] = [(); 3].map(|()| baseline(known).unwrap());
        let sign = |baseline: FileBaseline| {
            let mut signing = SignatureBuilder::new(Arc::new(baseline), 1);
            while signing.advance().unwrap() {}
            signing.finish()
        };
        let mut bytes = [0; 5];
        assert!(read.read(0, &mut bytes).is_ok() && bytes == *b"conte");
        assert!(!sign(signed).is_empty());
        std::fs::write(&path, b"secret").unwrap();
        assert!(read.read(0, &mut bytes).is_err() && sign(changed).is_empty());
    }

    #[test]
    fn files_are_concatenated_in_order() {
        let space = tempfile::tempdir().unwrap();
        let open = |(name, bytes): (&str, &[u8])| {
            std::fs::write(space.path().join(name), bytes).unwrap();
            PendingHash::new(File::open(space.path().join(name)).unwrap().into()).unwrap()
        };
        let files: [(&str, &[u8]); 3] = [("a", b"first "), ("empty", b""), ("b", b"second")];
        let mut parts = BaselineParts::new(files.map(open));
        assert!(parts.left() == 12 && HashCache::default().hash_all(&mut parts));
        let baseline = parts.into_baseline().unwrap();
        let held = |bytes: &[u8]| BaselineRef {
            content: dwcp_compression::content_id(bytes),
            length: bytes.len() as u64,
        };
        assert_eq!(baseline.held(), dwcp_compression::compound(&[held(b"first "), held(b"second")]));
        assert!(baseline.verify().unwrap() && baseline.load().unwrap() == b"first second");
        assert!(!baseline.is(b"first second and more"));
        let mut bytes = [0; 8];
        assert!(baseline.read(3, &mut bytes).is_ok() && bytes == *b"st secon");
        assert!(baseline.read(5, &mut bytes).is_err(), "read past the end");
        assert!(BaselineParts::new(None).into_baseline().is_none());
    }

    #[test]
    fn baseline_parts_over_read_budget_are_skipped() {
        let space = tempfile::tempdir().unwrap();
        let files = ["much too long", "known, and longer", "short", "short, too"];
        for text in files {
            std::fs::write(space.path().join(text), text).unwrap();
        }
        let open =
            |text: &str| PendingHash::new(File::open(space.path().join(text)).unwrap().into()).unwrap();
        let held = |text: &&str| BaselineRef {
            content: dwcp_compression::content_id(text.as_bytes()),
            length: text.len() as u64,
        };
        for (bytes, expected) in [(12, &files[1..3]), (4, &files[1..2]), (100, &files[..])] {
            let contents = HashCache::default();
            assert_eq!(contents.hash(&mut open(files[1])).unwrap(), Some(held(&files[1])));
            let mut parts = BaselineParts::new(files.map(open));
            contents.apply_read_budget(&mut parts, bytes);
            assert!(contents.hash_all(&mut parts));
            let expected: Vec<BaselineRef> = expected.iter().map(held).collect();
            assert_eq!(
                parts.into_baseline().unwrap().held(),
                dwcp_compression::compound(&expected),
                "{bytes}"
            );
        }
    }

    #[test]
    fn large_file_is_hashed_incrementally_and_gets_no_id_if_it_changes() {
        let space = tempfile::tempdir().unwrap();
        let path = space.path().join("f");
        let bytes: Vec<u8> = (0..2 * ReadCursor::PART_BYTES + 5).map(|at| (at / 999) as u8).collect();
        std::fs::write(&path, &bytes).unwrap();
        for changes in [false, true] {
            let contents = HashCache::default();
            let mut pending = PendingHash::new(File::open(&path).unwrap().into()).unwrap();
            assert_eq!(contents.hash(&mut pending).unwrap(), None);
            assert_eq!(pending.left(), ReadCursor::PART_BYTES + 5);
            assert_eq!(contents.hash(&mut pending).unwrap(), None);
            if changes {
                File::options().append(true).open(&path).unwrap().write_all(b"more").unwrap();
            }
            let named = dwcp_compression::content_id(&bytes);
            let held = BaselineRef { content: named, length: bytes.len() as u64 };
            let expected = if changes { BaselineRef::NOTHING } else { held };
            assert_eq!(contents.hash(&mut pending).unwrap(), Some(expected));
        }
    }
}
