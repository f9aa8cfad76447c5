//! Slightly changed small files are sent as patches, wherever the receiver's copies came from.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::Outcome;
use dwcp_abi::wire::TreeOptions;
use tempfile::TempDir;

use crate::data::{assert_same, bytes};
use crate::node::{CLEAR, Node, address, pair_over};
use crate::throttle_proxy::Valve;

const FILES: u64 = 50;
const LENGTH: usize = 60_000;

struct Scene {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    valve: Valve,
    /// Wire bytes of the job that sent all files in full.
    whole: u64,
}

impl Scene {
    /// A tree that was sent and then overwritten at the receiver by another tool.
    fn new() -> Self {
        let listen = address();
        let valve = Valve::new(&listen, u64::MAX);
        let (directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &valve.address);
        for node in [&mut sender, &mut receiver] {
            node.take_differences();
            let transport = &mut node.transport;
            (transport.codec, transport.codec_level, transport.codec_adaptive) = (3, 3, false);
        }
        sender.know(&[receiver.named("peer", &valve.address)]);
        receiver.know(&[sender.named("peer", "")]);
        sender.tree = TreeOptions::SKIP_UNCHANGED;
        let mut scene = Self { directory, sender, receiver, valve, whole: 0 };
        let (source, arrived) = (scene.source(), scene.arrived());
        fs::create_dir(&source).unwrap();
        for number in 0..FILES {
            fs::write(source.join(number.to_string()), text(number)).unwrap();
        }
        scene.sender.send(1, &[&source], "data/");
        let end = scene.sender.end_of(1);
        end.assert_done();
        scene.whole = end.counts.bytes_wire;
        for number in 0..FILES {
            let name = number.to_string();
            fs::remove_file(arrived.join(&name)).unwrap();
            fs::copy(source.join(&name), arrived.join(&name)).unwrap();
            change_line(&source.join(&name));
        }
        scene
    }

    fn source(&self) -> PathBuf {
        self.directory.path().join("source")
    }

    fn arrived(&self) -> PathBuf {
        self.receiver.export().join("source")
    }
}

/// Hex lines, which compress to about half.
fn text(seed: u64) -> Vec<u8> {
    let line = |bytes: &[u8]| bytes.iter().map(|byte| format!("{byte:02x}")).collect::<String>() + "\n";
    let lines = bytes(LENGTH / 2, seed * 7 + 1).chunks(30).map(line).collect::<String>();
    lines.into_bytes()
}

fn change_line(path: &Path) {
    let text = fs::read_to_string(path).unwrap();
    let mut lines: Vec<&str> = text.lines().collect();
    let middle = lines.len() / 2;
    lines[middle] = "another line";
    fs::write(path, lines.join("\n") + "\n").unwrap();
}

#[test]
fn a_changed_line_in_each_of_many_files_costs_less_than_a_tenth_of_them() {
    let mut scene = Scene::new();
    assert!(scene.whole > FILES * LENGTH as u64 / 3, "{}", scene.whole);
    let source = scene.source();
    scene.sender.send(2, &[&source], "data/");
    let end = scene.sender.end_of(2);
    end.assert_done();
    assert_same(&source, &scene.arrived());
    let wire = end.counts.bytes_wire;
    assert!(wire * 10 < scene.whole, "{wire} bytes, and {} for all files", scene.whole);
}

/// The receiver's copies change after it has sent their checksums.
#[test]
fn baseline_change_in_mid_transfer_restarts_the_job() {
    let mut scene = Scene::new();
    let source = scene.source();
    // Enough for the offers, but not for the patches.
    scene.valve.allow(12_000);
    scene.sender.send(2, &[&source], "data/");
    let Scene { valve, receiver, .. } = &mut scene;
    receiver.until("differences are under way", |_| valve.is_shut());
    for number in 0..FILES {
        fs::write(scene.arrived().join(number.to_string()), text(number + FILES)).unwrap();
    }
    scene.valve.open();
    assert_eq!(scene.sender.end_of(2).outcome, Outcome::Interrupted);
    scene.sender.send_again((2, 2), &[&source], "data/");
    scene.sender.end_of(2).assert_done();
    assert_same(&source, &scene.arrived());
}
