//! A sparse file stays sparse at the receiver, and a fully allocated one stays allocated.
use std::fs::{self, File};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::Path;

use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_testkit::data::random_bytes;

use crate::pair::node::{CLEAR, Shape, pair};

const CHUNK: u64 = CHUNK_BYTES as u64;
/// The last chunk is smaller, and ends within a page.
const SIZE: u64 = 15 * CHUNK + 70_005;
/// Allowance for file system metadata that tracks the same holes.
const SLACK: u64 = 64 << 10;

/// A file's allocated size in bytes.
fn taken(path: &Path) -> u64 {
    fs::metadata(path).unwrap().blocks() * 512
}

#[track_caller]
fn assert_as_thin(source: &Path, arrived: &Path) {
    assert!(fs::read(source).unwrap() == fs::read(arrived).unwrap(), "the content differs");
    let (before, after) = (taken(source), taken(arrived));
    assert!(after <= before + SLACK, "{before} bytes became {after}");
}

#[test]
fn holes_arrive_as_holes_and_written_zeros_as_zeros() {
    let (directory, mut sender, receiver) = pair(Shape { workers: 2, ..CLEAR });
    let (thin, thick) = (receiver.export().join("thin"), directory.path().join("thick"));
    let file = File::create_new(&thin).unwrap();
    file.set_len(SIZE).unwrap();
    // Write data at a different offset in every chunk but one, so that only that chunk is skipped entirely.
    for chunk in (0..16).filter(|chunk| *chunk != 7) {
        file.write_all_at(&random_bytes(5000, chunk), chunk * CHUNK + chunk * 4300).unwrap();
    }
    if taken(&thin) > SIZE / 4 {
        return println!("skipped: no holes in files of {}", directory.path().display());
    }
    let sent = directory.path().join("sent");
    fs::create_dir(&sent).unwrap();
    sender.fetch(1, &["data/thin"], &sent);
    sender.end_of(1).assert_done();
    assert_as_thin(&thin, &sent.join("thin"));

    // Files on tmpfs use a different write path.
    match tempfile::tempdir_in("/dev/shm") {
        Ok(memory) => {
            sender.fetch(2, &["data/thin"], memory.path());
            sender.end_of(2).assert_done();
            assert_as_thin(&thin, &memory.path().join("thin"));
        }
        Err(error) => println!("skipped: no files in memory: {error}"),
    }

    fs::write(&thick, vec![0; 2 << 20]).unwrap();
    File::open(&thick).unwrap().sync_all().unwrap();
    if taken(&thick) < 2 << 20 {
        return println!("skipped: zeros take no room in {}", directory.path().display());
    }
    sender.send(3, &[&thick], "data/");
    sender.end_of(3).assert_done();
    assert!(taken(&receiver.export().join("thick")) >= 2 << 20);
}
