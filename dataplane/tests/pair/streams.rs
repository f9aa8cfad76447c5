//! Streams, with the test acting as the client that writes or reads the data.
use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::os::unix::fs::PermissionsExt;
use std::os::unix::net::UnixStream;
use std::path::Path;

use dwcp_abi::codec::Encoded;
use dwcp_abi::ipc::{Access, Outcome, STREAM_HELLO_BYTES, STREAM_SOCKET, StreamDirection, StreamHello};
use dwcp_abi::shm::WorkerCounter;
use dwcp_abi::wire::{PART_BYTES, TreeOptions};
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};

use crate::pair::data::{files, is_temporary};
use crate::pair::events::End;
use crate::pair::node::{CLEAR, Node, Shape, pair, pair_over};

const PART: usize = PART_BYTES as usize;

pub(crate) fn connect(node: &Node, direction: StreamDirection, job: u64) -> UnixStream {
    let mut program = UnixStream::connect(node.root.join("run").join(STREAM_SOCKET)).unwrap();
    let mut hello = [0; STREAM_HELLO_BYTES];
    StreamHello { magic: StreamHello::MAGIC, direction, job }.encode(&mut hello).unwrap();
    program.write_all(&hello).unwrap();
    program
}

pub(crate) fn send_bytes(program: &mut UnixStream, bytes: &[u8]) {
    for payload in bytes.chunks(100_000) {
        program.write_all(&(payload.len() as u32).to_le_bytes()).unwrap();
        program.write_all(payload).unwrap();
    }
}

/// Reads a stream. Returns its data and whether the end marker arrived.
fn receive(program: &mut UnixStream) -> (Vec<u8>, bool) {
    let mut all = Vec::new();
    loop {
        let mut length = [0; 4];
        match program.read_exact(&mut length) {
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => return (all, false),
            other => other.unwrap(),
        }
        let length = u32::from_le_bytes(length) as usize;
        if length == 0 {
            return (all, true);
        }
        let start = all.len();
        all.resize(start + length, 0);
        program.read_exact(&mut all[start..]).unwrap();
    }
}

fn streams(shape: Shape) -> (tempfile::TempDir, Node, Node) {
    let (directory, mut sender, mut receiver) = pair(shape);
    (sender.tree, receiver.tree) = (TreeOptions::STREAM, TreeOptions::STREAM);
    (directory, sender, receiver)
}

/// Transfer IDs are sequential, and the first client to specify one gets its data.
#[test]
fn stream_socket_is_accessible_only_to_its_owner() {
    let (_directory, node, _receiver) = streams(CLEAR);
    let socket = fs::metadata(node.root.join("run").join(STREAM_SOCKET)).unwrap();
    assert_eq!(socket.permissions().mode() & 0o777, 0o600);
}

#[test]
fn client_data_becomes_a_file() {
    let (_directory, mut sender, receiver) = streams(Shape { workers: 2, encrypt: true, ..CLEAR });
    for (job, size) in [(1, 0), (2, 1), (3, PART), (4, 9 * PART + 12_345)] {
        let data = random_bytes(size, job);
        sender.send(job, &[Path::new("-")], "data/deep/stream");
        let mut program = connect(&sender, StreamDirection::In, job);
        send_bytes(&mut program, &data);
        program.write_all(&[0; 4]).unwrap();
        let end = sender.end_of(job);
        end.assert_done();
        assert_eq!(end.counts.bytes_done, size as u64);
        assert!(fs::read(receiver.export().join("deep/stream")).unwrap() == data, "{size}");
    }
    assert_eq!(files(&receiver.export()).len(), 2, "the stream and its previous version");
}

/// The sender stores no baseline of a stream, so the receiver sends a signature of the file being replaced.
fn sends_what_is_new(access: Access) {
    let (_directory, mut sender, mut receiver) = streams(CLEAR);
    for node in [&mut sender, &mut receiver] {
        node.enable_deltas();
    }
    receiver.access = access;
    sender.know(&[receiver.named("peer", receiver.address())]);
    receiver.know(&[sender.named("peer", "")]);
    let mut send = |job, data: &[u8]| {
        sender.send(job, &[Path::new("-")], "data/dump");
        let mut program = connect(&sender, StreamDirection::In, job);
        send_bytes(&mut program, data);
        program.write_all(&[0; 4]).unwrap();
        let end = sender.end_of(job);
        end.assert_done();
        assert!(fs::read(receiver.export().join("dump")).unwrap() == data, "{job}");
        end.counts.bytes_wire
    };
    let mut data = random_bytes(4 * PART + 12_345, 1);
    assert!(send(1, &data) >= data.len() as u64);
    data.splice(5000..5000, random_bytes(1000, 2));
    for at in (0..data.len()).step_by(300_001) {
        data[at] ^= 0x55;
    }
    let wire = send(2, &data);
    assert!(wire < data.len() as u64 / 20, "{wire}");
    if access == Access::Write {
        // Once the file is modified, a write-only peer may no longer use it.
        let dump = fs::File::options().append(true).open(receiver.export().join("dump")).unwrap();
        (&dump).write_all(b"more").unwrap();
        assert!(send(3, &data) >= data.len() as u64);
    }
}

#[test]
fn repeated_stream_is_sent_as_a_delta() {
    sends_what_is_new(Access::ReadWrite);
}

#[test]
fn repeated_stream_from_a_write_only_peer_is_sent_as_a_delta() {
    sends_what_is_new(Access::Write);
}

#[test]
fn client_reads_a_fetched_file_in_order() {
    let (_directory, mut fetcher, holder) = streams(Shape { workers: 2, encrypt: true, ..CLEAR });
    for (job, size) in [(1, 0), (2, 5), (3, 2 * PART), (4, 6 * PART + 7)] {
        let data = random_bytes(size, job);
        fs::write(holder.export().join("file"), &data).unwrap();
        fetcher.fetch(job, &["data/file"], Path::new("-"));
        let (got, whole) = receive(&mut connect(&fetcher, StreamDirection::Out, job));
        assert!(whole && got == data, "{size}: {} bytes", got.len());
        fetcher.end_of(job).assert_done();
    }
}

#[test]
fn a_program_that_dies_leaves_nothing() {
    let (_directory, mut sender, mut receiver) = streams(CLEAR);
    sender.send(1, &[Path::new("-")], "data/stream");
    let mut program = connect(&sender, StreamDirection::In, 1);
    send_bytes(&mut program, &random_bytes(3 * PART, 1));
    receiver
        .until("parts arrive", |receiver| files(&receiver.export()).iter().any(|name| is_temporary(name)));
    drop(program);
    sender.end_of(1).assert_outcome(Outcome::Failed, &["before it marked the end of the stream"]);
    receiver.until("nothing is left", |receiver| files(&receiver.export()).is_empty());
}

#[test]
fn transfer_fails_if_the_reader_disconnects() {
    let (_directory, mut fetcher, holder) = streams(CLEAR);
    fs::write(holder.export().join("file"), random_bytes(20 * PART, 1)).unwrap();
    fetcher.fetch(1, &["data/file"], Path::new("-"));
    let mut program = connect(&fetcher, StreamDirection::Out, 1);
    program.read_exact(&mut [0; 1000]).unwrap();
    drop(program);
    fetcher.end_of(1).assert_outcome(Outcome::Failed, &["was not read to its end"]);
}

#[test]
fn idle_reader_applies_backpressure() {
    let (_directory, mut fetcher, holder) = streams(CLEAR);
    let data = random_bytes(40 * PART, 1);
    fs::write(holder.export().join("file"), &data).unwrap();
    fetcher.fetch(1, &["data/file"], Path::new("-"));
    let mut program = connect(&fetcher, StreamDirection::Out, 1);
    fetcher.until("all that may be under way has come", |fetcher| {
        fetcher.counter(WorkerCounter::PlainBytesReceived) >= 30 * PART_BYTES
    });
    // A sender that ignores the limit gets time to exceed it, and the statistics must cover that time.
    std::thread::sleep(std::time::Duration::from_millis(300));
    fetcher.refresh_stats();
    let received_bytes = fetcher.counter(WorkerCounter::PlainBytesReceived);
    assert!(received_bytes <= 34 * PART_BYTES, "{received_bytes} bytes came for a reader that takes none");
    let (got, whole) = receive(&mut program);
    assert!(whole && got == data);
    fetcher.end_of(1).assert_done();
}

/// Data on a stalled lane is read from the spool again and sent on another lane.
#[test]
fn a_stream_survives_the_loss_of_its_lanes() {
    let listen = address();
    let proxy = FaultProxy::stalling_some_after(&listen, 3_000_000, 2);
    let (_directory, mut sender, receiver) = pair_over(CLEAR, &listen, &proxy.address);
    sender.tree = TreeOptions::STREAM;
    let data = random_bytes(12 * PART, 1);
    sender.send(1, &[Path::new("-")], "data/stream");
    let mut program = connect(&sender, StreamDirection::In, 1);
    send_bytes(&mut program, &data);
    program.write_all(&[0; 4]).unwrap();
    let end = sender.end_of(1);
    end.assert_done();
    // The resent count may be 0, if the remaining data had moved to other lanes before these lanes failed.
    let resent = end.counts.bytes_resent;
    sender.until("the figures tell of it", |sender| sender.counter(WorkerCounter::BytesResent) >= resent);
    assert!(fs::read(receiver.export().join("stream")).unwrap() == data);
}

/// This holds even before the first handshake with the peer.
#[test]
fn spooled_data_waits_for_an_unreachable_receiver() {
    let (_directory, mut sender, mut receiver) = streams(CLEAR);
    let address = receiver.address().to_owned();
    let peer = receiver.named("peer", &address);
    receiver.kill();
    sender.transport.connect_timeout_ms = 500;
    sender.know(&[peer]);
    let mut program = connect(&sender, StreamDirection::In, 1);
    send_bytes(&mut program, b"all");
    program.write_all(&[0; 4]).unwrap();
    sender.send(1, &[Path::new("-")], "data/stream");
    assert_eq!(sender.end_of(1).outcome, Outcome::Interrupted);
    receiver.restart();
    receiver.know(&[sender.named("peer", "")]);
    sender.transport.connect_timeout_ms = 10_000;
    sender.know(&[peer]);
    sender.send_again((1, 2), &[Path::new("-")], "data/stream");
    sender.end_of(1).assert_done();
    assert_eq!(fs::read(receiver.export().join("stream")).unwrap(), b"all");
}

/// Kills the receiver after some parts and calls `change` on its partial file. The client then writes the rest. Returns
/// the next attempt's result, the data written, and the files at the receiver.
fn killed_in_mid_stream(change: impl FnOnce(&Path)) -> (End, Vec<u8>, Vec<Vec<u8>>) {
    let listen = address();
    let proxy = FaultProxy::stalling_after(&listen, 8 * PART_BYTES);
    let (_directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
    sender.tree = TreeOptions::STREAM;
    // Use few lanes, so that parts arrive roughly in order.
    sender.transport.initial_streams = 2;
    sender.know(&[receiver.named("peer", &proxy.address)]);
    let data = random_bytes(14 * PART + 12_345, 1);
    let (before, after) = data.split_at(11 * PART + 99);
    sender.send(1, &[Path::new("-")], "data/stream");
    let mut program = connect(&sender, StreamDirection::In, 1);
    send_bytes(&mut program, before);
    sender.until("parts are done", |sender| sender.counter(WorkerCounter::ObjectsSent) >= 3);
    receiver.kill();
    let left = files(&receiver.export());
    assert!(left.len() == 1 && is_temporary(&left[0]), "{left:?}");
    change(&receiver.export().join(&left[0]));
    receiver.restart();
    receiver.know(&[sender.named("peer", "")]);
    proxy.open();
    sender.end_of(1).assert_outcome(Outcome::Interrupted, &["the peer restarted"]);
    send_bytes(&mut program, after);
    program.write_all(&[0; 4]).unwrap();
    sender.send_again((1, 2), &[Path::new("-")], "data/stream");
    let end = sender.end_of(1);
    receiver.until("nothing is incomplete", |receiver| {
        !files(&receiver.export()).iter().any(|name| is_temporary(name))
    });
    let there = files(&receiver.export());
    let there = there.iter().map(|name| fs::read(receiver.export().join(name)).unwrap()).collect();
    (end, data, there)
}

#[test]
fn stream_resumes_after_the_receiver_is_killed() {
    let (end, data, there) = killed_in_mid_stream(|_| {});
    end.assert_done();
    assert!(there == [&data[..]], "{} files", there.len());
    let counts = end.counts;
    assert_eq!((counts.bytes_done, counts.bytes_total), (data.len() as u64, data.len() as u64));
    assert!(counts.bytes_resumed >= 3 * PART_BYTES, "{counts:?}");
    assert!(counts.bytes_wire < counts.bytes_total - 2 * PART_BYTES, "{counts:?}");
}

/// The data cannot be resent, and a file with wrong content must not appear.
#[test]
fn stream_fails_if_its_partial_file_is_lost_or_changed() {
    let change_all = |path: &Path| {
        let mut found = fs::read(path).unwrap();
        found.iter_mut().step_by(PART / 2).for_each(|byte| *byte ^= 1);
        fs::write(path, found).unwrap();
    };
    let (end, _, there) = killed_in_mid_stream(change_all);
    end.assert_outcome(
        Outcome::Failed,
        &["data/stream", "differs from the data that was sent", "start it again"],
    );
    assert!(there.is_empty());
    let (end, _, there) = killed_in_mid_stream(|path| fs::remove_file(path).unwrap());
    end.assert_outcome(Outcome::Failed, &["data/stream", "partial file is missing", "start it again"]);
    assert!(there.is_empty());
}

#[test]
fn invalid_stream_paths_are_reported() {
    let (_directory, mut node, other) = streams(CLEAR);
    fs::create_dir(other.export().join("directory")).unwrap();
    node.send(1, &[Path::new("-")], "data/directory");
    let program = connect(&node, StreamDirection::In, 1);
    node.end_of(1).assert_outcome(Outcome::Failed, &["data/directory", "is a directory", "add the name"]);
    drop(program);
    node.fetch(2, &["data/directory"], Path::new("-"));
    node.end_of(2).assert_outcome(Outcome::Failed, &["directory", "not a regular file"]);
    node.fetch(3, &["data/missing"], Path::new("-"));
    node.end_of(3).assert_outcome(Outcome::Failed, &["missing"]);
}
