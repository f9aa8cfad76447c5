//! A destination that the job creates gets the source directory's metadata. An existing one keeps its own, except with
//! `--archive`.
use crate::support::{
    Setup, exported, inline, names, pack, receiver, receiver_with, scan, send_with, source, transfer,
};
use dwcp_abi::wire::{EntryHeader, ErrorCode, FLAG_ONLY_ENTRY, TreeOptions};
use dwcp_fstree::{Limits, Receiver, Root};
use dwcp_testkit::{Need, require};
use nix::sys::stat::Mode;
use nix::unistd::mkfifo;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{MetadataExt, PermissionsExt, chown, symlink};
use std::path::{Path, PathBuf};
use std::thread;
use std::time::{Duration, SystemTime};

fn source_directory() -> (tempfile::TempDir, PathBuf, SystemTime) {
    let space = tempfile::tempdir().unwrap();
    let from = space.path().join("from");
    fs::create_dir(&from).unwrap();
    fs::write(from.join("key"), "secret").unwrap();
    fs::set_permissions(&from, Permissions::from_mode(0o710)).unwrap();
    let time = SystemTime::UNIX_EPOCH + Duration::from_secs(1_000_000_000);
    File::open(&from).unwrap().set_modified(time).unwrap();
    (space, from, time)
}

fn mode(path: &Path) -> u32 {
    fs::metadata(path).unwrap().mode() & 0o7777
}

#[test]
fn new_destination_is_as_private_as_its_source_in_any_pack_order() {
    let (space, from, _) = source_directory();
    for number in 0..8 {
        fs::write(from.join(format!("{number}")), vec![1; 100 << 10]).unwrap();
    }
    let time = fs::metadata(&from).unwrap().modified().unwrap();
    let to = space.path().join("new/to");
    let (packs, dir_metadata_list) = scan(source(from.join("")), Limits::default());
    assert!(packs.len() > 1);
    let mut receiving = receiver(&to);
    let mut entries = 0;
    for pack in dir_metadata_list.iter().chain(packs.iter().rev().map(|(pack, _)| pack)) {
        entries += receiving.unpack(pack).unwrap().entries;
        assert_eq!(mode(&to) & !0o710, 0, "the destination is never more permissive than its source");
    }
    assert_eq!(entries, 10, "nine files and the directory, which is counted once");
    assert_eq!(packs.iter().map(|(_, filled)| u64::from(filled.entries)).sum::<u64>(), entries);
    assert_eq!(receiving.finish().unwrap().failed, 0);
    assert_eq!((mode(&to), fs::metadata(&to).unwrap().modified().unwrap()), (0o710, time));
}

#[test]
fn existing_destination_keeps_its_metadata() {
    let (space, from, time) = source_directory();
    let to = space.path().join("to");
    let (packs, _) = scan(source(from.join("")), Limits::default());
    let mut interrupted = receiver(&to);
    interrupted.unpack(&packs[0].0).unwrap();
    drop(interrupted);
    fs::set_permissions(&to, Permissions::from_mode(0o1750)).unwrap();
    transfer(source(from.join("")), Limits::default(), receiver(&to));
    assert_eq!(mode(&to), 0o1750);
    assert_ne!(fs::metadata(&to).unwrap().modified().unwrap(), time);
}

const ARCHIVE: TreeOptions = TreeOptions::OWNER.with(TreeOptions::GROUP, true);

/// As with `rsync -a from/ to`. A read-only destination is made writable while the job runs.
#[test]
fn archive_gives_an_existing_destination_the_source_metadata() {
    let (space, from, time) = source_directory();
    for before in [0o755, 0o510] {
        let to = space.path().join(format!("{before:o}"));
        fs::create_dir(&to).unwrap();
        fs::write(to.join("other"), "old").unwrap();
        fs::set_permissions(&to, Permissions::from_mode(before)).unwrap();
        let report = send_with(ARCHIVE.with(TreeOptions::DELETE, true), b"", from.join(""), &to);
        assert!(report.failures.is_empty(), "{:?}", report.failures);
        assert_eq!((mode(&to), fs::metadata(&to).unwrap().modified().unwrap()), (0o710, time));
        assert_eq!((names(&to), report.totals.changes.deleted), (vec!["key".to_owned()], 1));
    }
}

/// The entries still arrive.
#[test]
fn archive_leaves_another_users_destination_unchanged() {
    if !require(&[Need::OtherUsers]) {
        return;
    }
    let (space, from, _) = source_directory();
    let to = space.path().join("to");
    fs::create_dir(&to).unwrap();
    fs::set_permissions(&to, Permissions::from_mode(0o777)).unwrap();
    for own in [space.path(), &from, &from.join("key")] {
        chown(own, Some(1), Some(1)).unwrap();
    }
    chown(&to, Some(2), Some(2)).unwrap();
    let destination = to.clone();
    // `setfsuid` drops root's file privileges for this thread only.
    let sending = thread::spawn(move || {
        dwcp_fstree::Window::isolate_current_thread();
        nix::unistd::setfsuid(nix::unistd::Uid::from_raw(1));
        send_with(ARCHIVE, b"", from.join(""), destination)
    });
    let totals = sending.join().unwrap().totals;
    assert_eq!(totals.failed, 0, "{:?}", totals.failures);
    assert!(totals.changes.notes.to_string().contains("keeps its owner"), "{:?}", totals.changes.notes);
    assert_eq!((mode(&to), names(&to)), (0o777, vec!["key".to_owned()]));
}

#[test]
fn error_of_a_sole_file_names_its_destination() {
    let (header, name, content) = inline(b"key", b"secret");
    let pack = pack(&[(EntryHeader { flags: FLAG_ONLY_ENTRY, ..header }, name, content)]);
    // Not even root can create files in /proc.
    let failures = receiver("/proc/new").unpack(&pack).unwrap().failures;
    assert!(failures.len() == 1 && failures[0].text().starts_with("/proc/new: key: cannot "), "{failures:?}");
}

/// A peer must not be able to change the permissions of the export itself.
#[test]
fn export_directory_keeps_its_metadata() {
    let (space, from, time) = source_directory();
    let to = space.path().join("to");
    fs::create_dir(&to).unwrap();
    fs::set_permissions(&to, Permissions::from_mode(0o750)).unwrap();
    let root = Root::Export { directory: File::open(&to).unwrap().into(), destination: Vec::new() };
    let receiver = Setup::of(ARCHIVE).open(root).unwrap();
    transfer(source(from.join("")), Limits::default(), receiver);
    assert_eq!(mode(&to), 0o750);
    assert_ne!(fs::metadata(&to).unwrap().modified().unwrap(), time);
}

#[test]
fn a_new_destination_inherits_as_any_other_directory() {
    let (space, from, _) = source_directory();
    let shared = space.path().join("shared");
    fs::create_dir(&shared).unwrap();
    fs::set_permissions(&shared, Permissions::from_mode(0o2775)).unwrap();
    let [usual, to, contents] = ["usual", "to", "contents"].map(|name| shared.join(name));
    fs::create_dir(&usual).unwrap();
    assert_eq!(mode(&usual) & 0o2000, 0o2000);
    transfer(source(&from), Limits::default(), receiver(&to));
    assert_eq!((mode(&to), mode(&to.join("from"))), (mode(&usual), 0o2710));
    transfer(source(from.join("")), Limits::default(), receiver(&contents));
    assert_eq!(mode(&contents), 0o2710);
}

/// A user who names a pipe wants the data written to it.
#[test]
fn file_does_not_replace_a_pipe_named_as_destination() {
    let space = tempfile::tempdir().unwrap();
    let [pipe, link, output] = ["pipe", "link", "output"].map(|name| space.path().join(name));
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    symlink(&pipe, &link).unwrap();
    // Like /dev/stdout, which points into /proc.
    symlink("/proc/self/exe", &output).unwrap();
    let from = space.path().join("from");
    fs::write(&from, "content").unwrap();
    let (packs, _) = scan(source(&from), Limits::default());
    for to in [&pipe, &link, &output] {
        let before = fs::symlink_metadata(to).unwrap().ino();
        let error = receiver(to).unpack(&packs[0].0).unwrap_err();
        assert_eq!(error.code(), ErrorCode::Forbidden);
        assert!(error.to_string().contains("- > DEST"), "{error}");
        assert_eq!(fs::symlink_metadata(to).unwrap().ino(), before);
    }
    let error = exported(space.path(), b"pipe").unwrap().unpack(&packs[0].0).unwrap_err();
    assert!(error.to_string().contains("choose another name"), "{error}");
    let (packs, _) = scan(source(&link), Limits::default());
    assert_eq!(receiver(&pipe).unpack(&packs[0].0).unwrap_err().code(), ErrorCode::Forbidden);
}

/// The second transfer may be a retry of the same job.
#[test]
fn symlink_can_be_sent_repeatedly_whatever_its_target() {
    let space = tempfile::tempdir().unwrap();
    let [pipe, source_directory, from, to] =
        ["pipe", "folder", "from", "to"].map(|name| space.path().join(name));
    mkfifo(&pipe, Mode::S_IRWXU).unwrap();
    fs::create_dir(&source_directory).unwrap();
    for target in [pipe.as_path(), &source_directory, Path::new("/dev/null"), Path::new("/proc/self/exe")] {
        symlink(target, &from).unwrap();
        let (packs, _) = scan(source(&from), Limits::default());
        for placed_since in [None, Some((0, 0))] {
            let setup = Setup::default().placed_since(placed_since);
            receive(receiver_with(&to, setup).unwrap(), &packs[0].0);
            assert_eq!(fs::read_link(&to).unwrap(), target);
        }
        receive(exported(space.path(), b"to").unwrap(), &packs[0].0);
        assert_eq!(fs::read_link(&to).unwrap(), target);
        fs::remove_file(&from).unwrap();
        fs::remove_file(&to).unwrap();
    }
    assert!(names(&source_directory).is_empty());
}

fn receive(mut receiver: Receiver, pack: &[u8]) {
    receiver.unpack(pack).unwrap();
    assert_eq!(receiver.finish().unwrap().failed, 0);
}

#[test]
fn destination_removed_during_the_job_is_recreated() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    let mut receiving = receiver(&to);
    receiving.unpack(&pack(&[inline(b"d/first", b"1")])).unwrap();
    fs::remove_dir_all(&to).unwrap();
    let unpacked = receiving.unpack(&pack(&[inline(b"d/second", b"2")])).unwrap();
    assert_eq!(unpacked.failures.len(), 1, "the loss of earlier files is reported: {:?}", unpacked.failures);
    receiving.finish().unwrap();
    assert_eq!(names(&to), ["d", "d/second"]);
}

#[test]
fn rename_succeeds_in_a_directory_that_became_read_only() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    fs::create_dir(&to).unwrap();
    fs::write(to.join("key"), "old").unwrap();
    let mut receiving = receiver(&to);
    receiving.stage(&pack(&[inline(b"key", b"secret")])).unwrap();
    fs::set_permissions(&to, Permissions::from_mode(0o555)).unwrap();
    let failures = receiving.publish().unwrap();
    assert!(failures.is_empty(), "{failures:?}");
    assert_eq!(fs::read(to.join("key")).unwrap(), b"secret");
}

/// Root needs no extra permission, so the test makes the mode change that the receiver makes for other users.
#[test]
fn read_only_destination_gets_its_mode_back() {
    let space = tempfile::tempdir().unwrap();
    let closed = space.path().join("closed");
    fs::create_dir(&closed).unwrap();
    fs::set_permissions(&closed, Permissions::from_mode(0o555)).unwrap();
    let receiver = receiver(&closed);
    fs::set_permissions(&closed, Permissions::from_mode(0o755)).unwrap();
    drop(receiver);
    assert_eq!(mode(&closed), 0o555);
}

#[test]
fn destination_created_by_an_earlier_attempt_gets_its_metadata() {
    let (space, from, time) = source_directory();
    let to = space.path().join("to");
    let before = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs() as i64 - 1;
    for (since, expected) in [(i64::MAX, 0o755), (before, 0o710)] {
        fs::create_dir(&to).unwrap();
        fs::set_permissions(&to, Permissions::from_mode(0o755)).unwrap();
        let setup = Setup::default().placed_since(Some((since, 0)));
        transfer(source(from.join("")), Limits::default(), receiver_with(&to, setup).unwrap());
        assert_eq!(mode(&to), expected);
        assert_eq!(fs::metadata(&to).unwrap().modified().unwrap() == time, expected == 0o710);
        fs::remove_dir_all(&to).unwrap();
    }
}

#[test]
fn private_source_restricts_a_destination_created_before_it() {
    let (space, from, _) = source_directory();
    let to = space.path().join("to");
    let mut receiving = receiver(&to);
    receiving.unpack(&pack(&[inline(b"notes", b"open")])).unwrap();
    assert_ne!(mode(&to) & 0o077, 0o010);
    let (packs, _) = scan(source(from.join("")), Limits::default());
    receiving.unpack(&packs[0].0).unwrap();
    assert_eq!(mode(&to) & 0o077, 0o010);
}
