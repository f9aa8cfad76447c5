//! Compression reduces the bytes on the wire and preserves the content.
use std::fs;

use dwcp_testkit::address;
use dwcp_testkit::data::random_bytes;

use crate::pair::data::assert_same;
use crate::pair::node::{CLEAR, Node, Shape};

#[test]
fn every_codec_saves_wire_bytes_and_changes_none() {
    let directory = tempfile::TempDir::new().unwrap();
    let address = address();
    let shape = Shape { encrypt: true, ..CLEAR };
    let mut sender = Node::start(&directory.path().join("a"), shape, "");
    let mut receiver = Node::start(&directory.path().join("b"), shape, &address);
    receiver.know(&[sender.named("peer", "")]);
    let source = directory.path().join("source");
    fs::create_dir(&source).unwrap();
    // Each file is too short to compress on its own.
    let small = directory.path().join("small");
    fs::create_dir(&small).unwrap();
    for number in 0..500 {
        fs::write(small.join(number.to_string()), format!("the {number}th of many that are nearly alike"))
            .unwrap();
    }
    fs::write(source.join("text"), "a line that comes again and again, as lines do\n".repeat(100_000))
        .unwrap();
    fs::write(source.join("noise"), random_bytes(700_000, 7)).unwrap();
    for (job, codec) in [(1, 1), (2, 2), (3, 3)] {
        sender.transport.codec = codec;
        sender.transport.codec_level = 3;
        sender.transport.codec_adaptive = false;
        sender.know(&[receiver.named("peer", &address)]);
        sender.send(job, &[&source], &format!("data/{job}/"));
        let end = sender.end_of(job);
        end.assert_done();
        assert_same(&source, &receiver.export().join(format!("{job}/source")));
        let (plain, wire) = (end.counts.bytes_total, end.counts.bytes_wire);
        assert!(wire < plain / 3, "codec {codec}: {wire} bytes for {plain}");
        sender.send(job + 10, &[&small], &format!("data/{job}/"));
        let end = sender.end_of(job + 10);
        end.assert_done();
        assert_same(&small, &receiver.export().join(format!("{job}/small")));
        let (plain, wire) = (end.counts.bytes_total, end.counts.bytes_wire);
        assert!(wire < plain, "codec {codec}: {wire} bytes for 500 files of together {plain}");
    }
}
