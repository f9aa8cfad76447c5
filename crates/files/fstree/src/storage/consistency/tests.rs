//! Sources that are renamed, rewritten or changed through a shared mapping between the first read and the check.
use super::*;
use crate::source::source_file::{SmallRead, read_small_file};
use crate::{Content, DigestKind, StreamedVersion};
use dwcp_abi::wire::PART_BYTES;
use dwcp_sys::shm::SharedMemory;
use dwcp_testkit::mount::Mount;
use dwcp_testkit::{Need, require, until};
use nix::sys::statfs::{EXT4_SUPER_MAGIC, TMPFS_MAGIC};
use std::fs::File;
use std::os::fd::AsFd;
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};

/// A shared mapping whose pages are dirty, and its file opened for reading.
fn mapped(bytes: usize) -> (SharedMemory, OwnedFd) {
    let created = SharedMemory::create(c"source", bytes).unwrap();
    let path = format!("/proc/self/fd/{}", created.as_fd().as_raw_fd());
    // The kernel does not count the descriptor of memfd_create(2) as a writer.
    let writer = File::options().read(true).write(true).open(&path).unwrap();
    let memory = SharedMemory::open(writer.into(), bytes).unwrap();
    memory.words().iter().for_each(|word| word.store(0, Ordering::SeqCst));
    (memory, File::open(path).unwrap().into())
}

fn opened(file: &OwnedFd) -> Content {
    let content = Content::of_file(file.try_clone().unwrap()).unwrap();
    content.note_writers();
    content
}

/// Reads a file, runs `meanwhile`, and checks the file.
fn check_after(file: &OwnedFd, meanwhile: impl FnOnce()) -> FinalCheck {
    let content = opened(file);
    let digest = DigestKind::Blake3.of_file(file, content.size()).unwrap().unwrap();
    meanwhile();
    content.check(DigestKind::Blake3, digest)
}

fn check_file_after(meanwhile: impl FnOnce(&Path, &Path)) -> FinalCheck {
    let space = tempfile::tempdir().unwrap();
    let (path, other) = (space.path().join("file"), space.path().join("other"));
    fs::write(&path, [1; 5000]).unwrap();
    let file = File::open(&path).unwrap().into();
    // A coarse clock must advance, or the next change gets the same timestamps.
    let written = FileStamp::of_file(&file).unwrap().ctime;
    while FileStamp::of_file(File::create(&other).unwrap()).unwrap().ctime <= written {}
    fs::remove_file(&other).unwrap();
    check_after(&file, || meanwhile(&path, &other))
}

fn write_at(path: &Path, offset: u64) -> File {
    let file = File::options().write(true).open(path).unwrap();
    file.write_all_at(&[2], offset).unwrap();
    file
}

#[test]
fn changes_of_names_and_appended_bytes_are_accepted() {
    let changes: [fn(&Path, &Path); 5] = [
        |path, other| fs::rename(path, other).unwrap(),
        |path, other| fs::hard_link(path, other).unwrap(),
        |path, _| fs::remove_file(path).unwrap(),
        |path, other| fs::write(other, "new").and_then(|()| fs::rename(other, path)).unwrap(),
        |path, _| drop(write_at(path, 5000)),
    ];
    for (number, change) in changes.into_iter().enumerate() {
        assert_eq!(check_file_after(change), FinalCheck::Unchanged, "{number}");
    }
}

#[test]
fn a_write_is_detected_even_with_the_mtime_restored_and_a_rename() {
    assert_eq!(check_file_after(|path, _| drop(write_at(path, 7))), FinalCheck::Changed);
    let hidden = check_file_after(|path, other| {
        let modified = fs::metadata(path).unwrap().modified().unwrap();
        write_at(path, 7).set_modified(modified).unwrap();
        fs::rename(path, other).unwrap();
    });
    assert_eq!(hidden, FinalCheck::Changed);
    let removed = check_file_after(|path, _| {
        write_at(path, 7);
        fs::remove_file(path).unwrap();
    });
    assert_eq!(removed, FinalCheck::Removed);
}

#[test]
fn a_store_through_a_mapping_is_detected_even_if_the_writer_is_gone() {
    let (memory, file) = mapped(1 << 20);
    let before = FileStamp::of_file(&file).unwrap();
    assert_eq!(check_after(&file, || ()), FinalCheck::Unchanged);
    let check = check_after(&file, move || memory.words()[9].store(1, Ordering::SeqCst));
    assert_ne!(check, FinalCheck::Unchanged);
    assert_eq!(FileStamp::of_file(&file).unwrap(), before, "the timestamps show nothing");
}

#[test]
fn a_file_without_writers_is_not_read_again() {
    let (memory, file) = mapped(1 << 20);
    drop(memory);
    // A child that another test has just forked keeps the descriptor until it executes its program.
    until("the last writer to close the file", || lease::has_writer(&file) == Ok(false));
    let content = opened(&file);
    assert_eq!(content.check_by(|| panic!("a second read")), FinalCheck::Unchanged);
    assert!(!content.duplicate().is_untouched(), "a writer is assumed unless it was ruled out");
}

#[test]
fn without_a_lease_recent_files_and_memory_files_are_read_again() {
    let ext4 = &FileSystem { device: 0, kind: EXT4_SUPER_MAGIC, backend: None.into() };
    let tmpfs = &FileSystem { device: 0, kind: TMPFS_MAGIC, backend: None.into() };
    assert!(may_have_dirty_pages(ext4, 10) && may_have_dirty_pages(ext4, -10));
    assert!(!may_have_dirty_pages(ext4, 3600) && may_have_dirty_pages(tmpfs, 3600));
}

#[test]
fn the_parts_of_a_stream_must_match_each_other() {
    for is_changed in [false, true] {
        let (memory, file) = mapped(PART_BYTES as usize + 8);
        let mut version = StreamedVersion::default();
        let content = opened(&file);
        let zeros = |bytes: usize| *blake3::hash(&vec![0; bytes]).as_bytes();
        assert_eq!(version.check_part(&content, 1, zeros(PART_BYTES as usize)), FinalCheck::Unchanged);
        memory.words()[0].store(is_changed.into(), Ordering::SeqCst);
        assert_eq!(version.check_part(&content, 2, zeros(8)) != FinalCheck::Unchanged, is_changed);
    }
}

/// The writer increments the first word and then the last, so no version has a last word above the first.
#[test]
fn a_small_file_is_never_packed_torn() {
    for bytes in [BUFFER_BYTES, 128 << 10] {
        let ((memory, file), is_done) = (mapped(bytes), AtomicBool::new(false));
        let words = memory.words();
        let read = || {
            let read = read_small_file(&file, fstat(&file).unwrap(), 1 << 20).unwrap();
            assert!(matches!(read, SmallRead::Whole(..) | SmallRead::Changed));
            let SmallRead::Whole(content, _) = read else { return None };
            Some(u64::from_ne_bytes(*content.last_chunk()?) > u64::from_ne_bytes(*content.first_chunk()?))
        };
        let torn = std::thread::scope(|scope| {
            scope.spawn(|| {
                while !is_done.load(Ordering::SeqCst) {
                    words[0].fetch_add(1, Ordering::SeqCst);
                    words[words.len() - 1].fetch_add(1, Ordering::SeqCst);
                }
            });
            let torn = std::panic::catch_unwind(|| (0..2000).filter(|_| read() == Some(true)).count());
            is_done.store(true, Ordering::SeqCst);
            torn
        });
        assert_eq!((torn.unwrap(), read()), (0, Some(false)), "{bytes} bytes");
    }
}

/// The kernel grants a lease there although a mapping can still change the file.
#[test]
fn a_recent_file_on_overlayfs_is_read_twice() {
    if !require(&[Need::Mounts]) {
        return;
    }
    let space = tempfile::tempdir().unwrap();
    let [lower, upper, work, merged] =
        ["lower", "upper", "work", "merged"].map(|name| space.path().join(name));
    [&lower, &upper, &work, &merged].into_iter().for_each(|directory| fs::create_dir(directory).unwrap());
    let options =
        format!("lowerdir={},upperdir={},workdir={}", lower.display(), upper.display(), work.display());
    let overlay = Mount::new("overlay", "overlay", merged.clone(), &options).unwrap();
    fs::write(merged.join("file"), [1; 2 * BUFFER_BYTES]).unwrap();
    let file = OwnedFd::from(File::open(merged.join("file")).unwrap());
    drop(overlay);
    assert!(needs_second_read(&file, &FileSystem::of(&file), &FileStamp::of_file(&file).unwrap()));
}
