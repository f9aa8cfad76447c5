//! Request latency: four connections each send 100 bytes, wait for the echo, and pause for 5 ms.
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dwcp_abi::ipc::Transport;
use dwcp_benches::node::{BBR, defaults};
use dwcp_benches::scratch::{Incompressible, Scratch};
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::{Emulator, LinkSpec, Namespace};
use serde_json::{Value, json};

use super::{allowing, listening};

/// Measures every row and prints the comparison with the target.
pub(crate) fn run(scratch: &Scratch, seconds: u64) -> Result<Value> {
    println!("{:<44} {:>9} {:>9} {:>9} {:>7}", "100 Mbit/s, 50 ms", "p50 ms", "p99 ms", "max ms", "trips");
    let mut rows = Vec::new();
    for (label, route, background) in [
        ("plain connection, idle", Route::Plain, Background::Nothing),
        ("tunnel, idle", Route::Tunnel, Background::Nothing),
        ("plain connection, beside our bulk", Route::Plain, Background::Bulk),
        ("tunnel, beside our bulk", Route::Tunnel, Background::Bulk),
        ("tunnel, beside bulk in the same tunnel", Route::Tunnel, Background::TunnelledBulk),
    ] {
        let row = measure(scratch, route, background, seconds).with_context(|| label.to_owned())?;
        let late = if row.is_void { " VOID: the emulator was late" } else { "" };
        println!(
            "{label:<44} {:>9.1} {:>9.1} {:>9.1} {:>7}{late}{}",
            row.at(0.5),
            row.at(0.99),
            row.at(1.0),
            row.latencies_ms.len(),
            row.bulk_share.map_or_else(String::new, |share| format!("  bulk at {share:.2} of the link"))
        );
        rows.push((label, row));
    }
    let p99 = |label: &str| {
        rows.iter().find(|(known, _)| *known == label).map_or(f64::NAN, |(_, row)| row.at(0.99))
    };
    let ratio = p99("tunnel, beside our bulk") / p99("tunnel, idle");
    println!("p99 through the tunnel beside bulk is {ratio:.2} of an idle link's (target: at most 2)");
    Ok(rows
        .iter()
        .map(|(label, row)| {
            let value = json!({
                "p50_ms": row.at(0.5), "p99_ms": row.at(0.99), "trips": row.latencies_ms.len(),
                "bulk_share": row.bulk_share, "void": row.is_void,
            });
            ((*label).to_owned(), value)
        })
        .collect::<serde_json::Map<_, _>>()
        .into())
}

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Route {
    Plain,
    Tunnel,
}

#[derive(Clone, Copy, PartialEq)]
enum Background {
    Nothing,
    /// A DWCP transfer between the same nodes.
    Bulk,
    /// A backlogged connection through the same tunnel.
    TunnelledBulk,
}

struct Row {
    /// Sorted.
    latencies_ms: Vec<f64>,
    bulk_share: Option<f64>,
    is_void: bool,
}

impl Row {
    fn at(&self, quantile: f64) -> f64 {
        let last = self.latencies_ms.len().saturating_sub(1);
        self.latencies_ms.get((last as f64 * quantile).round() as usize).copied().unwrap_or(f64::NAN)
    }
}

/// Uses a new link, so that no state carries over from another row.
fn measure(scratch: &Scratch, route: Route, background: Background, seconds: u64) -> Result<Row> {
    let emulator = Emulator::start(&LinkSpec::both_ways("rate=100mbit,delay=25ms")?)?;
    let (near, far) = (emulator.first(), emulator.second());
    let target = serve(far)?;
    let through = format!("127.0.0.1:{}", target.port());
    let (near_setup, far_setup) = ([listening(LISTEN_ADDRESS, &through)], [allowing()]);
    let transport = Transport { congestion: BBR, ..defaults() };
    let mut pair =
        WanPair::start_with(scratch, near, far, Emulator::ADDRESSES[1], transport, &near_setup, &far_setup)?;
    let address = match route {
        Route::Plain => SocketAddr::new(Emulator::ADDRESSES[1], target.port()),
        Route::Tunnel => LISTEN_ADDRESS.parse()?,
    };
    let bulk = match background {
        Background::Nothing => None,
        Background::Bulk => {
            let source = scratch.path().join("bulk");
            let source = if source.exists() {
                source
            } else {
                scratch.file("bulk", RATE_BYTES_PER_S * (seconds + 10))?
            };
            pair.begin(&source)?;
            Some(())
        }
        Background::TunnelledBulk => {
            let mut stream = connect(near, LISTEN_ADDRESS.parse()?)?;
            stream.write_all(b"B")?;
            thread::spawn(move || {
                // Compressible data would leave the link idle.
                let mut incompressible = Incompressible(7);
                // Runs until the tunnel closes at the end of the row.
                while stream.write_all(&incompressible.bytes(64 * 1024)).is_ok() {}
            });
            Some(())
        }
    };
    if bulk.is_some() {
        // Exclude the transfer's startup phase.
        thread::sleep(Duration::from_secs(3));
    }
    let before = emulator.snapshot().there.delivered_bytes;
    let begun = Instant::now();
    let clients: Vec<_> = (0..4)
        .map(|_| {
            let stream = connect(near, address)?;
            Ok(thread::spawn(move || time_requests(stream, Duration::from_secs(seconds))))
        })
        .collect::<Result<_>>()?;
    let mut latencies_ms = Vec::new();
    for client in clients {
        latencies_ms.extend(client.join().map_err(|_| anyhow::anyhow!("a client panicked"))??);
    }
    latencies_ms.sort_by(f64::total_cmp);
    let elapsed = begun.elapsed().as_secs_f64();
    let carried = emulator.snapshot().there.delivered_bytes - before;
    let bulk_share = bulk.map(|()| carried as f64 / elapsed / RATE_BYTES_PER_S as f64);
    drop(pair);
    let is_void = emulator.stop()?.void().is_some();
    Ok(Row { latencies_ms, bulk_share, is_void })
}

/// Sends requests sequentially and returns their latencies in milliseconds.
fn time_requests(mut stream: TcpStream, time: Duration) -> Result<Vec<f64>> {
    stream.write_all(b"E")?;
    let (request, mut reply) = ([1; REQUEST_BYTES], [0; REQUEST_BYTES]);
    let begun = Instant::now();
    let mut latencies = Vec::new();
    // The first request includes connection setup, so it is discarded.
    while latencies.len() < 2 || begun.elapsed() < time {
        let sent_at = Instant::now();
        stream.write_all(&request)?;
        stream.read_exact(&mut reply)?;
        latencies.push(sent_at.elapsed().as_secs_f64() * 1000.0);
        thread::sleep(Duration::from_millis(5));
    }
    latencies.remove(0);
    Ok(latencies)
}

/// A server at the far end. It echoes connections that start with `E`, and discards data on those that start with `B`.
fn serve(far: &Namespace) -> Result<SocketAddr> {
    let listener = far.run(|| TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)))?;
    let address = listener.local_addr()?;
    thread::spawn(move || {
        for mut stream in listener.incoming().map_while(Result::ok) {
            thread::spawn(move || {
                // The thread ends when its client disconnects.
                drop(stream.set_nodelay(true));
                let (mut kind, mut buffer) = ([0], vec![0; 64 * 1024]);
                if stream.read_exact(&mut kind).is_err() {
                    return;
                }
                while let Ok(count @ 1..) = stream.read(&mut buffer) {
                    if kind == *b"E" && stream.write_all(&buffer[..count]).is_err() {
                        return;
                    }
                }
            });
        }
    });
    Ok(address)
}

/// Connects from one end, retrying because a tunnel's listener may take a moment to start.
pub(crate) fn connect(end: &Namespace, address: SocketAddr) -> Result<TcpStream> {
    let deadline = Instant::now() + Duration::from_secs(20);
    loop {
        match end.run(|| TcpStream::connect(address)) {
            Ok(stream) => {
                stream.set_nodelay(true)?;
                stream.set_read_timeout(Some(Duration::from_secs(30)))?;
                return Ok(stream);
            }
            Err(error) if Instant::now() > deadline => return Err(error.into()),
            Err(_) => thread::sleep(Duration::from_millis(20)),
        }
    }
}

const LISTEN_ADDRESS: &str = "127.0.0.1:7100";
const REQUEST_BYTES: usize = 100;
const RATE_BYTES_PER_S: u64 = 12_500_000;
