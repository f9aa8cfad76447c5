//! Goodput of one connection over long links, through a tunnel and without DWCP. The time runs from the first byte
//! written to the last byte read, so it includes slow start and the dialling of stripe lanes.
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::data::random_bytes;
use dwcp_wan::{Emulator, Namespace, Spec};

use super::latency::connect;
use crate::harness::dataplane::PairOptions;
use crate::harness::link;
use crate::harness::pair::Pair;
use crate::runner::statistics::latency_stats;
use crate::runner::{Build, Runner, Scenario, Stats, at_least, stat};

/// The links, as each direction is written for `cargo xtask wan`.
const LINKS: &str = "rate=500mbit,delay=75ms rate=200mbit,delay=50ms,loss=0.5%";

/// Measures each link with as much data as it carries in `seconds`.
pub(crate) fn run(runner: &Runner, scratch: &Scratch, seconds: u64) -> Result<()> {
    let links = std::env::var("DWCP_BENCH_LONG_LINKS").unwrap_or_else(|_| LINKS.to_owned());
    for spec in links.split_whitespace() {
        let direct = || measure(None, scratch, spec, seconds);
        runner.run(
            Scenario::new(spec)
                .rival("direct", direct)
                .dwcp("tunnel", |build| measure(Some(build), scratch, spec, seconds)),
        );
    }
    Ok(())
}

/// Uses a new link, and a tunnel between new nodes if there is a build. The latencies are those of a second connection.
fn measure(build: Option<&Build>, scratch: &Scratch, spec: &str, seconds: u64) -> Result<Stats> {
    let bits_per_s = spec.parse::<Spec>()?.rate_bits_per_s.with_context(|| format!("{spec} needs a rate"))?;
    let bytes = bits_per_s / 8 * seconds;
    let emulator = link::emulate(spec)?;
    let (near, far) = (emulator.first(), emulator.second());
    let listener = far.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    let port = listener.local_addr()?.port();
    let target = format!("127.0.0.1:{port}");
    let options = PairOptions { tunnel: Some([LISTEN_ADDRESS, &target]), ..PairOptions::default() };
    let pair = build.map(|build| Pair::across_with(build, scratch, &emulator, options)).transpose()?;
    let address =
        if pair.is_some() { LISTEN_ADDRESS.parse()? } else { SocketAddr::new(Emulator::ADDRESSES[1], port) };
    let (client, server) = connect_both(near, address, &listener)?;
    let (sender, receiver) = connect_both(near, address, &listener)?;
    let is_done = AtomicBool::new(false);
    let (seconds, echoes_s) = thread::scope(|scope| {
        let echoes = scope.spawn(|| time_echoes(client, server, &is_done));
        let seconds = copy(sender, receiver, bytes);
        is_done.store(true, Ordering::Relaxed);
        (seconds, echoes.join())
    });
    let echoes_s = echoes_s.map_err(|_| anyhow!("the echo client panicked"))??;
    drop(pair);
    let goodput = bytes as f64 * 8.0 / seconds?;
    let stats = stat("share", goodput / bits_per_s as f64).target(at_least(0.7)).and("Mbit/s", goodput / 1e6);
    Ok(stats.join(latency_stats(&echoes_s, None)).void(emulator.stop()?.void()))
}

/// Returns the near and the far socket of a new connection.
fn connect_both(
    near: &Namespace,
    address: SocketAddr,
    listener: &TcpListener,
) -> Result<(TcpStream, TcpStream)> {
    let client = connect(near, address)?;
    let (server, _) = listener.accept()?;
    server.set_nodelay(true)?;
    server.set_read_timeout(Some(Duration::from_secs(30)))?;
    Ok((client, server))
}

/// Sends `bytes`, checks them at the other end, and returns the time in seconds.
fn copy(mut sender: TcpStream, mut receiver: TcpStream, bytes: u64) -> Result<f64> {
    // The tunnel's compression context is much shorter than this block, so repeating it does not help the tunnel.
    let block = random_bytes(BLOCK_BYTES, 7);
    let lengths = || (0..bytes).step_by(BLOCK_BYTES).map(|at| (bytes - at).min(BLOCK_BYTES as u64) as usize);
    let begun = Instant::now();
    thread::scope(|scope| {
        // If a write fails, the receiver reports the missing data.
        scope.spawn(|| lengths().try_for_each(|length| sender.write_all(&block[..length])));
        let mut buffer = vec![0; BLOCK_BYTES];
        let received = lengths().try_for_each(|length| {
            receiver.read_exact(&mut buffer[..length])?;
            ensure!(buffer[..length] == block[..length], "the received data differs");
            Ok(())
        });
        // This ends the sender after an error.
        drop(receiver);
        received.map(|()| begun.elapsed().as_secs_f64())
    })
}

/// Passes one byte there and back until `is_done`, and returns the RTTs in seconds.
fn time_echoes(mut client: TcpStream, mut server: TcpStream, is_done: &AtomicBool) -> Result<Vec<f64>> {
    let (mut byte, mut echoes_s) = ([0], Vec::new());
    while !is_done.load(Ordering::Relaxed) {
        let sent_at = Instant::now();
        client.write_all(&byte)?;
        server.read_exact(&mut byte)?;
        server.write_all(&byte)?;
        client.read_exact(&mut byte)?;
        echoes_s.push(sent_at.elapsed().as_secs_f64());
    }
    Ok(echoes_s)
}

const LISTEN_ADDRESS: &str = "127.0.0.1:7100";
const BLOCK_BYTES: usize = 1_000_000;
