//! Destinations on mounts that report write errors late, refuse metadata, decide the owner, store coarse times or
//! accept only sequential writes. All tests need root.
use crate::support::{
    Setup, TAG, handle, header, inline, names, object, pack, receiver, receiver_with, send_with, source,
    transfer,
};
use dwcp_abi::wire::{CHUNK_BYTES, EntryHeader, EntryKind, ErrorCode, TreeOptions};
use dwcp_fstree::{Limits, OpenPartial, Opening, Receiver, Root, StreamFile, StreamOptions};
use dwcp_testkit::fuse::{Mock, Quirks};
use dwcp_testkit::mount::{Mount, create_image};
use dwcp_testkit::{Need, require};
use nix::errno::Errno;
use std::fs::{self, File, Permissions};
use std::os::unix::fs::{FileExt, MetadataExt, PermissionsExt};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, SystemTime};
use tempfile::TempDir;

const CHUNK: usize = CHUNK_BYTES as usize;

/// A source directory, a state directory and the path of a mount point.
struct Site {
    space: TempDir,
    from: PathBuf,
    to: PathBuf,
}

impl Site {
    fn new() -> Self {
        let space = tempfile::tempdir().unwrap();
        let [from, to] = ["from", "to"].map(|name| space.path().join(name));
        fs::create_dir_all(from.join("sub")).unwrap();
        Self { space, from, to }
    }

    /// Writes a small, a large and a sparse file, each with a time that no coarse file system can store.
    fn fill(&self) {
        fs::write(self.from.join("small"), "small").unwrap();
        fs::write(self.from.join("sub/large"), content(2 * CHUNK + 5)).unwrap();
        let sparse = File::create(self.from.join("sparse")).unwrap();
        sparse.write_all_at(b"end", 64 << 10).unwrap();
        for name in FILES {
            fs::set_permissions(self.from.join(name), Permissions::from_mode(0o664)).unwrap();
            self.touch(name, Duration::new(1_700_000_001, 987_654_321));
        }
    }

    fn touch(&self, name: &str, time: Duration) {
        File::open(self.from.join(name)).unwrap().set_modified(SystemTime::UNIX_EPOCH + time).unwrap();
    }

    fn assert_delivered(&self, to: &Path) {
        assert_eq!(names(to), names(&self.from));
        for name in FILES {
            assert!(fs::read(to.join(name)).unwrap() == fs::read(self.from.join(name)).unwrap(), "{name}");
        }
    }

    fn receiver(&self) -> Receiver {
        receiver_with(&self.to, Setup::default().spilling_to(self.space.path())).unwrap()
    }

    fn stream(&self, attempt: u32) -> StreamFile {
        let destination = self.to.join("stream").into_os_string().into_encoded_bytes();
        let state = self.space.path();
        let setup = StreamOptions {
            tag: TAG,
            attempt,
            is_privileged: false,
            write_only: false,
            abandoned_before: None,
            state,
        };
        StreamFile::open(Root::Local { destination: destination.clone() }, &destination, setup).unwrap()
    }

    fn spooled(&self) -> usize {
        fs::read_dir(self.space.path().join("spool")).map_or(0, Iterator::count)
    }
}

const FILES: [&str; 3] = ["small", "sparse", "sub/large"];

fn content(length: usize) -> Vec<u8> {
    (0..length).map(|at| b'a' + (at % 23) as u8).collect()
}

fn open(receiver: &mut Receiver, size: usize) -> OpenPartial {
    match receiver.unpack(&pack(&[object(1, b"large", size as u64)])).unwrap().opened.remove(0).opening {
        Opening::Write(partly) => partly,
        other => panic!("{other:?}"),
    }
}

fn write(joined: &StreamFile, bytes: &[u8], offset: u64) {
    File::from(joined.file().try_clone().unwrap()).write_all_at(bytes, offset).unwrap();
}

fn stream_end(size: u64) -> EntryHeader {
    EntryHeader { size, ..header(EntryKind::StreamEnd) }
}

fn late_errors(errno: Errno) -> [Quirks; 4] {
    let close = Quirks { close_error: Some(errno), ..Quirks::default() };
    let fsync = Quirks { fsync_error: Some(errno), ..Quirks::default() };
    [close, fsync, Quirks { sequential: true, ..close }, Quirks { sequential: true, ..fsync }]
}

#[test]
fn a_small_file_with_a_late_write_error_does_not_replace_the_old_one() {
    for (quirks, count) in late_errors(Errno::EIO).into_iter().zip([2, 150, 100, 1]) {
        let site = Site::new();
        let Some(mock) = Mock::mount(&site.to, quirks) else { return };
        let files: Vec<String> = (0..count).map(|number| format!("{number:03}")).collect();
        files.iter().for_each(|name| fs::write(site.to.join(name), "old").unwrap());
        let sent = |number: usize| if number.is_multiple_of(2) { "!lost" } else { "new" };
        let entries: Vec<_> =
            (0..count).map(|at| inline(files[at].as_bytes(), sent(at).as_bytes())).collect();
        let mut receiver = site.receiver();
        let failures = receiver.unpack(&pack(&entries)).unwrap().failures;
        assert_eq!((failures.len(), failures[0].code), (count.div_ceil(2), ErrorCode::Io), "{quirks:?}");
        assert_eq!(receiver.finish().unwrap().failed, failures.len() as u64);
        assert_eq!(names(&site.to), files);
        for (at, name) in files.iter().enumerate() {
            assert_eq!(fs::read_to_string(site.to.join(name)).unwrap(), sent(at).replace("!lost", "old"));
        }
        mock.assert_durable();
    }
}

#[test]
fn a_quota_that_is_reported_late_stops_the_job() {
    for quirks in late_errors(Errno::EDQUOT) {
        let site = Site::new();
        let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
        fs::write(site.to.join("a"), "old").unwrap();
        let entries = [inline(b"a", b"!"), inline(b"b", b"!"), inline(b"c", b"!")];
        assert_eq!(site.receiver().unpack(&pack(&entries)).unwrap_err().code(), ErrorCode::NoSpace);
        assert_eq!(
            (names(&site.to), fs::read(site.to.join("a")).unwrap()),
            (vec!["a".into()], b"old".into())
        );
    }
}

#[test]
fn a_large_file_or_stream_with_a_late_write_error_does_not_replace_the_old_one() {
    for quirks in late_errors(Errno::EIO) {
        let site = Site::new();
        let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
        ["large", "stream"].iter().for_each(|name| fs::write(site.to.join(name), "old").unwrap());
        let mut receiver = site.receiver();
        handle(&open(&mut receiver, 5)).write_all_at(b"!lost", 0).unwrap();
        assert_eq!(receiver.commit(1).unwrap_err().code(), ErrorCode::Io, "{quirks:?}");
        assert_eq!(receiver.finish().unwrap().failed, 1);
        let joined = site.stream(1);
        write(&joined, b"!lost", 0);
        assert_eq!(joined.finish(&stream_end(5)).unwrap_err().code(), ErrorCode::Io, "{quirks:?}");
        assert_eq!((names(&site.to), site.spooled()), (vec!["large".into(), "stream".into()], 0));
        ["large", "stream"].iter().for_each(|name| assert_eq!(fs::read(site.to.join(name)).unwrap(), b"old"));
    }
}

#[test]
fn files_and_directories_are_synced_one_by_one_if_syncfs_does_nothing() {
    let site = Site::new();
    let Some(mock) = Mock::mount(&site.to, Quirks::default()) else { return };
    site.fill();
    for number in 0..150 {
        fs::create_dir(site.from.join(format!("{number}"))).unwrap();
        fs::write(site.from.join(format!("{number}/file")), "content").unwrap();
    }
    let to = site.to.join("new/nested");
    assert_eq!(transfer(source(site.from.join("")), Limits::default(), receiver(&to)).totals.failed, 0);
    mock.assert_durable();
    site.assert_delivered(&to);
    let joined = site.stream(1);
    write(&joined, b"abc", 0);
    joined.finish(&stream_end(3)).unwrap();
    mock.assert_durable();
}

#[test]
fn refused_metadata_is_a_note_and_the_content_arrives() {
    for errno in [Errno::EPERM, Errno::EACCES, Errno::EOPNOTSUPP, Errno::ENOSYS] {
        let site = Site::new();
        let quirks = Quirks { metadata_error: Some(errno), owner: 1234, ..Quirks::default() };
        let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
        site.fill();
        let totals = send_with(TreeOptions::OWNER, b"", site.from.join(""), &site.to).totals;
        assert_eq!(totals.failed, 0, "{errno}: {totals:?}");
        site.assert_delivered(&site.to);
        let notes = totals.changes.notes.to_string();
        for part in ["the owner or group of 4 entries", "the modification time of 4 entries"] {
            assert!(notes.contains(part), "{errno}: {notes}");
        }
        assert!(site.stream(1).finish(&stream_end(0)).unwrap().to_string().starts_with("could not set"));
    }
}

#[test]
fn a_file_that_stays_is_not_written_again_for_metadata_that_the_mount_refuses() {
    let site = Site::new();
    let quirks = Quirks { metadata_error: Some(Errno::EPERM), owner: 1234, ..Quirks::default() };
    let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
    site.fill();
    let send = || send_with(TreeOptions::CHECKSUM, b"", site.from.join(""), &site.to).totals;
    send();
    let totals = send();
    assert_eq!((totals.failed, totals.bytes), (0, 0));
    assert!(totals.changes.notes.to_string().contains("the modification time of 4 entries"), "{totals:?}");
}

#[test]
fn a_mount_that_accepts_only_sequential_writes_gets_every_file() {
    let site = Site::new();
    let Some(mock) = Mock::mount(&site.to, Quirks { sequential: true, ..Quirks::default() }) else { return };
    site.fill();
    let totals = transfer(source(site.from.join("")), Limits::default(), site.receiver()).totals;
    assert_eq!((totals.failed, totals.changes.notes.to_string().as_str(), site.spooled()), (0, "", 0));
    assert_eq!(crate::support::state(&site.to), crate::support::state(&site.from));
    mock.assert_durable();
}

#[test]
fn no_probe_stays_on_a_mount_that_stores_empty_files_late() {
    let site = Site::new();
    let quirks = Quirks { sequential: true, granularity_ns: 1_000_000, ..Quirks::default() };
    let Some(_mock) = Mock::mount(&site.to, Quirks { keeps_empty_files: true, ..quirks }) else { return };
    site.fill();
    // The first run probes the writes, and the second one the times.
    assert_eq!(transfer(source(site.from.join("")), Limits::default(), site.receiver()).totals.failed, 0);
    assert_eq!(send_with(TreeOptions::SKIP_UNCHANGED, b"", site.from.join(""), &site.to).totals.failed, 0);
    for directory in ["", "sub"] {
        assert_eq!(names(&site.to.join(directory)), names(&site.from.join(directory)));
    }
}

#[test]
fn a_known_object_store_is_spooled_for_although_it_accepts_random_writes() {
    for (subtype, spooled) in [("gcsfuse", 1), ("sshfs", 0)] {
        let site = Site::new();
        let quirks = Quirks { subtype: Some(subtype), ..Quirks::default() };
        let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
        let mut receiver = site.receiver();
        open(&mut receiver, 2 * CHUNK);
        assert_eq!((site.spooled(), names(&site.to).len()), (spooled, 1 - spooled), "{subtype}");
    }
}

#[test]
fn a_mount_without_rename_keeps_its_files_and_names_the_cause() {
    let site = Site::new();
    let quirks = Quirks { sequential: true, rename_error: Some(Errno::ENOSYS), ..Quirks::default() };
    let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
    let mut receiver = site.receiver();
    open(&mut receiver, 5);
    let error = receiver.commit(1).unwrap_err().to_string();
    assert!(error.contains("cannot put it in place") && error.contains("does not support"), "{error}");
    assert_eq!((names(&site.to).len(), site.spooled()), (0, 0));
}

#[test]
fn transfers_resume_on_mounts_that_decide_the_owner_or_need_the_spool() {
    for quirks in
        [Quirks { owner: 1234, ..Quirks::default() }, Quirks { sequential: true, ..Quirks::default() }]
    {
        let site = Site::new();
        let Some(_mock) = Mock::mount(&site.to, quirks) else { return };
        let content = content(2 * CHUNK);
        let mut receiver = site.receiver();
        let partly = open(&mut receiver, content.len());
        handle(&partly).write_all_at(&content[CHUNK..], CHUNK as u64).unwrap();
        assert!(partly.partial.as_ref().unwrap().begin());
        partly.partial.as_ref().unwrap().mark(1, 1);
        drop(receiver);
        let mut receiver = site.receiver();
        let partly = open(&mut receiver, content.len());
        assert_eq!(partly.held, [(CHUNK as u64, 2 * CHUNK as u64)], "{quirks:?}");
        handle(&partly).write_all_at(&content[..CHUNK], 0).unwrap();
        receiver.commit(1).unwrap();
        receiver.finish().unwrap();
        assert!(fs::read(site.to.join("large")).unwrap() == content);

        let joined = site.stream(1);
        write(&joined, b"def", 3);
        joined.leave();
        let joined = site.stream(2);
        assert!(joined.is_resumed(), "{quirks:?}");
        write(&joined, b"abc", 0);
        joined.finish(&stream_end(6)).unwrap();
        assert_eq!(fs::read(site.to.join("stream")).unwrap(), b"abcdef");
        assert_eq!((names(&site.to).len(), site.spooled()), (2, 0));
    }
}

#[test]
fn a_cancelled_job_removes_what_earlier_attempts_spooled() {
    let site = Site::new();
    let Some(_mock) = Mock::mount(&site.to, Quirks { sequential: true, ..Quirks::default() }) else { return };
    let mut receiver = site.receiver();
    let partial = open(&mut receiver, 2 * CHUNK).partial.unwrap();
    assert!(partial.begin());
    partial.mark(0, 1);
    drop(receiver);
    assert_eq!(site.spooled(), 1);
    site.receiver().abandon_all();
    assert_eq!(site.spooled(), 0);
}

#[test]
fn a_partial_file_of_another_user_is_not_resumed() {
    if !require(&[Need::Owners]) {
        return;
    }
    let site = Site::new();
    let mut receiver = site.receiver();
    let partial = open(&mut receiver, 2 * CHUNK).partial.unwrap();
    assert!(partial.begin());
    partial.mark(0, 1);
    drop(receiver);
    std::os::unix::fs::chown(site.to.join(&names(&site.to)[0]), Some(1234), None).unwrap();
    assert_eq!(open(&mut site.receiver(), 2 * CHUNK).held, []);
}

/// The bytes that a run with `--skip-unchanged` writes, and that the dry run before it predicts.
fn resent_bytes(site: &Site, to: &Path) -> u64 {
    let tree = TreeOptions::SKIP_UNCHANGED;
    let modified = || fs::metadata(to).ok().map(|found| found.modified().unwrap());
    let before = modified();
    let predicted =
        send_with(tree.with(TreeOptions::DRY_RUN, true), b"", site.from.join(""), to).totals.changes;
    assert_eq!(modified(), before, "a dry run changes nothing");
    let totals = send_with(tree, b"", site.from.join(""), to).totals;
    assert_eq!((totals.failed, totals.bytes, predicted.metadata), (0, predicted.bytes, 0));
    site.assert_delivered(to);
    totals.bytes
}

fn assert_skips_unchanged_files_only(site: &Site, to: &Path) {
    site.fill();
    assert!(resent_bytes(site, to) > 0);
    assert_eq!(resent_bytes(site, to), 0);
    fs::write(site.from.join("small"), "SMALL").unwrap();
    site.touch("small", Duration::new(1_700_000_002, 5));
    assert_eq!(resent_bytes(site, to), 5);
}

#[test]
fn unchanged_files_are_skipped_at_every_timestamp_granularity() {
    for granularity_ns in [100, 10_000_000, 1_000_000_000, 2_000_000_000] {
        let site = Site::new();
        let Some(_mock) = Mock::mount(&site.to, Quirks { granularity_ns, ..Quirks::default() }) else {
            return;
        };
        assert_skips_unchanged_files_only(&site, &site.to.join("in"));
    }
}

#[test]
fn a_change_within_one_second_is_sent_if_the_destination_stores_nanoseconds() {
    let site = Site::new();
    let send = |content: &[u8], mtime_ns| {
        let setup = Setup::of(crate::sync_support::QUICK_CHECK);
        let mut receiver = receiver_with(&site.to, setup).unwrap();
        let entry = (EntryHeader { mtime_ns, ..header(EntryKind::InlineFile) }, &b"file"[..], content);
        receiver.unpack(&pack(&[entry])).unwrap();
        fs::read(site.to.join("file")).unwrap()
    };
    assert_eq!([send(b"old", 0), send(b"new", 500_000_000)], [b"old", b"new"]);
}

fn run(command: &mut Command) {
    let output =
        command.output().unwrap_or_else(|error| panic!("{command:?}: {error}; run `cargo xtask setup`"));
    assert!(output.status.success(), "{command:?}: {}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn unchanged_files_are_skipped_on_ext4_with_small_inodes() {
    if !require(&[Need::LoopDevices, Need::Program("mkfs.ext4")]) {
        return;
    }
    let site = Site::new();
    let image = site.space.path().join("image");
    create_image(&image, 16 << 20, "mkfs.ext4 -I 128");
    let _mounted = Mount::image(&image, site.to.clone(), "defaults");
    assert_skips_unchanged_files_only(&site, &site.to.join("in"));
    assert_eq!(fs::metadata(site.to.join("in/sparse")).unwrap().mtime_nsec(), 0);
}

#[test]
fn a_large_file_is_created_with_its_mode_on_bindfs_without_chmod() {
    if !require(&[Need::Fuse, Need::Program("bindfs")]) {
        return;
    }
    let site = Site::new();
    let backing = site.space.path().join("backing");
    [&backing, &site.to].iter().for_each(|directory| fs::create_dir(directory).unwrap());
    run(Command::new("bindfs").arg("--chmod-deny").args([&backing, &site.to]));
    let _mounted = Mount::adopt(site.to.clone());
    site.fill();
    fs::set_permissions(site.from.join("sub/large"), Permissions::from_mode(0o700)).unwrap();
    fs::set_permissions(site.from.join("sub"), Permissions::from_mode(0o555)).unwrap();
    let totals = send_with(TreeOptions::default(), b"", site.from.join(""), &site.to).totals;
    assert_eq!(totals.failed, 0, "{totals:?}");
    assert!(totals.changes.notes.to_string().starts_with("could not set the mode of"), "{totals:?}");
    site.assert_delivered(&backing);
    assert_eq!(fs::metadata(backing.join("sub/large")).unwrap().mode() & 0o777, 0o700);
}
