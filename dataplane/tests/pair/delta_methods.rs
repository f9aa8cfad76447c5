//! Delta encodings beyond plain baseline matching: self-matches in new content, and compressed archives.
use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_abi::ipc::PathClassification;
use dwcp_abi::shm::WorkerCounter;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};
use tempfile::TempDir;

use crate::pair::data::assert_same;
use crate::pair::node::{CLEAR, Node, Shape, pair_over};

const MIB: usize = 1 << 20;
/// Too fast for unpacking archives, but every sent file is still stored.
const FAST: u64 = dwcp_compression::FAST_PATH_BYTES_PER_S - 1;
const SLOW: u64 = 10_000_000;

struct Fixture {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    /// Throttles the first lane.
    proxy: FaultProxy,
}

impl Fixture {
    /// Two nodes that have transferred `previous`, with this number of lanes and rate in bytes per second.
    fn new(shape: Shape, lanes: u16, rate: u64, previous: &[u8]) -> Self {
        let listen = address();
        let proxy = FaultProxy::stalling_some_after(&listen, u64::MAX, 1);
        let (directory, mut sender, mut receiver) = pair_over(shape, &listen, &proxy.address);
        for node in [&mut sender, &mut receiver] {
            node.enable_deltas();
            // On a busy machine, the path could otherwise count as long, and its measured capacity would replace `rate`.
            node.transport.links = PathClassification::Datacenter;
            node.transport.pacing_bytes_per_s = rate;
            (node.transport.initial_streams, node.transport.max_streams) = (lanes, lanes);
        }
        sender.know(&[receiver.named("peer", &proxy.address)]);
        receiver.know(&[sender.named("peer", "")]);
        let mut fixture = Self { directory, sender, receiver, proxy };
        fixture.send(1, previous);
        let kept = fixture.sender.root.join("state/baselines");
        let is_kept = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name() != "copy";
        fixture.sender.until("it is kept", |_| fs::read_dir(&kept).unwrap().any(is_kept));
        fixture
    }

    /// Sends the content and returns the bytes on the wire.
    fn send(&mut self, job: u64, content: &[u8]) -> usize {
        let source = self.directory.path().join("source");
        fs::create_dir_all(&source).unwrap();
        fs::write(source.join("file"), content).unwrap();
        self.sender.send(job, &[&source], "data/");
        let end = self.sender.end_of(job);
        end.assert_done();
        assert_same(&source, &self.receiver.export().join("source"));
        end.counts.bytes_wire as usize
    }
}

/// Appends 2 MiB of new data, and five copies of it with the records reordered.
fn with_repeats(previous: &[u8]) -> Vec<u8> {
    let new = random_bytes(2 * MIB, 7);
    let turned = |step: usize| {
        let records: Vec<&[u8]> = new.chunks(4096).collect();
        records
            .chunks(step)
            .flat_map(|group| group.iter().rev())
            .flat_map(|record| record.iter().copied())
            .collect()
    };
    [vec![previous.to_vec(), new.clone()], [2, 3, 5, 7, 11].map(turned).to_vec()].concat().concat()
}

#[test]
fn new_content_that_repeats_itself_is_sent_once() {
    for shape in [CLEAR, Shape { encrypt: true, ..CLEAR }] {
        let previous = random_bytes(4 * MIB, 1);
        // Use one lane. With several, some chunks are sent before the ones that they repeat, and go in full.
        let wire = Fixture::new(shape, 1, FAST, &previous).send(2, &with_repeats(&previous));
        assert!(wire < 2 * MIB + MIB / 4, "{wire}");
    }
}

#[test]
fn workers_wait_for_what_others_write() {
    let previous = random_bytes(4 * MIB, 1);
    let mut fixture = Fixture::new(Shape { workers: 2, ..CLEAR }, 8, FAST, &previous);
    fixture.send(2, &with_repeats(&previous));
    assert_eq!(fixture.receiver.counter(WorkerCounter::ProtocolErrors), 0);
}

#[test]
fn stalled_lane_does_not_block_dependent_chunks() {
    let previous = random_bytes(4 * MIB, 1);
    let mut fixture = Fixture::new(CLEAR, 8, FAST, &previous);
    fixture.proxy.allow(100_000);
    fixture.send(2, &with_repeats(&previous));
    assert_eq!(fixture.sender.counter(WorkerCounter::ProtocolErrors), 0);
}

/// A gzipped dump with this first line.
fn gzipped(directory: &Path, first: &str) -> Vec<u8> {
    let row =
        |number: u64| format!("{number}\tcustomer {:x}\t{}\n", number.wrapping_mul(0x9e37_79b9), number % 97);
    let path = directory.join("dump");
    fs::write(&path, [first.to_owned()].into_iter().chain((0..150_000).map(row)).collect::<String>())
        .unwrap();
    Command::new("gzip").arg("-nc").arg(&path).output().expect("Debian has gzip").stdout
}

#[test]
fn archives_are_decompressed_only_on_slow_paths() {
    let space = tempfile::tempdir().unwrap();
    let [previous, next] =
        ["-- Monday\n", "-- Wednesday, in the morning\n"].map(|first| gzipped(space.path(), first));
    let [slow, fast] = [SLOW, FAST].map(|rate| Fixture::new(CLEAR, 8, rate, &previous).send(2, &next));
    assert!(slow < next.len() / 10 && fast > next.len() / 2, "{slow} and {fast} of {}", next.len());
}

/// A container image in the OCI layout: a tar file of layers that are named after their digests.
fn image(directory: &Path, layers: &[&[u8]]) -> Vec<u8> {
    let (mut tar, mut names) = (Command::new("tar"), Vec::new());
    for layer in layers {
        names.push(blake3::hash(layer).to_hex().to_string());
        fs::write(directory.join(&names[names.len() - 1]), layer).unwrap();
    }
    tar.arg("-cC").arg(directory).args(names).output().expect("Debian has tar").stdout
}

#[test]
fn a_changed_layer_of_an_image_is_sent_as_a_delta() {
    let space = tempfile::tempdir().unwrap();
    let [old, new] = ["-- Monday\n", "-- Wednesday\n"].map(|first| gzipped(space.path(), first));
    let base = [&old[..10], &random_bytes(MIB + 12_345, 1)].concat();
    let [previous, next] = [[&old[..], &base], [&base, &new]].map(|layers| image(space.path(), &layers));
    let wire = Fixture::new(CLEAR, 8, SLOW, &previous).send(2, &next);
    assert!(wire < new.len() / 10, "{wire} of {}", new.len());
}
