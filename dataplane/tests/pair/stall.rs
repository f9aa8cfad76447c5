//! One stalled lane among several does not delay the job.
use std::fs;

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
