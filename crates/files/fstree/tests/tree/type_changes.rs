//! Entries whose type has changed since the last run: which existing entries are replaced, and which are kept.
use crate::filtering::list;
use crate::support::{Setup, header, inline, names, object, pack, receiver, receiver_with, send_with, state};
use dwcp_abi::wire::{EntryKind, TreeOptions};
use dwcp_fstree::Opening;
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::PathBuf;

const DELETE: TreeOptions = TreeOptions::DELETE;

fn pair() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir(&from).unwrap();
    fs::create_dir(&to).unwrap();
    (space, from, to)
}

/// One entry of each type other than a directory.
const NON_DIRECTORIES: [&str; 4] = ["small", "large", "other", "link"];

fn non_directories() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let (space, from, to) = pair();
    fs::write(from.join("small"), "small").unwrap();
    fs::write(from.join("large"), vec![1; 1 << 20]).unwrap();
    fs::hard_link(from.join("small"), from.join("other")).unwrap();
    symlink("small", from.join("link")).unwrap();
    (space, from, to)
}

/// A file `d` at the source, and a non-empty directory `d` at the destination.
fn file_and_non_empty_directory() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let (space, from, to) = pair();
    fs::write(from.join("d"), "file").unwrap();
    fs::create_dir_all(to.join("d/sub")).unwrap();
    fs::write(to.join("d/sub/x.o"), "old").unwrap();
    fs::write(to.join("d/y"), "old").unwrap();
    (space, from, to)
}

#[test]
fn directory_replaces_a_file_link_or_pipe() {
    let (space, from, to) = pair();
    for name in ["file", "link", "pipe"] {
        fs::create_dir(from.join(name)).unwrap();
        fs::write(from.join(name).join("bird"), name).unwrap();
    }
    let canary = space.path().join("canary");
    fs::create_dir(&canary).unwrap();
    fs::write(canary.join("bird"), "sings").unwrap();
    fs::write(to.join("file"), "old").unwrap();
    symlink(&canary, to.join("link")).unwrap();
    mkfifo(&to.join("pipe"), Mode::S_IRWXU).unwrap();
    let dry_run = send_with(TreeOptions::DRY_RUN, b"", from.join(""), &to).totals.changes;
    assert_eq!((dry_run.replaced, dry_run.created, dry_run.deleted), (3, 3, 0));
    assert!(fs::symlink_metadata(to.join("link")).unwrap().is_symlink(), "a dry run changes nothing");
    let report = send_with(TreeOptions::NONE, b"", from.join(""), &to);
    assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.failures);
    assert_eq!(state(&from), state(&to));
    assert_eq!(fs::read(canary.join("bird")).unwrap(), b"sings", "the link was not followed");
}

#[test]
fn child_may_arrive_before_its_directory() {
    let (_space, _, to) = pair();
    fs::write(to.join("d"), "old").unwrap();
    let mut receiver = receiver(&to);
    assert_eq!(receiver.unpack(&pack(&[inline(b"d/sub/x", b"x")])).unwrap().failures, []);
    let directory = pack(&[(header(EntryKind::Directory), b"d", b"")]);
    assert_eq!(receiver.unpack(&directory).unwrap().failures, []);
    receiver.finish().unwrap();
    assert_eq!(names(&to), ["d", "d/sub", "d/sub/x"]);
}

#[test]
fn any_entry_replaces_an_empty_directory() {
    let (_space, from, to) = non_directories();
    for name in NON_DIRECTORIES {
        fs::create_dir(to.join(name)).unwrap();
    }
    let tree = TreeOptions::HARD_LINKS;
    let dry_run = send_with(tree.with(TreeOptions::DRY_RUN, true), b"", from.join(""), &to);
    assert!(dry_run.failures.is_empty(), "{:?}", dry_run.failures);
    assert_eq!((dry_run.totals.changes.replaced, dry_run.totals.changes.created), (4, 0));
    assert!(to.join("small").is_dir());
    let report = send_with(tree, b"", from.join(""), &to);
    assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.failures);
    assert_eq!(state(&from), state(&to));
}

#[test]
fn non_empty_directory_is_replaced_only_with_delete() {
    let (_space, from, to) = file_and_non_empty_directory();
    let before = state(&to);
    for tree in [TreeOptions::NONE, TreeOptions::DRY_RUN] {
        let report = send_with(tree, b"", from.join(""), &to);
        let [failure] = &report.failures[..] else { panic!("{:?}", report.failures) };
        assert!(
            failure.text().starts_with("d: ") && failure.text().contains("--delete"),
            "{}",
            failure.text()
        );
        assert_eq!(state(&to), before);
    }
    let dry_run = send_with(DELETE.with(TreeOptions::DRY_RUN, true), b"", from.join(""), &to);
    let changes = dry_run.totals.changes;
    assert_eq!((changes.replaced, changes.created, changes.deleted), (1, 0, 3));
    assert_eq!(state(&to), before);
    let report = send_with(DELETE, b"", from.join(""), &to);
    assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.failures);
    assert_eq!((state(&to), report.totals.changes.deleted), (state(&from), 3));
}

#[test]
fn directory_with_excluded_entries_stays_intact() {
    for rule in ["- *.o", "- d/"] {
        let (_space, from, to) = file_and_non_empty_directory();
        let before = state(&to);
        let report = send_with(DELETE, &list(&[rule]), from.join(""), &to);
        let failure = report.failures.iter().chain(&report.totals.failures).next().unwrap();
        let text = &failure.text();
        assert!(text.starts_with("d: ") && text.contains("excluded or incomplete"), "{text}");
        assert_eq!((state(&to), report.totals.changes.deleted), (before, 0));
    }
}

/// Its contents may have moved to a name that has not arrived yet.
#[test]
fn non_empty_directory_stays_until_everything_else_has_arrived() {
    let (_space, _, to) = file_and_non_empty_directory();
    let before = state(&to);
    let receive = || {
        let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
        let unpacked = receiver.unpack(&pack(&[inline(b"d", b"file"), object(1, b"moved", 3)])).unwrap();
        assert_eq!((unpacked.entries, unpacked.failures.len()), (2, 0));
        assert!(to.join("d/sub/x.o").exists() && to.join("d/y").exists());
        receiver
    };
    receive().abandon();
    assert_eq!(state(&to), before, "cancelled");
    drop(receive());
    assert_eq!(state(&to), before, "interrupted");
    let totals = receive().finish().unwrap();
    assert!(totals.failures[0].text().starts_with("d: a directory is in the way"), "{:?}", totals.failures);
    assert_eq!((totals.failed_at_end, totals.changes.deleted), (1, 0));
    assert_eq!(state(&to), before, "an object is missing");
    let mut receiver = receive();
    receiver.commit(1).unwrap();
    assert_eq!(receiver.finish().unwrap().failed_at_end, 0);
    assert_eq!(names(&to), ["d", "moved"]);
    assert_eq!(fs::read(to.join("d")).unwrap(), b"file");
}

#[test]
fn any_entry_replaces_a_non_empty_directory_with_delete() {
    let (_space, from, to) = non_directories();
    for name in NON_DIRECTORIES {
        fs::create_dir_all(to.join(name).join("old/deep")).unwrap();
    }
    let report = send_with(DELETE.with(TreeOptions::HARD_LINKS, true), b"", from.join(""), &to);
    assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.totals);
    assert_eq!((state(&to), report.totals.changes.deleted), (state(&from), 8));
    let inode = |name| fs::metadata(to.join(name)).unwrap().ino();
    assert_eq!(inode("small"), inode("other"));
}

#[test]
fn deferred_object_is_reused_by_the_next_attempt() {
    let (_space, _, to) = file_and_non_empty_directory();
    for held in [vec![], vec![(0, 1 << 20)]] {
        let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
        let unpacked = receiver.unpack(&pack(&[object(1, b"d", 1 << 20)])).unwrap();
        let Opening::Write(partly) = &unpacked.opened[0].opening else { panic!("it has no name yet") };
        assert_eq!(partly.held, held);
        receiver.commit(1).unwrap();
        assert!(to.join("d/y").exists());
        if !held.is_empty() {
            assert_eq!(receiver.finish().unwrap().failed_at_end, 0);
        }
    }
    assert_eq!((names(&to), fs::metadata(to.join("d")).unwrap().len()), (vec!["d".to_owned()], 1 << 20));
}

#[test]
fn nothing_in_the_way_is_deleted_after_a_failure() {
    let (_space, _, to) = file_and_non_empty_directory();
    let before = names(&to);
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    receiver.unpack(&pack(&[(header(EntryKind::Failed), b"x", b"it broke")])).unwrap();
    assert_eq!(receiver.unpack(&pack(&[inline(b"d", b"file")])).unwrap().failures.len(), 1);
    receiver.finish().unwrap();
    assert_eq!(names(&to), before);
}
