//! A faulty control writes garbage to shared memory. The dataplane reports it, executes none of it, and keeps working
//! for the next control.
use std::fs::{self, File};
use std::os::unix::fs::FileExt;

use dwcp_abi::ipc::{Command, Ping};
use dwcp_abi::shm::{COMMAND_RING, EVENT_RING, RING_HEADER_BYTES, Section, WorkerCounter};
use dwcp_testkit::data::random_bytes;
use tempfile::TempDir;

use crate::pair::data::{assert_same, tree};
use crate::pair::events::ObservedEvent;
use crate::pair::node::{CLEAR, Node, pair};

/// Byte offsets in a ring's header; the golden files pin them.
const TAIL: u64 = 0;
const HEAD: u64 = 64;

/// Opens the first worker's region through the process's descriptor in /proc.
fn region(node: &Node) -> File {
    let directory = format!("/proc/{}/fd", node.attached().pid);
    let descriptors = fs::read_dir(directory).unwrap().map(|entry| entry.unwrap().path());
    let length = dwcp_abi::shm::RegionKind::Worker(0).region_bytes() as u64;
    let is_region = |file: &File| file.metadata().is_ok_and(|metadata| metadata.len() == length);
    descriptors
        .filter(|path| fs::read_link(path).is_ok_and(|name| name.to_string_lossy().contains("memfd:")))
        .filter_map(|path| File::options().write(true).open(path).ok())
        .find(is_region)
        .expect("a region")
}

fn scribble(node: &Node, section: &Section, offset: u64, garbage: &[u8]) {
    region(node).write_all_at(garbage, section.offset_bytes as u64 + offset).unwrap();
}

#[track_caller]
fn assert_works(node: &mut Node, peer: &Node, job: u64) {
    // After a reset, control must repeat its commands, which may have been discarded with the garbage.
    loop {
        node.snapshot(job);
        let observed = node.receive("the snapshot's end", |observed| {
            matches!(observed, ObservedEvent::SnapshotEnd(token) if *token == job)
                || matches!(observed, ObservedEvent::RingReset)
        });
        if matches!(observed, ObservedEvent::SnapshotEnd(_)) {
            break;
        }
    }
    let source = node.root.join("source");
    tree(&source, &[10, 300_000]);
    node.send(job, &[&source], &format!("data/{job}/"));
    node.end_of(job).assert_done();
    assert_same(&source, &peer.export().join(format!("{job}/source")));
}

#[test]
fn commands_that_cannot_be_read_are_reported_and_nothing_happens() {
    let (_directory, mut node, peer) = pair(CLEAR);
    for (round, length) in [0, 1, 7, 64, 1000, 20_000].into_iter().enumerate() {
        let mut garbage = random_bytes(length, round as u64 + 9);
        // Alternate between an unknown message type and a truncated known one.
        garbage.iter_mut().take(4).for_each(|byte| *byte = if round % 2 == 0 { 0xee } else { 1 });
        node.submit_raw(0, &garbage);
        node.receive("the reset", |observed| matches!(observed, ObservedEvent::RingReset));
    }
    assert_works(&mut node, &peer, 1);
    node.until("they are counted", |node| node.counter(WorkerCounter::RingResets) >= 6);
}

#[test]
fn a_command_ring_full_of_garbage_is_reported_and_used_again() {
    let (_directory, mut node, peer) = pair(CLEAR);
    let tails = [u64::MAX, 3, 1 << 40, 0x1234_5678];
    for (job, tail) in (1..).zip(tails) {
        let garbage = random_bytes(COMMAND_RING.length_bytes - RING_HEADER_BYTES, job);
        scribble(&node, &COMMAND_RING, RING_HEADER_BYTES as u64, &garbage);
        scribble(&node, &COMMAND_RING, HEAD, &random_bytes(8, job));
        scribble(&node, &COMMAND_RING, TAIL, &u64::to_le_bytes(tail));
        node.ring_bell(0);
        node.receive("the reset", |observed| matches!(observed, ObservedEvent::RingReset));
        node.detach();
        node.attach();
        assert_works(&mut node, &peer, job);
    }
}

#[test]
fn an_event_ring_full_of_garbage_is_used_again_by_the_next_control() {
    let (_directory, mut node, peer) = pair(CLEAR);
    let source = node.root.join("source");
    tree(&source, &[10, 300_000]);
    let garbage = random_bytes(EVENT_RING.length_bytes - RING_HEADER_BYTES, 5);
    scribble(&node, &EVENT_RING, RING_HEADER_BYTES as u64, &garbage);
    scribble(&node, &EVENT_RING, HEAD, &[0xff; 8]);
    node.send(1, &[&source], "data/0/");
    node.detach();
    node.attach();
    node.snapshot(1);
    node.end_of(1).assert_done();
    assert_works(&mut node, &peer, 2);
}

/// Two nodes whose jobs use a single lane, and a source tree.
fn pair_of_one_lane() -> (TempDir, Node, Node) {
    let (directory, mut node, peer) = pair(CLEAR);
    (node.transport.initial_streams, node.transport.max_streams) = (1, 1);
    node.know(&[peer.named("peer", peer.address())]);
    tree(&node.root.join("source"), &[10]);
    (directory, node, peer)
}

#[test]
fn reattached_control_gets_the_established_lanes() {
    let (_directory, mut node, _peer) = pair_of_one_lane();
    let source = node.root.join("source");
    node.send(1, &[&source], "data/");
    node.end_of(1).assert_done();
    node.detach();
    node.attach();
    node.snapshot(1);
    // All earlier events precede the snapshot's end.
    node.receive("the snapshot's end", |observed| matches!(observed, ObservedEvent::SnapshotEnd(1)));
    node.receive("the lane", |observed| matches!(observed, ObservedEvent::Lanes(1)));
}

#[test]
fn lane_event_is_deferred_while_the_ring_is_full() {
    let (_directory, mut node, peer) = pair_of_one_lane();
    // The replies fill the event ring.
    for token in 0..3500 {
        node.submit(0, &Command::Ping(Ping { token, peer: b"nobody" }));
    }
    node.refresh_stats();
    let source = node.root.join("source");
    node.send(1, &[&source], "data/");
    let arrived = peer.export().join("source");
    node.until("something has arrived", |_| arrived.exists());
    node.receive("the lane", |observed| matches!(observed, ObservedEvent::Lanes(1)));
}
