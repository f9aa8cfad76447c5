//! Tests of the tree and the sources against a real file system. The kernel queues an event before the system call
//! returns, so nothing here waits.
use std::fs;
use std::os::unix::fs::{MetadataExt as _, PermissionsExt as _};
use std::path::PathBuf;
use std::time::Duration;

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::ipc::{LongBytes, WatchStart};
use dwcp_abi::wire::{ListRecord, RuleAction, SyncRule};
use nix::unistd::{Uid, geteuid, setfsuid};
use rustix::fs::{CWD, RenameFlags, inotify, renameat_with};
use tempfile::TempDir;

use crate::case_variants::{CaseVariantFinder, LARGE_DIRECTORY_ENTRIES};
use crate::change_set::{Change, ChangeSet};
use crate::recheck::{Recheck, RecheckScope};
use crate::schedule::Schedule;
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
    Sources::new(
        &WatchStart {
            deletes: true,
            one_file_system: false,
            sources,
            rules,
            pins,
            rescan_interval_s: 0,
            checkpoint_s: 0,
            rule_files: LongBytes(b""),
            counterpart: b"",
            max_delete: dwcp_abi::ipc::NO_DELETE_LIMIT,
            runs_aside: false,
            awaits_writers: true,
        },
        dwcp_sys::roots::memory::Memory::of_node(&space.path().join("state")),
    )
    .unwrap()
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

    fn exchange(&self, one: &str, other: &str) {
        renameat_with(CWD, self.at(one), CWD, self.at(other), RenameFlags::EXCHANGE).unwrap();
    }

    fn chmod(&self, path: &str, mode: u32) {
        fs::set_permissions(self.at(path), fs::Permissions::from_mode(mode)).unwrap();
    }

    /// The changes since the last call, each marked `+`, `-` or, for attributes, `~`.
    fn changes(&mut self) -> Result<String, Stale> {
        let mut set = ChangeSet::new(usize::MAX);
        while !self.tree.read(&self.sources, |path, change| set.insert(path, change).unwrap())? {}
        let marked = [('+', Change::Contents), ('-', Change::Removed), ('~', Change::Attributes)].map(
            |(mark, change)| {
                let paths = set
                    .take(|_, other| {
                        other == change || (other, change) == (Change::Written, Change::Contents)
                    })
                    .into_iter();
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
fn exchanged_directories_and_files_stay_watched() {
    let mut fixture = Fixture::new("src/");
    fixture.exchange("outside", "src/a");
    assert_eq!(fixture.changes().unwrap(), "+a");
    fixture.write("src/a/inner/f");
    fixture.write("outside/deep/f");
    fixture.write("src/file");
    assert_eq!(fixture.changes().unwrap(), "+a/inner/f +file");
    for (directory, file) in [("file", "a"), ("a", "file")] {
        fixture.exchange("src/a", "src/file");
        assert_eq!(fixture.changes().unwrap(), "+a +file");
        fixture.write(&format!("src/{directory}/inner/g"));
        fixture.chmod(&format!("src/{file}"), 0o600);
        assert_eq!(fixture.changes().unwrap(), format!("+{directory}/inner/g ~{file}"));
    }
}

#[test]
fn directories_are_watched_and_sent_once_they_are_readable() {
    // This affects only the current thread, and removes root's right to ignore permissions.
    if geteuid().is_root() {
        setfsuid(Uid::from_raw(65534));
    }
    for mode in [0o644, 0o311, 0] {
        let mut fixture = Fixture::new("src/");
        fixture.rename("outside", "src/a/new");
        fixture.chmod("src/a/new", mode);
        assert_eq!(fixture.changes().unwrap(), "+a/new");
        assert!(fixture.tree.take_warning().unwrap().contains("Permission denied"));
        fixture.chmod("src/a/new", 0o755);
        assert_eq!(fixture.changes().unwrap(), "+a/new");
        fixture.write("src/a/new/inner/f");
        assert_eq!(fixture.changes().unwrap(), "+a/new/inner/f");
    }
    // The new directory is hidden when its event is read, but no longer when that of its ancestor is.
    let mut fixture = Fixture::new("src/");
    fs::create_dir(fixture.at("src/a/deep/hidden")).unwrap();
    fixture.chmod("src/a", 0);
    assert_eq!(fixture.changes().unwrap(), "+a/deep/hidden ~a");
    fixture.chmod("src/a", 0o755);
    assert_eq!(fixture.changes().unwrap(), "+a");
    fixture.write("src/a/deep/hidden/f");
    assert_eq!(fixture.changes().unwrap(), "+a/deep/hidden/f");
}

#[test]
fn a_recheck_finds_files_by_their_ctime() {
    let fixture = Fixture::new("src");
    ["src/a/deep/f", "src/cache/f", "src/g"].into_iter().for_each(|path| fixture.write(path));
    let find = |scope| {
        let mut recheck = Recheck::new(&fixture.sources, scope);
        let mut found = Vec::new();
        while recheck.step(&fixture.sources, |path| found.push(path.escape_ascii().to_string())).is_continue()
        {
        }
        found.join(" ")
    };
    let now_s = fixture.at("src/g").metadata().unwrap().ctime();
    assert_eq!(find(RecheckScope::ChangedSince(now_s)), "src/g src/a/deep/f");
    assert_eq!(find(RecheckScope::ChangedOrMovedSince(now_s + 1000)), "");
}

#[test]
fn a_batch_includes_the_names_that_differ_only_in_case() {
    let fixture = Fixture::new("src/");
    ["src/a/README", "src/a/readme.txt", "src/\u{c4}"].into_iter().for_each(|path| fixture.write(path));
    fixture.write("src/notes.");
    let paths = ["a/readme", "a\u{308}", "CACHE", "notes"];
    assert_eq!(
        variants(&mut CaseVariantFinder::default(), &fixture, &paths),
        ["notes.", "\u{c4}", "a/README"]
    );
}

#[test]
fn a_batch_includes_the_case_variants_that_differ_in_an_ancestor() {
    let fixture = Fixture::new("src");
    for directory in ["src/A/DEEP", "src/CACHE"] {
        fs::create_dir_all(fixture.at(directory)).unwrap();
    }
    for path in ["src/A/DEEP/f", "src/A/DEEP/other", "src/a/Deep", "src/cache/f"] {
        fixture.write(path);
    }
    let found = variants(&mut CaseVariantFinder::default(), &fixture, &["src/a/deep/f", "src/CACHE/f"]);
    assert_eq!(found, ["src/a/Deep", "src/A/DEEP/f"]);
}

#[test]
fn a_large_directory_is_read_again_only_if_it_has_changed_or_lacks_a_name() {
    let fixture = Fixture::new("src/");
    (0..LARGE_DIRECTORY_ENTRIES).for_each(|number| fixture.write(&format!("src/a/f{number}")));
    ["src/a/README", "src/a/readme"].into_iter().for_each(|path| fixture.write(path));
    let mut finder = CaseVariantFinder::default();
    assert_eq!(variants(&mut finder, &fixture, &["a/readme"]), ["a/README"]);

    let observer = inotify::init(inotify::CreateFlags::NONBLOCK).unwrap();
    inotify::add_watch(&observer, fixture.at("src/a"), inotify::WatchFlags::OPEN).unwrap();
    let was_read = || rustix::io::read(&observer, &mut [0_u8; 1024]).is_ok();
    assert_eq!(variants(&mut finder, &fixture, &["a/f1", "a/readme"]), ["a/README"]);
    assert!(!was_read());
    assert_eq!(variants(&mut finder, &fixture, &["a/F2"]), ["a/f2"]);
    assert!(was_read());

    let ctime =
        || fixture.at("src/a").metadata().map(|status| (status.ctime(), status.ctime_nsec())).unwrap();
    let old_ctime = ctime();
    fixture.write("src/a/F1");
    // The kernel's clock for timestamps may not have ticked yet.
    while ctime() == old_ctime {
        fixture.chmod("src/a", 0o755);
    }
    assert_eq!(variants(&mut finder, &fixture, &["a/f1"]), ["a/F1"]);
}

/// The variants of a batch, at a time when all directories are old.
fn variants(finder: &mut CaseVariantFinder, fixture: &Fixture, paths: &[&str]) -> Vec<String> {
    let mut schedule = Schedule::new(true, 1 << 20, Duration::ZERO);
    for path in paths {
        schedule.handle_change(Duration::ZERO, path.as_bytes(), Change::Contents);
    }
    let batch = schedule.poll_batch(Duration::from_secs(1), &|_| crate::schedule::Entry::Other).unwrap();
    let found = finder.find(&fixture.sources, &batch, i64::MAX);
    found.into_iter().map(|path| String::from_utf8(path).unwrap()).collect()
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
fn an_event_that_is_read_while_the_source_is_absent_makes_the_tree_stale() {
    let mut fixture = Fixture::new("src/a/");
    fs::create_dir(fixture.at("src/a/new")).unwrap();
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

#[test]
fn a_written_file_counts_as_open_until_it_is_closed() {
    let mut fixture = Fixture::new("src/");
    let mut file = fs::File::create(fixture.at("src/a/part")).unwrap();
    std::io::Write::write_all(&mut file, b"half").unwrap();
    let mut open_file = || {
        fixture.changes().unwrap();
        fixture.tree.writers.as_mut().unwrap().find(&fixture.sources, 0).map(<[u8]>::to_vec)
    };
    assert_eq!(open_file().unwrap(), b"a/part");
    drop(file);
    assert_eq!(open_file(), None);
}
