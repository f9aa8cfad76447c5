//! Tests of the tree and the sources against a real file system. The kernel queues an event before the system call
//! returns, so nothing here waits.
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::PathBuf;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{LongBytes, WatchStart};
use dwcp_abi::wire::{ListRecord, RuleAction, SyncRule};
use tempfile::TempDir;

use crate::change_set::{Change, ChangeSet};
use crate::sources::Sources;
use crate::tree::{Stale, Tree};

struct Fixture {
    space: TempDir,
    sources: Sources,
    tree: Tree,
}

fn sources(space: &TempDir, source: &str, pins: &[u8]) -> Sources {
    let path = format!("{}/{source}", space.path().display());
    let list = [&(path.len() as u16).to_le_bytes(), path.as_bytes()].concat();
    let mut rules = [0; 64];
    let rule = SyncRule { action: RuleAction::Exclude, is_negated: false, pattern: b"cache/" };
    let length = ListRecord::Rule(rule).encode(&mut rules).unwrap();
    let (sources, rules, pins) = (LongBytes(&list), LongBytes(&rules[..length]), LongBytes(pins));
    Sources::new(&WatchStart { deletes: true, one_file_system: false, sources, rules, pins }).unwrap()
}

impl Fixture {
    fn new(source: &str) -> Self {
        let space = tempfile::tempdir_in("/dev/shm").unwrap();
        for directory in ["src/a/deep", "src/cache", "outside/inner"] {
            fs::create_dir_all(space.path().join(directory)).unwrap();
        }
        let sources = sources(&space, source, &[]);
        Self { tree: Tree::build(&sources).unwrap(), sources, space }
    }

    fn at(&self, path: &str) -> PathBuf {
        self.space.path().join(path)
    }

    fn write(&self, path: &str) {
        fs::write(self.at(path), "x").unwrap();
    }

    fn rename(&self, from: &str, to: &str) {
        fs::rename(self.at(from), self.at(to)).unwrap();
    }

    /// The changes since the last call, each marked `+`, `-` or, for attributes, `~`.
    fn changes(&mut self) -> Result<String, Stale> {
        let mut set = ChangeSet::new(usize::MAX);
        while !self.tree.read(&self.sources, |path, change| set.insert(path, change))? {}
        let marked = [('+', Change::Contents), ('-', Change::Removed), ('~', Change::Attributes)].map(
            |(mark, change)| {
                let paths = set.take(&[change]).into_iter();
                paths.map(|(path, _)| format!("{mark}{}", String::from_utf8_lossy(&path))).collect::<Vec<_>>()
            },
        );
        Ok(marked.concat().join(" "))
    }
}

#[test]
fn directories_are_followed_when_they_appear_move_and_leave() {
    let mut fixture = Fixture::new("src/");
    fs::create_dir_all(fixture.at("src/new/below")).unwrap();
    fixture.rename("outside", "src/a/entered");
    assert_eq!(fixture.changes().unwrap(), "+a/entered +new");
    fixture.write("src/new/below/f");
    fixture.write("src/a/entered/inner/f");
    assert_eq!(fixture.changes().unwrap(), "+a/entered/inner/f +new/below/f");
    fixture.rename("src/a", "src/b");
    fixture.rename("src/new", "left");
    assert_eq!(fixture.changes().unwrap(), "+b -a -new");
    fixture.write("src/b/deep/f");
    fixture.write("left/below/g");
    assert_eq!(fixture.changes().unwrap(), "+b/deep/f");
    fs::remove_dir_all(fixture.at("src/b")).unwrap();
    assert_eq!(fixture.changes().unwrap(), "-b");
}

#[test]
fn a_directory_stays_watched_if_it_takes_a_name_whose_events_are_still_queued() {
    let mut fixture = Fixture::new("src/");
    fs::create_dir(fixture.at("src/b")).unwrap();
    fs::remove_dir(fixture.at("src/b")).unwrap();
    fixture.rename("src/a", "src/b");
    fs::create_dir(fixture.at("src/a")).unwrap();
    assert_eq!(fixture.changes().unwrap(), "+a +b");
    fixture.write("src/a/f");
    fixture.write("src/b/deep/f");
    assert_eq!(fixture.changes().unwrap(), "+a/f +b/deep/f");
}

#[test]
fn excluded_directories_and_link_targets_are_not_watched() {
    let mut fixture = Fixture::new("src");
    fixture.write("src/cache/f");
    fixture.write("src/a/cache");
    fs::create_dir(fixture.at("src/a/deep/cache")).unwrap();
    std::os::unix::fs::symlink("../outside", fixture.at("src/link")).unwrap();
    assert_eq!(fixture.changes().unwrap(), "+src/a/cache +src/link");
    fixture.write("src/a/deep/cache/f");
    fixture.write("outside/f");
    for directory in ["src", "src/a"] {
        fs::set_permissions(fixture.at(directory), fs::Permissions::from_mode(0o750)).unwrap();
    }
    assert_eq!(fixture.changes().unwrap(), "~src ~src/a");
}

#[test]
fn an_overflow_or_a_moved_source_makes_the_tree_stale() {
    let mut fixture = Fixture::new("src/");
    let limit = fs::read_to_string("/proc/sys/fs/inotify/max_queued_events").unwrap();
    // The kernel would merge consecutive events of one file.
    let files = ["src/one", "src/two"].map(|path| fs::File::create(fixture.at(path)).unwrap());
    files.iter().cycle().take(limit.trim().parse().unwrap()).for_each(|file| file.set_len(1).unwrap());
    assert_eq!(fixture.changes(), Err(Stale));
    let mut fixture = Fixture::new("src/");
    fixture.rename("src", "aside");
    assert_eq!(fixture.changes(), Err(Stale));
}

#[test]
fn a_removed_or_replaced_source_is_refused_until_the_original_is_back() {
    let mut fixture = Fixture::new("src/");
    let pins = fixture.sources.check().unwrap().unwrap();
    fixture.rename("src", "aside");
    assert!(fixture.sources.check().unwrap_err().contains("No such file"));
    fs::create_dir(fixture.at("src")).unwrap();
    let mut restarted = sources(&fixture.space, "src/", &pins);
    assert!(restarted.check().unwrap_err().contains("replaced by another directory"));
    fixture.rename("aside", "src");
    assert_eq!(restarted.check(), Ok(None));
    fixture.write("file");
    assert!(sources(&fixture.space, "file", &[]).check().unwrap_err().contains("is not a directory"));
}
