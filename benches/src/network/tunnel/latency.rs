//! Request latency: four connections each send 100 bytes, wait for the echo, and pause for 5 ms.
use std::io::{Read as _, Write as _};
use std::net::{Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use anyhow::Result;
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::data::Random;
use dwcp_wan::{Emulator, LinkSpec, Namespace};

use crate::harness::dataplane::{BBR, PairOptions};
use crate::harness::link;
use crate::harness::pair::Pair;
use crate::runner::statistics::latency_stats;
use crate::runner::{Build, Runner, Scenario, Stats, at_most};

pub(crate) fn run(runner: &Runner, scratch: &Scratch, seconds: u64) -> Result<()> {
    link::require_emulator()?;
    scratch.file("bulk", RATE_BYTES_PER_S * (seconds + 10))?;
    let mut scenario =
        Scenario::new("100 Mbit/s, 50 ms").ratio("p99 / idle tunnel", "p99 ms", "tunnel, idle");
    for (label, route, background) in [
        ("plain connection, idle", Route::Plain, Background::Nothing),
        ("tunnel, idle", Route::Tunnel, Background::Nothing),
        ("plain connection, beside our bulk", Route::Plain, Background::Bulk),
        ("tunnel, beside our bulk", Route::Tunnel, Background::Bulk),
        ("tunnel, beside bulk in the same tunnel", Route::Tunnel, Background::TunnelledBulk),
    ] {
        scenario = scenario.dwcp(label, move |build| measure(build, scratch, route, background, seconds));
    }
    runner.run(scenario.target_of("tunnel, beside our bulk", at_most(2.0)));
    Ok(())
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

/// Uses a new link, so that no state carries over from another row.
fn measure(
    build: &Build,
    scratch: &Scratch,
    route: Route,
    background: Background,
    seconds: u64,
) -> Result<Stats> {
    let emulator = Emulator::start(&LinkSpec::both_ways("rate=100mbit,delay=25ms")?)?;
    let (near, far) = (emulator.first(), emulator.second());
    let target = serve(far)?;
    let through = format!("127.0.0.1:{}", target.port());
    let mut options = PairOptions { tunnel: Some([LISTEN_ADDRESS, &through]), ..PairOptions::default() };
    options.transport.congestion = BBR;
    let mut pair = Pair::across_with(build, scratch, &emulator, options)?;
    let address = match route {
        Route::Plain => SocketAddr::new(Emulator::ADDRESSES[1], target.port()),
        Route::Tunnel => LISTEN_ADDRESS.parse()?,
    };
    match background {
        Background::Nothing => {}
        Background::Bulk => pair.begin(&scratch.path().join("bulk"))?,
        Background::TunnelledBulk => {
            let mut stream = connect(near, LISTEN_ADDRESS.parse()?)?;
            stream.write_all(b"B")?;
            thread::spawn(move || {
                // Compressible data would leave the link idle.
                let mut incompressible = Random::new(7);
                // Runs until the tunnel closes at the end of the row.
                while stream.write_all(&incompressible.next_bytes(64 * 1024)).is_ok() {}
            });
        }
    }
    if background != Background::Nothing {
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
    let mut latencies_s = Vec::new();
    for client in clients {
        latencies_s.extend(client.join().map_err(|_| anyhow::anyhow!("a client panicked"))??);
    }

    let elapsed = begun.elapsed().as_secs_f64();
    let carried = emulator.snapshot().there.delivered_bytes - before;
    drop(pair);
    let share = carried as f64 / elapsed / RATE_BYTES_PER_S as f64;
    Ok(latency_stats(&latencies_s, None).and("utilisation", share).void(emulator.stop()?.void()))
}

/// Sends requests sequentially and returns their latencies in seconds.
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
        latencies.push(sent_at.elapsed().as_secs_f64());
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

pub(crate) fn connect(end: &Namespace, address: SocketAddr) -> Result<TcpStream> {
    let stream = end.run(|| link::dial(address))?;
    stream.set_read_timeout(Some(Duration::from_secs(30)))?;
    Ok(stream)
}

const LISTEN_ADDRESS: &str = "127.0.0.1:7100";
const REQUEST_BYTES: usize = 100;
const RATE_BYTES_PER_S: u64 = 12_500_000;
