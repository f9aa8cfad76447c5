//! A receiver that is not root, in shared, drop-box and read-only directories. The tests need root to create files of
//! other users; the transfer runs on a thread that has given up root's file permissions.
use crate::support::{Setup, deliver, names, receiver_with, send_with, source, state};
use crate::sync_support::{QUICK_CHECK, Space, assert_clean, assert_fails};
use dwcp_abi::wire::{SyncFlag, TreeOptions};
use dwcp_fstree::Totals;
use dwcp_testkit::{Need, require};
use nix::unistd::{Gid, Uid, setfsgid, setfsuid};
use std::fs::{self, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown};
use std::path::{Path, PathBuf};
use tempfile::TempDir;

const RECEIVER: u32 = 1001;
const COLLEAGUE: u32 = 1002;
const GROUP: u32 = 4321;

/// A source with a small and a large file in each of two directories, and the path of a destination.
fn site() -> Option<(TempDir, PathBuf, PathBuf)> {
    if !require(&[Need::OtherUsers]) {
        return None;
    }
    let space = tempfile::tempdir().unwrap();
    let [from, to] = ["from", "to"].map(|name| space.path().join(name));
    for path in [space.path(), &from, &from.join("sub")] {
        directory(path, RECEIVER, 0o755);
    }
    for (name, size) in [("small", 5), ("large", 300_000), ("sub/small", 5), ("sub/large", 300_000)] {
        fs::write(from.join(name), vec![7; size]).unwrap();
        chown(from.join(name), Some(RECEIVER), None).unwrap();
    }
    Some((space, from, to))
}

fn directory(path: &Path, owner: u32, mode: u32) {
    fs::create_dir_all(path).unwrap();
    chown(path, Some(owner), Some(GROUP)).unwrap();
    fs::set_permissions(path, Permissions::from_mode(mode)).unwrap();
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

fn as_receiver<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let unprivileged = || {
        setfsgid(Gid::from_raw(GROUP));
        dwcp_fstree::Window::isolate_current_thread();
        setfsuid(Uid::from_raw(RECEIVER));
        work()
    };
    std::thread::scope(|scope| scope.spawn(unprivileged).join().unwrap())
}

fn send(tree: TreeOptions, from: &Path, to: &Path) -> Totals {
    let report = as_receiver(|| send_with(tree, b"", from, to));
    assert_eq!(report.totals.failed, 0, "{:?} {:?}", report.failures, report.totals.failures);
    report.totals
}

#[test]
fn a_colleagues_directories_are_filled_and_keep_their_metadata() {
    let Some((_space, from, to)) = site() else { return };
    [&to, &to.join("sub")].iter().for_each(|path| directory(path, COLLEAGUE, 0o2775));
    ["sub/small", "sub/stale"].iter().for_each(|name| fs::write(to.join(name), "old").unwrap());
    let notes = send(TreeOptions::DELETE, &from.join(""), &to).changes.notes;
    let expected = "could not set the mode of 1 entry, the modification time of 1 entry (first: sub)";
    assert!(notes.to_string().starts_with(expected), "{notes:?}");
    assert_eq!((names(&to), mode(&to.join("sub"))), (names(&from), 0o2775));
    assert_eq!(state(&to.join("sub")), state(&from.join("sub")));
}

#[test]
fn a_colleagues_identical_file_is_replaced_if_that_gives_it_the_right_time() {
    let Some((_space, from, to)) = site() else { return };
    directory(&to, COLLEAGUE, 0o775);
    fs::copy(from.join("small"), to.join("small")).unwrap();
    fs::File::open(to.join("small")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
    chown(to.join("small"), Some(COLLEAGUE), None).unwrap();
    assert_eq!(send(TreeOptions::CHECKSUM, &from.join(""), &to).changes.notes.to_string(), "");
    assert_eq!(state(&to), state(&from));
}

#[test]
fn the_note_for_a_write_only_peer_does_not_depend_on_existing_modes() {
    let Some((_space, from, to)) = site() else { return };
    fs::set_permissions(from.join("sub"), Permissions::from_mode(0o775)).unwrap();
    let [same, other] = [0o775, 0o770].map(|mode| {
        [&to, &to.join("sub")].iter().for_each(|path| directory(path, COLLEAGUE, mode));
        as_receiver(|| {
            let scanner = Setup::default().scanner(source(from.join("")));
            let receiver = receiver_with(&to, Setup::default().write_only()).unwrap();
            deliver(scanner, receiver).totals.changes.notes
        })
    });
    assert!(same == other && same.to_string().starts_with("could not set"), "{same:?} {other:?}");
}

#[test]
fn drop_boxes_take_files_and_trees() {
    for (owner, closed) in [(COLLEAGUE, 0o1733), (COLLEAGUE, 0o730), (RECEIVER, 0o300)] {
        let Some((_space, from, to)) = site() else { return };
        directory(&to, owner, closed);
        send(TreeOptions::default(), &from.join("small"), &to.join("renamed"));
        send(TreeOptions::default(), &from.join("large"), &to);
        send(TreeOptions::default(), &from.join(""), &to.join("new/tree"));
        assert_eq!(fs::read(to.join("renamed")).unwrap(), [7; 5]);
        assert_eq!(fs::metadata(to.join("large")).unwrap().len(), 300_000);
        assert_eq!(state(&to.join("new/tree")), state(&from));
        assert_eq!((mode(&to), fs::read_dir(&to).unwrap().count()), (closed, 3));
    }
}

#[test]
fn a_drop_box_inside_the_tree_takes_files_and_a_second_run_skips_them() {
    let Some((_space, from, to)) = site() else { return };
    directory(&to, RECEIVER, 0o755);
    directory(&to.join("sub"), COLLEAGUE, 0o733);
    assert!(
        send(TreeOptions::SKIP_UNCHANGED, &from.join(""), &to)
            .changes
            .notes
            .to_string()
            .contains("(first: sub)")
    );
    assert_eq!((state(&to.join("sub")), mode(&to.join("sub"))), (state(&from.join("sub")), 0o733));
    assert_eq!(send(TreeOptions::SKIP_UNCHANGED, &from.join(""), &to).bytes, 0);
}

#[test]
fn read_only_directories_that_were_sent_are_updated() {
    let Some((_space, from, to)) = site() else { return };
    let tree =
        TreeOptions::DELETE.with(TreeOptions::HARD_LINKS, true).with(TreeOptions::SKIP_UNCHANGED, true);
    [&from, &from.join("sub")].iter().for_each(|path| directory(path, RECEIVER, 0o555));
    let changes: [&dyn Fn(); 4] = [
        &|| (),
        &|| fs::hard_link(from.join("small"), from.join("sub/linked")).unwrap(),
        &|| fs::write(from.join("sub/large"), vec![8; 200_000]).unwrap(),
        &|| fs::remove_file(from.join("sub/small")).unwrap(),
    ];
    for change in changes {
        change();
        assert_eq!(send(tree, &from, &to).changes.notes.to_string(), "");
        assert_eq!((state(&to.join("from")), mode(&to.join("from"))), (state(&from), 0o555));
    }
}

#[test]
fn a_read_only_destination_of_the_receiver_keeps_its_mode() {
    let Some((_space, from, to)) = site() else { return };
    directory(&to, RECEIVER, 0o555);
    for (source, destination) in [("small", "renamed"), ("large", ""), ("sub/", "new/")] {
        send(TreeOptions::default(), &from.join(source), &to.join(destination));
        assert_eq!(mode(&to), 0o555, "{source}");
    }
    assert_eq!(names(&to), ["large", "new", "new/large", "new/small", "renamed"]);
}

#[test]
fn a_move_into_a_drop_box_keeps_its_sources_unless_that_can_be_flushed() {
    if !require(&[Need::OtherUsers, Need::Fuse, Need::Program("bindfs")]) {
        return;
    }
    let space = Space::new();
    space.run("chmod 777 .; mkdir -m 777 disk from; mkdir -m 733 disk/box; mkdir -m 777 disk/open");
    let Some(space) = space.mount("view", "bindfs disk view") else { return };
    let move_to = |to| {
        space.put("from/file", to);
        let failures = as_receiver(|| space.sync("from", to, QUICK_CHECK, &[SyncFlag::RemoveSourceFiles]));
        assert_eq!(space.read(&format!("{to}/file")), to);
        failures
    };
    assert_fails(move_to("view/box"), "cannot be flushed");
    assert_eq!(space.list("from"), "file");
    fs::remove_file(space.path("disk/box/file")).unwrap();
    for to in ["view/open", "disk/box"] {
        assert_clean(move_to(to));
        assert_eq!(space.list("from"), "");
    }
}
