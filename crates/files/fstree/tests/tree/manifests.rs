//! Manifests that a well-behaved sender would not write, and trees with a million names.
use crate::support::{Setup, header, inline, link, names, object, pack, receiver_with};
use dwcp_abi::wire::{EntryKind, TreeOptions, check_name};
use dwcp_fstree::Opening;
use std::fs;

/// A million names in a thousand directories. The receiver's memory is bounded by their hashes and the directory
/// metadata.
#[test]
fn a_million_entries_cost_a_receiver_little() {
    // Memory is measured per process, so this test runs in its own.
    const ALONE: &str = "DWCP_TEST_ALONE";
    if std::env::var_os(ALONE).is_none() {
        let mut test = std::process::Command::new(std::env::current_exe().unwrap());
        test.args(["--exact", "manifests::a_million_entries_cost_a_receiver_little"]).env(ALONE, "1");
        let ran = test.output().unwrap();
        let stdout = String::from_utf8_lossy(&ran.stdout);
        return assert!(ran.status.success() && stdout.contains("1 passed"), "{stdout}");
    }
    let space = tempfile::tempdir().unwrap();
    let tree = TreeOptions::DRY_RUN.with(TreeOptions::DELETE, true);
    let mut receiver = receiver_with(space.path().join("to"), Setup::of(tree)).unwrap();
    let before = dwcp_sys::process::resident_bytes().unwrap();
    for directory in 0..1000 {
        let parent = format!("directory-{directory}");
        let names: Vec<Vec<u8>> = (0..1000).map(|name| format!("{parent}/{name}").into_bytes()).collect();
        let mut entries = vec![(header(EntryKind::Directory), parent.as_bytes(), &b""[..])];
        entries.extend(names.iter().map(|name| object(1, name, 1 << 30)));
        entries.push((header(EntryKind::DirectoryFinal), parent.as_bytes(), b""));
        assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures.len(), 0);
    }
    let grown = dwcp_sys::process::resident_bytes().unwrap().saturating_sub(before);
    assert!(grown < 40 << 20, "a million names took {grown} bytes");
    let changes = receiver.finish().unwrap().changes;
    assert_eq!((changes.created, changes.deleted, changes.bytes), (1_001_000, 0, 1_000_000 << 30));
    assert!(changes.to_bytes().len() < 10 << 10);
}

/// The last entry for a name wins, except that files and directories of one job do not replace each other.
#[test]
fn a_name_may_be_sent_twice() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    let mut receiver = receiver_with(&to, Setup::default()).unwrap();
    let entries = [inline(b"a", b"first"), link(b"a", b"target"), inline(b"a", b"last"), inline(b"b", b"x")];
    assert!(receiver.unpack(&pack(&entries)).unwrap().failures.is_empty());
    let twice = receiver.unpack(&pack(&[object(1, b"c", 1 << 20), object(2, b"c", 1 << 20)])).unwrap();
    assert!(twice.opened.iter().all(|opened| matches!(opened.opening, Opening::Write(_))));
    receiver.commit(1).unwrap();
    receiver.commit(2).unwrap();
    let other = receiver.unpack(&pack(&[object(2, b"d", 1 << 20)])).unwrap();
    assert!(matches!(other.opened[..], [ref opened] if matches!(opened.opening, Opening::Committed)));
    let directory = |name: &'static [u8]| (header(EntryKind::Directory), name, &b""[..]);
    // Conflicts between files and directories, and a name in two spellings.
    let clashes =
        [directory(b"b"), directory(b"e"), inline(b"e", b"x"), inline(b"b/f", b"x"), inline(b"B", b"y")];
    let failures = receiver.unpack(&pack(&clashes)).unwrap().failures;
    assert_eq!(failures.len(), 3, "{failures:?}");
    assert!(failures.iter().all(|failure| failure.text().contains("in the way")), "{failures:?}");
    receiver.finish().unwrap();
    assert_eq!(names(&to), ["B", "a", "b", "c", "e"]);
    assert_eq!(fs::read(to.join("a")).unwrap(), b"last");
}

#[test]
fn invalid_names_are_refused() {
    for name in [&b"a/../b"[..], b"..", b"/a", b"a//b", b"a/", b".", b"a\0b", b""] {
        assert!(check_name(name).is_err(), "{name:?}");
    }
}

/// Link cycles resolve to nothing, and no entry is written through them.
#[test]
fn link_cycles_are_created_or_refused_individually() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    let hard = |name: &'static [u8], target: &'static [u8]| (header(EntryKind::HardLink), name, target);
    let mut receiver = receiver_with(&to, Setup::of(TreeOptions::HARD_LINKS)).unwrap();
    let entries = [
        hard(b"a", b"b"),
        hard(b"b", b"c"),
        hard(b"c", b"a"),
        link(b"d", b"e"),
        link(b"e", b"d"),
        link(b"f", b"."),
        hard(b"g", b"d"),
    ];
    assert!(receiver.unpack(&pack(&entries)).unwrap().failures.is_empty());
    let below = [inline(b"d/x", b"x"), inline(b"f/f/f/x", b"x"), hard(b"f/h", b"f/f")];
    assert!(receiver.unpack(&pack(&below)).unwrap().failures.len() >= 2);
    let totals = receiver.finish().unwrap();
    assert!(totals.failed_at_end >= 4, "{:?}", totals.failures);
    assert_eq!(names(&to), ["d", "e", "f"]);
}
