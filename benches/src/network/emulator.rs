//! `bench emulator`: the accuracy and CPU cost of the link emulator that the other benchmarks run over.
//!
//! Targets: the RTT within 250 µs of the configured one, TCP goodput at 0.965 of the rate (1448 payload bytes in 1500),
//! and a quarter of a core at 1 Gbit/s.
use std::io::{self, Read as _};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::time::{Duration, Instant};

use anyhow::Result;
use dwcp_sys::socket::tcp_stats;
use dwcp_wan::Emulator;

use crate::harness::link;
use crate::runner::{Runner, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    for mbit_per_s in [200, 1000] {
        let emulator = link::emulate(&format!("rate={mbit_per_s}mbit,delay=5ms"))?;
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
        let stats =
            stat("RTT error µs", rtt_error_us as f64).and("goodput / rate", share).and("cores", cores);
        runner.record(&format!("{mbit_per_s} Mbit/s"), stats);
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
