//! A write-only peer learns nothing about the existing files at the destination.
use crate::support::{Report, Setup, deliver, receiver_with, send_with, source};
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{JobChanges, TreeOptions, changed_names};
use dwcp_fstree::Root;
use std::collections::BTreeSet;
use std::fs::{self, File};
use std::path::{Path, PathBuf};

fn pair() -> (tempfile::TempDir, PathBuf, PathBuf) {
    let space = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| space.path().join(name));
    fs::create_dir(&from).unwrap();
    fs::create_dir(&to).unwrap();
    (space, from, to)
}

fn sent(tree: TreeOptions, from: &Path, to: &Path) -> Report {
    let scanner = Setup::of(tree).scanner(source(from.join("")));
    let setup = Setup::of(tree).write_only();
    deliver(scanner, receiver_with(to, setup).unwrap())
}

#[test]
fn dry_run_result_is_independent_of_the_destination() {
    let (_space, from, to) = pair();
    fs::write(from.join("pin"), "4711").unwrap();
    let tree = TreeOptions::DRY_RUN.with(TreeOptions::CHECKSUM, true).with(TreeOptions::DELETE, true);
    let when_empty = sent(tree, &from, &to).totals.changes;
    assert_eq!((when_empty.created, when_empty.replaced, when_empty.deleted), (2, 0, 0));
    let bytes = when_empty.to_bytes();
    let names = changed_names(JobChanges::decode(&bytes).unwrap().names);
    let names: BTreeSet<&[u8]> = names.map(|named| named.unwrap().name).collect();
    assert_eq!(names, BTreeSet::from([&b"."[..], b"pin"]), "only the peer's own names are listed");
    for content in ["4710", "4711"] {
        fs::write(to.join("pin"), content).unwrap();
        fs::write(to.join(content), "another's").unwrap();
        assert_eq!(sent(tree, &from, &to).totals.changes, when_empty, "{content}");
    }
}

#[test]
fn dry_run_does_not_reveal_file_types() {
    let (_space, _from, to) = pair();
    fs::write(to.join("secret"), "another's").unwrap();
    for destination in ["secret/", "secret/below", "nothing/"] {
        let (directory, destination) = (File::open(&to).unwrap().into(), destination.into());
        Setup::of(TreeOptions::DRY_RUN).write_only().open(Root::Export { directory, destination }).unwrap();
    }
}

#[test]
fn guessed_content_is_not_confirmed() {
    let (_space, from, to) = pair();
    fs::write(from.join("pin"), "4711").unwrap();
    for tree in [TreeOptions::CHECKSUM, TreeOptions::SKIP_UNCHANGED] {
        fs::write(to.join("pin"), "4711").unwrap();
        let modified = fs::metadata(from.join("pin")).unwrap().modified().unwrap();
        File::options().write(true).open(to.join("pin")).unwrap().set_modified(modified).unwrap();
        assert_eq!(sent(tree, &from, &to).totals.skipped, 0);
    }
}

/// Directories that are nested deeper than any entry can be are not deleted.
#[test]
fn undeletable_entries_are_counted_but_not_named() {
    let (_space, from, to) = pair();
    fs::create_dir_all(to.join("merger").join("d/".repeat(dwcp_abi::wire::COMPONENTS_MAX))).unwrap();
    let names_it = |report: &Report| {
        report.totals.failures.iter().any(|failure| failure.text().to_lowercase().contains("merger"))
    };
    let report = sent(TreeOptions::DELETE, &from, &to);
    assert_eq!((report.totals.failed_at_end, names_it(&report)), (1, false), "{:?}", report.totals);
    assert!(
        names_it(&send_with(TreeOptions::DELETE, b"", from.join(""), &to)),
        "a peer that may read gets the name"
    );
}
