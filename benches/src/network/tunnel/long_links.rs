//! Goodput of one connection over long links, through a tunnel and without DWCP. The time runs from the first byte
//! written to the last byte read, so it includes slow start and the dialling of stripe lanes.
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, anyhow, ensure};
use dwcp_benches::node::defaults;
use dwcp_benches::scratch::{Incompressible, Scratch};
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::{Emulator, LinkSpec, Namespace, Spec};
use serde_json::{Value, json};

use super::latency::{Route, connect};
use super::{allowing, listening};

/// The links, as each direction is written for `cargo xtask wan`.
const LINKS: &str = "rate=500mbit,delay=75ms rate=200mbit,delay=50ms,loss=0.5%";

/// Measures each link with as much data as it carries in `seconds`.
pub(crate) fn run(scratch: &Scratch, seconds: u64) -> Result<Value> {
    let links = std::env::var("DWCP_BENCH_LONG_LINKS").unwrap_or_else(|_| LINKS.to_owned());
    println!(
        "{:<40} {:<8} {:>7} {:>6} {:>12} {:>12}",
        "one connection", "route", "Mbit/s", "share", "echo p50 ms", "echo p99 ms"
    );
    let mut rows = Vec::new();
    for link in links.split_whitespace() {
        let spec: Spec = link.parse()?;
        let bits_per_s = spec.rate_bits_per_s.with_context(|| format!("{link} needs a rate"))?;
        for (label, route) in [("direct", Route::Plain), ("tunnel", Route::Tunnel)] {
            let row = measure(scratch, link, route, bits_per_s / 8 * seconds)
                .with_context(|| format!("{link}, {label}"))?;
            let share = row.bits_per_s / bits_per_s as f64;
            let [p50, p99] = [0.5, 0.99].map(|quantile| row.echo_ms(quantile));
            let late = if row.is_void { " VOID: the emulator was late" } else { "" };
            println!(
                "{link:<40} {label:<8} {:>7.1} {share:>6.2} {p50:>12.1} {p99:>12.1}{late}",
                row.bits_per_s / 1e6
            );
            rows.push(json!({
                "link": link, "route": label, "share": share, "echo_p50_ms": p50, "echo_p99_ms": p99,
                "void": row.is_void,
            }));
        }
    }
    println!("target: at least 0.7 of the link through the tunnel");
    Ok(rows.into())
}

struct Row {
    bits_per_s: f64,
    /// The sorted RTTs of a second connection on the same route, in milliseconds.
    echoes_ms: Vec<f64>,
    is_void: bool,
}

impl Row {
    fn echo_ms(&self, quantile: f64) -> f64 {
        let last = self.echoes_ms.len().saturating_sub(1);
        self.echoes_ms.get((last as f64 * quantile).round() as usize).copied().unwrap_or(f64::NAN)
    }
}

/// Uses a new link and new nodes, so that no state carries over from another row.
fn measure(scratch: &Scratch, link: &str, route: Route, bytes: u64) -> Result<Row> {
    let emulator = Emulator::start(&LinkSpec::both_ways(link)?)?;
    let (near, far) = (emulator.first(), emulator.second());
    let listener = far.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    let port = listener.local_addr()?.port();
    let target = format!("127.0.0.1:{port}");
    let (near_setup, far_setup) = ([listening(LISTEN_ADDRESS, &target)], [allowing()]);
    let start = || {
        WanPair::start_with(scratch, near, far, Emulator::ADDRESSES[1], defaults(), &near_setup, &far_setup)
    };
    let (pair, address) = match route {
        Route::Plain => (None, SocketAddr::new(Emulator::ADDRESSES[1], port)),
        Route::Tunnel => (Some(start()?), LISTEN_ADDRESS.parse()?),
    };
    let (client, server) = connect_both(near, address, &listener)?;
    let (sender, receiver) = connect_both(near, address, &listener)?;
    let is_done = AtomicBool::new(false);
    let (seconds, echoes_ms) = thread::scope(|scope| {
        let echoes = scope.spawn(|| time_echoes(client, server, &is_done));
        let seconds = copy(sender, receiver, bytes);
        is_done.store(true, Ordering::Relaxed);
        (seconds, echoes.join())
    });
    let mut echoes_ms = echoes_ms.map_err(|_| anyhow!("the echo client panicked"))??;
    echoes_ms.sort_by(f64::total_cmp);
    drop(pair);
    let is_void = emulator.stop()?.void().is_some();
    Ok(Row { bits_per_s: bytes as f64 * 8.0 / seconds?, echoes_ms, is_void })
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
    let block = Incompressible(7).bytes(BLOCK_BYTES);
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

/// Passes one byte there and back until `is_done`, and returns the RTTs in milliseconds.
fn time_echoes(mut client: TcpStream, mut server: TcpStream, is_done: &AtomicBool) -> Result<Vec<f64>> {
    let (mut byte, mut echoes_ms) = ([0], Vec::new());
    while !is_done.load(Ordering::Relaxed) {
        let sent_at = Instant::now();
        client.write_all(&byte)?;
        server.read_exact(&mut byte)?;
        server.write_all(&byte)?;
        client.read_exact(&mut byte)?;
        echoes_ms.push(sent_at.elapsed().as_secs_f64() * 1000.0);
    }
    Ok(echoes_ms)
}

const LISTEN_ADDRESS: &str = "127.0.0.1:7100";
const BLOCK_BYTES: usize = 1_000_000;
