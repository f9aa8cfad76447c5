//! Backups, `--inplace` and `--max-delete` lose nothing if names or inodes are shared, or if a job is interrupted.
use crate::support::{Setup, deliver, header, inline, names, object, pack, receiver_with, source};
use crate::sync_support::{MIRROR, QUICK_CHECK, Space, assert_clean, assert_fails};
use dwcp_abi::wire::{EntryHeader, EntryKind, SkipReason, SyncFlag, TreeOptions};
use dwcp_fstree::{BackupDir, Receiver, Root, Totals};
use dwcp_testkit::{Need, require};
use std::fs;
use std::os::unix::fs::MetadataExt;

fn send(space: &Space, receiver: Receiver) -> Totals {
    let scanner = Setup::of(MIRROR).scanner(source(space.path("from/")));
    let report = deliver(scanner, receiver);
    assert_eq!(report.failures, []);
    report.totals
}

fn backing_up_inside(space: &Space, inside: &str) -> Receiver {
    let canonical = space.path("to").canonicalize().unwrap().join(inside);
    let root = Root::Local { destination: canonical.as_os_str().as_encoded_bytes().to_vec() };
    let journal = space.path("journals").join(inside);
    let backups = BackupDir { root, canonical, inside: Some(inside.into()), journal };
    receiver_with(space.path("to"), Setup::of(MIRROR).backing_up(backups)).unwrap()
}

#[test]
fn a_backup_and_an_entry_of_its_name_both_survive_in_any_order() {
    let (report, editors) = (inline(b"report", b"new"), inline(b"report~", b"editor's"));
    for packs in [
        vec![pack(&[report, editors])],
        vec![pack(&[report]), pack(&[editors])],
        vec![pack(&[editors]), pack(&[report])],
    ] {
        let space = Space::new();
        space.put("to/report", "last year");
        let mut receiver = space.receiver("to", QUICK_CHECK, &[SyncFlag::Backup]);
        packs.iter().for_each(|pack| assert_eq!(receiver.unpack(pack).unwrap().failures, []));
        receiver.finish().unwrap();
        let contents = ["to/report", "to/report~", "to/report~~"].map(|name| space.read(name));
        assert_eq!(contents, ["new", "editor's", "last year"]);
    }
}

#[test]
fn a_backup_with_a_repeated_suffix_survives_a_later_backup() {
    let space = Space::new();
    space.put("from/old/file", "sent");
    space.put("from/file", "new");
    space.put("to/file", "replaced");
    space.put("to/file~", "deleted");
    assert_eq!(send(&space, backing_up_inside(&space, "old")).failures, []);
    let contents = ["to/old/file", "to/old/file~", "to/old/file~~"].map(|name| space.read(name));
    assert_eq!(contents, ["sent", "replaced", "deleted"]);
}

#[test]
fn the_backup_of_a_deleted_file_spares_an_entry_and_another_backup() {
    let space = Space::new();
    space.put("from/notes~", "new");
    space.put("to/notes~", "replaced");
    space.put("to/notes", "deleted");
    assert_clean(space.sync("from", "to", MIRROR, &[SyncFlag::Backup]));
    let contents = ["to/notes~", "to/notes~~", "to/notes~~~"].map(|name| space.read(name));
    assert_eq!(contents, ["new", "replaced", "deleted"]);
}

#[test]
fn a_backup_spares_an_entry_that_arrives_in_the_backup_directory() {
    let space = Space::new();
    space.put("from/old/file", "sent");
    space.put("to/file", "deleted");
    assert_eq!(send(&space, backing_up_inside(&space, "old")).failures, []);
    assert_eq!([space.read("to/old/file"), space.read("to/old/file~")], ["sent", "deleted"]);
}

#[test]
fn backups_whose_names_differ_only_in_case_both_survive_on_exfat() {
    let Some(space) = Space::with_exfat() else { return };
    space.put("from/stays", "stays");
    space.put("to/name", "lower");
    space.put("to/NAME", "upper");
    let canonical = space.path("usb").canonicalize().unwrap();
    let root = Root::Local { destination: canonical.as_os_str().as_encoded_bytes().to_vec() };
    let backups = BackupDir { root, canonical, inside: None, journal: space.path("journal") };
    let receiver = receiver_with(space.path("to"), Setup::of(MIRROR).backing_up(backups)).unwrap();
    assert_eq!(send(&space, receiver).failures, []);
    let mut contents = [space.read("usb/name"), space.read("usb/name~")];
    contents.sort();
    assert_eq!(contents, ["lower", "upper"]);
}

#[test]
fn a_missing_path_is_not_deleted_below_an_alias_of_a_sent_directory_on_exfat() {
    let Some(space) = Space::with_exfat() else { return };
    space.put("usb/Docs/a", "old");
    space.put("usb/other/a", "old");
    let missing = EntryHeader { mode: SkipReason::Missing as u32, ..EntryHeader::bare(EntryKind::Failed) };
    let entries = [inline(b"Docs/a", b"newer"), (missing, b"docs/a", b""), (missing, b"other/a", b"")];
    let mut receiver = space.receiver("usb", MIRROR, &[SyncFlag::DeleteMissing]);
    assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures, []);
    receiver.finish().unwrap();
    assert_eq!(space.read("usb/Docs/a"), "newer");
    assert!(!space.path("usb/other/a").exists());
}

#[test]
fn the_parent_of_a_new_backup_directory_stays() {
    let space = Space::new();
    space.put("from/stays", "stays");
    space.put("to/.old/monday/one", "one");
    assert_eq!(send(&space, backing_up_inside(&space, ".old/tuesday")).failures, []);
    assert_eq!(space.read("to/.old/tuesday/.old/monday/one"), "one");
}

#[test]
fn inplace_splits_linked_names_whose_sources_differ() {
    let with_links = QUICK_CHECK.with(TreeOptions::HARD_LINKS, true);
    for (tree, repeats) in [(with_links, 1), (QUICK_CHECK, 1), (QUICK_CHECK, 100_000)] {
        let space = Space::new();
        space.put("to/a", "shared");
        space.run("ln to/a to/b; ln to/a to/c");
        // Two sources have the same size and mtime, and the third is unchanged.
        let contents =
            [("a", "aaa".repeat(repeats)), ("b", "bbb".repeat(repeats)), ("c", "shared".to_owned())];
        contents.iter().for_each(|(name, content)| space.put(&format!("from/{name}"), content));
        assert_clean(space.sync("from", "to", tree, &[SyncFlag::Inplace, SyncFlag::Update]));
        for (name, content) in &contents {
            assert!(space.read(&format!("to/{name}")) == *content, "{name}, {repeats}");
        }
    }
}

#[test]
fn a_file_that_was_interrupted_in_place_is_never_skipped() {
    for flag in [SyncFlag::SizeOnly, SyncFlag::Update] {
        let space = Space::new();
        let content = "archive".repeat(100_000);
        space.put("from/archive", &content);
        space.put("to/archive", "archive");
        let mut interrupted = space.receiver("to", QUICK_CHECK, &[SyncFlag::Inplace]);
        interrupted.unpack(&pack(&[object(1, b"archive", content.len() as u64)])).unwrap();
        drop(interrupted);
        assert_clean(space.sync("from", "to", QUICK_CHECK, &[SyncFlag::Inplace, flag]));
        assert!(space.read("to/archive") == content, "{flag:?}");
    }
}

#[test]
fn inplace_changes_nothing_if_the_disk_has_no_space_for_the_marker() {
    let Some(space) = Space::new().mount("to", "mount -t tmpfs -o size=64k tmpfs to") else { return };
    let flags = [SyncFlag::Inplace, SyncFlag::Update];
    // The marker fits only partly after the first size, and not at all after the second.
    for size in [4090, 8192] {
        let old = "o".repeat(4000);
        let new = "n".repeat(size);
        space.put("to/file", &old);
        space.put("from/file", &new);
        space.run("touch -d 2021-01-01 from/file; ! cat /dev/zero > to/filler");
        assert_fails(space.sync("from", "to", QUICK_CHECK, &flags), "space");
        assert!(space.read("to/file") == old, "{size}");
        space.run("rm to/filler");
        assert_clean(space.sync("from", "to", QUICK_CHECK, &flags));
        assert!(space.read("to/file") == new, "{size}");
    }
}

#[test]
fn inplace_never_writes_into_a_link_to_the_source() {
    for flags in [&[SyncFlag::Inplace][..], &[SyncFlag::Inplace, SyncFlag::NoTimes]] {
        let space = Space::new();
        let large = "large".repeat(200_000);
        space.put("from/large", &large);
        space.put("from/small", "small");
        space.run("cp -al from to");
        let without_quick_check = QUICK_CHECK.without(TreeOptions::SKIP_UNCHANGED);
        assert_clean(space.sync("from", "to", without_quick_check, flags));
        for (name, content) in [("large", &large[..]), ("small", "small")] {
            for path in [format!("from/{name}"), format!("to/{name}")] {
                assert!(space.read(&path) == content, "{path}");
                assert_eq!(fs::metadata(space.path(&path)).unwrap().nlink(), 1, "{path}");
            }
        }
    }
}

#[test]
fn max_delete_covers_attempts_whose_counts_are_lost() {
    let space = Space::new();
    ["to/a", "to/b", "to/c", "from/c"].into_iter().for_each(|name| space.put(name, "content"));
    let attempt = || {
        let setup = Setup::of(MIRROR).max_delete(2);
        let setup = setup.with(|resources| resources.counts = Some(space.path("job.changes")));
        let receiver = receiver_with(space.path("to"), setup).unwrap();
        send(&space, receiver).failures
    };
    assert_eq!(attempt(), []);
    // This is the state after an attempt that was killed between two deletions.
    space.put("to/b", "content");
    assert_eq!(attempt(), []);
    fs::remove_file(space.path("from/c")).unwrap();
    assert!(attempt()[0].text().contains("3 entries would be deleted"));
    assert_eq!(names(&space.path("to")), ["c"]);
}

#[test]
fn a_default_acl_replaces_the_umask_without_perms() {
    if !require(&[Need::Program("setfacl")]) {
        return;
    }
    let space = Space::new();
    space.run("mkdir shared; setfacl -dm u::rwx,g::rwx,o::- shared");
    let entry = |kind, mode, name| (EntryHeader { mode, ..header(kind) }, name, &b""[..]);
    let entries = pack(&[
        entry(EntryKind::InlineFile, 0o666, &b"sub/file"[..]),
        entry(EntryKind::Directory, 0o777, b"sub"),
        entry(EntryKind::DirectoryFinal, 0o777, b"sub"),
    ]);
    let mut receiver = space.receiver("shared/new/", QUICK_CHECK, &[SyncFlag::NoPerms]);
    assert_eq!(receiver.unpack(&entries).unwrap().failures, []);
    receiver.finish().unwrap();
    let mode = |path| fs::metadata(space.path(path)).unwrap().mode() & 0o777;
    assert_eq!([mode("shared/new/sub"), mode("shared/new/sub/file")], [0o770, 0o660]);
}
