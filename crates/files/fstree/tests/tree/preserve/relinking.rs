//! Hard links that were split or joined at the source since the previous run.
use crate::support::{Setup, deliver_with_replies, offering_scanner, receiver_with, state};
use dwcp_abi::wire::TreeOptions;
use dwcp_fstree::Limits;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt};
use std::path::Path;

/// Runs a check for files that are packed, offered and sent as objects, under both kinds of comparison. The source has
/// the two linked names `a` and `b`, and `c`, which is a copy of them; the destination has the same.
fn for_each_case(check: impl Fn(TreeOptions, &Path, &Path)) {
    for size in [9, 3000, 200_000] {
        for tree in [TreeOptions::SKIP_UNCHANGED, TreeOptions::CHECKSUM] {
            let space = tempfile::tempdir().unwrap();
            let (from, to) = (space.path().join("from"), space.path().join("to"));
            fs::create_dir(&from).unwrap();
            fs::write(from.join("a"), vec![1; size]).unwrap();
            fs::hard_link(from.join("a"), from.join("b")).unwrap();
            copy(&from.join("a"), &from.join("c"));
            send(tree.with(TreeOptions::HARD_LINKS, true), &from, &to);
            println!("{size} bytes, {tree:?}");
            check(tree, &from, &to);
        }
    }
}

fn send(tree: TreeOptions, from: &Path, to: &Path) {
    let scanner = offering_scanner(&from.join(""), tree, Limits::default());
    let report = deliver_with_replies(scanner, receiver_with(to, Setup::of(tree)).unwrap());
    assert_eq!((report.failures, report.totals.failures), (vec![], vec![]));
    assert_eq!(state(to), state(from));
}

/// Replaces `to` by a separate file with the content and mtime of `from`.
fn copy(from: &Path, to: &Path) {
    let temporary = to.with_extension("new");
    fs::copy(from, &temporary).unwrap();
    File::open(&temporary).unwrap().set_modified(fs::metadata(from).unwrap().modified().unwrap()).unwrap();
    fs::rename(temporary, to).unwrap();
}

fn inodes(root: &Path) -> [u64; 3] {
    ["a", "b", "c"].map(|name| fs::metadata(root.join(name)).unwrap().ino())
}

#[test]
fn split_names_are_split_and_joined_names_are_joined() {
    for_each_case(|tree, from, to| {
        fs::remove_file(from.join("b")).unwrap();
        fs::hard_link(from.join("c"), from.join("b")).unwrap();
        send(tree.with(TreeOptions::HARD_LINKS, true), from, to);
        let [a, b, c] = inodes(to);
        assert!(a != b && b == c);
        copy(&from.join("c"), &from.join("b"));
        send(tree.with(TreeOptions::HARD_LINKS, true), from, to);
        let [a, b, c] = inodes(to);
        assert!(a != b && b != c && a != c);
    });
}

#[test]
fn without_the_option_names_are_split_only_if_their_metadata_differs() {
    for_each_case(|tree, from, to| {
        let before = inodes(to);
        send(tree, from, to);
        assert_eq!(inodes(to), before);
        copy(&from.join("a"), &from.join("b"));
        fs::set_permissions(from.join("b"), Permissions::from_mode(0o400)).unwrap();
        send(tree, from, to);
    });
}

#[test]
fn a_snapshot_of_the_destination_causes_no_split() {
    for_each_case(|tree, from, to| {
        let before = inodes(to);
        for name in ["a", "c"] {
            fs::hard_link(to.join(name), to.with_extension(name)).unwrap();
        }
        send(tree.with(TreeOptions::HARD_LINKS, true), from, to);
        assert_eq!(inodes(to), before);
    });
}
