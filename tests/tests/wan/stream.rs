//! Sends TCP streams through every impairment of the link. Each byte must arrive once and in order.
use std::io::{self, Read as _, Write as _};
use std::net::{SocketAddr, TcpListener, TcpStream};

use dwcp_sys::socket::set_congestion_control;
use dwcp_wan::emulator::Offload;
use dwcp_wan::{Emulator, LinkSpec, Snapshot};

use crate::wan::{both_ways, start};

const BYTES: usize = 6 << 20;

#[test]
fn a_lossy_link_alters_nothing() {
    let spec = "rate=200mbit,delay=3ms,jitter=1ms,loss=1%,reorder=0.5%@2ms,duplicate=0.5%,outage=200ms+50ms";
    for offload in [Offload::On, Offload::Off] {
        let Some(emulator) = start(&LinkSpec { offload, ..both_ways(spec) }) else { return };
        let (sent, received) = through(&emulator, SocketAddr::new(Emulator::ADDRESSES[1], 0));
        assert_eq!(sent, received, "{offload:?}");
        let Snapshot { there, .. } = emulator.stop();
        assert!(there.lost > 20 && there.reordered > 5 && there.duplicated > 5, "{}", there.json());
    }
}

#[test]
fn ipv6_and_large_packets_pass() {
    let link = LinkSpec { mtu_bytes: 9_000, ..both_ways("rate=500mbit,delay=1ms,loss=0.5%") };
    let Some(emulator) = start(&link) else { return };
    let (sent, received) = through(&emulator, SocketAddr::new(Emulator::ADDRESSES_6[1], 0));
    assert_eq!(sent, received);
    let snapshot = emulator.stop();
    assert!(snapshot.there.lost > 0, "{}", snapshot.json());
}

/// Sends data through the link, and returns the digests of the sent and the received bytes.
fn through(emulator: &Emulator, address: SocketAddr) -> (blake3::Hash, blake3::Hash) {
    let listener = emulator.second().run(|| TcpListener::bind(address)).unwrap();
    let target = listener.local_addr().unwrap();
    let mut sender = emulator.first().run(|| TcpStream::connect(target)).unwrap();
    // CUBIC is slow at this loss rate, so use BBR if the kernel has it.
    set_congestion_control(&sender, "bbr").unwrap_or_default();
    let sending = std::thread::spawn(move || -> io::Result<blake3::Hash> {
        let mut hasher = blake3::Hasher::new();
        for number in 0..BYTES / (1 << 16) {
            let block: Vec<u8> =
                (0..1_usize << 16).map(|at| (at * 131 + number * 7 + (at >> 8)) as u8).collect();
            hasher.update(&block);
            sender.write_all(&block)?;
        }
        Ok(hasher.finalize())
    });
    let (mut receiver, _) = listener.accept().unwrap();
    let mut bytes = Vec::with_capacity(BYTES);
    receiver.read_to_end(&mut bytes).unwrap();
    assert_eq!(bytes.len(), BYTES);
    (sending.join().unwrap().unwrap(), blake3::hash(&bytes))
}
