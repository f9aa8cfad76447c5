//! Large files on ext4 bypass the page cache. The file system's image is in memory, so that the speed of the host's
//! disk cannot cause a fallback.
use std::fs::{self, File};
use std::path::PathBuf;

use dwcp_abi::shm::NodeCounter;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::mount::{EXT4_NEEDS, Mount};
use dwcp_testkit::{FaultProxy, address, require};
use nix::fcntl::{PosixFadviseAdvice, posix_fadvise};

use crate::pair::node::{CLEAR, Node, Shape, pair, pair_over};

const SIZE: u64 = 24 << 20;

/// Mounts a file system in the receiver's export, and writes a source to it, which stays cached.
fn prepare(receiver: &Node) -> (Mount, PathBuf) {
    let memory = tempfile::tempdir_in("/dev/shm").unwrap();
    let mount = Mount::ext4(&memory.path().join("image"), receiver.export().join("disk"));
    let source = receiver.export().join("disk/source");
    fs::write(&source, random_bytes(SIZE as usize + 77, 1)).unwrap();
    File::open(&source).unwrap().sync_all().unwrap();
    (mount, source)
}

#[test]
fn only_a_cold_source_is_read_directly_and_every_copy_is_written_directly() {
    if !require(EXT4_NEEDS) {
        return;
    }
    for shape in [Shape { workers: 2, encrypt: true, ..CLEAR }, Shape { backend: 2, ..CLEAR }] {
        let (_directory, mut sender, mut receiver) = pair(shape);
        let (_mount, source) = prepare(&receiver);
        sender.send(1, &[&source], "data/disk/hot");
        sender.end_of(1).assert_done();
        assert_eq!(sender.node_counter(NodeCounter::DirectReadBytes), 0);
        assert!(receiver.node_counter(NodeCounter::DirectWrittenBytes) > SIZE / 4);

        posix_fadvise(File::open(&source).unwrap(), 0, 0, PosixFadviseAdvice::POSIX_FADV_DONTNEED).unwrap();
        sender.send(2, &[&source], "data/disk/cold");
        sender.end_of(2).assert_done();
        assert!(sender.node_counter(NodeCounter::DirectReadBytes) > SIZE / 4);
        for name in ["hot", "cold"] {
            assert!(fs::read(&source).unwrap() == fs::read(source.with_file_name(name)).unwrap(), "{name}");
        }
    }
}

#[test]
fn a_resumed_file_is_written_directly() {
    if !require(EXT4_NEEDS) {
        return;
    }
    let listen = address();
    let proxy = FaultProxy::stalling_after(&listen, SIZE / 2);
    let (_directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
    sender.transport.initial_streams = 2;
    sender.know(&[receiver.named("peer", &proxy.address)]);
    let (_mount, source) = prepare(&receiver);
    sender.send(1, &[&source], "data/disk/copy");
    receiver.until("some chunks are written", |node| {
        node.node_counter(NodeCounter::DirectWrittenBytes) > 2 << 20
    });
    sender.kill_and_restart();
    receiver.stop_and_restart();
    receiver.know(&[sender.named("peer", "")]);
    sender.know(&[receiver.named("peer", &listen)]);

    sender.send_again((1, 2), &[&source], "data/disk/copy");
    let end = sender.end_of(1);
    end.assert_done();
    assert!(end.counts.bytes_resumed > 0, "{:?}", end.counts);
    assert!(receiver.node_counter(NodeCounter::DirectWrittenBytes) > SIZE / 8);
    assert!(fs::read(&source).unwrap() == fs::read(source.with_file_name("copy")).unwrap());
}
