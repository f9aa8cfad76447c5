//! Rename detection for small files. A file that is missing at the destination may exist there under another name,
//! because the source has renamed or copied it or one of its ancestors, or has shifted names as log rotation does. Size
//! and mtime, or size and name, select a candidate, and the content decides. For that comparison, the sender offers the
//! file again with its digest ([`super::offer_reply`]), so no state is kept between jobs. Used by
//! [`crate::receive::write::write_entry`].
//!
//! The destination is scanned outwards from the missing file, with a budget that grows with the number of missing
//! files. A job with few files therefore scans little of a large tree, and a job with only new files soon stops
//! searching.
use super::quick_check::{SmallFile, digest};
use crate::destination::dir_cache::Directory;
use crate::metadata::kind_of;
use crate::paths::beneath::{self, Links};
use crate::paths::temp_name::{is_temporary, split};
use dwcp_abi::wire::{Entry, PATCHED_BYTES_MAX};
use nix::dir::{Dir, Type};
use nix::fcntl::AtFlags;
use nix::sys::stat::{FileStat, fstat, fstatat};
use std::collections::{BTreeSet, HashMap};
use std::hash::{BuildHasher as _, RandomState};
use std::os::fd::OwnedFd;
use std::time::{Duration, Instant};

/// An index of the part of the destination that has been scanned. Directory paths end with a slash, except that of the
/// destination itself, which is empty.
#[derive(Debug)]
pub(crate) struct RenameDetector {
    /// The peer may read the destination.
    may_read: bool,
    /// Directories that have not been scanned yet, each with its depth.
    waiting: BTreeSet<(usize, Vec<u8>)>,
    /// Paths of small files, by their lookup keys. The first file with a key wins, because it is the nearest.
    files: HashMap<u64, Vec<u8>>,
    hasher: RandomState,
    /// The most recently detected directory rename: the source's path and the local path, without trailing slashes.
    renamed: Option<(Vec<u8>, Vec<u8>)>,
    /// The number of names that may still be scanned. A large directory makes it negative, and later missing files
    /// repay that.
    names_left: isize,
    /// The remaining time for scanning. It limits the cost on a cold disk.
    time_left: Duration,
    /// The remaining memory for the index, in bytes.
    memory_left: usize,
    /// The remaining budget for unsuccessful lookups. Each match adds to it.
    lookups_left: usize,
}

/// A candidate for a missing file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Candidate {
    /// The content cannot be compared yet, because the sender has not sent a digest.
    Unconfirmed,
    /// The digest matches; this is the content.
    Content(Vec<u8>),
}

/// Names that are scanned for the first missing file. This takes about 10 ms.
const NAMES_AT_ONCE: isize = 8192;
/// Names that each further missing file adds to the budget.
const NAMES_PER_FILE: isize = 64;
/// The cost of opening a directory, in names.
const NAMES_PER_DIRECTORY: isize = 8;
/// Total scan time per job. A cached tree needs less.
const TIME_MAX: Duration = Duration::from_millis(500);
/// Memory for the index; enough for more than 100,000 names.
const MEMORY_MAX: usize = 32 << 20;
/// Overhead per indexed name, in addition to two copies of its path.
const NAME_BYTES: usize = 128;
/// Smaller files are not matched by name and size alone, because the second offer may cost as much as sending them.
const GUESSED_BYTES_MIN: u64 = 2048;
/// The initial lookup budget. An unconfirmed candidate costs 1, and about this many can arrive within one RTT.
const LOOKUPS_MAX: usize = 32_000;
/// The cost of a lookup without a candidate. A thousand of them end the search.
const MISS_COST: usize = 32;
/// The credit for a match, which pays for ten misses.
const MATCH_CREDIT: usize = 10 * MISS_COST;

impl RenameDetector {
    /// Creates an empty index. If the peer may not read the destination, a file matches only if the peer knows its
    /// mtime to the nanosecond, which shows that it has had that file.
    pub(crate) fn new(may_read: bool) -> Self {
        Self {
            may_read,
            waiting: BTreeSet::from([(0, Vec::new())]),
            files: HashMap::new(),
            hasher: RandomState::new(),
            renamed: None,
            names_left: NAMES_AT_ONCE,
            time_left: TIME_MAX,
            memory_left: MEMORY_MAX,
            lookups_left: LOOKUPS_MAX,
        }
    }

    /// Whether further lookups are worthwhile.
    pub(crate) const fn has_budget(&self) -> bool {
        self.lookups_left > 0
    }

    /// Looks for a file that is missing under the entry's name.
    pub(crate) fn find(&mut self, root: &Directory, entry: &Entry<'_>) -> Option<Candidate> {
        let found = self.search_for(root, entry);
        self.count(found, MISS_COST)
    }

    /// Looks for a file whose name is taken by a different file. The existing file is usually the old version, so only
    /// a candidate with the same size and exact mtime is accepted, and a miss costs nothing.
    pub(crate) fn find_moved(&mut self, root: &Directory, entry: &Entry<'_>) -> Option<Candidate> {
        let (header, leaf) = (&entry.header, split(entry.name).1);
        if header.mtime_ns == 0 {
            return None;
        }
        self.scan_nearby(root, &entry.name[..entry.name.len() - leaf.len()]);
        let [key, _] = self.keys(header.size, (header.mtime_s, i64::from(header.mtime_ns)), leaf);
        let found = self.files.get(&key).and_then(|path| self.compare(root, path, entry));
        self.count(found, 0)
    }

    /// Updates the lookup budget with a result.
    fn count(&mut self, found: Option<Candidate>, miss_cost: usize) -> Option<Candidate> {
        self.lookups_left = match &found {
            Some(Candidate::Content(_)) => self.lookups_left.saturating_add(MATCH_CREDIT),
            Some(Candidate::Unconfirmed) => self.lookups_left.saturating_sub(1),
            None => self.lookups_left.saturating_sub(miss_cost),
        };
        found
    }

    fn search_for(&mut self, root: &Directory, entry: &Entry<'_>) -> Option<Candidate> {
        let expected = self.expected(entry.name);
        if let Some(found) = expected.and_then(|path| self.compare(root, &path, entry)) {
            return Some(found);
        }
        let (header, leaf) = (&entry.header, split(entry.name).1);
        self.scan_nearby(root, &entry.name[..entry.name.len() - leaf.len()]);
        for key in self.keys(header.size, (header.mtime_s, i64::from(header.mtime_ns)), leaf) {
            let Some(path) = self.files.get(&key) else { continue };
            if let Some(found) = self.compare(root, path, entry) {
                self.renamed = renaming(entry.name, path).or_else(|| self.renamed.take());
                return Some(found);
            }
        }
        None
    }

    /// The path that a file has here if the most recently detected directory rename also applies to it.
    fn expected(&self, name: &[u8]) -> Option<Vec<u8>> {
        let (new, here) = self.renamed.as_ref()?;
        let rest = name.strip_prefix(&new[..]).filter(|rest| rest.starts_with(b"/"))?;
        Some([&here[..], rest].concat())
    }

    /// Compares a candidate with the entry. Returns `None` if it differs, or if the peer must not learn of the match.
    fn compare(&self, root: &Directory, path: &[u8], entry: &Entry<'_>) -> Option<Candidate> {
        let ((parent, leaf), header) = (split(path), &entry.header);
        let file = SmallFile::open(below(root, parent)?, leaf)?;
        let is_same_time = file.modified == (header.mtime_s, i64::from(header.mtime_ns));
        let is_candidate = if self.may_read {
            is_same_time || header.size >= GUESSED_BYTES_MIN
        } else {
            is_same_time && header.mtime_ns != 0
        };
        if !is_candidate || file.size as u64 != header.size {
            return None;
        }
        let Some(digest) = digest(entry) else { return Some(Candidate::Unconfirmed) };
        let content = file.read()?;
        (*blake3::hash(&content).as_bytes() == digest).then_some(Candidate::Content(content))
    }

    /// The two lookup keys of a file: hashes of size and mtime, and of size and name.
    fn keys(&self, size: u64, modified: (i64, i64), leaf: &[u8]) -> [u64; 2] {
        [self.hasher.hash_one((size, modified)), self.hasher.hash_one((size, leaf))]
    }

    /// Scans more directories for a file that is missing in `missing_in`.
    fn scan_nearby(&mut self, root: &Directory, missing_in: &[u8]) {
        self.names_left = (self.names_left + NAMES_PER_FILE).min(NAMES_AT_ONCE);
        let until = Instant::now() + self.time_left;
        while self.names_left > 0
            && self.memory_left > 0
            && Instant::now() < until
            && let Some((depth, path)) = self.next(missing_in)
        {
            self.scan_directory(root, depth, &path, until);
        }
        self.time_left = until.saturating_duration_since(Instant::now());
    }

    /// The next directory to scan: an ancestor of the missing file, or else the directory that shares the longest
    /// prefix with it.
    fn next(&mut self, missing_in: &[u8]) -> Option<(usize, Vec<u8>)> {
        let deepest = self.waiting.last()?.0;
        let slashes = (1..=missing_in.len()).filter(|&end| missing_in[end - 1] == b'/');
        let ancestors: Vec<(usize, Vec<u8>)> =
            [0].into_iter().chain(slashes).map(|end| missing_in[..end].to_vec()).enumerate().collect();
        let ancestor = ancestors.iter().find(|directory| self.waiting.contains(*directory)).cloned();
        let nearby =
            || ancestors.iter().rev().find_map(|(depth, path)| self.first_inside(*depth, path, deepest));
        let next = ancestor.or_else(nearby)?;
        self.waiting.take(&next)
    }

    /// An unscanned descendant of this directory at any depth, because a renamed directory may contain only
    /// subdirectories.
    fn first_inside(&self, depth: usize, path: &[u8], deepest: usize) -> Option<(usize, Vec<u8>)> {
        (depth + 1..=deepest).find_map(|depth| {
            let next = self.waiting.range((depth, path.to_vec())..).next()?;
            (next.0 == depth && next.1.starts_with(path)).then(|| next.clone())
        })
    }

    /// Indexes the small files of a directory and queues its subdirectories. A very large directory is scanned only in
    /// part, because the first match reveals where the other files are.
    fn scan_directory(&mut self, root: &Directory, depth: usize, path: &[u8], until: Instant) {
        self.names_left -= NAMES_PER_DIRECTORY;
        let Some(directory) = below(root, path) else { return };
        let listing = beneath::open_directory(&directory, b".", Links::Refuse).and_then(Dir::from_fd);
        let Ok(mut listing) = listing else { return };
        for entry in listing.iter().map_while(Result::ok) {
            let leaf = entry.file_name().to_bytes();
            if matches!(leaf, b"." | b"..") || is_temporary(leaf) {
                continue;
            }
            self.names_left -= 1;
            self.memory_left = self.memory_left.saturating_sub(NAME_BYTES + 2 * (path.len() + leaf.len()));
            if self.memory_left == 0 || self.names_left < -NAMES_AT_ONCE || Instant::now() > until {
                return;
            }
            let stat_of = || fstatat(&directory, leaf, AtFlags::AT_SYMLINK_NOFOLLOW).ok();
            match entry.file_type().or_else(|| kind_of(&stat_of()?)) {
                Some(Type::Directory) => {
                    self.waiting.insert((depth + 1, [path, leaf, b"/"].concat()));
                }
                Some(Type::File) => {
                    if let Some(stat) = stat_of() {
                        self.note(path, leaf, &stat);
                    }
                }
                Some(_) | None => {}
            }
        }
    }

    fn note(&mut self, directory: &[u8], leaf: &[u8], stat: &FileStat) {
        let size = u64::try_from(stat.st_size).unwrap_or(u64::MAX);
        if size > PATCHED_BYTES_MAX as u64 {
            return;
        }
        for key in self.keys(size, (stat.st_mtime, stat.st_mtime_nsec), leaf) {
            self.files.entry(key).or_insert_with(|| [directory, leaf].concat());
        }
    }
}

/// Opens a directory below the destination if it is on the same file system. Another one may be slow or full of
/// snapshots.
fn below(root: &Directory, path: &[u8]) -> Option<OwnedFd> {
    let directory = beneath::walk(root, &beneath::components(path, Links::Refuse)?, Links::Refuse).ok()?;
    (fstat(&directory).ok()?.st_dev == fstat(root).ok()?.st_dev).then_some(directory)
}

/// The prefixes that remain of two paths after their common trailing components are removed.
fn renaming(new: &[u8], here: &[u8]) -> Option<(Vec<u8>, Vec<u8>)> {
    let alike = new.iter().rev().zip(here.iter().rev()).take_while(|(one, other)| one == other).count();
    let end = &new[new.len() - alike..];
    let length = end.len() - end.iter().position(|byte| *byte == b'/')?;
    Some((new[..new.len() - length].to_vec(), here[..here.len() - length].to_vec()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::destination::dir_cache::Directories;
    use crate::metadata::entry_extensions::ExtraList;
    use dwcp_abi::wire::{ContentDigest, EntryExtension, EntryHeader, EntryKind};
    use std::fs::{self, File};
    use std::sync::Arc;
    use std::time::SystemTime;
    use tempfile::TempDir;

    const SIZE: usize = 3000;
    const TIME: Duration = Duration::new(1_000_000_000, 5);

    struct Space {
        directory: TempDir,
        root: Arc<Directory>,
        /// The records that the sender attaches to each entry.
        extra: ExtraList,
    }

    impl Space {
        fn new() -> Self {
            let directory = TempDir::new().unwrap();
            let root = Directories::new(1).adopt(File::open(directory.path()).unwrap().into()).unwrap();
            Self { directory, root, extra: ExtraList::default() }
        }

        fn write(&self, name: &str, time: Duration) {
            let path = self.directory.path().join(name);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(&path, [7; SIZE]).unwrap();
            let file = File::options().write(true).open(path).unwrap();
            file.set_modified(SystemTime::UNIX_EPOCH + time).unwrap();
        }

        fn find(&self, detector: &mut RenameDetector, name: &str, time: Duration) -> Option<Candidate> {
            let (mtime_s, mtime_ns) = (time.as_secs() as i64, time.subsec_nanos());
            let bare = EntryHeader::bare(EntryKind::Offered);
            let header = EntryHeader { size: SIZE as u64, mtime_s, mtime_ns, ..bare };
            let (name, extra) = (name.as_bytes(), self.extra.as_bytes());
            detector.find(&self.root, &Entry { header, name, extra, content: b"" })
        }
    }

    #[test]
    fn scan_starts_nearby_and_stays_within_budget() {
        let (space, mut detector) = (Space::new(), RenameDetector::new(true));
        (0..60).for_each(|number| fs::create_dir(space.directory.path().join(number.to_string())).unwrap());
        space.write("x/old/file", TIME);
        detector.names_left = 0;
        assert_eq!(
            space.find(&mut detector, "x/new/file", TIME),
            None,
            "the siblings of x use up the first budget"
        );
        assert_eq!(space.find(&mut detector, "x/new/file", TIME), Some(Candidate::Unconfirmed));
        assert!(detector.waiting.len() > 40, "{} directories are left", detector.waiting.len());
        // A file that was written after the scan is found through the detected rename.
        space.write("x/old/deep/file", TIME);
        assert_eq!(space.find(&mut detector, "x/new/deep/file", TIME), Some(Candidate::Unconfirmed));
    }

    /// Simulates `mv x/old x/new` for a directory `x` with many siblings.
    #[test]
    fn subdirectories_of_a_renamed_directory_are_scanned_first() {
        let (space, mut detector) = (Space::new(), RenameDetector::new(true));
        (0..60).for_each(|number| fs::create_dir(space.directory.path().join(number.to_string())).unwrap());
        space.write("x/old/a/b/file", TIME);
        detector.names_left = 60;
        assert_eq!(space.find(&mut detector, "x/new/a/b/file", TIME), Some(Candidate::Unconfirmed));
    }

    #[test]
    fn search_stops_after_1000_misses_and_resumes_after_a_match() {
        let (mut space, mut detector) = (Space::new(), RenameDetector::new(true));
        space.write("old", TIME);
        for _ in 0..1000 {
            assert!(detector.has_budget());
            assert_eq!(space.find(&mut detector, "other", Duration::ZERO), None);
        }
        assert!(!detector.has_budget());
        // The second offer of a candidate, which has the digest.
        let digest = *blake3::hash(&[7; SIZE]).as_bytes();
        assert!(space.extra.push(&EntryExtension::Digest(ContentDigest { digest })));
        assert_eq!(space.find(&mut detector, "new", TIME), Some(Candidate::Content(vec![7; SIZE])));
        assert!(detector.has_budget());
    }

    #[test]
    fn write_only_peer_matches_only_by_exact_mtime() {
        let (space, second) = (Space::new(), Duration::from_secs(1));
        space.write("old/file", TIME);
        space.write("old/even", second);
        for may_read in [false, true] {
            let find = |name, time| space.find(&mut RenameDetector::new(may_read), name, time).is_some();
            assert!(find("new/other", TIME), "matches under another name");
            assert_eq!(find("new/file", TIME + second), may_read);
            assert_eq!(find("new/other", second), may_read);
            assert!(!find("new/other", TIME + second));
        }
    }

    #[test]
    fn rename_is_the_prefix_before_common_components() {
        let of = |new: &str, here: &str| {
            let text = |path| String::from_utf8(path).unwrap();
            renaming(new.as_bytes(), here.as_bytes()).map(|(new, here)| (text(new), text(here)))
        };
        let both = |new: &str, here: &str| Some((new.to_owned(), here.to_owned()));
        assert_eq!(of("a/new/b/file", "a/old/b/file"), both("a/new", "a/old"));
        assert_eq!(of("a/b/file", "b/file"), both("a/b", "b"));
        assert_eq!(of("a/file.1", "a/file"), None);
        assert_eq!(of("sub/file", "file"), None);
    }
}
