//! Checks that a setting for one direction does not affect the other.
use std::net::{SocketAddr, UdpSocket};
use std::time::Duration;

use dwcp_wan::{Emulator, LinkSpec, Snapshot};

use crate::wan::{both_ways, start};

const REQUESTS: u8 = 20;

#[test]
fn directions_are_configured_independently() {
    let link = LinkSpec { back: "duplicate=100%".parse().expect("a direction"), ..both_ways("") };
    let Some(emulator) = start(&link) else { return };
    let bind = |end: usize| UdpSocket::bind(SocketAddr::new(Emulator::ADDRESSES[end], 0));
    let first = emulator.first().run(|| bind(0)).unwrap();
    let second = emulator.second().run(|| bind(1)).unwrap();
    first.connect(second.local_addr().unwrap()).unwrap();
    second.connect(first.local_addr().unwrap()).unwrap();
    for socket in [&first, &second] {
        // This link loses nothing, so the timeout only ends a test that hangs.
        socket.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
    }
    let mut byte = [0];
    for request in 0..REQUESTS {
        first.send(&[request]).unwrap();
        second.recv(&mut byte).unwrap();
        second.send(&byte).unwrap();
        // Duplicates of earlier replies arrive before this one.
        loop {
            first.recv(&mut byte).unwrap();
            if byte == [request] {
                break;
            }
        }
    }
    let Snapshot { there, back, .. } = emulator.stop();
    let all = u64::from(REQUESTS);
    assert_eq!([there.segments, there.duplicated], [all, 0], "{}", there.json());
    assert_eq!([back.segments, back.duplicated], [all, all], "{}", back.json());
}
