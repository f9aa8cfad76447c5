//! The partial files that a receiver leaves, and how the next attempt resumes them.
use crate::support::{Setup, handle, header, inline, names, object, pack, receiver, receiver_with};
use dwcp_abi::wire::{CHUNK_BYTES, EntryHeader, EntryKind};
use dwcp_fstree::{OpenPartial, Opening};
use dwcp_testkit::data::random_bytes;
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

const CHUNK: u64 = CHUNK_BYTES as u64;
const SIZE: u64 = 3 * CHUNK + 5;

fn content() -> Vec<u8> {
    random_bytes(SIZE as usize, 1)
}

fn open(receiver: &mut dwcp_fstree::Receiver, number: u64, mtime_s: i64) -> OpenPartial {
    let header = EntryHeader { object: number, size: SIZE, mtime_s, ..header(EntryKind::Object) };
    let mut opened = receiver.unpack(&pack(&[(header, b"d/large", b"")])).unwrap().opened;
    match opened.remove(0).opening {
        Opening::Write(partly) => partly,
        other => panic!("{other:?}"),
    }
}

fn write(partly: &OpenPartial, chunk: u64) {
    let (start, end) = (chunk * CHUNK, ((chunk + 1) * CHUNK).min(SIZE));
    let partial = partly.partial.as_ref().unwrap();
    assert!(partial.begin());
    handle(partly).write_all_at(&content()[start as usize..end as usize], start).unwrap();
    partial.mark(chunk as u32, 1);
}

/// Leaves a partial file with two of four chunks, and returns its path.
fn leave(space: &Path) -> PathBuf {
    let mut receiver = receiver(space.join("to"));
    let partly = open(&mut receiver, 1, 5);
    assert_eq!(partly.held, []);
    write(&partly, 3);
    write(&partly, 1);
    drop(receiver);
    assert!(!partly.partial.unwrap().begin(), "no write can start after the attempt has ended");
    let left = names(space).into_iter().find(|name| name.contains(".dwcp.")).expect("a partial file exists");
    space.join(left)
}

#[test]
fn written_chunks_are_resumed_under_another_object_number() {
    let space = tempfile::tempdir().unwrap();
    leave(space.path());
    let mut receiver = receiver(space.path().join("to"));
    let partly = open(&mut receiver, 9, 5);
    assert_eq!(partly.held, [(CHUNK, 2 * CHUNK), (3 * CHUNK, SIZE)]);
    write(&partly, 0);
    write(&partly, 2);
    receiver.commit(9).unwrap();
    receiver.finish().unwrap();
    assert_eq!(names(space.path()), ["to", "to/d", "to/d/large"]);
    assert!(fs::read(space.path().join("to/d/large")).unwrap() == content(), "the resume map was removed");
}

#[test]
fn unmarked_data_is_cleared_on_resume() {
    let space = tempfile::tempdir().unwrap();
    let left = File::options().write(true).open(leave(space.path())).unwrap();
    left.write_all_at(&[1; 4096], 2 * CHUNK).unwrap();
    let mut receiver = receiver(space.path().join("to"));
    let partly = open(&mut receiver, 1, 5);
    assert_eq!(partly.held, [(CHUNK, 2 * CHUNK), (3 * CHUNK, SIZE)]);
    let mut found = vec![2; SIZE as usize];
    handle(&partly).read_exact_at(&mut found, 0).unwrap();
    let mut expected = content();
    expected[..CHUNK as usize].fill(0);
    expected[2 * CHUNK as usize..3 * CHUNK as usize].fill(0);
    assert!(found == expected);
}

#[test]
fn damaged_or_outdated_partial_file_is_not_resumed() {
    for damage in 0..5 {
        let space = tempfile::tempdir().unwrap();
        let left = leave(space.path());
        let file = File::options().write(true).open(&left).unwrap();
        let length = file.metadata().unwrap().len();
        match damage {
            0 => {}
            1 => file.set_len(length - 1).unwrap(),
            2 => file.write_all_at(b"x", SIZE.next_multiple_of(4096) + 20).unwrap(),
            3 => fs::hard_link(&left, space.path().join("other")).unwrap(),
            _ => {
                fs::remove_file(&left).unwrap();
                std::os::unix::fs::symlink("/dev/null", &left).unwrap();
            }
        }
        let mut receiver = receiver(space.path().join("to"));
        let mtime = if damage == 0 { 6 } else { 5 };
        assert_eq!(open(&mut receiver, 1, mtime).held, [], "damage {damage}");
        receiver.abandon();
        assert!(!names(space.path()).iter().any(|name| name.contains(".dwcp.")), "damage {damage}");
    }
}

#[test]
fn complete_file_that_was_not_renamed_is_reused() {
    let space = tempfile::tempdir().unwrap();
    let left = leave(space.path());
    let file = File::options().write(true).open(&left).unwrap();
    file.write_all_at(&content(), 0).unwrap();
    file.set_len(SIZE).unwrap();
    file.set_modified(SystemTime::UNIX_EPOCH + Duration::new(5, header(EntryKind::Object).mtime_ns)).unwrap();
    let mut receiver = receiver(space.path().join("to"));
    assert_eq!(open(&mut receiver, 1, 5).held, [(0, SIZE)]);
    receiver.commit(1).unwrap();
    receiver.finish().unwrap();
    assert!(fs::read(space.path().join("to/d/large")).unwrap() == content());
}

/// The bytes that this thread has read from storage, or 0 if the kernel does not count them.
fn read_from_disk() -> u64 {
    let stats = fs::read_to_string("/proc/thread-self/io").unwrap_or_default();
    let count = stats.lines().find_map(|line| line.strip_prefix("read_bytes: "));
    count.and_then(|count| count.parse().ok()).unwrap_or(0)
}

/// A write may have failed with the error reported only to a process that has exited, while the page cache still has
/// the data.
#[test]
fn resumed_chunks_are_read_from_disk() {
    let space = tempfile::tempdir().unwrap();
    let left = File::open(leave(space.path())).unwrap();
    left.sync_all().unwrap();
    let read = || {
        let before = read_from_disk();
        left.read_exact_at(&mut vec![0; CHUNK as usize], CHUNK).unwrap();
        read_from_disk() - before
    };
    posix_fadvise(&left, 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
    if read() == 0 {
        return println!("skipped: the kernel does not say what is read from this file system");
    }
    let mut receiver = receiver(space.path().join("to"));
    assert_eq!(open(&mut receiver, 1, 5).held, [(CHUNK, 2 * CHUNK), (3 * CHUNK, SIZE)]);
    assert!(read() > 0, "the data was read from the page cache");
}

#[test]
fn own_orphans_are_removed_at_the_end_and_others_stay() {
    let space = tempfile::tempdir().unwrap();
    leave(space.path());
    let directory = space.path().join("to/d");
    // A file that is about to be renamed already has the old mtime of its source.
    let other = directory.join(".dwcp.0000000000000007.k0000000000000000000000000000abce.part");
    File::create(&other).unwrap().set_modified(SystemTime::UNIX_EPOCH).unwrap();
    let mut receiver = receiver(space.path().join("to"));
    receiver.unpack(&pack(&[object(1, b"d/other", 3)])).unwrap();
    receiver.commit(1).unwrap();
    receiver.finish().unwrap();
    assert_eq!(names(&directory), [other.file_name().unwrap().to_str().unwrap(), "other"]);
}

#[test]
fn orphans_do_not_stop_a_file_from_replacing_their_directory() {
    let space = tempfile::tempdir().unwrap();
    leave(space.path());
    let mut receiver = receiver(space.path().join("to"));
    assert_eq!(receiver.unpack(&pack(&[inline(b"d", b"file")])).unwrap().failures, []);
    receiver.finish().unwrap();
    assert_eq!(names(space.path()), ["to", "to/d"]);
    assert_eq!(fs::read(space.path().join("to/d")).unwrap(), b"file");
}

#[test]
fn two_objects_of_one_path_do_not_share_a_file() {
    let space = tempfile::tempdir().unwrap();
    let mut receiver = receiver(space.path().join("to"));
    let (first, second) = (open(&mut receiver, 1, 5), open(&mut receiver, 2, 5));
    assert_ne!(handle(&first).metadata().unwrap().ino(), handle(&second).metadata().unwrap().ino());
    (0..4).for_each(|chunk| write(&first, chunk));
    receiver.commit(1).unwrap();
    assert!(fs::read(space.path().join("to/d/large")).unwrap() == content());
    receiver.abandon();
    assert_eq!(names(space.path()), ["to", "to/d", "to/d/large"]);
}

#[test]
fn only_files_placed_by_an_earlier_attempt_are_skipped() {
    let space = tempfile::tempdir().unwrap();
    let path = space.path().join("file");
    let mut entry = crate::support::inline(b"file", b"new");
    (entry.0.mtime_s, entry.0.mtime_ns) = (5, 0);
    let put = |since: Option<(i64, i64)>| {
        fs::write(&path, "old").unwrap();
        let time = SystemTime::UNIX_EPOCH + Duration::from_secs(5);
        File::options().write(true).open(&path).unwrap().set_modified(time).unwrap();
        let setup = Setup::default().placed_since(since);
        let mut receiver = receiver_with(space.path(), setup).unwrap();
        receiver.unpack(&pack(&[entry])).unwrap();
        receiver.finish().unwrap();
        fs::read(&path).unwrap()
    };
    assert_eq!(put(None), b"new");
    assert_eq!(put(Some((i64::MAX, 0))), b"new");
    assert_eq!(put(Some((0, 0))), b"old");
}
