//! The receiver on failing file systems and in jobs that end early.
use crate::support::{
    Setup, handle, header, inline, link, names, object, pack, receiver, receiver_with, seal,
};
use dwcp_abi::wire::{CHUNK_BYTES, EntryHeader, EntryKind, ErrorCode};
use dwcp_fstree::{BYTES_PER_FLUSH_MAX, OpenPartial, Opening, TreeError, Unpacked};
use dwcp_testkit::mount::Mount;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::time::{Duration, SystemTime};

#[test]
fn nothing_incomplete_is_visible_when_a_job_ends_early() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path().join("to"));
    let unpacked = receiver
        .unpack(&pack(&[inline(b"small", b"whole"), object(1, b"d/large", 10), object(2, b"other", 10)]))
        .unwrap();
    let Opening::Write(partly) = &unpacked.opened[0].opening else { panic!("it is new") };
    handle(partly).write_all_at(b"half", 0).unwrap();
    let visible = |name: &&String| !name.contains(".dwcp.");
    let seen = names(space.path());
    assert_eq!(seen.iter().filter(visible).collect::<Vec<_>>(), ["to", "to/d", "to/small"]);
    drop(receiver);
    assert_eq!(names(space.path()), ["to", "to/d", "to/small"]);
}

#[test]
fn damaged_pack_is_refused_entirely_and_can_be_resent() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path());
    let sent = pack(&[inline(b"fine", b"x"), inline(b"damaged", b"before")]);
    for at in 0..sent.len() {
        let mut arrived = sent.clone();
        arrived[at] ^= 1;
        assert!(matches!(receiver.unpack(&arrived), Err(TreeError::Damaged)), "byte {at}");
        assert!(receiver.unpack(&sent[..at.max(1)]).is_err());
    }
    assert_eq!(names(space.path()), [""; 0]);
    let unpacked = receiver.unpack(&sent).unwrap();
    assert_eq!((unpacked.entries, unpacked.bytes), (2, 7));
    receiver.finish().unwrap();
    assert_eq!(names(space.path()), ["damaged", "fine"]);
}

#[test]
fn a_pack_that_breaks_the_format_leaves_only_complete_files() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path());
    let mut bytes = pack(&[inline(b"a", b"1"), inline(b"b", b"2")]);
    bytes.pop();
    seal(&mut bytes);
    assert!(matches!(receiver.unpack(&bytes), Err(TreeError::Malformed(_))));
    drop(receiver);
    assert!(names(space.path()).iter().all(|name| name == "a"));
}

#[test]
fn staged_packs_become_visible_together() {
    // Use a disk if possible, because on tmpfs files get their final names immediately.
    let space = tempfile::tempdir_in(env!("CARGO_TARGET_TMPDIR")).or_else(|_| tempfile::tempdir()).unwrap();
    let mut receiver = receiver(space.path());
    fs::create_dir_all(space.path().join("taken/full")).unwrap();
    for name in [&b"a"[..], b"b", b"d/c", b"taken", b"e"] {
        let staged = receiver.stage(&pack(&[inline(name, b"x")])).unwrap();
        assert_eq!((staged.entries, staged.failures.len()), (1, 0));
    }
    assert!(matches!(receiver.stage(&[0; 40]), Err(TreeError::Damaged)));
    let failures = receiver.publish().unwrap();
    assert_eq!((failures.len(), failures[0].path.as_slice()), (1, &b"taken"[..]));
    assert_eq!(names(space.path()), ["a", "b", "d", "d/c", "e", "taken", "taken/full"]);
    receiver.stage(&pack(&[inline(b"late", b"x")])).unwrap();
    receiver.finish().unwrap();
    assert_eq!(names(space.path()), ["a", "b", "d", "d/c", "e", "late", "taken", "taken/full"]);
}

#[test]
fn the_last_of_two_equal_names_wins() {
    // On tmpfs, a file gets its final name without being staged.
    for space in [tempfile::tempdir(), tempfile::tempdir_in("/dev/shm")].into_iter().flatten() {
        let mut receiver = receiver(space.path());
        let unpacked = receiver
            .unpack(&pack(&[
                inline(b"a", b"first"),
                inline(b"a", b"second"),
                link(b"b", b"x"),
                inline(b"b", b"file"),
            ]))
            .unwrap();
        assert_eq!(unpacked.failures, []);
        receiver.finish().unwrap();
        assert_eq!(fs::read(space.path().join("a")).unwrap(), b"second");
        assert_eq!(fs::read(space.path().join("b")).unwrap(), b"file");
    }
}

#[test]
fn failures_at_the_sender_are_passed_on() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path());
    let sent = pack(&[(header(EntryKind::Failed), b"a/b", b"a/b: cannot read it\x1b[2J")]);
    let failures = receiver.unpack(&sent).unwrap().failures;
    assert_eq!(failures[0].path, b"a/b");
    assert_eq!(failures[0].text(), "a/b: cannot read it\\u{1b}[2J (at the sender)");
    assert_eq!(receiver.finish().unwrap().failed, 1);
}

#[test]
fn a_name_that_the_file_system_refuses_fails_alone() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path());
    // The path of 300 levels is long, but it is opened one component at a time.
    let deep = [b"0123456789/".repeat(300), b"x".to_vec()].concat();
    let unpacked = receiver.unpack(&pack(&[inline(&deep, b"x"), inline(b"b", b"x")])).unwrap();
    assert_eq!(unpacked.failures, []);
    receiver.finish().unwrap();
}

#[test]
fn metadata_of_too_many_directories_is_reported() {
    let space = tempfile::tempdir().unwrap();
    // Memory for two directories, and no spill file.
    let setup = Setup::default().with(|resources| resources.limits.dir_metadata_memory_max = 90);
    let mut receiver = receiver_with(space.path(), setup).unwrap();
    let directory = header(EntryKind::Directory);
    let last = EntryHeader { mode: 0o711, ..header(EntryKind::DirectoryFinal) };
    let pack = pack(&[
        (directory, b"a", b""),
        (directory, b"b", b""),
        (last, b"a", b""),
        (last, b"b", b""),
        (last, b"c", b""),
    ]);
    receiver.unpack(&pack).unwrap();
    let totals = receiver.finish().unwrap();
    assert_eq!((totals.failed, totals.failures.len()), (1, 1));
    assert!(totals.failures[0].text().contains("keep a provisional mode"));
}

#[test]
fn full_disk_stops_the_job_and_keeps_complete_files() {
    let space = tempfile::tempdir().unwrap();
    let Some(_small) = Mount::tmpfs_or_skip(space.path(), "size=256k") else { return };
    let mut receiver = receiver(space.path().join("to"));
    let content = vec![7; 100 << 10];
    let fits = pack(&[inline(b"fits", &content)]);
    assert_eq!(receiver.unpack(&fits).unwrap().failures, []);
    // The files of one pack are written concurrently, so any of them could find the disk full.
    fs::write(space.path().join("to/b"), "old").unwrap();
    let replacing = pack(&[inline(b"small", b"x"), inline(b"b", &content)]);
    assert_eq!(receiver.unpack(&replacing).unwrap().failures, []);
    let full = pack(&[inline(b"c", &content)]);
    let Err(TreeError::Destination(failure)) = receiver.unpack(&full) else { panic!("the disk is full") };
    assert_eq!(failure.code, ErrorCode::NoSpace);
    assert!(failure.text().starts_with("c: ") && failure.text().contains("free space"), "{}", failure.text());
    assert_eq!(receiver.publish().unwrap(), []);
    drop(receiver);
    assert_eq!(names(&space.path().join("to")), ["b", "fits", "small"]);
    assert!(fs::read(space.path().join("to/b")).unwrap() == content);
}

#[test]
fn partial_file_is_kept_while_the_disk_is_full() {
    let space = tempfile::tempdir().unwrap();
    let Some(small) = Mount::tmpfs_or_skip(space.path(), "size=9g") else { return };
    let sent = pack(&[object(1, b"image", 8 << 30)]);
    interrupt(space.path(), &sent, &vec![7; CHUNK_BYTES as usize]);
    // First there is no space for the resume map, then none for the missing data.
    let lacks =
        [("size=520k", "cannot create it"), ("size=1m", "in addition to the 0.5 MB already received")];
    for (size, reason) in lacks {
        small.remount(size);
        let mut next = receiver(space.path());
        let Err(TreeError::Destination(failure)) = next.unpack(&sent) else { panic!("the disk is full") };
        assert_eq!(failure.code, ErrorCode::NoSpace);
        assert!(failure.text().contains(reason), "{}", failure.text());
    }
    small.remount("size=9g");
    let mut last = receiver(space.path());
    assert_eq!(partly(last.unpack(&sent).unwrap()).held, [(0, u64::from(CHUNK_BYTES))]);
}

#[test]
fn complete_file_is_not_resent_and_needs_no_space_for_its_map() {
    let space = tempfile::tempdir().unwrap();
    let Some(small) = Mount::tmpfs_or_skip(space.path(), "size=9g") else { return };
    let size: u64 = 8 << 30;
    let sent = pack(&[object(1, b"image", size)]);
    let begun = interrupt(space.path(), &sent, b"");
    // The state that a process leaves if it is killed just before the rename.
    let time = SystemTime::UNIX_EPOCH + Duration::new(1_000_000_000, 5);
    handle(&begun).set_len(size).unwrap();
    handle(&begun).set_modified(time).unwrap();
    small.remount("size=4k");
    let mut next = receiver(space.path());
    let Err(TreeError::Destination(failure)) = next.unpack(&sent) else { panic!("the disk is full") };
    assert_eq!(failure.code, ErrorCode::NoSpace);
    small.remount("size=9g");
    let mut last = receiver(space.path());
    let found = partly(last.unpack(&sent).unwrap());
    assert_eq!(found.held, [(0, size)]);
    // The map has taken five pages, and a flush needs more.
    let partial = found.partial.as_ref().unwrap();
    let chunks = (size / u64::from(CHUNK_BYTES)) as u32;
    (0..chunks).for_each(|_| assert!(partial.begin()));
    partial.mark(0, chunks);
    small.remount("size=20k");
    partial.flush();
    last.commit(1).unwrap();
    assert_eq!(fs::metadata(space.path().join("image")).unwrap().len(), size);
}

/// Runs an attempt that is interrupted after a first chunk with this content. Its partial file stays.
fn interrupt(at: &Path, sent: &[u8], content: &[u8]) -> OpenPartial {
    let mut receiver = receiver(at);
    let begun = partly(receiver.unpack(sent).unwrap());
    let partial = begun.partial.as_ref().unwrap();
    assert!(partial.begin());
    handle(&begun).write_all_at(content, 0).unwrap();
    partial.mark(0, 1);
    begun
}

/// The partial file of the first object that a pack has announced.
fn partly(unpacked: Unpacked) -> OpenPartial {
    match unpacked.opened.into_iter().next().unwrap().opening {
        Opening::Write(partly) => partly,
        other => panic!("{other:?}"),
    }
}

#[test]
fn oversized_file_fails_alone_before_it_is_sent() {
    let Ok(space) = tempfile::tempdir_in("/dev/shm") else { return println!("skipped: no files in memory") };
    let mut receiver = receiver(space.path());
    let sent = pack(&[object(1, b"image", 1 << 44), object(2, b"fits", 1 << 20), inline(b"small", b"x")]);
    let unpacked = receiver.unpack(&sent).unwrap();
    let [failure] = &unpacked.failures[..] else { panic!("{:?}", unpacked.failures) };
    assert_eq!((failure.code, failure.object), (ErrorCode::NoSpace, Some(1)));
    assert!(failure.text().starts_with("image: needs 17.5 TB, and "), "{}", failure.text());
    assert_eq!(unpacked.opened.iter().map(|opened| opened.object).collect::<Vec<_>>(), [2]);
    drop(receiver);
    assert_eq!(names(space.path()), ["small"]);
}

#[test]
fn a_read_only_file_system_stops_the_job() {
    let space = tempfile::tempdir().unwrap();
    let Some(_small) = Mount::tmpfs_or_skip(space.path(), "size=256k,ro") else { return };
    let mut receiver = receiver(space.path());
    let Err(TreeError::Destination(failure)) = receiver.unpack(&pack(&[inline(b"a", b"x")])) else {
        panic!("nothing can be written");
    };
    assert!(failure.text().contains("mount it writable"), "{}", failure.text());
}

#[test]
fn full_nested_mount_blocks_no_other_file_but_fails_the_attempt() {
    let space = tempfile::tempdir().unwrap();
    let below = space.path().join("below");
    fs::create_dir(&below).unwrap();
    let Some(_small) = Mount::tmpfs_or_skip(&below, "size=64k") else { return };
    let mut receiver = receiver(space.path());
    let content = vec![7; 100 << 10];
    let sent = [inline(b"below/a", &content), object(1, b"below/large", 1 << 20), inline(b"b", &content)];
    let unpacked = receiver.unpack(&pack(&sent)).unwrap();
    assert_eq!((unpacked.failures.len(), unpacked.opened.len()), (2, 0));
    assert!(unpacked.failures.iter().all(|failure| failure.code == ErrorCode::NoSpace));
    let Err(TreeError::Destination(failure)) = receiver.finish() else { panic!("a file is missing") };
    assert_eq!((failure.code, failure.path.as_slice()), (ErrorCode::NoSpace, &b"below/large"[..]));
    assert_eq!(names(space.path()), ["b", "below"]);
}

#[test]
fn partial_file_on_a_full_nested_mount_blocks_no_other_file() {
    let space = tempfile::tempdir().unwrap();
    let below = space.path().join("below");
    fs::create_dir(&below).unwrap();
    let Some(small) = Mount::tmpfs_or_skip(&below, "size=9m") else { return };
    let sent = pack(&[object(1, b"below/image", 4 << 20), inline(b"b", b"x")]);
    interrupt(space.path(), &sent, &vec![7; CHUNK_BYTES as usize]);
    small.remount("size=1m");
    let mut next = receiver(space.path());
    let unpacked = next.unpack(&sent).unwrap();
    assert_eq!((unpacked.entries, unpacked.failures.len()), (1, 1));
    drop(next);
    small.remount("size=9m");
    let mut last = receiver(space.path());
    assert_eq!(partly(last.unpack(&sent).unwrap()).held, [(0, u64::from(CHUNK_BYTES))]);
}

/// A pack of deltas can expand to hundreds of megabytes.
#[test]
fn a_bounded_number_of_bytes_waits_for_a_flush() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path());
    let (content, full) = (vec![7; 500_000], BYTES_PER_FLUSH_MAX.div_ceil(500_000));
    let paths: Vec<_> = (0..=full).map(|number| space.path().join(number.to_string())).collect();
    for path in &paths {
        fs::write(path, "old").unwrap();
        receiver.stage(&pack(&[inline(path.file_name().unwrap().as_bytes(), &content)])).unwrap();
    }
    let placed = || paths.iter().filter(|path| fs::read(path).unwrap() == content).count() as u64;
    assert_eq!(placed(), full);
    assert_eq!(receiver.publish().unwrap(), []);
    assert_eq!(placed(), full + 1);
}

#[test]
fn own_directory_without_permissions_is_made_writable() {
    if crate::as_nobody::ran_as_nobody("receiving::own_directory_without_permissions_is_made_writable") {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    for mode in [0o500, 0o000] {
        let closed = space.path().join(format!("closed-{mode:o}"));
        fs::create_dir(&closed).unwrap();
        fs::set_permissions(&closed, std::os::unix::fs::PermissionsExt::from_mode(mode)).unwrap();
    }
    let mut receiver = receiver(space.path());
    let unpacked =
        receiver.unpack(&pack(&[inline(b"closed-500/a", b"x"), inline(b"closed-0/a", b"x")])).unwrap();
    assert_eq!(unpacked.failures, []);
    receiver.finish().unwrap();
}
