//! `kill -9` of control, of the sending and of the receiving dataplane, in mid-transfer.
use std::path::PathBuf;

use dwcp_abi::ipc::Outcome;
use dwcp_testkit::{FaultProxy, address};
use tempfile::TempDir;

use crate::pair::data::{assert_no_corrupt_file, assert_same, files, is_temporary, tree};
use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Node, pair_over};

const SIZES: [usize; 7] = [100, 70_000, 300_000, 5_000_000, 5_000_001, 3_000_000, 12];
/// Enough for the handshakes, the pack and a few chunks.
const FIRST: u64 = 3_000_000;

/// Two nodes with a throttle proxy between them, and job 1 in mid-transfer.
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
        let (directory, mut sender, receiver) = pair_over(CLEAR, &listen, &proxy.address);
        let source = directory.path().join("source");
        tree(&source, &SIZES);
        sender.send(1, &[&source], "data/");
        sender.progress_of(1);
        Self { directory, sender, receiver, proxy }
    }

    fn source(&self) -> PathBuf {
        self.directory.path().join("source")
    }

    fn arrived(&self) -> PathBuf {
        self.receiver.export().join("source")
    }

    fn try_again(&mut self) {
        let source = self.source();
        self.sender.send_again((1, 2), &[&source], "data/");
        let end = self.sender.end_of(1);
        end.assert_done();
        assert_eq!(end.attempt, 2);
        assert_same(&source, &self.arrived());
    }
}

#[test]
fn control_reattaches_in_mid_transfer_and_gets_the_result() {
    let mut fixture = Fixture::new();
    let instance = fixture.sender.attached().instance;
    fixture.sender.detach();
    fixture.sender.attach();
    assert_eq!(fixture.sender.attached().instance, instance, "the jobs live on");
    fixture.sender.snapshot(7);
    fixture
        .sender
        .receive("the snapshot's end", |observed| matches!(observed, ObservedEvent::SnapshotEnd(7)));
    fixture.sender.snapshot(8);
    fixture.sender.receive(
        "the job in the snapshot",
        |observed| matches!(observed, ObservedEvent::Progress(progress) if progress.job == 1 && progress.attempt == 1),
    );
    fixture.proxy.open();
    fixture.sender.end_of(1).assert_done();
    assert_same(&fixture.source(), &fixture.arrived());
}

#[test]
fn result_while_detached_is_reported_until_forgotten() {
    let mut fixture = Fixture::new();
    fixture.sender.detach();
    fixture.proxy.open();
    let (source, arrived) = (fixture.source(), fixture.arrived());
    fixture.receiver.until("all files are there", |_| files(&arrived) == files(&source));
    for _ in 0..2 {
        fixture.sender.attach();
        fixture.sender.snapshot(1);
        fixture.sender.end_of(1).assert_done();
        fixture.sender.detach();
    }
    fixture.sender.attach();
    let forget = dwcp_abi::ipc::Command::Forget(dwcp_abi::ipc::ForgetJob { job: 1 });
    fixture.sender.submit(0, &forget);
    fixture.sender.snapshot(2);
    fixture
        .sender
        .receive("the snapshot's end", |observed| matches!(observed, ObservedEvent::SnapshotEnd(2)));
    fixture.sender.ends.clear();
    fixture.sender.snapshot(3);
    fixture
        .sender
        .receive("the snapshot's end", |observed| matches!(observed, ObservedEvent::SnapshotEnd(3)));
    assert!(fixture.sender.ends.is_empty());
    assert_same(&source, &arrived);
}

#[test]
fn a_job_is_interrupted_when_its_receiver_is_killed_and_completes_at_the_next_attempt() {
    let mut fixture = Fixture::new();
    // Use a short timeout for this attempt and a long one for the next.
    let address = fixture.proxy.address.clone();
    let receiver = fixture.receiver.named("peer", &address);
    fixture.sender.transport.connect_timeout_ms = 500;
    fixture.sender.know(&[receiver]);
    fixture.receiver.kill();
    assert_no_corrupt_file(&fixture.source(), &fixture.arrived());
    assert!(files(&fixture.arrived()).iter().any(|name| is_temporary(name)), "nothing was under way");
    fixture.sender.end_of(1).assert_outcome(Outcome::Interrupted, &["peer"]);
    fixture.receiver.restart();
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    fixture.sender.transport.connect_timeout_ms = 10_000;
    fixture.sender.know(&[fixture.receiver.named("peer", &address)]);
    fixture.proxy.open();
    fixture.try_again();
}

#[test]
fn job_is_interrupted_when_its_receiver_restarts_immediately() {
    let mut fixture = Fixture::new();
    fixture.receiver.kill_and_restart();
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    fixture.proxy.open();
    fixture.sender.end_of(1).assert_outcome(Outcome::Interrupted, &["the peer restarted"]);
    assert_no_corrupt_file(&fixture.source(), &fixture.arrived());
    fixture.try_again();
}

#[test]
fn a_job_of_a_sender_that_was_killed_completes_at_the_next_attempt() {
    let mut fixture = Fixture::new();
    let address = fixture.proxy.address.clone();
    fixture.sender.kill_and_restart();
    fixture.sender.know(&[fixture.receiver.named("peer", &address)]);
    assert_no_corrupt_file(&fixture.source(), &fixture.arrived());
    fixture.proxy.open();
    fixture.try_again();
}

#[test]
fn lost_sender_leaves_only_resumable_files_until_the_retry() {
    let mut fixture = Fixture::new();
    fixture.receiver.transport.connect_timeout_ms = 500;
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    fixture.sender.kill();
    fixture.proxy.open();
    let (source, arrived) = (fixture.source(), fixture.arrived());
    let chunk = u64::from(dwcp_abi::wire::CHUNK_BYTES);
    let is_useless = |name: &PathBuf| {
        let metadata = std::fs::metadata(arrived.join(name));
        is_temporary(name) && metadata.is_ok_and(|metadata| metadata.len() <= chunk)
    };
    fixture.receiver.until("only what can be used is left", |_| !files(&arrived).iter().any(is_useless));
    assert_no_corrupt_file(&source, &arrived);
    fixture.sender.restart();
    fixture.sender.know(&[fixture.receiver.named("peer", &fixture.proxy.address)]);
    fixture.receiver.transport.connect_timeout_ms = 10_000;
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    fixture.try_again();
}
