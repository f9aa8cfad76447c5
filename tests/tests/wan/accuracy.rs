//! Checks that the emulated link never has a shorter delay or a higher rate than configured.
//!
//! A busy machine can make the link slower, so these tests do not check for that; `cargo xtask bench emulator` does.
//! The exact timing of the emulator's decisions is tested in virtual time, in `sim/wan`.
use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use dwcp_sys::socket::tcp_stats;
use dwcp_wan::Emulator;

use crate::wan::{both_ways, start};

/// The kernel measures the RTT in whole microseconds.
const ROUNDING: Duration = Duration::from_micros(2);

#[test]
fn no_rtt_is_shorter_than_configured() {
    for round_trip_ms in [10, 50, 100, 200] {
        let one_way_us = round_trip_ms * 500;
        let Some(emulator) = start(&both_ways(&format!("rate=1gbit,delay={one_way_us}us"))) else { return };
        let listener = listening(&emulator);
        let target = listener.local_addr().unwrap();
        for _ in 0..3 {
            let client = emulator.first().run(|| TcpStream::connect(target)).unwrap();
            let rtt = Duration::from_micros(u64::from(tcp_stats(&client).unwrap().rtt_min_us));
            assert!(
                rtt + ROUNDING >= Duration::from_millis(round_trip_ms),
                "{round_trip_ms} ms took {rtt:?}"
            );
        }
    }
}

#[test]
fn no_stream_is_faster_than_the_link() {
    for mbit_per_s in [200_u64, 1000] {
        let Some(emulator) = start(&both_ways(&format!("rate={mbit_per_s}mbit,delay=1ms"))) else { return };
        let listener = listening(&emulator);
        let target = listener.local_addr().unwrap();
        let mut sender = emulator.first().run(|| TcpStream::connect(target)).unwrap();
        let (mut receiver, _) = listener.accept().unwrap();
        // One second at the link's rate.
        let bytes = mbit_per_s * 125_000;
        let begin = Instant::now();
        let sending = std::thread::spawn(move || io::copy(&mut io::repeat(7).take(bytes), &mut sender));
        assert_eq!(io::copy(&mut receiver, &mut io::sink()).unwrap(), bytes);
        // Only 1448 of every 1500 bytes are payload, so goodput is at most 0.965 of the rate.
        let share = 1.0 / begin.elapsed().as_secs_f64();
        assert!(share < 0.97, "{share:.4} of {mbit_per_s} Mbit/s");
        sending.join().unwrap().unwrap();
    }
}

fn listening(emulator: &Emulator) -> TcpListener {
    emulator.second().run(|| TcpListener::bind(SocketAddr::new(Emulator::ADDRESSES[1], 0))).unwrap()
}
