//! Checks a star with real sockets: routing, delays, the shared uplink and the bytes counted per site.
use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::num::NonZeroU64;
use std::sync::PoisonError;
use std::time::{Duration, Instant};

use dwcp_wan::star::{Hop, Star, Topology};
use dwcp_wan::unavailable;

use crate::wan::LOCK;

const BYTES: usize = 1_000_000;

#[test]
fn a_site_sends_to_two_others_through_one_uplink() {
    let _guard = LOCK.lock().unwrap_or_else(PoisonError::into_inner);
    if let Some(reason) = unavailable() {
        return println!("skipped: {reason}");
    }
    let mut topology = Topology::new(4).unwrap();
    for (kind, rule) in [("up", "rate=1gbit"), ("path", "delay=5ms"), ("path", "1-3:delay=25ms,loss=1%")] {
        topology.apply(kind, rule).unwrap();
    }
    let star = Star::start(&topology).unwrap();
    star.set_rate(Hop::Uplink(0), NonZeroU64::new(16_000_000).unwrap()).unwrap();
    let connections = [(1, 10), (2, 50)].map(|(site, rtt_ms)| {
        let listener = star.site(site).run(|| TcpListener::bind((Star::address(site), 0))).unwrap();
        let begun = Instant::now();
        let sender = star.site(0).run(|| TcpStream::connect(listener.local_addr()?)).unwrap();
        assert!(begun.elapsed() >= Duration::from_millis(rtt_ms));
        (site, sender, listener.accept().unwrap().0)
    });

    let begun = Instant::now();
    std::thread::scope(|scope| {
        for (site, mut sender, mut receiver) in connections {
            let content = move || (0..BYTES).map(move |index| (index % 251 + site) as u8);
            scope.spawn(move || sender.write_all(&content().collect::<Vec<u8>>()).unwrap());
            scope.spawn(move || {
                let mut received = Vec::new();
                receiver.set_read_timeout(Some(Duration::from_secs(60))).unwrap();
                receiver.read_to_end(&mut received).unwrap();
                assert!(received.into_iter().eq(content()), "site {site} received other bytes");
            });
        }
    });
    assert!(begun.elapsed() >= Duration::from_secs(1), "2 MB passed 16 Mbit/s in {:?}", begun.elapsed());

    let sites = star.stop().unwrap().sites;
    let received = [1, 2, 3].map(|site| sites[site].downlink.delivered_bytes);
    assert!(received[0] > BYTES as u64 && received[1] > BYTES as u64 && received[2] == 0, "{received:?}");
    assert!(sites[0].uplink.delivered_bytes >= received[0] + received[1]);
    assert_eq!(sites[0].paths[1].lost, 0);
}
