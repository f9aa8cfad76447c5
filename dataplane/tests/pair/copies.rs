//! The statistics of a worker's cost: large files need no copy in user space, and its busy time is its CPU time.
use std::fs;

use dwcp_abi::shm::{NodeCounter, WorkerCounter};
use dwcp_dataplane::tls_record::cipher_copies;

use crate::pair::data::{assert_same, tree};
use crate::pair::node::{CLEAR, Node, Shape, pair};

/// Asserts that a node has copied at most `bytes_max`, apart from the copy that the cipher makes on some CPUs.
#[track_caller]
pub(crate) fn assert_copied_at_most(node: &mut Node, shape: Shape, bytes_max: u64) {
    let copied = node.node_counter(NodeCounter::CopiedBytes);
    node.refresh_stats();
    let traffic = node.counter(WorkerCounter::BytesSent) + node.counter(WorkerCounter::BytesReceived);
    let by_cipher = if shape.encrypt && cipher_copies() { traffic } else { 0 };
    assert!(copied <= bytes_max + by_cipher, "{copied} of {traffic} bytes were copied");
}

fn send_large_files(shape: Shape) {
    let (directory, mut sender, mut receiver) = pair(shape);
    let source = directory.path().join("source");
    tree(&source, &[3 << 20, 20_000_001]);
    sender.send(1, &[&source], "data/");
    sender.end_of(1).assert_done();
    assert_same(&source, &receiver.export().join("source"));
    assert_copied_at_most(&mut sender, shape, 0);
    assert_copied_at_most(&mut receiver, shape, 0);
}

#[test]
fn large_files_are_not_copied_in_plaintext() {
    send_large_files(CLEAR);
}

#[test]
fn large_files_are_not_copied_with_encryption() {
    send_large_files(Shape { encrypt: true, workers: 2, ..CLEAR });
}

#[test]
fn a_workers_busy_time_is_its_cpu_time() {
    let (_directory, mut node, _peer) = pair(CLEAR);
    let threads = fs::read_dir(format!("/proc/{}/task", node.attached().pid)).unwrap();
    let mut threads = threads.map(|entry| entry.unwrap().path());
    let worker =
        threads.find(|path| fs::read(path.join("comm")).is_ok_and(|name| name == b"worker-0\n")).unwrap();
    let cpu_ns = || -> u64 {
        fs::read_to_string(worker.join("schedstat")).unwrap().split(' ').next().unwrap().parse().unwrap()
    };
    let before = cpu_ns();
    // The first update may have read the clock before this test did.
    node.refresh_stats();
    node.refresh_stats();
    let busy = node.counter(WorkerCounter::BusyNs);
    assert!((before..=cpu_ns()).contains(&busy), "{busy} ns after {before} ns of CPU time");
}
