//! Tunnels whose peer disappears, restarts or changes its identity.
use std::io::{Read, Write};

use dwcp_abi::ipc::TunnelState;

use super::changing::begun;
use super::{Scene, echo, exchange, is_refused};
use crate::node::CLEAR;

#[test]
fn a_peer_killed_and_started_again_breaks_connections_and_takes_new_ones() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    let mut old = scene.connect();
    old.write_all(b"before").unwrap();
    old.read_exact(&mut [0; 6]).unwrap();
    scene.far.kill();
    scene.far.restart();
    scene.far.know(&[scene.near.named("peer", "")]);
    assert!(old.read(&mut [0]).is_err(), "the other end has forgotten it");
    exchange(scene.connect(), 10_000, 2);

    // Now restart the listening node.
    let mut old = scene.connect();
    old.write_all(b"before").unwrap();
    old.read_exact(&mut [0; 6]).unwrap();
    scene.near.kill();
    scene.near.restart();
    let dial = scene.relay.address.clone();
    let named = scene.far.named("peer", &dial);
    scene.near.know(&[named]);
    scene.until_state(TunnelState::Listening);
    exchange(scene.connect(), 10_000, 3);
}

#[test]
fn a_program_that_connects_while_the_peer_starts_again_gets_through() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    exchange(scene.connect(), 1000, 1);
    scene.far.kill();
    let waiting = scene.connect();
    scene.far.restart();
    scene.far.know(&[scene.near.named("peer", "")]);
    exchange(waiting, 10_000, 2);
}

#[test]
fn connections_end_when_their_peers_name_is_given_to_another_node() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    let mut stream = scene.connect();
    stream.write_all(b"before").unwrap();
    stream.read_exact(&mut [0; 6]).unwrap();
    scene.near.hear("it is counted", begun(1));
    // Any other identity will do.
    let other = scene.near.named("peer", "");
    scene.near.know(&[other]);
    assert!(is_refused(stream));
    scene.near.hear("it is over", begun(0));
}

/// The peer's dataplane has kept running and remembers the earlier connections.
#[test]
fn a_peer_that_is_removed_and_put_back_takes_every_connection() {
    let target = echo();
    let mut scene = Scene::new(CLEAR, &target, true);
    for seed in 1..4 {
        exchange(scene.connect(), 1000, seed);
    }
    scene.near.know(&[]);
    let dial = scene.relay.address.clone();
    let peer = scene.far.named("peer", &dial);
    scene.near.know(&[peer]);
    for seed in 4..7 {
        exchange(scene.connect(), 1000, seed);
    }
}
