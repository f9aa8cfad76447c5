//! Which entries `--delete` removes, and which it keeps.
mod finishing;

use crate::filtering::list;
use crate::support::{Setup, deliver, header, inline, names, pack, receiver_with, send_with, source, state};
use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    Change, EntryHeader, EntryKind, FLAG_MOUNTED, FLAG_OMITTED, JobChanges, TreeOptions, changed_names,
};
use dwcp_fstree::{Changes, Root, Source};
use dwcp_testkit::{Need, require};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{PermissionsExt, chown, symlink};
use std::path::Path;
use std::thread;
use std::time::{Duration, SystemTime};

const DELETE: TreeOptions = TreeOptions::DELETE;

/// Creates files that contain their own names.
fn fill(root: &Path, names: &[&str]) {
    for name in names {
        let path = root.join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, name).unwrap();
    }
}

/// The names that are listed as deleted.
fn listed(changes: &Changes) -> Vec<String> {
    let bytes = changes.to_bytes();
    let names = JobChanges::decode(&bytes).unwrap().names;
    let name = |name: &[u8]| String::from_utf8(name.to_vec()).unwrap();
    let deleted = changed_names(names).map(Result::unwrap).filter(|named| named.change == Change::Deleted);
    let mut names: Vec<_> = deleted.map(|named| name(named.name)).collect();
    names.sort();
    names
}

#[test]
fn extraneous_entries_are_deleted_in_sent_directories() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["a", "sub/b", "sub/deep/c"]);
    fill(&to, &["a", "old", "sub/old", "sub/deep/old", "gone/x/y", "gone/z"]);
    symlink("/", to.join("link")).unwrap();
    symlink("a", to.join("sub/deep/link")).unwrap();
    let report = send_with(DELETE, b"", from.join(""), &to);
    assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.totals);
    assert_eq!(state(&from), state(&to));
    let gone =
        ["gone", "gone/x", "gone/x/y", "gone/z", "link", "old", "sub/deep/link", "sub/deep/old", "sub/old"];
    assert_eq!(
        (report.totals.changes.deleted, listed(&report.totals.changes)),
        (9, gone.map(String::from).to_vec())
    );
    // A second run changes nothing.
    assert_eq!(
        send_with(crate::sync_support::MIRROR, b"", from.join(""), &to).totals.changes,
        Changes::default()
    );
}

/// The contents of the mount were not sent, so they say nothing about the destination.
#[test]
fn nothing_is_deleted_below_a_source_mount_point() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    fill(&to, &["mounted/x", "old"]);
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    let directory = |kind, flags| EntryHeader { mode: 0o755, flags, ..header(kind) };
    let sent = pack(&[
        (directory(EntryKind::Directory, 0), b"", b""),
        (directory(EntryKind::Directory, 0), b"mounted", b""),
        (directory(EntryKind::DirectoryFinal, FLAG_MOUNTED), b"mounted", b""),
    ]);
    assert!(receiver.unpack(&sent).unwrap().failures.is_empty());
    assert_eq!(receiver.finish().unwrap().changes.deleted, 1);
    assert_eq!(names(&to), ["mounted", "mounted/x"]);
}

/// Siblings of a directory that is sent by name, or of a single file, are not deleted.
#[test]
fn nothing_is_deleted_outside_sent_directories() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["a", "sub/b"]);
    fill(&to, &["beside", "from/old", "other/x"]);
    assert_eq!(send_with(DELETE, b"", &from, &to).totals.changes.deleted, 1);
    assert_eq!(names(&to), ["beside", "from", "from/a", "from/sub", "from/sub/b", "other", "other/x"]);
    assert_eq!(send_with(DELETE, b"", from.join("a"), to.join("new")).totals.changes.deleted, 0);
    assert_eq!(send_with(DELETE, b"", from.join("a"), to.join("other")).totals.changes.deleted, 0);
    assert!(to.join("beside").exists() && to.join("other/x").exists());
}

#[test]
fn two_sources_may_fill_one_directory() {
    let space = tempfile::tempdir().unwrap();
    let (one, two, to) = (space.path().join("one"), space.path().join("two"), space.path().join("to"));
    fill(&one, &["a", "sub/x"]);
    fill(&two, &["b", "sub/y"]);
    fill(&to, &["old", "sub/old"]);
    let sources: Vec<Source> = [one.join(""), two.join("")].into_iter().flat_map(source).collect();
    let receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    let report = deliver(Setup::default().scanner(sources), receiver);
    assert_eq!(report.totals.changes.deleted, 2);
    assert_eq!(names(&to), ["a", "b", "sub", "sub/x", "sub/y"]);
}

/// As in rsync. Their parent directories are kept too.
#[test]
fn excluded_and_incomplete_files_are_kept() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["a", "skip.o"]);
    let partial = ".dwcp.0000000000000007.k00.part";
    fill(&to, &["old.o", "gone/deep/keep.o", "gone/deep/x", "cache/x", partial, &format!("half/{partial}")]);
    let report = send_with(DELETE, &list(&["- *.o", "- /cache/"]), from.join(""), &to);
    assert!(report.totals.failures.is_empty(), "{:?}", report.totals);
    let left = [
        partial,
        "a",
        "cache",
        "cache/x",
        "gone",
        "gone/deep",
        "gone/deep/keep.o",
        "half",
        &format!("half/{partial}"),
        "old.o",
    ];
    assert_eq!(names(&to), left);
    assert_eq!(report.totals.changes.deleted, 1);
}

/// Orphans as `kill -9` leaves them. The job's own are removed at the end of a later attempt, even without `--delete`.
/// Those of other jobs are removed when they expire.
#[test]
fn orphans_are_removed_and_do_not_keep_their_directory() {
    let (own, other) = (".dwcp.000000000000002a.7.part", ".dwcp.0000000000000007.7.part");
    let left = |tree: TreeOptions, setup: Setup| {
        let space = tempfile::tempdir().unwrap();
        let (from, to) = (space.path().join("from"), space.path().join("to"));
        fill(&from, &["sub/a"]);
        let [gone, others] = [own, other].map(|name| format!("gone/{name}"));
        fill(&to, &[own, &format!("sub/{own}"), &gone, &others]);
        let scanner = Setup::of(tree).scanner(source(from.join("")));
        let report = deliver(scanner, receiver_with(&to, setup).unwrap());
        assert_eq!((report.failures.len(), report.totals.failed), (0, 0), "{:?}", report.totals);
        let names = names(&to).into_iter().filter(|name| !name.starts_with("sub"));
        assert_eq!(fs::read_dir(to.join("sub")).unwrap().count(), 1, "{tree:?}");
        names.map(|name| name.replace(own, "own").replace(other, "other")).collect::<Vec<String>>()
    };

    assert_eq!(left(DELETE, Setup::of(DELETE)), ["gone", "gone/other"]);
    let abandoned_before = Some(SystemTime::now() + Duration::from_secs(3600));
    assert_eq!(
        left(DELETE, Setup::of(DELETE).with(|resources| resources.abandoned_before = abandoned_before)),
        [""; 0]
    );
    let again = Setup::default().placed_since(Some((0, 0)));
    assert_eq!(left(TreeOptions::NONE, again), ["gone", "gone/other", "gone/own"]);
}

/// An entry that could not be read would look as if it had been removed.
#[test]
fn nothing_is_deleted_after_any_failure() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    fill(&to, &["old"]);
    let failed = [(header(EntryKind::Failed), &b"x"[..], &b"it broke"[..])];
    let root = (header(EntryKind::Directory), &b""[..], &b""[..]);
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    receiver.unpack(&pack(&[root, failed[0]])).unwrap();
    let totals = receiver.finish().unwrap();
    assert!(totals.changes.notes.to_string().contains("nothing is deleted"), "{:?}", totals.changes);
    assert_eq!(totals.failed, 1, "the note is not counted as a failure");
    assert_eq!((totals.changes.deleted, names(&to)), (0, vec!["old".to_owned()]));

    // A skipped socket is reported, but is not an error.
    let omitted = dwcp_abi::wire::EntryHeader { flags: FLAG_OMITTED, ..header(EntryKind::Failed) };
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    receiver.unpack(&pack(&[root, (omitted, b"old", b"a socket")])).unwrap();
    assert_eq!(receiver.finish().unwrap().changes.deleted, 0);
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    receiver.unpack(&pack(&[root, (omitted, b"other", b"a socket")])).unwrap();
    assert_eq!(receiver.finish().unwrap().changes.deleted, 1);

    // The set of names overflows; then an object never arrives.
    fill(&to, &["old"]);
    let mut receiver =
        receiver_with(&to, Setup::of(DELETE).with(|resources| resources.limits.names_max = 1)).unwrap();
    receiver.unpack(&pack(&[root, inline(b"a", b"1")])).unwrap();
    assert!(receiver.finish().unwrap().failures[0].text().contains("too many names"));
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    receiver.unpack(&pack(&[root, crate::support::object(1, b"large", 1 << 20)])).unwrap();
    assert_eq!(receiver.finish().unwrap().changes.deleted, 0);
    assert_eq!(names(&to), ["a", "old"]);

    // An object that was removed at the source.
    let mut receiver = receiver_with(&to, Setup::of(DELETE)).unwrap();
    receiver.unpack(&pack(&[root, crate::support::object(1, b"old", 1 << 20)])).unwrap();
    assert!(receiver.leave_out(1).is_some());
    assert_eq!(receiver.finish().unwrap().changes.deleted, 1);
    assert_eq!(names(&to), ["old"], "the name is kept in this job");
}

#[test]
fn a_hostile_sender_deletes_nothing_outside_of_the_export() {
    let space = tempfile::tempdir().unwrap();
    let (export, canary) = (space.path().join("export"), space.path().join("canary"));
    fill(&canary, &["bird"]);
    fill(&export, &["in/old"]);
    symlink(&canary, export.join("in/planted")).unwrap();
    symlink(&canary, export.join("planted")).unwrap();
    let directory = File::open(&export).unwrap().into();
    let root = Root::Export { directory, destination: b"in".to_vec() };
    let mut receiver = Setup::of(DELETE).open(root).unwrap();
    let directory = |name: &'static [u8]| (header(EntryKind::Directory), name, &b""[..]);
    let last = |name: &'static [u8]| (header(EntryKind::DirectoryFinal), name, &b""[..]);
    // The sender uses a symlink's name for a directory. The symlink is replaced, and its target is untouched.
    receiver.unpack(&pack(&[directory(b""), directory(b"planted"), last(b"planted")])).unwrap();
    let totals = receiver.finish().unwrap();
    assert_eq!((totals.changes.deleted, names(&canary)), (1, vec!["bird".to_owned()]));
    let root = Root::Export { directory: File::open(&export).unwrap().into(), destination: b"in".to_vec() };
    let mut receiver = Setup::of(DELETE).open(root).unwrap();
    receiver.unpack(&pack(&[directory(b"")])).unwrap();
    assert_eq!(receiver.finish().unwrap().changes.deleted, 1);
    assert_eq!(names(&export), ["in", "planted"]);
    assert_eq!(names(&canary), ["bird"]);
}

#[test]
fn directory_without_permissions_is_deleted() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["a"]);
    fill(&to, &["closed/x"]);
    fs::set_permissions(to.join("closed"), Permissions::from_mode(0o000)).unwrap();
    let report = send_with(DELETE, b"", from.join(""), &to);
    assert_eq!((report.totals.failures.len(), names(&to)), (0, vec!["a".to_owned()]));
}

#[test]
fn directories_that_their_owner_may_not_enter_are_emptied() {
    if crate::as_nobody::ran_as_nobody("deleting::directories_that_their_owner_may_not_enter_are_emptied") {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["sent/a"]);
    fill(&to, &["sent/a", "sent/old", "gone/closed/x"]);
    for name in ["sent", "gone/closed"] {
        fs::set_permissions(to.join(name), Permissions::from_mode(0o644)).unwrap();
    }
    for tree in [DELETE.with(TreeOptions::DRY_RUN, true), DELETE] {
        let report = send_with(tree, b"", from.join(""), &to);
        assert!(report.failures.is_empty() && report.totals.failures.is_empty(), "{:?}", report.totals);
        assert_eq!(report.totals.changes.deleted, 4);
    }
    assert_eq!(state(&from), state(&to));
}

#[test]
fn obstructing_directory_is_deleted_entirely_or_not_at_all() {
    if !require(&[Need::OtherUsers]) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["d"]);
    fill(&to, &["d/a/x", "d/others/x", "d/z/x"]);
    let own = ["", "from", "from/d", "to", "to/d", "to/d/a", "to/d/z"];
    own.iter().for_each(|name| chown(space.path().join(name), Some(1), Some(1)).unwrap());
    chown(to.join("d/others"), Some(2), Some(2)).unwrap();
    let before = names(&to);
    let (source, destination) = (from.join(""), to.clone());
    // `setfsuid` drops root's file privileges for this thread only.
    let sending = thread::spawn(move || {
        dwcp_fstree::Window::isolate_current_thread();
        nix::unistd::setfsuid(nix::unistd::Uid::from_raw(1));
        send_with(DELETE, b"", source, destination)
    });
    let totals = sending.join().unwrap().totals;
    assert!(totals.failures[0].text().contains("in the way"), "{:?}", totals.failures);
    assert_eq!(names(&to), before);
}

/// Two spellings of one inode do not show that the file system ignores case.
#[test]
fn hard_links_that_differ_only_in_case_are_deleted() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["a"]);
    fill(&to, &["Read.Me", "OTHER"]);
    fs::hard_link(to.join("Read.Me"), to.join("rEAD.mE")).unwrap();
    let report = send_with(DELETE, b"", from.join(""), &to);
    assert_eq!(report.totals.failures, []);
    assert_eq!(names(&to), ["a"]);
}

/// A tree as deep as names can be is deleted without running out of stack or descriptors.
#[test]
fn deep_trees_are_deleted() {
    let space = tempfile::tempdir().unwrap();
    let (from, to) = (space.path().join("from"), space.path().join("to"));
    fill(&from, &["a"]);
    fill(&to, &[&format!("{}x", "d/".repeat(300))]);
    assert_eq!(send_with(DELETE, b"", from.join(""), &to).totals.changes.deleted, 301);
    assert_eq!(names(&to), ["a"]);
}
