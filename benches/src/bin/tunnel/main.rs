//! `bench tunnel`: the overhead of a tunnel. It measures the latency of small requests over an emulated 100 Mbit/s, 50
//! ms link, through a tunnel and over a plain connection, both idle and during a bulk transfer. It also measures
//! loopback throughput through a tunnel, through two socats, and directly.
//!
//! `DWCP_BENCH_SECONDS` sets the duration of each latency row, and `DWCP_BENCH_MIB` the volume of the throughput test.
mod latency;
mod throughput;

use anyhow::Result;
use dwcp_abi::ipc::{Setup, Tunnel, TunnelAllow};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_wan::unavailable;

fn main() -> Result<()> {
    let scratch = Scratch::new()?;
    let mut json = serde_json::Map::new();
    match unavailable() {
        Some(reason) => println!("bench tunnel: round trips skipped: {reason}"),
        None => {
            let seconds = setting("DWCP_BENCH_SECONDS", 15).clamp(5, 600);
            json.insert("trips".into(), latency::run(&scratch, seconds)?);
        }
    }
    let bytes = setting("DWCP_BENCH_MIB", 1024).max(1) << 20;
    json.insert("copies".into(), throughput::run(&scratch, bytes, setting("DWCP_BENCH_ROUNDS", 3))?);
    println!("one run, load {}", load());
    println!("{}", serde_json::json!({ "bench": "tunnel", "rows": json }));
    Ok(())
}

/// The tunnel listener on the near node.
fn listening<'a>(listen: &'a str, target: &'a str) -> Setup<'a> {
    Setup::Tunnel(Tunnel { listen: listen.as_bytes(), peer: b"peer", target: target.as_bytes() })
}

/// Allows any loopback target on the far node.
fn allowing() -> Setup<'static> {
    Setup::TunnelAllow(TunnelAllow { peer: b"", host: b"127.0.0.1", port_first: 1, port_last: u16::MAX })
}
