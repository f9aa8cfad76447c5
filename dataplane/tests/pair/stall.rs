//! One stalled lane among several does not delay the job.
use std::fs;

use dwcp_abi::ipc::PathClassification;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};

use crate::pair::node::{CLEAR, Shape, pair_over};

fn send_past_a_lane_that_stalls(shape: Shape) {
    let listen = address();
    let proxy = FaultProxy::stalling_some_after(&listen, 3_000_000, 1);
    let (directory, mut sender, mut receiver) = pair_over(shape, &listen, &proxy.address);

    for node in [&mut sender, &mut receiver] {
        (node.transport.read_timeout_ms, node.transport.write_timeout_ms) = (60_000, 60_000);
    }
    sender.know(&[receiver.named("peer", &proxy.address)]);
    receiver.know(&[sender.named("peer", "")]);
    let source = directory.path().join("large");
    fs::write(&source, random_bytes(60_000_000, 1)).unwrap();
    sender.send(1, &[&source], "data/");
    let end = sender.end_of(1);
    end.assert_done();
    assert_eq!(end.attempt, 1);
    // The job must not have waited for a timeout of either node or of the kernel, so only the stall detector may have
    // closed a lane.
    let log = sender.daemon.log();
    let mut lost = log.lines().filter(|line| line.contains("lane lost"));
    assert!(lost.all(|line| line.contains("stalled while other lanes made progress")), "{log}");
    assert!(fs::read(&source).unwrap() == fs::read(receiver.export().join("large")).unwrap());
    // The stalled data arrives late and changes nothing.
    proxy.open();
    sender.send(2, &[&source], "data/again/");
    sender.end_of(2).assert_done();
    assert!(fs::read(&source).unwrap() == fs::read(receiver.export().join("again/large")).unwrap());
}

#[test]
fn a_lane_that_stalls_holds_no_job_up() {
    send_past_a_lane_that_stalls(CLEAR);
}

#[test]
fn a_lane_that_stalls_holds_no_job_up_encrypted() {
    send_past_a_lane_that_stalls(Shape { encrypt: true, ..CLEAR });
}

#[test]
fn a_lane_on_standby_replaces_the_only_active_lane_of_a_paced_path() {
    let listen = address();
    let proxy = FaultProxy::stalling_some_after(&listen, u64::MAX, 1);
    let (directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
    for node in [&mut sender, &mut receiver] {
        node.transport.read_timeout_ms = 600_000;
        node.transport.write_timeout_ms = 600_000;
    }
    receiver.know(&[sender.named("peer", "")]);
    let source = directory.path().join("large");
    fs::write(&source, random_bytes(20_000_000, 1)).unwrap();
    // The first job establishes the lane that will stall, and the second one the others.
    for lanes in [1, 4] {
        sender.transport.min_streams = lanes;
        sender.transport.initial_streams = lanes;
        sender.transport.max_streams = lanes;
        sender.know(&[receiver.named("peer", &proxy.address)]);
        sender.send(lanes.into(), &[&source], &format!("data/{lanes}/"));
        sender.end_of(lanes.into()).assert_done();
    }

    sender.transport.links = PathClassification::Internet;
    sender.transport.min_streams = 1;
    sender.transport.initial_streams = 1;
    sender.transport.max_streams = 1;
    sender.know(&[receiver.named("peer", &proxy.address)]);
    proxy.allow(1_000_000);
    sender.send(5, &[&source], "data/");
    sender.end_of(5).assert_done();
    assert!(proxy.is_stalled(), "the job did not use the first lane");
    assert!(fs::read(&source).unwrap() == fs::read(receiver.export().join("large")).unwrap());
}
