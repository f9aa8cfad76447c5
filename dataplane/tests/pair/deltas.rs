//! A file's next version is sent as a delta, even if either side's assumptions about the other are wrong.
use std::fs;
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicU32, Ordering};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{BaselinesQuery, Command};
use dwcp_abi::shm::WorkerCounter;
use dwcp_abi::wire::{FrameHeader, FrameKind};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};
use tempfile::TempDir;

use crate::pair::data::assert_same;
use crate::pair::events::{End, ObservedEvent};
use crate::pair::node::{CLEAR, Node, Shape, TIMEOUT, pair, pair_over};

/// Larger than a baseline that is searched in memory.
const LARGE: usize = 40_000_000;
const SMALL: usize = 3_000_001;

struct Fixture {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    proxy: FaultProxy,
    jobs: u64,
}

impl Fixture {
    /// Two nodes that have transferred two files, on a path slow enough for deltas.
    fn new(shape: Shape) -> Self {
        let listen = address();
        let proxy = FaultProxy::stalling_after(&listen, u64::MAX);
        let (directory, mut sender, mut receiver) = pair_over(shape, &listen, &proxy.address);
        for node in [&mut sender, &mut receiver] {
            node.enable_deltas();
        }
        sender.know(&[receiver.named("peer", &proxy.address)]);
        receiver.know(&[sender.named("peer", "")]);
        let mut fixture = Self { directory, sender, receiver, proxy, jobs: 0 };
        fs::create_dir(fixture.source()).unwrap();
        fs::write(fixture.source().join("large"), random_bytes(LARGE, 1)).unwrap();
        fs::write(fixture.source().join("small"), random_bytes(SMALL, 2)).unwrap();
        let first = fixture.send();
        assert_eq!(first.counts.bytes_total, (LARGE + SMALL) as u64);
        assert!(first.counts.bytes_wire > first.counts.bytes_total, "nothing was there");
        fixture.wait_for_kept(2);
        fixture
    }

    fn source(&self) -> PathBuf {
        self.directory.path().join("source")
    }

    fn arrived(&self, name: &str) -> PathBuf {
        self.receiver.export().join("source").join(name)
    }

    fn send(&mut self) -> End {
        self.jobs += 1;
        let source = self.source();
        self.sender.send(self.jobs, &[&source], "data/");
        let end = self.sender.end_of(self.jobs);
        end.assert_done();
        assert_same(&source, &self.receiver.export().join("source"));
        end
    }

    fn wait_for_kept(&mut self, versions: usize) {
        let kept = self.sender.root.join("state/baselines");
        let is_copy = |name: &std::ffi::OsStr| name == "copy";
        self.sender.until("what was sent is kept", |_| {
            let names = fs::read_dir(&kept).unwrap().map(|entry| entry.unwrap().file_name());
            names.filter(|name| !is_copy(name)).count() == versions
        });
    }

    fn undecodable_chunks(&mut self) -> u64 {
        self.receiver.counter(WorkerCounter::DeltaChunksUndecodable)
    }
}

/// Inserts bytes near the start, which shifts everything, and changes bytes throughout.
fn next_version(path: &Path) {
    let mut content = fs::read(path).unwrap();
    let inserted = random_bytes(1000, 99);
    content.splice(5000..5000, inserted);
    for at in (0..content.len()).step_by(97_001) {
        content[at] ^= 0x55;
    }
    fs::write(path, content).unwrap();
}

fn sends_deltas(shape: Shape) {
    let mut fixture = Fixture::new(shape);
    for name in ["large", "small"] {
        next_version(&fixture.source().join(name));
    }
    let second = fixture.send();
    assert!(second.counts.bytes_wire < second.counts.bytes_total / 50, "{:?}", second.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
    fixture.wait_for_kept(4);
    let third = fixture.send();
    assert!(third.counts.bytes_wire < 20_000, "nothing differs: {:?}", third.counts);
}

#[test]
fn next_version_is_sent_as_a_delta() {
    sends_deltas(CLEAR);
}

/// The files are too small for the path to be measured, so its limit counts as its rate.
#[test]
fn on_a_fast_path_only_a_file_with_an_earlier_version_is_stored() {
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    for node in [&mut sender, &mut receiver] {
        node.enable_deltas();
        node.transport.pacing_bytes_per_s = 200_000_000;
    }
    let address = receiver.address().to_owned();
    sender.know(&[receiver.named("peer", &address)]);
    receiver.know(&[sender.named("peer", "")]);
    fs::write(receiver.export().join("updated"), &random_bytes(300_000, 6)[1000..]).unwrap();
    let store = sender.root.join("state/baselines");
    let mut send = |job: u64, name: &str| {
        let content = random_bytes(300_000, 2 * job);
        let source = directory.path().join(name);
        fs::write(&source, &content).unwrap();
        sender.send(job, &[&source], "data/");
        sender.end_of(job).assert_done();
        store.join(format!("{:032x}", u128::from_be_bytes(dwcp_compression::content_id(&content).0)))
    };
    // This job opens the lanes, which gives the path an estimate.
    send(1, "first");
    let new = send(2, "new");
    let updated = send(3, "updated");
    sender.until("the update is stored", |_| updated.exists());
    assert!(!new.exists());
}

#[test]
fn deltas_cross_encrypted_lanes_of_two_workers() {
    sends_deltas(Shape { workers: 2, encrypt: true, ..CLEAR });
}

#[test]
fn baseline_survives_a_restart_and_a_corrupt_one_is_replaced() {
    let mut fixture = Fixture::new(CLEAR);
    next_version(&fixture.source().join("small"));
    let kept = fixture.sender.root.join("state/baselines");
    for entry in fs::read_dir(&kept).unwrap().map(Result::unwrap) {
        let mut content = fs::read(entry.path()).unwrap();
        if content.len() == LARGE {
            content[7_000_000] ^= 1;
            fs::write(entry.path(), content).unwrap();
        }
    }
    fixture.sender.kill_and_restart();
    fixture.sender.know(&[fixture.receiver.named("peer", &fixture.proxy.address)]);
    let end = fixture.send();
    let wire = end.counts.bytes_wire as usize;
    assert!(wire < LARGE / 100, "the receiver has said what it has of the large one: {wire}");
    fixture.wait_for_kept(3);
    for entry in fs::read_dir(&kept).unwrap().map(Result::unwrap) {
        let content = u128::from_be_bytes(dwcp_compression::content_id(&fs::read(entry.path()).unwrap()).0);
        assert_eq!(entry.file_name().to_str().unwrap(), format!("{content:032x}"));
    }
}

#[test]
fn unrelated_file_at_the_receiver_falls_back_to_a_full_send() {
    let mut fixture = Fixture::new(CLEAR);
    next_version(&fixture.source().join("small"));
    fs::write(fixture.arrived("small"), random_bytes(SMALL, 77)).unwrap();
    fs::remove_file(fixture.arrived("large")).unwrap();
    let end = fixture.send();
    assert!(end.counts.bytes_wire > end.counts.bytes_total, "{:?}", end.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
}

/// The receiver's files came from elsewhere, so it sends their signatures.
fn sends_what_is_new(shape: Shape) {
    let mut fixture = Fixture::new(shape);
    for name in ["large", "small"] {
        next_version(&fixture.source().join(name));
        fs::copy(fixture.source().join(name), fixture.arrived(name)).unwrap();
        next_version(&fixture.source().join(name));
    }
    let end = fixture.send();
    assert!(end.counts.bytes_wire < end.counts.bytes_total / 30, "{:?}", end.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
}

#[test]
fn signature_gives_a_delta_against_a_version_never_sent() {
    sends_what_is_new(CLEAR);
}

#[test]
fn signatures_cross_encrypted_lanes_of_two_workers() {
    sends_what_is_new(Shape { workers: 2, encrypt: true, ..CLEAR });
}

#[test]
fn file_under_another_name_is_used_as_a_baseline() {
    let mut fixture = Fixture::new(CLEAR);
    let source = fixture.source();
    fs::write(source.join("dump-9"), random_bytes(SMALL, 5)).unwrap();
    fixture.send();
    fixture.wait_for_kept(3);
    for entry in fs::read_dir(fixture.sender.root.join("state/baselines")).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    let modified = fs::metadata(source.join("large")).unwrap().modified().unwrap();
    fs::copy(source.join("large"), source.join("copy")).unwrap();
    fs::File::options().write(true).open(source.join("copy")).unwrap().set_modified(modified).unwrap();
    fs::copy(source.join("dump-9"), source.join("dump-10")).unwrap();
    next_version(&source.join("dump-10"));
    let end = fixture.send();
    assert!(end.counts.bytes_wire < end.counts.bytes_total / 30, "{:?}", end.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
}

/// Names, sizes and times are new, so only the content reveals the similarity.
#[test]
fn edited_copy_and_archive_are_sent_as_deltas() {
    let mut fixture = Fixture::new(CLEAR);
    let source = fixture.source();
    fs::create_dir(source.join("elsewhere")).unwrap();
    let copy = source.join("elsewhere/renamed");
    fs::copy(source.join("small"), &copy).unwrap();
    next_version(&copy);
    let end = fixture.send();
    assert!(end.counts.bytes_wire < SMALL as u64 / 20, "{:?}", end.counts);
    let (before, after) = (random_bytes(900_000, 11), random_bytes(600_000, 12));
    let small = fs::read(source.join("small")).unwrap();
    fs::write(source.join("archive.tar"), [before, small, after].concat()).unwrap();
    let end = fixture.send();
    assert!(end.counts.bytes_wire < 1_700_000, "{:?}", end.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
}

/// No single file covers most of the new one, but together they cover all but a few bytes.
#[test]
fn concatenated_files_are_sent_as_a_delta() {
    let mut fixture = Fixture::new(CLEAR);
    let source = fixture.source();
    let other = random_bytes(SMALL, 5);
    fs::write(source.join("other"), &other).unwrap();
    fixture.send();
    fixture.wait_for_kept(3);
    let small = fs::read(source.join("small")).unwrap();
    fs::write(source.join("archive"), [&other[..], b"between them", &small].concat()).unwrap();
    let end = fixture.send();
    assert!(end.counts.bytes_wire < 100_000, "{:?}", end.counts);
    fixture.wait_for_kept(4);
    // Without stored baselines, the sender uses a signature of the parts.
    for entry in fs::read_dir(fixture.sender.root.join("state/baselines")).unwrap() {
        fs::remove_file(entry.unwrap().path()).unwrap();
    }
    let large = fs::read(source.join("large")).unwrap();
    fs::write(source.join("disk"), [&large[..3 * SMALL], &other].concat()).unwrap();
    let end = fixture.send();
    assert!(end.counts.bytes_wire < end.counts.bytes_total / 30, "{:?}", end.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
}

/// At the receiver, the rotated log's new name belongs to an older log. At the sender, a new log starts under its old
/// name.
#[test]
fn of_a_rotated_log_only_its_last_lines_are_sent() {
    let mut fixture = Fixture::new(CLEAR);
    let source = fixture.source();
    let (log, rotated) = (source.join("log"), source.join("log.1"));
    fs::write(&rotated, random_bytes(SMALL, 5)).unwrap();
    fs::write(&log, random_bytes(SMALL, 6)).unwrap();
    fixture.send();
    fixture.wait_for_kept(4);
    fs::rename(&log, &rotated).unwrap();
    let last = [fs::read(&rotated).unwrap(), random_bytes(1000, 9)].concat();
    fs::write(&rotated, last).unwrap();
    fs::write(&log, "the first line").unwrap();
    let end = fixture.send();
    assert!(end.counts.bytes_wire < 100_000, "{:?}", end.counts);
    assert_eq!(fixture.undecodable_chunks(), 0);
}

/// A chunk that matches nothing in the baseline is still compressed.
#[test]
fn unmatched_data_is_compressed() {
    let mut fixture = Fixture::new(CLEAR);
    let transport = &mut fixture.sender.transport;
    (transport.codec, transport.codec_level, transport.codec_adaptive) = (3, 3, false);
    fixture.sender.know(&[fixture.receiver.named("peer", &fixture.proxy.address)]);
    let path = fixture.source().join("small");
    let line = |number: u32| format!("{number}: a line that says the same as others, but for its number\n");
    let text: String = (0..80_000).map(line).collect();
    fs::write(&path, [fs::read(&path).unwrap(), text.into_bytes()].concat()).unwrap();
    let end = fixture.send();
    assert!(end.counts.bytes_wire < 1_500_000, "{:?}", end.counts);
}

/// The receiver's file is modified in place after it was hashed, while deltas against it are in flight.
#[test]
fn baseline_change_in_mid_transfer_falls_back_to_a_full_send() {
    let mut fixture = Fixture::new(CLEAR);
    next_version(&fixture.source().join("large"));
    fixture.receiver.refresh_stats();
    let before = fixture.receiver.counter(WorkerCounter::ChunksReceived);
    fixture.proxy.allow(12_000);
    fixture.jobs += 1;
    let (job, source, large) = (fixture.jobs, fixture.source(), fixture.arrived("large"));
    fixture.sender.send(job, &[&source], "data/");
    fixture
        .receiver
        .until("the file was named", |node| node.counter(WorkerCounter::ChunksReceived) > before + 2);
    let held = fs::File::options().write(true).open(&large).unwrap();
    for at in (0..LARGE as u64).step_by(50_000) {
        held.write_all_at(b"changed!", at).unwrap();
    }
    fixture.proxy.open();
    let end = fixture.sender.end_of(job);
    end.assert_done();
    assert_same(&source, &fixture.receiver.export().join("source"));
    assert!(fixture.undecodable_chunks() > 0, "differences were of no use");
    assert!(end.counts.bytes_wire < end.counts.bytes_total / 4 * 5, "as it is once: {:?}", end.counts);
}

/// The sender repeats a delayed lane's chunks on other lanes. The first copies then arrive after the file is complete
/// and its baseline is closed.
#[test]
fn late_duplicate_is_not_counted_as_undecodable() {
    let mut fixture = Fixture::new(CLEAR);
    next_version(&fixture.source().join("large"));
    let chunks = AtomicU32::new(0);
    let (release, released) = mpsc::channel();
    fixture.proxy.tamper(move |segment| {
        let header = segment.bytes.first_chunk().and_then(|bytes| FrameHeader::from_bytes(bytes).ok());
        let is_chunk = header.is_some_and(|header| header.kind == FrameKind::Chunk);
        if is_chunk && chunks.fetch_add(1, Ordering::Relaxed) == 0 {
            std::thread::sleep(Duration::from_secs(2));
            release.send(()).unwrap();
        }
    });
    fixture.send();
    released.recv_timeout(TIMEOUT).unwrap();
    // The receiver reads the late chunks during this job.
    fixture.send();
    assert_eq!(fixture.undecodable_chunks(), 0);
}

#[test]
fn receiver_can_disable_deltas() {
    let mut fixture = Fixture::new(CLEAR);
    fixture.receiver.transport.deltas = false;
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    next_version(&fixture.source().join("small"));
    let end = fixture.send();
    assert!(end.counts.bytes_wire > end.counts.bytes_total, "{:?}", end.counts);
}

#[test]
fn control_lists_and_prunes_baselines() {
    let mut fixture = Fixture::new(CLEAR);
    next_version(&fixture.source().join("small"));
    fixture.send();
    fixture.wait_for_kept(3);
    let mut request_reply = |token, path: &Path, keep_bytes| {
        let path = path.as_os_str().as_encoded_bytes();
        let submit = Command::Baselines(BaselinesQuery { token, keep_bytes, unused_s: 0, path });
        fixture.sender.submit(0, &submit);
        match fixture.sender.receive(
            "the list",
            |observed| matches!(observed, ObservedEvent::Baselines(found, ..) if *found == token),
        ) {
            ObservedEvent::Baselines(_, deleted, mut files) => {
                files.sort();
                (deleted, files)
            }
            other => unreachable!("{other:?}"),
        }
    };
    let source = fixture.directory.path().canonicalize().unwrap().join("source");
    let row = |name: &str, versions, bytes: usize| {
        (source.join(name).display().to_string(), versions, bytes as u64)
    };
    let (large, small) = (row("large", 1, LARGE), row("small", 2, 2 * SMALL + 1000));
    let (all, deadline) = ((0, vec![large.clone(), small]), Instant::now() + TIMEOUT);
    // The last version's file appears shortly before it is listed.
    for token in 3.. {
        let listed = request_reply(token, Path::new(""), u64::MAX);
        if listed == all {
            break;
        }
        assert!(Instant::now() < deadline, "{listed:?}");
    }
    assert_eq!(request_reply(1, &source.join("small"), 0), (2, vec![large]));
    assert_eq!(request_reply(2, &source, 0), (1, vec![]));
}
