//! A dry run reports the changes and makes none.
mod counting;

use crate::filtering::list;
use crate::support::{Setup, deliver, names, receiver_with, send_with, source, state};
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{Change, JobChanges, TreeOptions, changed_names};
use dwcp_fstree::Changes;
use dwcp_testkit::{Need, require};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::time::{Duration, SystemTime};

const DRY: TreeOptions = TreeOptions::DRY_RUN;

fn listed(changes: &Changes) -> Vec<(Change, String)> {
    let bytes = changes.to_bytes();
    let names = JobChanges::decode(&bytes).unwrap().names;
    let mut names: Vec<_> = changed_names(names)
        .map(|named| named.unwrap())
        .map(|named| (named.change, String::from_utf8(named.name.to_vec()).unwrap()))
        .collect();
    names.sort();
    names
}

fn trees(from: &Path, to: &Path) {
    for root in [from, to] {
        fs::create_dir_all(root.join("sub")).unwrap();
        for (name, length) in [("same", 5), ("sub/large", 1 << 20)] {
            fs::write(root.join(name), vec![7; length]).unwrap();
            File::open(root.join(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        }
        symlink("same", root.join("link")).unwrap();
    }
    fs::write(from.join("sub/new"), "12345").unwrap();
    fs::create_dir(from.join("empty")).unwrap();
    fs::write(from.join("other"), vec![1; 300_000]).unwrap();
    fs::write(to.join("other"), "older").unwrap();
    fs::write(to.join("sub/old"), "gone").unwrap();
    fs::write(to.join("sub/old.o"), "spared").unwrap();
}

#[test]
fn creations_replacements_and_deletions_are_reported() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    trees(&from, &to);
    let before = state(&to);
    let tree = DRY.with(TreeOptions::DELETE, true).with(TreeOptions::SKIP_UNCHANGED, true);
    let report = send_with(tree, &list(&["- *.o"]), from.join(""), &to);
    assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.totals);
    let changes = &report.totals.changes;
    let expected = [
        (Change::Created, "empty"),
        (Change::Created, "sub/new"),
        (Change::Replaced, "other"),
        (Change::Deleted, "sub/old"),
    ];
    // The symlinks and directories of the two trees have different mtimes.
    let listed = listed(changes).into_iter().filter(|(change, _)| *change != Change::Metadata);
    assert_eq!(listed.collect::<Vec<_>>(), expected.map(|(change, name)| (change, name.to_owned())));
    assert_eq!((changes.created, changes.replaced, changes.deleted, changes.bytes), (2, 1, 1, 300_005));
    assert_eq!(state(&to), before);

    // The real run does what the dry run predicted.
    let report = send_with(
        TreeOptions::DELETE.with(TreeOptions::SKIP_UNCHANGED, true),
        &list(&["- *.o"]),
        from.join(""),
        &to,
    );
    assert_eq!(report.totals.changes.deleted, 1);
    assert_eq!(send_with(tree, &list(&["- *.o"]), from.join(""), &to).totals.changes, Changes::default());
}

#[test]
fn mode_and_mtime_changes_are_reported() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    trees(&from, &space.path().join("unused"));
    let tree = TreeOptions::CHECKSUM;
    let dry_run = || send_with(DRY.with(tree, true), b"", from.join(""), &to).totals.changes;
    send_with(tree, b"", from.join(""), &to);
    assert_eq!(dry_run(), Changes::default());
    for (name, mode) in [("same", 0o604), ("empty", 0o705)] {
        fs::set_permissions(from.join(name), Permissions::from_mode(mode)).unwrap();
    }
    for name in ["sub/new", "sub"] {
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(5);
        File::open(from.join(name)).unwrap().set_modified(time).unwrap();
    }
    let (before, changes) = (state(&to), dry_run());
    let expected = ["empty", "same", "sub", "sub/new"].map(|name| (Change::Metadata, name.to_owned()));
    assert_eq!((listed(&changes), changes.metadata), (expected.to_vec(), 4));
    assert_eq!((changes.created, changes.replaced, changes.bytes), (0, 0, 0));
    assert_eq!(state(&to), before);

    send_with(tree, b"", from.join(""), &to);
    assert_eq!(dry_run(), Changes::default());
}

#[test]
fn owner_and_destination_metadata_changes_are_reported() {
    if !require(&[Need::Owners]) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    trees(&from, &space.path().join("unused"));
    let kept =
        [TreeOptions::SKIP_UNCHANGED, TreeOptions::OWNER, TreeOptions::GROUP, TreeOptions::NUMERIC_IDS];
    let tree = kept.into_iter().fold(TreeOptions::NONE, |all, option| all.with(option, true));
    send_with(tree, b"", from.join(""), &to);
    chown(from.join("same"), Some(1234), None).unwrap();
    chown(from.join("empty"), None, Some(1234)).unwrap();
    fs::set_permissions(&from, Permissions::from_mode(0o701)).unwrap();
    let changes = send_with(DRY.with(tree, true), b"", from.join(""), &to).totals.changes;
    let expected = [".", "empty", "same"].map(|name| (Change::Metadata, name.to_owned()));
    assert_eq!(listed(&changes), expected);
}

#[test]
fn missing_destination_is_not_created() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    trees(&from, &space.path().join("unused"));
    for destination in [to.clone(), to.join("deep/below/")] {
        let changes = send_with(DRY.with(TreeOptions::DELETE, true), b"", &from, &destination).totals.changes;
        assert_eq!((changes.created, changes.replaced, changes.deleted), (8, 0, 0));
    }
    let changes = send_with(DRY, b"", from.join("same"), &to).totals.changes;
    assert_eq!((changes.created, changes.bytes), (1, 5));
    let changes = send_with(DRY, b"", from.join("same"), from.join("other")).totals.changes;
    assert_eq!((changes.replaced, changes.bytes), (1, 5));
    assert_eq!(names(space.path()).iter().filter(|name| name.starts_with("to")).count(), 0);
}

#[test]
fn all_names_of_a_changed_file_count() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir(&from).unwrap();
    fs::write(from.join("a"), "short").unwrap();
    fs::hard_link(from.join("a"), from.join("b")).unwrap();
    let tree = TreeOptions::HARD_LINKS.with(TreeOptions::SKIP_UNCHANGED, true);
    for (content, replaced) in [("short", 0), ("longer", 2)] {
        send_with(tree, b"", from.join(""), &to);
        if replaced > 0 {
            fs::write(from.join("a"), content).unwrap();
        }
        let changes =
            send_with(tree.with(TreeOptions::DRY_RUN, true), b"", from.join(""), &to).totals.changes;
        assert_eq!((changes.created, changes.replaced), (0, replaced));
    }
}

#[test]
fn name_limit_is_the_same_as_in_a_real_run() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fs::create_dir(&from).unwrap();
    fs::create_dir(&to).unwrap();
    for name in ["a", "b", "c"] {
        fs::write(from.join(name), name).unwrap();
    }
    let tree = TreeOptions::DELETE.with(TreeOptions::HARD_LINKS, true);
    for tree in [tree.with(TreeOptions::DRY_RUN, true), tree] {
        let setup = Setup::of(tree).with(|resources| resources.limits.names_max = 5);
        let scanner = Setup::of(tree).scanner(source(from.join("")));
        let totals = deliver(scanner, receiver_with(&to, setup).unwrap()).totals;
        assert!(totals.failures.is_empty(), "{:?}", totals.failures);
    }
}

#[test]
fn obstructing_directory_is_reported() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    for root in [&from, &to] {
        fs::create_dir_all(root).unwrap();
    }
    fs::create_dir_all(from.join("a/b")).unwrap();
    fs::write(from.join("c"), "file").unwrap();
    fs::write(to.join("a"), "file").unwrap();
    fs::create_dir_all(to.join("c/full")).unwrap();
    let report = send_with(DRY, b"", from.join(""), &to);
    let [failure] = &report.failures[..] else { panic!("{:?}", report.failures) };
    assert!(failure.text().starts_with("c: ") && failure.text().contains("in the way"), "{}", failure.text());
}
