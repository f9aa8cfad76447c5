//! A short path stays short when its lanes close, so a low rate limit keeps its jobs on one lane. Each further lane
//! would send its first burst above the limit.
use std::fs;
use std::process::Command;

use dwcp_abi::shm::WorkerCounter;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{Need, require};

use crate::pair::node::{CLEAR, pair};

/// The bytes that each connection to `address` has sent.
fn sent_bytes(address: &str) -> Vec<u64> {
    let output = Command::new("ss").args(["-tin", "dst", address]).output().expect("iproute2 is installed");
    let text = String::from_utf8(output.stdout).unwrap();
    text.split_whitespace().filter_map(|field| field.strip_prefix("bytes_sent:")?.parse().ok()).collect()
}

#[test]
fn a_low_rate_limit_uses_one_lane_after_the_peer_restarts() {
    if !require(&[Need::Program("ss")]) {
        return;
    }
    let (directory, mut sender, mut receiver) = pair(CLEAR);
    sender.transport.pacing_bytes_per_s = 500_000;
    sender.transport.min_streams = 4;
    sender.know(&[receiver.named("peer", receiver.address())]);
    let source = directory.path().join("file");
    fs::write(&source, "small").unwrap();
    sender.send(1, &[&source], "data/");
    sender.end_of(1).assert_done();

    receiver.kill();
    sender.until("the lanes have closed", |node| node.counter(WorkerCounter::Lanes) == 0);
    // The worker measures the path at least twice a second.
    let measured_ns = sender.counter(WorkerCounter::HeartbeatNs) + 1_000_000_000;
    sender.until("the path was measured", |node| node.counter(WorkerCounter::HeartbeatNs) > measured_ns);
    receiver.restart();
    receiver.know(&[sender.named("peer", "")]);
    sender.send(2, &[&source], "data/");
    sender.end_of(2).assert_done();
    sender.until("the lanes are open", |node| node.counter(WorkerCounter::Lanes) == 4);

    fs::write(&source, random_bytes(200_000, 1)).unwrap();
    for job in [3, 4] {
        sender.send(job, &[&source], "data/");
        sender.end_of(job).assert_done();
    }
    let sent = sent_bytes(receiver.address());
    assert_eq!(sent.iter().filter(|bytes| **bytes > 30_000).count(), 1, "{sent:?}");
}
