//! Large images: only changed pages are sent, moved data is still found, and holes cost nothing.
use std::fs::{self, File};
use std::os::unix::fs::{FileExt as _, MetadataExt as _};
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::{Access, Counts, Outcome, PauseJob};
use dwcp_abi::wire::{SEGMENT_BYTES, TreeOptions};
use dwcp_baselines::COMPARED_BYTES_MIN;
use dwcp_fstree::holes;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};
use tempfile::TempDir;

use crate::pair::data::{files, is_temporary};
use crate::pair::node::{CLEAR, Node, Shape, pair_over};

/// The last segment is short and ends within a page.
const SIZE: usize = COMPARED_BYTES_MIN as usize + 70_005;
const TIB: u64 = 1 << 40;
const PAGE: usize = 4096;

struct Fixture {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    proxy: FaultProxy,
    jobs: u64,
}

impl Fixture {
    /// Two nodes on a path that is slow enough for deltas. The sender stores no baselines.
    fn new(shape: Shape, access: Access) -> Self {
        let listen = address();
        let proxy = FaultProxy::stalling_after(&listen, u64::MAX);
        let (directory, mut sender, mut receiver) = pair_over(shape, &listen, &proxy.address);
        for node in [&mut sender, &mut receiver] {
            node.enable_deltas();
        }
        (sender.transport.baseline_store_bytes, receiver.access) = (0, access);
        sender.know(&[receiver.named("peer", &proxy.address)]);
        receiver.know(&[sender.named("peer", "")]);
        Self { directory, sender, receiver, proxy, jobs: 0 }
    }

    fn source(&self) -> PathBuf {
        self.directory.path().join("image")
    }

    fn arrived(&self) -> PathBuf {
        self.receiver.export().join("image")
    }

    fn start(&mut self, attempt: u32) {
        self.jobs += u64::from(attempt == 1);
        let source = self.source();
        self.sender.send_again((self.jobs, attempt), &[&source], "data/");
    }

    #[track_caller]
    fn finish(&mut self) -> Counts {
        let end = self.sender.end_of(self.jobs);
        end.assert_done();
        assert_same_data(&self.source(), &self.arrived());
        assert_eq!(end.counts.bytes_done, end.counts.bytes_total);
        end.counts
    }

    /// Sends the source, and returns the bytes on the wire.
    #[track_caller]
    fn send(&mut self) -> u64 {
        self.start(1);
        self.finish().bytes_wire
    }

    /// Pauses the job once the receiver's partial file has this many allocated bytes.
    fn pause_after(&mut self, bytes: u64) {
        let export = self.receiver.export();
        let allocated =
            |name: &PathBuf| fs::metadata(export.join(name)).map_or(0, |found| found.blocks() * 512);
        self.receiver.until("a part has arrived", |_| {
            files(&export).iter().any(|name| is_temporary(name) && allocated(name) >= bytes)
        });
        let worker = (self.jobs % u64::from(self.sender.attached().workers)) as usize;
        self.sender.submit(worker, &dwcp_abi::ipc::Command::Pause(PauseJob { job: self.jobs }));
        self.sender.end_of(self.jobs).assert_outcome(Outcome::Interrupted, &[]);
        self.proxy.open();
    }
}

fn write_at(path: &Path, bytes: &[u8], offset: u64) {
    File::options().write(true).open(path).unwrap().write_all_at(bytes, offset).unwrap();
}

fn create_sparse(path: &Path, size: u64) {
    File::create(path).unwrap().set_len(size).unwrap();
}

/// Compares every range in which either file has data.
#[track_caller]
fn assert_same_data(source: &Path, arrived: &Path) {
    let files = [source, arrived].map(|path| File::open(path).unwrap());
    let size = files[0].metadata().unwrap().len();
    assert_eq!(files[1].metadata().unwrap().len(), size);
    let mut ranges: Vec<_> = (files.iter())
        .flat_map(|file| holes(&file.try_clone().unwrap().into(), size, 1 << 20).collect::<Vec<_>>())
        .collect();
    ranges.dedup();
    for range in ranges {
        let [own, other] = files.each_ref().map(|file| {
            let mut bytes = vec![0; range.length as usize];
            file.read_exact_at(&mut bytes, range.offset).unwrap();
            bytes
        });
        assert!(own == other, "{range:?} differs");
    }
}

#[test]
fn only_changed_pages_are_sent_and_moved_data_is_found() {
    let mut fixture = Fixture::new(Shape { workers: 2, ..CLEAR }, Access::ReadWrite);
    let (source, old) = (fixture.source(), random_bytes(SIZE, 1));
    fs::write(fixture.arrived(), &old).unwrap();
    fs::write(&source, &old).unwrap();
    let pages = random_bytes(40 * PAGE, 2);
    for (index, page) in pages.chunks(PAGE).enumerate() {
        write_at(&source, page, (index * index * 10 * PAGE) as u64);
    }
    write_at(&source, b"end", SIZE as u64 - 3);
    let wire = fixture.send();
    assert!(wire < pages.len() as u64 * 6 / 5, "{wire}");

    // One block moves, and bytes are inserted near the end, which shifts the rest and lengthens the file.
    let mut new = fs::read(&source).unwrap();
    new.copy_within(1..3 << 20, 20 << 20);
    new.splice(50 << 20..50 << 20, random_bytes(1000, 3));
    new[40 << 20] ^= 1;
    fs::write(&source, &new).unwrap();
    let wire = fixture.send();
    assert!(wire < 300_000, "{wire}");
}

/// The signature of this file would have 160 kB.
#[test]
fn an_appended_log_needs_no_signature() {
    let mut fixture = Fixture::new(CLEAR, Access::ReadWrite);
    let log = random_bytes(21 << 20, 1);
    let segment = SEGMENT_BYTES as usize;
    // The old version ends within a page, within the first page of a segment, and at the end of a segment.
    for old_size in [(20 << 20) + 100_001, (20 << 20) + 7, 20 << 20] {
        for added in [1, 10_000, 3 * segment] {
            fs::write(fixture.arrived(), &log[..old_size]).unwrap();
            fs::write(fixture.source(), &log[..old_size + added]).unwrap();
            let before = fixture.proxy.bytes();
            let sent = fixture.send();
            let both_ways = fixture.proxy.bytes() - before;
            assert!(sent < (added + 3 * PAGE) as u64, "{old_size} + {added}: {sent}");
            assert!(both_ways < added as u64 + 80_000, "{old_size} + {added}: {both_ways}");
        }
    }
}

/// The receiver pads the end of its file with zeros before it sums the pages.
#[test]
fn appended_zeros_are_not_copied_from_beyond_the_old_version() {
    let mut fixture = Fixture::new(CLEAR, Access::ReadWrite);
    let old = random_bytes((17 << 20) + 50_001, 1);
    fs::write(fixture.arrived(), &old).unwrap();
    fs::write(fixture.source(), [old, vec![0; 5 * PAGE], vec![1; 9]].concat()).unwrap();
    let wire = fixture.send();
    assert!(wire < 3 * PAGE as u64, "{wire}");
}

#[test]
fn an_interrupted_comparison_resumes() {
    let mut fixture = Fixture::new(CLEAR, Access::ReadWrite);
    let mut content = random_bytes(SIZE, 1);
    fs::write(fixture.arrived(), &content).unwrap();
    // New data is sent last, and the proxy holds it back.
    content[SIZE - (900 << 10)..].copy_from_slice(&random_bytes(900 << 10, 2));
    fs::write(fixture.source(), &content).unwrap();
    fixture.proxy.allow(300_000);
    fixture.start(1);
    fixture.pause_after(SIZE as u64 / 2);
    fixture.start(2);
    let counts = fixture.finish();
    assert!(counts.bytes_resumed > SIZE as u64 / 4 && counts.bytes_wire < 2 << 20, "{counts:?}");
}

#[test]
fn a_write_only_peer_compares_only_with_its_own_unmodified_file() {
    let mut fixture = Fixture::new(CLEAR, Access::Write);
    let (source, arrived, data) = (fixture.source(), fixture.arrived(), random_bytes(1 << 20, 1));
    for path in [&source, &arrived] {
        create_sparse(path, TIB);
        write_at(path, &data, TIB / 2);
    }
    assert!(fixture.send() > data.len() as u64, "another user's file has the same content");
    assert!(fixture.send() < data.len() as u64 / 10, "the peer's own file");
    let copy = fixture.receiver.export().join("copy");
    create_sparse(&copy, TIB);
    write_at(&copy, &data, TIB / 2);
    fs::rename(&copy, &arrived).unwrap();
    assert!(fixture.send() > data.len() as u64, "another user has replaced it");

    let dense = random_bytes(SIZE, 2);
    for path in [&source, &arrived] {
        fs::remove_file(path).unwrap();
        fs::write(path, &dense).unwrap();
    }
    assert!(fixture.send() > SIZE as u64, "another user's file without holes");
}

/// Hashing the holes of this file would take minutes, far beyond the test's timeout.
#[test]
fn holes_are_neither_read_nor_hashed() {
    let mut fixture = Fixture::new(Shape { workers: 2, ..CLEAR }, Access::ReadWrite);
    let (source, data) = (fixture.source(), random_bytes(8 << 20, 1));
    create_sparse(&source, TIB + 5);
    for (index, block) in data.chunks(1 << 20).enumerate() {
        write_at(&source, block, TIB / 8 * index as u64 + 12_345);
    }
    // The second attempt reads the file back.
    fixture.proxy.allow(5 << 20);
    fixture.start(1);
    fixture.pause_after(1 << 20);
    fixture.start(2);
    assert!(fixture.finish().bytes_resumed > 0);
    assert!(fs::metadata(fixture.arrived()).unwrap().blocks() * 512 < 2 * data.len() as u64);

    // A source that is open for writing is read twice. The data that is only at the receiver must become a hole.
    let _writer = File::options().write(true).open(&source).unwrap();
    write_at(&source, b"new", TIB / 8 + 500_000);
    write_at(&fixture.arrived(), b"old", TIB / 3);
    let wire = fixture.send();
    assert!(wire < 100_000, "{wire}");

    fixture.sender.tree = TreeOptions::CHECKSUM;
    write_at(&fixture.arrived(), &[0; PAGE], TIB / 5);
    assert!(fixture.send() < 1000, "written zeros equal a hole");
    write_at(&fixture.arrived(), b"old", TIB / 5);
    assert!(fixture.send() > 1000);
}

#[test]
fn holes_are_skipped_with_checksum_digests_too() {
    let (directory, mut sender, receiver) = crate::pair::node::pair(CLEAR);
    let source = receiver.export().join("image");
    create_sparse(&source, TIB);
    write_at(&source, &random_bytes(PAGE, 1), TIB / 3);
    let arrived = directory.path().join("fetched");
    sender.fetch(1, &["data/image"], &arrived);
    sender.end_of(1).assert_done();
    assert_same_data(&source, &arrived);
}
