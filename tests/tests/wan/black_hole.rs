//! Checks that two links between the same ends drop packets independently.
use std::net::UdpSocket;
use std::num::NonZeroU8;

use dwcp_testkit::until;
use dwcp_wan::{BlackHole, Emulator};

use crate::wan::{both_ways, start};

#[test]
fn a_black_hole_drops_the_selected_packets_of_one_link() {
    let Some(first) = start(&both_ways("")) else { return };
    let second = first.add_link(NonZeroU8::MIN, &both_ways("")).unwrap();
    let cases = [
        (BlackHole::All, [false, false]),
        (BlackHole::LargerThan(600), [true, false]),
        (BlackHole::Off, [true, true]),
    ];
    for (black_hole, expected) in cases {
        second.set_black_hole(black_hole);
        // An iteration that is in progress still has the previous setting.
        for _ in 0..2 {
            let published_ns = second.snapshot().at_ns;
            until("the relay has run again", || second.snapshot().at_ns > published_ns);
        }
        assert_eq!([100, 1_000].map(|bytes| delivers(&second, bytes)), expected, "{black_hole:?}");
        assert!(delivers(&first, 1_000));
    }
}

/// Sends one datagram, and waits until it has arrived or the link has dropped it.
fn delivers(link: &Emulator, bytes: usize) -> bool {
    let [from, to] = link.addresses();
    let sender = link.first().run(|| UdpSocket::bind((from, 0))).unwrap();
    let receiver = link.second().run(|| UdpSocket::bind((to, 0))).unwrap();
    receiver.set_nonblocking(true).unwrap();
    let dropped = link.snapshot().there.outage;
    sender.send_to(&vec![0; bytes], receiver.local_addr().unwrap()).unwrap();
    until("the datagram has arrived or was dropped", || {
        let has_arrived = receiver.recv(&mut [0]).is_ok();
        (has_arrived || link.snapshot().there.outage > dropped).then_some(has_arrived)
    })
}
