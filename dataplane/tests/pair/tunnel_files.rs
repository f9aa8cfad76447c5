//! Tunnel data that is sent as deltas against files that both nodes have.
use std::fs;
use std::io::{Read, Write};
use std::net::Shutdown;
use std::sync::atomic::Ordering;

use dwcp_hde::content_id;

use crate::data::bytes;
use crate::node::{CLEAR, Node};
use crate::tunnels::{Scene, exchange, late_echo, serve};

fn scene(target: &str) -> Scene {
    let mut scene = Scene::new(CLEAR, target, true);
    for node in [&mut scene.near, &mut scene.far] {
        node.transport.codec = 3;
        node.take_differences();
    }
    scene.far.know(&[scene.near.named("peer", "")]);
    let dial = scene.relay.address.clone();
    let named = scene.far.named("peer", &dial);
    scene.near.know(&[named]);
    scene
}

#[test]
fn tunnel_uses_a_sent_file_as_a_baseline() {
    let target = serve(|mut stream| {
        let mut arrived = Vec::new();
        if stream.read_to_end(&mut arrived).is_ok() {
            drop(stream.write_all(&content_id(&arrived).0));
        }
    });
    let mut scene = scene(&target);
    let (path, mut content) = (scene.near.root.join("file"), bytes(16_000_000, 5));
    fs::write(&path, &content).unwrap();
    scene.near.send(1, &[&path], "data/");
    scene.near.end_of(1).assert_done();
    wait_for_kept(&mut scene.near);

    scene.relay.is_slow.store(true, Ordering::Relaxed);
    content.splice(9_000_000..9_000_000, *b"put in");
    let before = scene.relay.bytes.load(Ordering::Relaxed);
    let mut stream = scene.connect();
    stream.write_all(&content).unwrap();
    stream.shutdown(Shutdown::Write).unwrap();
    let mut arrived = [0; 16];
    stream.read_exact(&mut arrived).unwrap();
    assert_eq!(arrived, content_id(&content).0, "other bytes arrived");
    let passed = scene.relay.bytes.load(Ordering::Relaxed) - before;
    assert!(passed < content.len() as u64 / 2, "{passed} of {} bytes", content.len());
}

fn wait_for_kept(sender: &mut Node) {
    let kept = sender.root.join("state/baselines");
    sender.until("what was sent is kept", |_| {
        fs::read_dir(&kept).unwrap().any(|entry| entry.unwrap().file_name() != "copy")
    });
}

#[test]
fn tunnel_uses_a_received_file_as_a_baseline_in_both_directions() {
    let target = late_echo();
    let mut scene = scene(&target);
    let (length, seed) = (12_000_000, 6);
    fs::write(scene.far.export().join("file"), bytes(length, seed)).unwrap();
    // The directory is outside any export that the peer may read.
    let into = scene.near.root.join("into");
    fs::create_dir(&into).unwrap();
    scene.near.fetch(1, &["data/file"], &into);
    scene.near.end_of(1).assert_done();
    wait_for_kept(&mut scene.far);

    scene.relay.is_slow.store(true, Ordering::Relaxed);
    let before = scene.relay.bytes.load(Ordering::Relaxed);
    exchange(scene.connect(), length, seed);
    let passed = scene.relay.bytes.load(Ordering::Relaxed) - before;
    assert!(passed < length as u64, "{passed} bytes for {length} there and back");
}
