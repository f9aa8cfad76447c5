//! Lanes over RDMA queue pairs, between the ports `rxe0` and `rxe1` of the virtual machine (see
//! `crates/base/sys/tests/rdma.rs`); their TCP connections go over loopback, so that the wire can be cut without them.
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::{Duration, Instant};

use dwcp_abi::ipc::{Command as Order, Outcome, ShareJob};
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::JobShare;
use dwcp_testkit::address;
use dwcp_testkit::data::random_bytes;
use tempfile::TempDir;

use crate::pair::copies::assert_copied_at_most;
use crate::pair::data::{assert_no_corrupt_file, assert_same, tree};
use crate::pair::node::{CLEAR, Node, Shape, TIMEOUT, pair_over, whole};
use crate::pair::swarms::member::{Declaration, SOURCE, members, receiver};

const SIZES: [usize; 8] = [0, 1, 4096, 131_073, 524_287, 524_289, 3 << 20, 6_000_001];
/// This takes at least three seconds at [`LONG_BYTES_PER_S`], so the link is cut in mid-transfer on any machine.
const LONG: usize = 24_000_000;
const LONG_BYTES_PER_S: u64 = 8_000_000;

/// A sender and a receiver with one RDMA port each.
struct Fixture {
    directory: TempDir,
    sender: Node,
    receiver: Node,
}

impl Fixture {
    /// Prints `skipped:` and returns `None` if the ports are missing.
    fn new(shape: Shape, ports: [Option<&'static str>; 2]) -> Option<Self> {
        if !has_ports() {
            return None;
        }
        let address = address();
        let (directory, mut sender, mut receiver) = pair_over(shape, &address, &address);
        [sender.rdma, receiver.rdma] = ports;
        // A handshake takes a second in the virtual machine.
        sender.transport.initial_streams = 2;
        sender.know(&[receiver.named("peer", &address)]);
        receiver.know(&[sender.named("peer", "")]);
        Some(Self { directory, sender, receiver })
    }

    fn source(&self) -> PathBuf {
        self.directory.path().join("source")
    }

    fn arrived(&self) -> PathBuf {
        self.receiver.export().join("source")
    }

    /// Starts a long job and waits until it is in progress.
    fn begin_long(&mut self) {
        fs::create_dir_all(self.source()).unwrap();
        fs::write(self.source().join("long"), random_bytes(LONG, 7)).unwrap();
        let source = self.source();
        // Deliver the job and its rate in one wakeup.
        self.sender.holds_bells = true;
        self.sender.send(1, &[&source], "data/");
        self.sender.holds_bells = false;
        let share = JobShare { bytes_per_s: LONG_BYTES_PER_S, ..JobShare::default() };
        self.sender.submit(0, &Order::Share(ShareJob { job: 1, share }));
        self.sender.progress_of(1);
        assert!(self.over_rdma() > 0, "it does not go over RDMA");
    }

    /// Bytes that the sender has sent over queue pairs.
    fn over_rdma(&mut self) -> u64 {
        // Statistics are published during housekeeping.
        self.sender.until("figures", |node| node.counter(Counter::BytesSent) > 0);
        self.sender.counter(Counter::RdmaBytesSent)
    }

    /// Runs small jobs until one of them uses RDMA again.
    fn until_rdma_is_back(&mut self) {
        let before = self.over_rdma();
        let small = self.directory.path().join("small");
        fs::write(&small, random_bytes(700_000, 3)).unwrap();
        // RDMA is retried with exponential backoff.
        let deadline = Instant::now() + 2 * TIMEOUT;
        for job in 100.. {
            assert!(Instant::now() < deadline, "RDMA is not tried again");
            self.sender.send(job, &[&small], "data/");
            self.sender.end_of(job).assert_done();
            std::thread::sleep(Duration::from_millis(1500));
            if self.over_rdma() > before {
                return;
            }
        }
    }
}

/// Prints `skipped:` and returns false if the ports are missing.
fn has_ports() -> bool {
    let demanded = std::env::var("DWCP_TEST_DEMANDS").is_ok_and(|demands| demands.contains("rdma"));
    let has_ports = Path::new("/sys/class/infiniband/rxe1").exists();
    if !has_ports {
        assert!(!demanded, "the ports rxe0 and rxe1 were promised");
        println!("skipped: this machine has no RDMA ports rxe0 and rxe1");
    }
    has_ports
}

#[test]
fn rdma_carries_an_order() {
    if !has_ports() {
        return;
    }
    let (_directory, [mut a, mut b]) = members(Shape { encrypt: true, ..CLEAR });
    for (member, port) in [&mut a, &mut b].into_iter().zip(BOTH) {
        member.node.rdma = port;
        member.node.transport.initial_streams = 2;
        member.configure();
    }
    tree(&a.node.export().join("tree"), &[1, 1 << 20]);
    a.declare(Declaration { participants: &["b"], ..SOURCE });
    b.declare(receiver(&["a"]));
    b.complete(1);
    assert_same(&a.node.export().join("tree"), &b.node.export().join("in/tree"));
    a.node.until("the pieces went over RDMA", |node| node.counter(Counter::RdmaBytesSent) > 1 << 20);
}

const BOTH: [Option<&'static str>; 2] = [Some("rxe0"), Some("rxe1")];

fn send_tree(shape: Shape) {
    let Some(mut fixture) = Fixture::new(shape, BOTH) else { return };
    let source = fixture.source();
    tree(&source, &SIZES);
    fixture.sender.send(1, &[&source], "data/");
    fixture.sender.end_of(1).assert_done();
    assert_same(&source, &fixture.arrived());
    let all: u64 = SIZES.iter().map(|&size| size as u64).sum();
    fixture.sender.until("all bytes went over RDMA", |node| node.counter(Counter::RdmaBytesSent) > all);
    assert_eq!(fixture.sender.counter(Counter::RdmaBytesSent), fixture.sender.counter(Counter::BytesSent));
    assert!(fixture.sender.counter(Counter::RdmaLanes) > 0);
    // Only the pack with the small files, and chunks of a few bytes, may be copied.
    assert_copied_at_most(&mut fixture.receiver, shape, 32 << 10);
    let features = whole(|| fixture.sender.control().link.node.features());
    let line = features.lines().find(|line| line.name == "rdma").unwrap();
    assert_eq!(line.state, "on");
    assert!(line.reason.starts_with("rxe0 port 1"), "{}", line.reason);
}

#[test]
fn rdma_carries_a_tree_in_plaintext() {
    send_tree(CLEAR);
}

#[test]
fn rdma_carries_a_tree_sealed_between_two_workers_each_and_without_io_uring() {
    send_tree(Shape { encrypt: true, workers: 2, backend: 0 });
    send_tree(Shape { encrypt: true, workers: 1, backend: 2 });
}

#[test]
fn rdma_carries_a_tree_in_plaintext_within_the_node_rate_limit() {
    const RATE: u64 = 1_000_000;
    let Some(mut fixture) = Fixture::new(CLEAR, BOTH) else { return };
    fixture.sender.transport.pacing_bytes_per_s = RATE;
    let address = fixture.receiver.address().to_owned();
    fixture.sender.know(&[fixture.receiver.named("peer", &address)]);
    let source = fixture.source();
    tree(&source, &[3 * RATE as usize]);
    let start = Instant::now();
    fixture.sender.send(1, &[&source], "data/");
    fixture.sender.end_of(1).assert_done();
    let took = start.elapsed().as_secs_f64();
    assert_same(&source, &fixture.arrived());
    assert!(took > 2.7, "{took} s for the bytes of three");
    fixture.sender.until("all bytes went over RDMA", |node| node.counter(Counter::RdmaBytesSent) > 3 * RATE);
}

#[test]
fn rdma_of_one_end_alone_leaves_lanes_on_tcp() {
    for ports in [[Some("rxe0"), None], [None, Some("rxe1")], [Some("rxe0"), Some("no-such-device")]] {
        let Some(mut fixture) = Fixture::new(CLEAR, ports) else { return };
        let source = fixture.source();
        tree(&source, &SIZES);
        fixture.sender.send(1, &[&source], "data/");
        fixture.sender.end_of(1).assert_done();
        assert_same(&source, &fixture.arrived());
        assert_eq!(fixture.over_rdma(), 0);
    }
}

#[test]
fn rdma_falls_back_to_tcp_and_recovers_after_port_down() {
    let Some(mut fixture) = Fixture::new(CLEAR, BOTH) else { return };
    fixture.begin_long();
    run("ip", &["link", "set", "wire0", "down"]);
    fixture.sender.end_of(1).assert_done();
    assert_same(&fixture.source(), &fixture.arrived());
    fixture.sender.until("lanes were lost", |node| node.counter(Counter::RdmaLanesLost) > 0);
    assert!(fixture.sender.counter(Counter::BytesSent) > fixture.sender.counter(Counter::RdmaBytesSent));
    run("ip", &["link", "set", "wire0", "up"]);
    fixture.until_rdma_is_back();
}

#[test]
fn rdma_falls_back_to_tcp_and_recovers_after_packet_loss() {
    let Some(mut fixture) = Fixture::new(CLEAR, BOTH) else { return };
    fixture.begin_long();
    run("tc", &["qdisc", "add", "dev", "wire0", "root", "netem", "loss", "100%"]);
    fixture.sender.end_of(1).assert_done();
    assert_same(&fixture.source(), &fixture.arrived());
    fixture.sender.until("lanes were lost", |node| node.counter(Counter::RdmaLanesLost) > 0);
    run("tc", &["qdisc", "del", "dev", "wire0", "root"]);
    fixture.until_rdma_is_back();
}

#[test]
fn rdma_of_a_receiver_that_is_killed_ends_with_it_and_the_next_attempt_completes() {
    let Some(mut fixture) = Fixture::new(CLEAR, BOTH) else { return };
    fixture.begin_long();
    fixture.receiver.kill_and_restart();
    fixture.receiver.know(&[fixture.sender.named("peer", "")]);
    assert_eq!(fixture.sender.end_of(1).outcome, Outcome::Interrupted);
    assert_no_corrupt_file(&fixture.source(), &fixture.arrived());
    let source = fixture.source();
    fixture.sender.send_again((1, 2), &[&source], "data/");
    fixture.sender.end_of(1).assert_done();
    assert_same(&source, &fixture.arrived());
}

fn run(program: &str, arguments: &[&str]) {
    assert!(Command::new(program).args(arguments).status().unwrap().success(), "{program} {arguments:?}");
}
