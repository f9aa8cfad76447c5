//! Slightly changed small files are sent as patches, wherever the receiver's copies came from.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_abi::wire::TreeOptions;
use dwcp_testkit::data::random_bytes;
use dwcp_testkit::{FaultProxy, address};
use tempfile::TempDir;

use crate::pair::data::assert_same;
use crate::pair::node::{CLEAR, Node, pair_over};

const FILES: u64 = 50;
const LENGTH: usize = 60_000;

struct Fixture {
    directory: TempDir,
    sender: Node,
    receiver: Node,
    proxy: FaultProxy,
    /// Wire bytes of the job that sent all files in full.
    whole: u64,
}

impl Fixture {
    /// A tree that was sent and then overwritten at the receiver by another tool.
    fn new() -> Self {
        let listen = address();
        let proxy = FaultProxy::stalling_after(&listen, u64::MAX);
        let (directory, mut sender, mut receiver) = pair_over(CLEAR, &listen, &proxy.address);
        for node in [&mut sender, &mut receiver] {
            node.enable_deltas();
            let transport = &mut node.transport;
            (transport.codec, transport.codec_level, transport.codec_adaptive) = (3, 3, false);
        }
        sender.know(&[receiver.named("peer", &proxy.address)]);
        receiver.know(&[sender.named("peer", "")]);
        sender.tree = TreeOptions::SKIP_UNCHANGED;
        let mut fixture = Self { directory, sender, receiver, proxy, whole: 0 };
        let (source, arrived) = (fixture.source(), fixture.arrived());
        fs::create_dir(&source).unwrap();
        for number in 0..FILES {
            fs::write(source.join(number.to_string()), text(number)).unwrap();
        }
        fixture.sender.send(1, &[&source], "data/");
        let end = fixture.sender.end_of(1);
        end.assert_done();
        fixture.whole = end.counts.bytes_wire;
        for number in 0..FILES {
            let name = number.to_string();
            fs::remove_file(arrived.join(&name)).unwrap();
            fs::copy(source.join(&name), arrived.join(&name)).unwrap();
            change_line(&source.join(&name));
        }
        fixture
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
    let line = |bytes: &[u8]| hex::encode(bytes) + "\n";
    let lines = random_bytes(LENGTH / 2, seed * 7 + 1).chunks(30).map(line).collect::<String>();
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
    let mut fixture = Fixture::new();
    assert!(fixture.whole > FILES * LENGTH as u64 / 3, "{}", fixture.whole);
    let source = fixture.source();
    fixture.sender.send(2, &[&source], "data/");
    let end = fixture.sender.end_of(2);
    end.assert_done();
    assert_same(&source, &fixture.arrived());
    let wire = end.counts.bytes_wire;
    assert!(wire * 10 < fixture.whole, "{wire} bytes, and {} for all files", fixture.whole);
}

/// The receiver's copies change after it has sent their checksums.
#[test]
fn baseline_change_in_mid_transfer_needs_no_second_attempt() {
    let mut fixture = Fixture::new();
    let source = fixture.source();
    // Enough for the offers, but not for the patches.
    fixture.proxy.allow(12_000);
    fixture.sender.send(2, &[&source], "data/");
    let Fixture { proxy, receiver, .. } = &mut fixture;
    receiver.until("differences are under way", |_| proxy.is_stalled());
    for number in 0..FILES {
        fs::write(fixture.arrived().join(number.to_string()), text(number + FILES)).unwrap();
    }
    fixture.proxy.open();
    fixture.sender.end_of(2).assert_done();
    assert_same(&source, &fixture.arrived());
}
