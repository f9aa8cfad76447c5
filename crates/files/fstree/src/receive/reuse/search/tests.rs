//! Tests of the selection of candidates.
use std::fs::{self, File};
use std::time::{Duration, SystemTime};

use dwcp_abi::wire::{EntryHeader, EntryKind};
use tempfile::TempDir;

use super::*;
use crate::destination::dir_cache::Directories;
use crate::plan::fetch_scope::FetchScope;
use crate::receive::reuse::index::FILES_PER_KEY;

const TIME: Duration = Duration::new(1_000_000_000, 5);
const SECOND: Duration = Duration::from_secs(1);
const SMALL: u64 = 3000;
const LARGE: u64 = 300_000;

/// A destination whose files all have one size.
struct Space {
    directory: TempDir,
    root: Arc<Directory>,
    search: Search,
    size: u64,
}

impl Space {
    fn new(size: u64) -> Self {
        let directory = TempDir::new().unwrap();
        let root = Directories::new(1).adopt(File::open(directory.path()).unwrap().into()).unwrap();
        Self { directory, root, search: Search::new(Bounds::new(Some(FetchScope::default()))), size }
    }

    fn write(&self, name: &str, time: Duration) {
        let path = self.directory.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        let file = File::create(path).unwrap();
        file.set_len(self.size).unwrap();
        file.set_modified(SystemTime::UNIX_EPOCH + time).unwrap();
    }

    fn entry<'a>(&self, name: &'a str, time: Duration) -> Entry<'a> {
        let header = EntryHeader {
            size: self.size,
            mtime_s: time.as_secs() as i64,
            mtime_ns: time.subsec_nanos(),
            ..EntryHeader::bare(EntryKind::Offered)
        };
        Entry { header, name: name.as_bytes(), extra: b"", content: b"" }
    }

    /// The path of the best candidate, or an empty string.
    fn find(&mut self, name: &str, time: Duration) -> String {
        let wanted = Wanted { root: &self.root, entry: &self.entry(name, time), replaces_file: false };
        let found = self.search.find_equal(wanted, Some).or_else(|| self.search.find_similar(wanted));
        found.map(|found| String::from_utf8_lossy(&found.path).into_owned()).unwrap_or_default()
    }
}

#[test]
fn scan_starts_nearby_and_stays_within_budget() {
    let mut space = Space::new(SMALL);
    (0..60).for_each(|number| fs::create_dir(space.directory.path().join(number.to_string())).unwrap());
    space.write("x/old/a/b/file", TIME);
    space.search.scan.names_left = 0;
    assert_eq!(space.find("x/new/a/b/file", TIME), "", "the siblings of x use up the first budget");
    assert_eq!(space.find("x/new/a/b/file", TIME), "x/old/a/b/file");
    assert!(space.search.scan.waiting.len() > 40);
    // A file that was written after the scan is found through the detected rename.
    space.write("x/old/deep/file", TIME);
    assert_eq!(space.find("x/new/deep/file", TIME), "x/old/deep/file");
}

#[test]
fn search_stops_after_1000_misses_and_resumes_after_a_match() {
    let mut space = Space::new(SMALL);
    for _ in 0..1000 {
        assert!(space.search.has_budget());
        assert_eq!(space.find("other", TIME), "");
    }
    assert!(!space.search.has_budget());
    space.search.credit_match();
    assert!(space.search.has_budget());
}

#[test]
fn file_outside_the_scope_matches_only_by_exact_mtime() {
    for (size, scope) in [SMALL, LARGE].into_iter().flat_map(|size| [(size, "data/new"), (size, "data/")]) {
        let mut space = Space::new(size);
        space.search = Search::new(Bounds::new(Some(FetchScope::of(&[scope.into()]))));
        space.write("old/file", TIME);
        space.write("old/even", SECOND);
        assert_eq!(space.find("new/other", TIME), "old/file");
        assert_eq!(space.find("new/other", SECOND) == "old/even", scope == "data/");
        assert_eq!(space.find("new/file", TIME + SECOND).is_empty(), scope == "data/new");
    }
}

#[test]
fn equal_metadata_gives_few_candidates_and_the_same_name_first() {
    let mut space = Space::new(SMALL);
    (0..300).for_each(|number| space.write(&format!("old/{number}"), TIME));
    let wanted = Wanted { root: &space.root, entry: &space.entry("new/77", TIME), replaces_file: false };
    let mut tried = Vec::new();
    space.search.find_equal(wanted, |candidate| {
        tried.push(candidate.path);
        None::<()>
    });
    assert_eq!(*tried[0], *b"old/77");
    assert!(tried.len() <= 1 + FILES_PER_KEY);
}

#[test]
fn guess_is_the_previous_file_of_the_series() {
    let mut space = Space::new(LARGE);
    for name in ["db1-0101.sql", "db1-0102.sql", "db2-0102.sql", "app.log", "app.log-20260101"] {
        space.write(name, TIME);
    }
    assert_eq!(space.find("db1-0103.sql", SECOND), "db1-0102.sql");
    assert_eq!(space.find("db2-0103.sql", SECOND), "db2-0102.sql");
    assert_eq!(space.find("app.log-20260102", SECOND), "app.log");
}

#[test]
fn rename_is_the_prefix_before_common_components() {
    let of = |new: &str, here: &str| {
        let text = |path| String::from_utf8(path).unwrap();
        directory_rename(new.as_bytes(), here.as_bytes())
            .map(|rename| (text(rename.at_source), text(rename.local)))
    };
    let both = |new: &str, here: &str| Some((new.to_owned(), here.to_owned()));
    assert_eq!(of("a/new/b/file", "a/old/b/file"), both("a/new", "a/old"));
    assert_eq!(of("a/b/file", "b/file"), both("a/b", "b"));
    assert_eq!(of("a/file.1", "a/file"), None);
    assert_eq!(of("sub/file", "file"), None);
}

#[test]
fn only_a_file_from_before_the_last_update_widens_the_scan() {
    for (time, expected) in [(TIME, "z/old/file"), (TIME * 4, "")] {
        let mut space = Space::new(LARGE);
        (0..60).for_each(|number| fs::create_dir(space.directory.path().join(number.to_string())).unwrap());
        space.write("z/old/file", time);
        fs::write(space.directory.path().join("other"), "x").unwrap();
        // The files must precede the job by a tick of the clock.
        std::thread::sleep(Duration::from_millis(20));
        space.search.scan = Scan::new();
        space.search.scan.names_left = 0;
        space.search.scan.raise_stake(LARGE);
        assert_eq!(space.find("new/file", time), expected);
    }
}
