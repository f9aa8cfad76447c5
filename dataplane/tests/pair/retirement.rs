//! Lanes whose TLS keys are used up are drained and replaced. The limit is lowered to a few megabytes.
use std::fs;
use std::io::{Read, Write};
use std::net::TcpStream;

use dwcp_abi::ipc::TunnelState;
use dwcp_abi::shm::{NodeCounter, WorkerCounter};
use dwcp_testkit::address;
use dwcp_testkit::data::random_bytes;
use tempfile::TempDir;

use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Node, Shape, TIMEOUT, pair, whole};
use crate::pair::tunnels::echo;

const FILE_BYTES: usize = 48 << 20;

struct Fixture {
    directory: TempDir,
    near: Node,
    far: Node,

    entrance: String,
}

impl Fixture {
    fn new() -> Self {
        let (directory, mut near, mut far) = pair(Shape { workers: 2, encrypt: true, ..CLEAR });
        for node in [&mut near, &mut far] {
            node.restart_with("DWCP_RETIREMENT_RECORDS", "200");
        }
        let (entrance, target) = (address(), echo());
        let (host, port) = target.rsplit_once(':').unwrap();
        far.allow = vec![(host.to_owned(), port.parse().unwrap())];
        near.tunnels = vec![(entrance.clone(), target.clone())];
        near.transport.initial_streams = 4;
        far.know(&[near.named("peer", "")]);
        near.know(&[far.named("peer", far.address())]);
        Self { directory, near, far, entrance }
    }

    #[track_caller]
    fn assert_no_lane_was_lost(&self) {
        for node in [&self.near, &self.far] {
            let log = node.daemon.log();
            assert!(!log.contains("lane lost"), "{log}");
        }
    }
}

/// Bytes that a node has read with read(2) and pread(2).
fn bytes_read(node: &Node) -> usize {
    let io = fs::read_to_string(format!("/proc/{}/io", node.attached().pid)).unwrap();
    io.lines().find_map(|line| line.strip_prefix("rchar: ")).unwrap().parse().unwrap()
}

#[test]
fn a_file_crosses_retired_lanes_without_a_lost_lane_or_a_second_read() {
    let mut fixture = Fixture::new();
    let source = fixture.directory.path().join("large");
    fs::write(&source, random_bytes(FILE_BYTES, 1)).unwrap();
    let before = bytes_read(&fixture.far);
    fixture.near.send(1, &[&source], "data/");
    let end = fixture.near.end_of(1);
    end.assert_done();
    assert_eq!(end.attempt, 1);
    assert!(fs::read(&source).unwrap() == fs::read(fixture.far.export().join("large")).unwrap());
    fixture.near.refresh_stats();
    assert!(fixture.near.counter(WorkerCounter::LanesOpened) >= 8, "a lane carries less than 6 MiB");
    fixture.assert_no_lane_was_lost();
    assert!(bytes_read(&fixture.far) - before < FILE_BYTES / 2, "the receiver read the file again");
}

#[test]
fn files_cross_retired_lanes_in_both_directions() {
    let mut fixture = Fixture::new();
    let (source, fetched) =
        (fixture.directory.path().join("large"), fixture.directory.path().join("fetched"));
    let (sent, there) = (random_bytes(FILE_BYTES / 2, 1), random_bytes(FILE_BYTES / 2, 2));
    fs::write(&source, &sent).unwrap();
    fs::write(fixture.far.export().join("there"), &there).unwrap();
    fixture.near.send(1, &[&source], "data/");
    fixture.near.fetch(2, &["data/there"], &fetched);
    (1..=2).for_each(|job| fixture.near.end_of(job).assert_done());
    assert!(
        fs::read(fixture.far.export().join("large")).unwrap() == sent && fs::read(fetched).unwrap() == there
    );
    fixture.assert_no_lane_was_lost();
}

#[test]
fn a_tunnelled_connection_crosses_retired_lanes_without_a_warning() {
    let mut fixture = Fixture::new();
    fixture.near.receive("the listener", |observed| {
        matches!(observed, ObservedEvent::Tunnel { state: TunnelState::Listening, .. })
    });
    let mut stream = TcpStream::connect(&fixture.entrance).unwrap();
    stream.set_read_timeout(Some(TIMEOUT)).unwrap();
    let (sent, mut writer) = (random_bytes(12 << 20, 3), stream.try_clone().unwrap());
    let mut echoed = vec![0; sent.len()];
    std::thread::scope(|scope| {
        scope.spawn(|| writer.write_all(&sent).unwrap());
        stream.read_exact(&mut echoed).unwrap();
    });
    assert!(echoed == sent);
    fixture.near.until("lanes are replaced", |node| {
        whole(|| node.control().link.node.stats()).value(NodeCounter::HandshakesOk) >= 4
    });
    fixture.assert_no_lane_was_lost();
}
