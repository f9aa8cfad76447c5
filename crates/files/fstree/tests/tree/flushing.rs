//! Jobs with many files: batches that are published in the background, files without a temporary name, identical files
//! that stay, and objects that are flushed together.
use crate::support::{Setup, handle, inline, link, names, object, pack, receiver, receiver_with};
use crate::sync_support::{QUICK_CHECK, Space};
use dwcp_abi::wire::{ErrorCode, SyncFlag};
use dwcp_fstree::{Opening, Receiver};
use dwcp_testkit::fuse::{Mock, Quirks};
use nix::errno::Errno;
use nix::sys::statfs::{BTRFS_SUPER_MAGIC, EXT4_SUPER_MAGIC, F2FS_SUPER_MAGIC, XFS_SUPER_MAGIC, statfs};
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::time::Duration;
use tempfile::TempDir;

/// A directory on a disk if possible, because on tmpfs files get their final names immediately.
fn disk() -> TempDir {
    tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).or_else(|_| tempfile::tempdir()).unwrap()
}

/// Sends enough files that the receiver treats the following ones in bulk.
fn in_bulk(mut receiver: Receiver) -> Receiver {
    let paths: Vec<String> = (0..40).map(|number| format!("first/{number}")).collect();
    let entries: Vec<_> = paths.iter().map(|path| inline(path.as_bytes(), b"x")).collect();
    assert_eq!(receiver.unpack(&pack(&entries)).unwrap().failures, []);
    receiver
}

#[test]
fn a_batch_is_published_in_order_while_the_next_one_is_staged() {
    let space = disk();
    let at = |name: &str| space.path().join("to").join(name);
    fs::create_dir_all(at("full/inside")).unwrap();
    fs::create_dir(at("empty")).unwrap();
    fs::write(at("old"), "old").unwrap();
    let mut receiver = in_bulk(receiver(space.path()));
    let first = [
        inline(b"to/new", b"1"),
        inline(b"to/old", b"2"),
        inline(b"to/new", b"3"),
        link(b"to/link", b"old"),
        inline(b"to/empty", b"4"),
        inline(b"to/full", b"5"),
        inline(b"to/after", b"6"),
        inline(b"to/twice", b"7"),
    ];
    receiver.stage(&pack(&first)).unwrap();
    let batch = *receiver.unpublished_batches().end();
    receiver.begin_publish();
    receiver.stage(&pack(&[inline(b"to/twice", b"8"), inline(b"to/link", b"9")])).unwrap();
    // The second batch waits for the first.
    receiver.begin_publish();
    receiver.publication().unwrap().recv().unwrap_err();
    assert_eq!(receiver.unpublished_batches(), batch..=batch + 1);
    let failures = receiver.poll_publish().unwrap();
    assert_eq!(receiver.unpublished_batches(), batch + 1..=batch + 1);
    assert_eq!(failures.iter().map(|failure| &failure.path[..]).collect::<Vec<_>>(), [b"to/full"]);
    assert_eq!(receiver.finish().unwrap().failed, 1);
    let files = ["new", "old", "empty", "after", "twice", "link"];
    assert_eq!(files.map(|name| fs::read_to_string(at(name)).unwrap()), ["3", "2", "4", "6", "8", "9"]);
    assert_eq!(names(&at("")).len(), files.len() + 2, "a temporary file stayed");
}

#[test]
fn a_dropped_receiver_leaves_no_temporary_file_of_either_batch() {
    let space = disk();
    fs::create_dir_all(space.path().join("full/inside")).unwrap();
    let mut receiver = in_bulk(receiver(space.path()));
    let entries = [inline(b"full", b"1"), inline(b"first/1", b"2"), inline(b"new", b"3")];
    receiver.stage(&pack(&entries)).unwrap();
    receiver.begin_publish();
    receiver.stage(&pack(&entries)).unwrap();
    drop(receiver);
    assert!(names(space.path()).iter().all(|name| !name.contains(".dwcp.")));
}

#[test]
fn only_a_file_that_is_identical_in_every_respect_stays() {
    let space = disk();
    let uses_syncfs = [EXT4_SUPER_MAGIC, XFS_SUPER_MAGIC, BTRFS_SUPER_MAGIC, F2FS_SUPER_MAGIC]
        .contains(&statfs(space.path()).unwrap().filesystem_type());
    let files = ["same", "content", "time", "mode", "linked", "attribute"];
    let at = |name: &str| space.path().join(name);
    let entries = files.map(|name| inline(name.as_bytes(), b"content"));
    let send = |setup| {
        // Open files keep their inode numbers from being reused.
        let before = files.map(|name| File::open(at(name)).ok());
        let mut receiver = in_bulk(receiver_with(space.path(), setup).unwrap());
        assert_eq!(receiver.unpack(&pack(&entries)).unwrap().entries, 6);
        assert_eq!(receiver.finish().unwrap().failed, 0);
        assert!(files.iter().all(|name| fs::read(at(name)).unwrap() == b"content"));
        let stays = |(name, old): &(&str, Option<File>)| {
            old.as_ref()
                .is_some_and(|old| old.metadata().unwrap().ino() == fs::metadata(at(name)).unwrap().ino())
        };
        files.into_iter().zip(before).filter(stays).map(|(name, _)| name).collect::<Vec<_>>()
    };
    send(Setup::default());
    let damaged = File::options().write(true).open(at("content")).unwrap();
    let modified = damaged.metadata().unwrap().modified().unwrap();
    damaged.write_all_at(b"!", 6).unwrap();
    damaged.set_modified(modified).unwrap();
    File::open(at("time")).unwrap().set_modified(modified + Duration::from_secs(1)).unwrap();
    fs::set_permissions(at("mode"), Permissions::from_mode(0o600)).unwrap();
    fs::hard_link(at("linked"), at("snapshot")).unwrap();
    dwcp_sys::xattr::set(File::open(at("attribute")).unwrap(), c"user.old", b"1").unwrap();
    assert_eq!(send(Setup::default()), ["same"][..usize::from(uses_syncfs)]);
    assert_eq!(send(Setup::default().write_only()), [""; 0]);
}

#[test]
fn a_late_write_error_in_the_background_fails_only_its_file() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    let Some(mock) = Mock::mount(&to, Quirks { fsync_error: Some(Errno::EIO), ..Quirks::default() }) else {
        return;
    };
    let mut receiver = receiver(&to);
    receiver.stage(&pack(&[inline(b"lost", b"!"), inline(b"good", b"x")])).unwrap();
    receiver.begin_publish();
    assert_eq!(receiver.end_publish().unwrap()[0].path, b"lost");
    assert_eq!(receiver.finish().unwrap().failed, 1);
    assert_eq!(names(&to), ["good"]);
    mock.assert_durable();
}

#[test]
fn files_that_are_written_in_place_are_flushed_at_the_same_time_and_fail_separately() {
    let space = Space::new();
    let to = space.path("to");
    let Some(mock) = Mock::mount(&to, Quirks { fsync_error: Some(Errno::EIO), ..Quirks::default() }) else {
        return;
    };
    ["a", "b", "c"].into_iter().for_each(|name| fs::write(to.join(name), "old").unwrap());
    let mut receiver = space.receiver("to", QUICK_CHECK, &[SyncFlag::Inplace]);
    mock.hold_fsyncs_until(3);
    let unpacked =
        receiver.stage(&pack(&[inline(b"a", b"1"), inline(b"b", b"!"), inline(b"c", b"3")])).unwrap();
    assert_eq!(mock.concurrent_fsyncs(), 3);
    assert_eq!(unpacked.failures.iter().map(|failure| &failure.path[..]).collect::<Vec<_>>(), [b"b"]);
    assert_eq!((unpacked.entries, unpacked.lost), (2, 1));
    assert_eq!(receiver.finish().unwrap().failed, 1);
    assert_eq!([space.read("to/a"), space.read("to/c")], ["1", "3"]);
    let mtime = |name| fs::metadata(to.join(name)).unwrap().mtime();
    assert_ne!(mtime("b"), mtime("a"), "the next run must not take the failed file for unchanged");
}

#[test]
fn appended_bytes_that_cannot_be_flushed_are_removed() {
    let space = Space::new();
    let to = space.path("to");
    let Some(_mock) = Mock::mount(&to, Quirks { fsync_error: Some(Errno::EIO), ..Quirks::default() }) else {
        return;
    };
    fs::write(to.join("log"), "old").unwrap();
    let mut receiver = space.receiver("to", QUICK_CHECK, &[SyncFlag::Append, SyncFlag::Inplace]);
    assert_eq!(receiver.stage(&pack(&[object(1, b"log", 6)])).unwrap().failures, []);
    receiver.appender(1).unwrap().write(b"!..", 3).unwrap();
    receiver.flush_objects(&[1]);
    assert_eq!(receiver.commit(1).map_err(|error| error.code()), Err(ErrorCode::Io));
    assert_eq!(space.read("to/log"), "old");
}

#[test]
fn objects_are_flushed_at_the_same_time_and_fail_separately() {
    let space = tempfile::tempdir().unwrap();
    let to = space.path().join("to");
    let Some(mock) = Mock::mount(&to, Quirks { fsync_error: Some(Errno::EIO), ..Quirks::default() }) else {
        return;
    };
    let mut receiver = receiver(&to);
    let entries = [object(1, b"a", 1), object(2, b"b", 1), object(3, b"c", 1)];
    for (opened, content) in receiver.unpack(&pack(&entries)).unwrap().opened.iter().zip([b"a", b"!", b"c"]) {
        let Opening::Write(partly) = &opened.opening else { panic!("{opened:?}") };
        handle(partly).write_all_at(content, 0).unwrap();
    }
    mock.hold_fsyncs_until(3);
    receiver.flush_objects(&[1, 2, 3]);
    assert_eq!(mock.concurrent_fsyncs(), 3);
    assert!(names(&to).iter().all(|name| name.starts_with(".dwcp.")));
    assert_eq!(
        [1, 2, 3].map(|object| receiver.commit(object).map_err(|error| error.code())),
        [Ok(()), Err(ErrorCode::Io), Ok(())]
    );
    assert_eq!(receiver.finish().unwrap().failed, 1);
    assert_eq!(names(&to), ["a", "c"]);
    assert_eq!(fs::metadata(to.join("c")).unwrap().mode() & 0o777, 0o644);
    mock.assert_durable();
}
