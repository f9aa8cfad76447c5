//! Many concurrent jobs, and their memory use.
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use dwcp_abi::ipc::Transport;
use dwcp_abi::shm::WorkerCounter;
use dwcp_testkit::address;

use crate::pair::copies::assert_copied_at_most;
use crate::pair::data::{assert_same, files, tree};
use crate::pair::node::{CLEAR, Node, Shape, pair};

/// The limit on a dataplane's resident memory under any load.
const RESIDENT_MAX: u64 = 256 << 20;

#[test]
fn two_nodes_send_to_each_other_concurrently() {
    let directory = tempfile::TempDir::new().unwrap();
    let (here, there) = (address(), address());
    let shape = Shape { workers: 2, ..CLEAR };
    let mut nodes = [
        Node::start(&directory.path().join("a"), shape, &here),
        Node::start(&directory.path().join("b"), shape, &there),
    ];
    let names = [nodes[0].named("peer", &here), nodes[1].named("peer", &there)];
    let [first, second] = names;
    nodes[0].know(&[second]);
    nodes[1].know(&[first]);
    let sources: Vec<PathBuf> = (0..2).map(|node| directory.path().join(format!("source{node}"))).collect();
    for (node, source) in nodes.iter_mut().zip(&sources) {
        tree(source, &[8_000_000, 8_000_001, 300, 100_000]);
        for job in 1..=2 {
            node.send(job, &[source], &format!("data/{job}/"));
        }
    }
    for node in &mut nodes {
        node.end_of(1).assert_done();
        node.end_of(2).assert_done();
    }
    for job in 1..=2 {
        let name = |node: usize| format!("{job}/source{node}");
        assert_same(&sources[0], &nodes[1].export().join(name(0)));
        assert_same(&sources[1], &nodes[0].export().join(name(1)));
    }
}

#[test]
fn twenty_concurrent_jobs_stay_within_the_memory_limit() {
    let shape = Shape { workers: 2, ..CLEAR };
    let (directory, mut sender, receiver) = pair(shape);
    let source = directory.path().join("source");
    tree(&source, &[1_000_000, 700_000, 20_000]);
    for file in 0..300 {
        fs::write(source.join(format!("small{file}")), vec![file as u8; file]).unwrap();
    }
    for job in 1..=20 {
        sender.send(job, &[&source], &format!("data/{job}/"));
    }
    for job in 1..=20 {
        sender.end_of(job).assert_done();
        assert_same(&source, &receiver.export().join(format!("{job}/source")));
    }
    assert!(sender.counter(WorkerCounter::LanesOpened) >= 1);
    assert_resident(&[&sender, &receiver]);
}

#[test]
fn four_jobs_over_64_lanes_stay_within_the_memory_that_was_promised() {
    let shape = Shape { workers: 2, encrypt: true, ..CLEAR };
    let (directory, mut sender, mut receiver) = pair(shape);
    sender.transport.initial_streams = 64;
    sender.transport.max_streams = 64;
    let address = receiver.address().to_owned();
    sender.know(&[receiver.named("peer", &address)]);
    let source = directory.path().join("source");
    tree(&source, &[12_000_000, 12_000_000, 12_000_000, 20_000_000, 9_000_000]);
    for job in 1..=4 {
        sender.send(job, &[&source], &format!("data/{job}/"));
    }
    for job in 1..=4 {
        sender.end_of(job).assert_done();
    }
    receiver.until("lanes enough to prove anything", |node| node.counter(WorkerCounter::LanesOpened) > 40);
    assert_resident(&[&sender, &receiver]);
}

/// Eight workers is the default maximum, whatever the number of CPUs.
#[test]
fn eight_workers_stay_within_the_memory_that_was_promised() {
    let shape = Shape { workers: 8, encrypt: true, ..CLEAR };
    let (directory, mut sender, receiver) = pair(shape);
    let address = receiver.address().to_owned();
    let idle = sender.resident_most();
    sender.transport = Transport { initial_streams: 256, max_streams: 256, ..sender.transport };
    sender.know(&[receiver.named("peer", &address)]);
    let source = directory.path().join("source");
    tree(&source, &[10_000_000; 4]);
    for job in 1..=4 {
        sender.send(job, &[&source], &format!("data/{job}/"));
    }
    for job in 1..=4 {
        sender.end_of(job).assert_done();
    }
    assert_resident(&[&sender, &receiver]);
    assert!(idle < 150 << 20, "{} MiB were resident before anything was sent", idle >> 20);
}

/// Uses the default codec and delta settings, on a path slow enough for deltas.
#[test]
fn next_versions_stay_within_the_memory_that_was_promised() {
    let shape = Shape { workers: 8, encrypt: true, ..CLEAR };
    let (directory, mut sender, mut receiver) = pair(shape);
    let (address, source) = (receiver.address().to_owned(), directory.path().join("source"));
    for node in [&mut sender, &mut receiver] {
        node.enable_deltas();
        node.transport = Transport { codec: 3, codec_level: 3, ..node.transport };
    }
    sender.know(&[receiver.named("peer", &address)]);
    receiver.know(&[sender.named("peer", "")]);
    tree(&source, &[&[8_000_000; 12][..], &[20_000_000; 4]].concat());
    sender.send(1, &[&source], "data/");
    sender.end_of(1).assert_done();
    let kept = sender.root.join("state/baselines");
    // The files are identical in pairs.
    sender.until("what was sent is kept", |_| {
        let names = fs::read_dir(&kept).unwrap().map(|entry| entry.unwrap().file_name());
        names.filter(|name| name != "copy").count() >= 8
    });
    for name in files(&source) {
        let file = File::options().write(true).open(source.join(name)).unwrap();
        file.write_all_at(b"another version", 5_000_000).unwrap();
    }
    sender.send(2, &[&source], "data/");
    let end = sender.end_of(2);
    end.assert_done();
    assert!(end.counts.bytes_wire < end.counts.bytes_total / 10, "no differences were sent: {end:?}");
    assert_same(&source, &receiver.export().join("source"));
    assert_resident(&[&sender, &receiver]);
}

#[track_caller]
fn assert_resident(nodes: &[&Node]) {
    for node in nodes {
        let most = node.resident_most();
        println!("{} MiB were resident at most", most >> 20);
        assert!(most < RESIDENT_MAX, "{} MiB were resident", most >> 20);
    }
}

/// Both nodes are on tmpfs, because a busy disk may count as slow storage, whose files are copied.
#[test]
fn small_files_are_sent_and_written_without_a_copy() {
    let shape = Shape { encrypt: true, workers: 2, ..CLEAR };
    let directory = tempfile::tempdir_in("/dev/shm").unwrap();
    let address = address();
    let mut sender = Node::start(&directory.path().join("a"), shape, "");
    let mut receiver = Node::start(&directory.path().join("b"), shape, &address);
    sender.know(&[receiver.named("peer", &address)]);
    receiver.know(&[sender.named("peer", "")]);
    let source = directory.path().join("source");
    tree(&source, &[20_000; 300]);
    sender.send(1, &[&source], "data/");
    sender.end_of(1).assert_done();
    assert_same(&source, &receiver.export().join("source"));
    // The entry of the directory is copied, and counts because it shares a pack with files.
    assert_copied_at_most(&mut sender, shape, 1000);
    assert_copied_at_most(&mut receiver, shape, 0);
}
