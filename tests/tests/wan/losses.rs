//! Checks that the loss rate is as configured, and that a seed loses the same packets with and without offload.
use std::collections::BTreeSet;
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use dwcp_testkit::Wait;
use dwcp_wan::emulator::Offload;
use dwcp_wan::{Emulator, LinkSpec};
use nix::sys::socket::{setsockopt, sockopt};

use crate::wan::{both_ways, start};

const DATAGRAM_BYTES: usize = 300;
/// Datagrams per send with segmentation offload.
const TRAIN: usize = 20;

#[test]
fn the_loss_rate_is_as_configured() {
    let link = both_ways("loss=1%");
    let Some((received, snapshot)) = datagrams(&link, 80_000, Packing::Trains) else { return };
    let share = snapshot.there.lost as f64 / snapshot.there.segments as f64;
    assert_eq!(snapshot.there.segments, 80_000);
    assert!((0.009..=0.011).contains(&share), "{share}");
    assert_eq!(received.len() as u64, 80_000 - snapshot.there.lost);
}

#[test]
fn a_seed_loses_the_same_datagrams_with_and_without_offload() {
    let on = LinkSpec { seed: 77, ..both_ways("loss=2%") };
    let off = LinkSpec { offload: Offload::Off, ..on.clone() };
    let other = LinkSpec { seed: 78, ..on.clone() };
    let run = |link: &LinkSpec, packing| datagrams(link, 10_000, packing).map(|(received, _)| received);
    let Some(trains) = run(&on, Packing::Trains) else { return };
    assert!((9_500..9_900).contains(&trains.len()), "{}", trains.len());
    for (link, packing) in [(&on, Packing::Single), (&off, Packing::Trains), (&off, Packing::Single)] {
        let Some(received) = run(link, packing) else { return };
        assert!(received == trains, "{:?}, {packing:?}", link.offload);
    }
    let Some(others) = run(&other, Packing::Trains) else { return };
    assert_ne!(others, trains);
}

#[derive(Debug, Clone, Copy, PartialEq)]
enum Packing {
    /// Several datagrams per send (UDP_SEGMENT, udp(7)).
    Trains,
    Single,
}

/// Sends numbered datagrams from the first end to the second, and returns those that arrived. Returns `None` if there
/// is no link.
fn datagrams(link: &LinkSpec, count: usize, packing: Packing) -> Option<(BTreeSet<u32>, dwcp_wan::Snapshot)> {
    let emulator = start(link)?;
    let bind = |end: usize| UdpSocket::bind(SocketAddr::new(Emulator::ADDRESSES[end], 0));
    let sender = emulator.first().run(|| bind(0)).unwrap();
    let receiver = emulator.second().run(|| bind(1)).unwrap();
    // The buffer holds all datagrams, so that a slow receiver adds no losses.
    setsockopt(&receiver, sockopt::RcvBufForce, &(256 << 20)).unwrap();
    receiver.set_nonblocking(true).unwrap();
    sender.connect(receiver.local_addr().unwrap()).unwrap();
    if packing == Packing::Trains {
        setsockopt(&sender, sockopt::UdpGsoSegment, &(DATAGRAM_BYTES as i32)).unwrap();
    }
    let per_send = if packing == Packing::Trains { TRAIN } else { 1 };
    let mut block = vec![0; per_send * DATAGRAM_BYTES];
    for first in (0..count).step_by(per_send) {
        for (datagram, number) in block.chunks_mut(DATAGRAM_BYTES).zip(first as u32..) {
            datagram[..4].copy_from_slice(&number.to_le_bytes());
        }
        sender.send(&block).unwrap();
        // The device's queue holds thousands of packets, but not the whole test, so wait for the link to catch up.
        await_segments(&emulator, (first as u64).saturating_sub(4_000));
    }
    await_segments(&emulator, count as u64);
    let snapshot = emulator.stop();
    let mut received = BTreeSet::new();
    while let Ok(length) = receiver.recv(&mut block) {
        assert_eq!(length, DATAGRAM_BYTES);
        received.extend(block.first_chunk().map(|number| u32::from_le_bytes(*number)));
    }
    Some((received, snapshot))
}

/// Waits until the link has delivered or dropped `wanted` segments.
fn await_segments(emulator: &Emulator, wanted: u64) {
    Wait::up_to(Duration::from_secs(60)).every(Duration::from_micros(100)).until(
        &format!("{wanted} segments have passed"),
        || {
            let there = emulator.snapshot().there;
            (there.delivered + there.lost >= wanted)
                .then_some(())
                .ok_or_else(|| format!("{:?}", there.segments))
        },
    );
}
