//! One stalled lane among several does not delay the job.
use std::fs;
use std::time::{Duration, Instant};

use crate::data::bytes;
use crate::node::{CLEAR, Shape, address, pair_over};
use crate::throttle_proxy::ThrottleProxy;

fn send_past_a_lane_that_stalls(shape: Shape) {
    let listen = address();
    let proxy = ThrottleProxy::of_some(&listen, 3_000_000, 1);
    let (directory, mut sender, mut receiver) = pair_over(shape, &listen, &proxy.address);
    for node in [&mut sender, &mut receiver] {
        (node.transport.read_timeout_ms, node.transport.write_timeout_ms) = (60_000, 60_000);
    }
    sender.know(&[receiver.named("peer", &proxy.address)]);
    receiver.know(&[sender.named("peer", "")]);
    let source = directory.path().join("large");
    fs::write(&source, bytes(60_000_000, 1)).unwrap();
    let started = Instant::now();
    sender.send(1, &[&source], "data/");
    let end = sender.end_of(1);
    end.assert_done();
    assert_eq!(end.attempt, 1);
    // The nodes' lane timeout is a minute, and the kernel's is 25 s.
    assert!(started.elapsed() < Duration::from_secs(24), "{:?}", started.elapsed());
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
