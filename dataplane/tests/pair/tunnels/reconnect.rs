//! Tunnels whose peer disappears, restarts or changes its identity.
use std::io::{Read, Write};

use dwcp_abi::ipc::TunnelState;

use super::changing::begun;
use super::{Fixture, echo, exchange, is_refused};
use crate::pair::node::CLEAR;

#[test]
fn a_peer_killed_and_started_again_breaks_connections_and_takes_new_ones() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    let mut old = fixture.connect();
    old.write_all(b"before").unwrap();
    old.read_exact(&mut [0; 6]).unwrap();
    fixture.far.kill();
    fixture.far.restart();
    fixture.far.know(&[fixture.near.named("peer", "")]);
    assert!(old.read(&mut [0]).is_err(), "the other end has forgotten it");
    exchange(fixture.connect(), 10_000, 2);

    // Now restart the listening node.
    let mut old = fixture.connect();
    old.write_all(b"before").unwrap();
    old.read_exact(&mut [0; 6]).unwrap();
    fixture.near.kill();
    fixture.near.restart();
    let dial = fixture.proxy.address.clone();
    let named = fixture.far.named("peer", &dial);
    fixture.near.know(&[named]);
    fixture.until_state(TunnelState::Listening);
    exchange(fixture.connect(), 10_000, 3);
}

#[test]
fn a_program_that_connects_while_the_peer_starts_again_gets_through() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    exchange(fixture.connect(), 1000, 1);
    fixture.far.kill();
    let waiting = fixture.connect();
    fixture.far.restart();
    fixture.far.know(&[fixture.near.named("peer", "")]);
    exchange(waiting, 10_000, 2);
}

#[test]
fn connections_end_when_their_peers_name_is_given_to_another_node() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    let mut stream = fixture.connect();
    stream.write_all(b"before").unwrap();
    stream.read_exact(&mut [0; 6]).unwrap();
    fixture.near.receive("it is counted", begun(1));
    // Any other identity will do.
    let other = fixture.near.named("peer", "");
    fixture.near.know(&[other]);
    assert!(is_refused(stream));
    fixture.near.receive("it is over", begun(0));
}

/// The peer's dataplane has kept running and remembers the earlier connections.
#[test]
fn a_peer_that_is_removed_and_put_back_takes_every_connection() {
    let target = echo();
    let mut fixture = Fixture::new(CLEAR, &target, true);
    for seed in 1..4 {
        exchange(fixture.connect(), 1000, seed);
    }
    fixture.near.know(&[]);
    let dial = fixture.proxy.address.clone();
    let peer = fixture.far.named("peer", &dial);
    fixture.near.know(&[peer]);
    for seed in 4..7 {
        exchange(fixture.connect(), 1000, seed);
    }
}
