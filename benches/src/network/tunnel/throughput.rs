//! Throughput over loopback: one client sends, and a sink replies once it has received everything.
use std::io::{Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::thread;
use std::time::Instant;

use anyhow::{Result, ensure};
use dwcp_testkit::bench::{Scratch, serve};
use dwcp_testkit::{Process, free_port, try_until};

use crate::harness::dataplane::{Cipher, PairOptions};
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, Scenario, Stats, setting, stat, tool};

pub(crate) fn run(runner: &Runner, scratch: &Scratch) -> Result<()> {
    let bytes = setting("DWCP_BENCH_MIB", 1024).max(1) << 20;
    let target = &start_sink(bytes)?;
    // Two relays are chained, because a tunnel also has two hops.
    let socats = || {
        let (_far, middle) = socat(target)?;
        let (_near, address) = socat(&middle)?;
        copy(&address, bytes)
    };
    let mut scenario = Scenario::new("one connection")
        .rival("no tunnel", || copy(target, bytes))
        .rival("two socats", socats);
    for (label, cipher) in [("tunnel, clear", Cipher::Plaintext), ("tunnel, TLS", Cipher::Tls)] {
        let start = move |build: &Build| {
            let address = dwcp_testkit::address();
            let options =
                PairOptions { tunnel: Some([&address, target]), ..PairOptions::short_path(cipher, 1, 1) };
            Ok((Pair::on_loopback(build, scratch, options)?, address))
        };
        scenario = scenario.dwcp_with(label, start, |(_, address)| copy(address, bytes));
    }
    runner.run(scenario.rounds(3).warm_up().ratio("against two socats", "Gbit/s", "two socats"));
    Ok(())
}

/// Starts a relay, and returns it with its address.
fn socat(target: &str) -> Result<(Process, String)> {
    let port = free_port();
    let arguments = format!("-b 131072 TCP-LISTEN:{port},bind=127.0.0.1,reuseaddr,fork TCP:{target}");
    Ok((serve(tool("socat")?.args(arguments.split(' ')), port)?, format!("127.0.0.1:{port}")))
}

/// Sends `bytes`, waits for the reply, and returns the rate in Gbit/s.
fn copy(listen_address: &str, bytes: u64) -> Result<Stats> {
    let block = vec![5; 128 * 1024];
    let mut stream = try_until("the listener accepts", || TcpStream::connect(listen_address))?;
    let begun = Instant::now();
    let mut left = bytes;
    while left > 0 {
        let count = left.min(block.len() as u64) as usize;
        stream.write_all(&block[..count])?;
        left -= count as u64;
    }
    stream.shutdown(Shutdown::Write)?;
    let mut reply = [0; 8];
    stream.read_exact(&mut reply)?;
    ensure!(u64::from_le_bytes(reply) == bytes, "{} bytes arrived", u64::from_le_bytes(reply));
    Ok(stat("Gbit/s", bytes as f64 * 8e-9 / begun.elapsed().as_secs_f64()))
}

/// Starts a server that reads until EOF and replies with the byte count.
fn start_sink(bytes: u64) -> Result<String> {
    let listener = TcpListener::bind("127.0.0.1:0")?;
    let address = listener.local_addr()?.to_string();
    thread::spawn(move || {
        let mut buffer = vec![0; 256 * 1024];
        for mut stream in listener.incoming().map_while(Result::ok) {
            let mut total = 0;
            while let Ok(count @ 1..) = stream.read(&mut buffer) {
                total += count as u64;
            }
            // Reply only to a complete transfer.
            if total == bytes {
                drop(stream.write_all(&total.to_le_bytes()));
            }
        }
    });
    Ok(address)
}
