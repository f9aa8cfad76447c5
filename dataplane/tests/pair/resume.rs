//! Data that arrived before a `kill -9` is not resent by the next attempt, and is never mixed with a changed source.
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use dwcp_abi::codec::Encoded as _;
use dwcp_abi::disk::{PARTIAL_HEADER_BYTES, PartialHeader, PartialLayout, written_runs};
use dwcp_abi::ipc::{CancelJob, Command, Outcome, PauseJob};
use dwcp_abi::wire::{CHUNK_BYTES, JobChanges};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};
use tempfile::TempDir;

use crate::pair::data::{assert_no_corrupt_file, assert_same, files, is_temporary, tree};
use crate::pair::events::End;
use crate::pair::node::{CLEAR, Node, pair_over};

const SIZES: [usize; 4] = [100, 70_000, 1_500_000, 24_000_001];
const TOTAL: u64 = 100 + 70_000 + 1_500_000 + 24_000_001;
/// Allowance for packs of small files, framing and chunk heads.
const OVERHEAD: u64 = 200_000;
/// Enough for a substantial part of the tree.
const FIRST: u64 = 9_000_000;
const LARGEST: &str = "3-24000001";

/// Two nodes with a throttle proxy between them, and job 1 in mid-transfer with a few chunks of the largest file
/// delivered.
struct Fixture {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    proxy: FaultProxy,
}

impl Fixture {
    fn new() -> Self {
        let listen = address();
        let proxy = FaultProxy::stalling_after(&listen, FIRST);
        let (directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
        // These tests count the bytes on the wire. On a busy machine, a second lane may hedge the last chunks.
        sender.transport.initial_streams = 1;
        sender.transport.max_streams = 1;
        sender.know(&[receiver.named("peer", &proxy.address)]);
        let source = directory.path().join("source");
        tree(&source, &SIZES);
        sender.send(1, &[&source], "data/");
        let arrived = receiver.export().join("source");
        // The second largest file has chunks too, and may arrive before the largest one has begun.
        let wanted = SIZES[2] as u64 + 2 * u64::from(CHUNK_BYTES);
        receiver.until("a few chunks of the largest file are there", |_| held(&arrived) > wanted);
        Self { directory, sender, receiver, proxy }
    }

    fn source(&self) -> PathBuf {
        self.directory.path().join("source")
    }

    fn arrived(&self) -> PathBuf {
        self.receiver.export().join("source")
    }

    fn largest(&self) -> PathBuf {
        self.source().join(LARGEST)
    }

    fn restart_receiver(&mut self) {
        self.receiver.restart();
        self.receiver.know(&[self.sender.named("peer", "")]);
    }

    fn restart_sender(&mut self) {
        self.sender.restart();
        let address = self.proxy.address.clone();
        self.sender.know(&[self.receiver.named("peer", &address)]);
    }

    fn attempt(&mut self, attempt: u32) -> End {
        let source = self.source();
        self.sender.send_again((1, attempt), &[&source], "data/");
        let end = self.sender.end_of(1);
        assert_eq!(end.attempt, attempt);
        end
    }

    /// Asserts that the next attempt completes and sends only the missing data.
    fn assert_goes_on(mut self, present: u64) {
        self.proxy.open();
        let end = self.attempt(2);
        end.assert_done();
        assert_same(&self.source(), &self.arrived());
        let counts = end.counts;
        assert!(counts.bytes_resumed > 0, "{counts:?}");
        assert!(counts.bytes_wire <= TOTAL - present + OVERHEAD, "{present} were there: {counts:?}");
        assert_eq!((counts.bytes_total, counts.bytes_resent), (TOTAL, 0));
    }
}

/// Bytes of large files at the receiver: committed files, plus the chunks recorded in partial files.
fn held(directory: &Path) -> u64 {
    let large = SIZES.into_iter().filter(|&size| size > CHUNK_BYTES as usize);
    let layouts: Vec<_> = large.map(|size| PartialLayout::of(size as u64).unwrap()).collect();
    let of = |name: &PathBuf| {
        // The file may be renamed or removed at any time.
        let file = File::open(directory.join(name)).ok()?;
        let length = file.metadata().ok()?.len();
        if !is_temporary(name) {
            return Some(if length > u64::from(CHUNK_BYTES) { length } else { 0 });
        }
        let layout = layouts.iter().find(|layout| layout.end == length)?;
        let mut header = [0; PARTIAL_HEADER_BYTES];
        file.read_exact_at(&mut header, layout.header_at).ok()?;
        let header = PartialHeader::from_bytes(&header).ok()?;
        let mut map = vec![0; layout.chunks as usize];
        file.read_exact_at(&mut map, layout.written_at).ok()?;
        let chunk = u64::from(CHUNK_BYTES);
        Some(written_runs(&map).map(|(first, end)| (end * chunk).min(header.size) - first * chunk).sum())
    };
    if !directory.exists() {
        return 0;
    }
    files(directory).iter().filter_map(of).sum()
}

#[test]
fn job_resumes_after_the_receiver_is_killed() {
    let mut fixture = Fixture::new();
    fixture.receiver.kill();
    let present = held(&fixture.arrived());
    assert_no_corrupt_file(&fixture.source(), &fixture.arrived());
    fixture.restart_receiver();
    fixture.proxy.open();
    fixture.sender.end_of(1).assert_outcome(Outcome::Interrupted, &["the peer restarted"]);
    fixture.assert_goes_on(present);
}

#[test]
fn job_resumes_after_the_sender_is_killed() {
    let mut fixture = Fixture::new();
    fixture.sender.kill();
    let present = held(&fixture.arrived());
    fixture.restart_sender();
    fixture.assert_goes_on(present);
}

#[test]
fn job_resumes_after_the_peer_is_removed_and_added_again() {
    let mut fixture = Fixture::new();
    fixture.receiver.know(&[]);
    // The configuration takes effect within two loop iterations.
    fixture.receiver.refresh_stats();
    fixture.receiver.refresh_stats();
    let present = held(&fixture.arrived());
    assert!(present > 0);
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    fixture.proxy.open();
    fixture.sender.end_of(1).assert_outcome(Outcome::Interrupted, &[]);
    fixture.assert_goes_on(present);
}

#[test]
fn job_resumes_after_both_nodes_are_killed_and_after_a_second_kill() {
    let mut fixture = Fixture::new();
    fixture.sender.kill();
    fixture.receiver.kill();
    let present = held(&fixture.arrived());
    fixture.restart_receiver_first();
    fixture.proxy.allow(4_000_000);
    let source = fixture.source();
    fixture.sender.send_again((1, 2), &[&source], "data/");
    let arrived = fixture.arrived();
    fixture.receiver.until("more is there", |_| held(&arrived) > present + 2 * u64::from(CHUNK_BYTES));
    fixture.receiver.kill();
    let present = held(&arrived);
    fixture.restart_receiver();
    fixture.proxy.open();
    fixture.sender.end_of(1);
    let end = fixture.attempt(3);
    end.assert_done();
    assert_same(&source, &arrived);
    assert!(end.counts.bytes_wire <= TOTAL - present + OVERHEAD, "{present} were there: {:?}", end.counts);
}

impl Fixture {
    fn restart_receiver_first(&mut self) {
        self.receiver.restart();
        self.restart_sender();
        self.receiver.know(&[self.sender.named("peer", "")]);
    }
}

#[test]
fn a_source_that_changed_meanwhile_is_sent_from_its_start() {
    let mut fixture = Fixture::new();
    fixture.sender.kill();
    fs::write(fixture.largest(), random_bytes(SIZES[3], 77)).unwrap();
    fixture.restart_sender();
    fixture.proxy.open();
    let end = fixture.attempt(2);
    end.assert_done();
    assert_same(&fixture.source(), &fixture.arrived());
    assert!(end.counts.bytes_wire > SIZES[3] as u64, "{:?}", end.counts);
    let notes = JobChanges::decode(&end.changes).unwrap().notes;
    assert!(String::from_utf8_lossy(notes).contains("changed since an earlier attempt"), "{notes:?}");
}

#[test]
fn source_changed_with_the_same_mtime_is_detected() {
    let mut fixture = Fixture::new();
    fixture.sender.kill();
    let times = fs::metadata(fixture.largest()).unwrap().modified().unwrap();
    fs::write(fixture.largest(), random_bytes(SIZES[3], 77)).unwrap();
    File::options().write(true).open(fixture.largest()).unwrap().set_modified(times).unwrap();
    fixture.restart_sender();
    fixture.proxy.open();
    fixture.attempt(2).assert_outcome(Outcome::Interrupted, &["from the start"]);
    assert_no_corrupt_file(&fixture.source(), &fixture.arrived());
    fixture.attempt(3).assert_done();
    assert_same(&fixture.source(), &fixture.arrived());
}

/// A paused job's data is neither resent nor discarded.
#[test]
fn paused_job_resumes() {
    let mut fixture = Fixture::new();
    fixture.sender.submit(0, &Command::Pause(PauseJob { job: 1 }));
    fixture.sender.end_of(1).assert_outcome(Outcome::Interrupted, &["paused by the operator"]);
    assert_eq!(fixture.sender.ends_counted(), (0, 0), "a pause is no failure");
    let present = held(&fixture.arrived());
    fixture.assert_goes_on(present);
}

/// The cancellation sends no data: the attempt ends as soon as the receiver learns of it.
#[test]
fn a_paused_job_that_is_cancelled_leaves_nothing() {
    let mut fixture = Fixture::new();
    fixture.sender.submit(0, &Command::Pause(PauseJob { job: 1 }));
    fixture.sender.end_of(1);
    fixture.proxy.open();
    let (source, arrived) = (fixture.source(), fixture.arrived());
    fixture.sender.send_again((1, 2), &[&source], "data/");
    fixture.sender.submit(0, &Command::Cancel(CancelJob { job: 1 }));
    let end = fixture.sender.end_of(1);
    assert_eq!((end.attempt, end.outcome, end.counts.bytes_wire), (2, Outcome::Cancelled, 0));
    fixture
        .receiver
        .until("the leftovers are gone", |_| !files(&arrived).iter().any(|name| is_temporary(name)));
    assert_no_corrupt_file(&source, &arrived);
}

#[test]
fn a_job_that_is_cancelled_leaves_nothing() {
    let mut fixture = Fixture::new();
    fixture.receiver.kill();
    fixture.restart_receiver();
    fixture.proxy.allow(2_000_000);
    fixture.sender.end_of(1);
    let source = fixture.source();
    fixture.sender.send_again((1, 2), &[&source], "data/");
    fixture.sender.progress_of(1);
    fixture.sender.submit(0, &Command::Cancel(CancelJob { job: 1 }));
    fixture.proxy.open();
    assert_eq!(fixture.sender.end_of(1).outcome, Outcome::Cancelled);
    assert_eq!(fixture.sender.ends_counted(), (0, 1), "only the killed receiver was one");
    let arrived = fixture.arrived();
    fixture
        .receiver
        .until("the leftovers are gone", |_| !files(&arrived).iter().any(|name| is_temporary(name)));
    assert_no_corrupt_file(&source, &arrived);
}
