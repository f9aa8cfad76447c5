//! Differences that the baseline alone does not give: new content that repeats itself, and what is in archives.
use std::fs;
use std::path::Path;
use std::process::Command;

use dwcp_abi::shm::WorkerCounter;
use tempfile::TempDir;

use crate::data::{assert_same, bytes};
use crate::node::{CLEAR, Node, Shape, address, pair_over};
use crate::valve::Valve;

const MIB: usize = 1 << 20;
const FAST: u64 = 100_000_000;
const SLOW: u64 = 10_000_000;

struct Scene {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    /// Before the first lane.
    valve: Valve,
}

impl Scene {
    /// Two nodes that have transferred this, over so many lanes at so many bytes a second.
    fn new(shape: Shape, (lanes, rate): (u16, u64), former: &[u8]) -> Self {
        let listen = address();
        let valve = Valve::of_some(&listen, u64::MAX, 1);
        let (directory, mut sender, mut receiver) = pair_over(shape, &listen, &valve.address);
        for node in [&mut sender, &mut receiver] {
            node.take_differences();
            node.transport.pacing_bytes_per_s = rate;
            (node.transport.initial_streams, node.transport.max_streams) = (lanes, lanes);
        }
        sender.know(&[receiver.named("peer", &valve.address)]);
        receiver.know(&[sender.named("peer", "")]);
        let mut scene = Self { directory, sender, receiver, valve };
        scene.send(1, former);
        let kept = scene.sender.root.join("state/baselines");
        let is_kept = |entry: std::io::Result<fs::DirEntry>| entry.unwrap().file_name() != "copy";
        scene.sender.until("it is kept", |_| fs::read_dir(&kept).unwrap().any(is_kept));
        scene
    }

    /// Says how many bytes that took.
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

/// 2 MiB that are new, and five times more of them: each time their records stand in another order.
fn with_repeats(former: &[u8]) -> Vec<u8> {
    let new = bytes(2 * MIB, 7);
    let turned = |step: usize| {
        let records: Vec<&[u8]> = new.chunks(4096).collect();
        records
            .chunks(step)
            .flat_map(|group| group.iter().rev())
            .flat_map(|record| record.iter().copied())
            .collect()
    };
    [vec![former.to_vec(), new.clone()], [2, 3, 5, 7, 11].map(turned).to_vec()].concat().concat()
}

#[test]
fn new_content_that_repeats_itself_is_sent_once() {
    for shape in [CLEAR, Shape { encrypt: true, ..CLEAR }] {
        let former = bytes(4 * MIB, 1);
        // Over several lanes some chunks leave before those that they repeat, and go whole.
        let wire = Scene::new(shape, (1, FAST), &former).send(2, &with_repeats(&former));
        assert!(wire < 2 * MIB + MIB / 4, "{wire}");
    }
}

#[test]
fn workers_wait_for_what_others_write() {
    let former = bytes(4 * MIB, 1);
    let mut scene = Scene::new(Shape { workers: 2, ..CLEAR }, (8, FAST), &former);
    scene.send(2, &with_repeats(&former));
    assert_eq!(scene.receiver.counter(WorkerCounter::ProtocolErrors), 0);
}

#[test]
fn nobody_waits_for_ever_for_a_chunk_whose_lane_stands_still() {
    let former = bytes(4 * MIB, 1);
    let mut scene = Scene::new(CLEAR, (8, FAST), &former);
    scene.valve.allow(100_000);
    scene.send(2, &with_repeats(&former));
    assert_eq!(scene.sender.counter(WorkerCounter::ProtocolErrors), 0);
}

/// A dump whose first line is this, as `gzip` makes it.
fn gzipped(directory: &Path, first: &str) -> Vec<u8> {
    let row =
        |number: u64| format!("{number}\tcustomer {:x}\t{}\n", number.wrapping_mul(0x9e37_79b9), number % 97);
    let path = directory.join("dump");
    fs::write(&path, [first.to_owned()].into_iter().chain((0..150_000).map(row)).collect::<String>())
        .unwrap();
    Command::new("gzip").arg("-nc").arg(&path).output().expect("Debian has gzip").stdout
}

#[test]
fn archives_are_unpacked_where_the_path_has_time_for_it() {
    let space = tempfile::tempdir().unwrap();
    let [former, next] =
        ["-- Monday\n", "-- Wednesday, in the morning\n"].map(|first| gzipped(space.path(), first));
    let [slow, fast] = [SLOW, FAST].map(|rate| Scene::new(CLEAR, (8, rate), &former).send(2, &next));
    assert!(slow < next.len() / 10 && fast > next.len() / 2, "{slow} and {fast} of {}", next.len());
}
