//! Pieces on the workers' lanes: their counters and codecs, and the rate that they share with jobs.
use std::fs;

use dwcp_abi::ipc::{Command, ShareJob};
use dwcp_abi::shm::WorkerCounter as Counter;
use dwcp_abi::wire::JobShare;
use dwcp_testkit::data::random_bytes;

use super::member::{Declaration, members, receiver};
use super::{TO_B, assert_arrived};
use crate::pair::copies::assert_copied_at_most;
use crate::pair::data::tree;
use crate::pair::node::{CLEAR, Shape};

#[test]
fn workers_compress_and_count_pieces_on_both_backends() {
    const TEXT_BYTES: u64 = 2 << 20;
    for (backend, codec) in [(0, 3), (2, 0)] {
        let (_directory, [mut a, mut b]) = members(Shape { workers: 2, backend, encrypt: true });
        a.node.transport.codec = codec;
        a.node.transport.codec_adaptive = false;
        a.configure();
        let text: Vec<u8> = random_bytes(TEXT_BYTES as usize, 1).iter().map(|byte| b'a' + byte % 4).collect();
        fs::create_dir(a.node.export().join("tree")).unwrap();
        fs::write(a.node.export().join("tree/text"), text).unwrap();
        a.declare(TO_B);
        b.declare(receiver(&["a"]));
        let wire_bytes = b.complete(1).traffic.received_bytes;
        assert_arrived(&a, &b);
        assert_eq!(wire_bytes < TEXT_BYTES / 2, codec != 0, "{wire_bytes} bytes with codec {codec}");
        a.status(1, "the sent bytes are reported", |status| status.traffic.sent_bytes >= wire_bytes);
        a.node.until("the workers have counted the pieces", |node| {
            node.counter(Counter::BytesSent) > wire_bytes
                && node.counter(Counter::PlainBytesSent) >= TEXT_BYTES
        });
        b.node.until("the workers have closed the lanes", |node| {
            node.counter(Counter::BytesReceived) > wire_bytes && node.counter(Counter::Lanes) == 0
        });
        assert_eq!([&mut a, &mut b].map(|member| member.node.counter(Counter::LanesLost)), [0, 0]);
    }
}

#[test]
fn the_pieces_of_a_large_file_are_not_copied_with_encryption() {
    let shape = Shape { workers: 2, encrypt: true, ..CLEAR };
    let (_directory, [mut a, mut b]) = members(shape);
    tree(&a.node.export().join("tree"), &[60 << 20]);
    a.declare(TO_B);
    b.declare(receiver(&["a"]));
    b.complete(1);
    assert_arrived(&a, &b);
    assert_copied_at_most(&mut a.node, shape, 0);
    assert_copied_at_most(&mut b.node, shape, 0);
}

#[test]
fn a_part_and_a_job_share_the_node_limit_by_weight() {
    const SETTLING_BYTES: u64 = 10 << 20;
    const MEASURED_BYTES: u64 = 8 << 20;
    let (_directory, [mut a, mut b]) = members(CLEAR);
    let source = a.node.export().join("tree");
    tree(&source, &[40 << 20]);
    a.node.transport.pacing_bytes_per_s = 4 << 20;
    a.configure();
    a.declare(TO_B);
    a.complete(1);
    a.node.send_to("b", 1, &[&source], "data/job/");
    a.node.submit(0, &Command::Share(ShareJob { job: 1, share: JobShare { weight: 4, bytes_per_s: 0 } }));
    b.declare(receiver(&["a"]));
    for (weight, expected) in [(16, 0.65..0.95), (1, 0.05..0.35)] {
        a.declare(Declaration { weight, ..TO_B });
        // On loopback, a lane sends a large burst and then pauses to pay for it at the rate that it had. A new weight
        // therefore shows only after about two seconds.
        let samples = [SETTLING_BYTES, MEASURED_BYTES].map(|bytes| {
            let from = b.node.counter(Counter::BytesReceived);
            b.node.until("more bytes arrive", |node| node.counter(Counter::BytesReceived) > from + bytes);
            let of_part = b.current(1).traffic.received_bytes;
            [of_part, b.node.counter(Counter::BytesReceived)]
        });
        let share = (samples[1][0] - samples[0][0]) as f64 / (samples[1][1] - samples[0][1]) as f64;
        assert!(expected.contains(&share), "weight {weight} against 4 got {share:.2}");
    }
}
