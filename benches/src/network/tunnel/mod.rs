//! `bench tunnel`: the overhead of a tunnel. It measures the latency of small requests over an emulated 100 Mbit/s, 50
//! ms link, through a tunnel and over a plain connection, both idle and during a bulk transfer. It also measures
//! the goodput of one connection over two long links, and loopback throughput through a tunnel, through two socats, and
//! directly.
//!
//! `DWCP_BENCH_SECONDS` sets the duration of each row on an emulated link, and `DWCP_BENCH_MIB` the volume over
//! loopback. `DWCP_BENCH_LONG_LINKS` replaces the long links. `DWCP_BENCH_ONLY` selects `latency`, `links` or `loopback`.
mod latency;
mod long_links;
mod throughput;

use anyhow::{Result, ensure};
use dwcp_abi::ipc::{Setup, Tunnel, TunnelAllow};
use dwcp_benches::report::load;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_wan::unavailable;

fn main() -> Result<()> {
    let scratch = Scratch::new()?;
    let mut json = serde_json::Map::new();
    let only = std::env::var("DWCP_BENCH_ONLY").unwrap_or_default();
    ensure!(
        ["", "latency", "links", "loopback"].contains(&&*only),
        "DWCP_BENCH_ONLY must be latency, links or loopback"
    );
    let is_selected = |part: &str| only.is_empty() || only == part;
    match unavailable() {
        Some(reason) => println!("bench tunnel: emulated links skipped: {reason}"),
        None => {
            let seconds = setting("DWCP_BENCH_SECONDS", 15).clamp(5, 600);
            if is_selected("latency") {
                json.insert("trips".into(), latency::run(&scratch, seconds)?);
            }
            if is_selected("links") {
                json.insert("links".into(), long_links::run(&scratch, seconds)?);
            }
        }
    }
    let bytes = setting("DWCP_BENCH_MIB", 1024).max(1) << 20;
    if is_selected("loopback") {
        json.insert("copies".into(), throughput::run(&scratch, bytes, setting("DWCP_BENCH_ROUNDS", 3))?);
    }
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
