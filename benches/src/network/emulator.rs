//! `bench emulator`: the accuracy and CPU cost of the link emulator that the other benchmarks run over.
//!
//! Targets: the RTT within 250 µs of the configured one, TCP goodput at 0.965 of the rate (1448 payload bytes in 1500),
//! and a quarter of a core at 1 Gbit/s.
use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::{Result, anyhow};
use dwcp_sys::socket::tcp_stats;
use dwcp_wan::{Emulator, LinkSpec, unavailable};

fn main() -> Result<()> {
    if let Some(reason) = unavailable() {
        println!("bench emulator: skipped: {reason}");
        return Ok(());
    }
    println!("{:<10} {:>12} {:>18} {:>8}", "Mbit/s", "RTT error µs", "goodput over rate", "cores");
    for mbit_per_s in [200, 1000] {
        let link = LinkSpec::both_ways(&format!("rate={mbit_per_s}mbit,delay=5ms"))
            .map_err(|error| anyhow!("{error}"))?;
        let emulator = Emulator::start(&link)?;
        let listener =
            emulator.second().run(|| TcpListener::bind(SocketAddr::new(Emulator::ADDRESSES[1], 0)))?;
        let address = listener.local_addr()?;
        let mut sender = emulator.first().run(|| TcpStream::connect(address))?;
        let (mut receiver, _) = listener.accept()?;
        // Ends with a connection reset when the receiver is dropped.
        std::thread::spawn(move || io::copy(&mut io::repeat(7), &mut sender));
        read_for(&mut receiver, Duration::from_secs(1))?;
        let before = emulator.snapshot();
        let bytes = read_for(&mut receiver, Duration::from_secs(3))?;
        let after = emulator.snapshot();
        let span_ns = (after.at_ns - before.at_ns) as f64;
        let share = bytes as f64 * 8e3 / span_ns / f64::from(mbit_per_s);
        let cores = (after.cpu_ns - before.cpu_ns) as f64 / span_ns;
        let rtt_error_us = i64::from(tcp_stats(&receiver)?.rtt_min_us) - 10_000;
        println!("{mbit_per_s:<10} {rtt_error_us:>12} {share:>18.3} {cores:>8.2}");
    }
    Ok(())
}

fn read_for(receiver: &mut TcpStream, span: Duration) -> io::Result<usize> {
    let (start, mut block, mut total) = (Instant::now(), vec![0; 1 << 18], 0);
    while start.elapsed() < span {
        total += receiver.read(&mut block)?;
    }
    Ok(total)
}
