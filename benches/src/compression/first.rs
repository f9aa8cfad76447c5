//! `bench first`: sends the objects of the data set for the first time over an emulated 200 Mbit/s, 50 ms link
//! between connected nodes, timed from submission to completion. It compares the default adaptive codec selection with
//! each fixed codec. An argument selects the objects whose name contains it. It then sends incompressible data over 1
//! Gbit/s and 20 ms, and compares that with compression turned off.
//!
//! Targets: at most 1.05 times the time of the best fixed codec; 75 % of the bytes saved, including all headers;
//! incompressible data at 0.97 of the rate without compression.
use std::cell::Cell;
use std::fs;
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use dwcp_abi::ipc::Transport;
use dwcp_benches::data;
use dwcp_benches::emulated_link::{EmulatedLink, LINKS, LinkProfile, SLOW_LINK};
use dwcp_benches::measure::Cost;
use dwcp_benches::node::defaults;
use dwcp_benches::report::{Report, Variant};
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::{Emulator, unavailable};

/// `Transport::codec` and its level.
const FIXED: [(&str, u8, u8); 7] = [
    ("none", 0, 0),
    ("lz4", 1, 0),
    ("snappy", 2, 0),
    ("zstd 1", 3, 1),
    ("zstd 3", 3, 3),
    ("zstd 6", 3, 6),
    ("zstd 9", 3, 9),
];

fn main() -> Result<()> {
    if let Some(reason) = unavailable() {
        println!("bench first: skipped: {reason}");
        return Ok(());
    }
    let only = std::env::args().nth(1).unwrap_or_default();
    let Some(objects) = data::objects(&only)? else {
        println!("bench first: skipped: {}", data::MISSING);
        return Ok(());
    };
    let scratch = Scratch::new()?;
    let (warm, source) = (scratch.file("warm", 4_000_000)?, scratch.fresh("source")?);
    let mut bytes = 0;
    for (name, content) in &objects {
        fs::write(source.join(name), content)?;
        bytes += content.len() as u64;
    }
    let fixed = FIXED.map(|(label, codec, codec_level)| {
        (label, Transport { codec, codec_level, codec_adaptive: false, ..defaults() })
    });
    let saved = Cell::new(0.0);
    let mut variants: Vec<Variant<'_>> = Vec::new();
    for (label, transport) in [("chosen", defaults())].into_iter().chain(fixed) {
        let (scratch, warm, source, saved) = (&scratch, &warm, &source, &saved);
        let send = move || {
            let (cost, carried) = send(scratch, &SLOW_LINK, transport, warm, source, bytes)?;
            if transport.codec_adaptive {
                saved.set(100.0 - 100.0 * carried as f64 / bytes as f64);
            }
            Ok(Some(cost))
        };
        variants.push((label.to_owned(), Box::new(send)));
    }
    let report = Report::run("first", setting("DWCP_BENCH_ROUNDS", 3), variants)?;
    report.print();
    let best = FIXED.map(|(label, ..)| report.wall_ratio(label)).into_iter().fold(f64::INFINITY, f64::min);
    println!("chosen: {:.3} of the time of the best fixed codec (target: at most 1.05)", 1.0 / best);
    println!("chosen: {:.1} % of the bytes saved in the last round (target: 75)", saved.get());
    if only.is_empty() { incompressible(&scratch, &warm) } else { Ok(()) }
}

fn incompressible(scratch: &Scratch, warm: &Path) -> Result<()> {
    let source = scratch.file("noise", INCOMPRESSIBLE_BYTES)?;
    let uncompressed = Transport { codec: 0, ..defaults() };
    let variants =
        [("noise, chosen", defaults()), ("noise, none", uncompressed)].map(|(label, transport)| {
            let source = &source;
            let send =
                move || Ok(Some(send(scratch, &LINKS[0], transport, warm, source, INCOMPRESSIBLE_BYTES)?.0));
            (label.to_owned(), Box::new(send) as _)
        });
    let report = Report::run("first, noise", setting("DWCP_BENCH_ROUNDS", 3), variants.into())?;
    report.print();
    let rate = report.wall_ratio("noise, none");
    println!("noise: {rate:.3} of the rate without compression (target: 0.97)");
    Ok(())
}

const INCOMPRESSIBLE_BYTES: u64 = 250_000_000;

/// Uses new nodes and a new link, so that no state carries over. Also returns the bytes that the link carried to the
/// receiver.
fn send(
    scratch: &Scratch,
    link: &'static LinkProfile,
    transport: Transport,
    warm: &Path,
    source: &Path,
    bytes: u64,
) -> Result<(Cost, u64)> {
    let wan = EmulatedLink::create(link)?;
    let mut nodes =
        WanPair::start_with(scratch, wan.first(), wan.second(), Emulator::ADDRESSES[1], transport, &[], &[])?;
    nodes.send(warm)?;
    let before = nodes.cpu()?;
    let (wall_s, counted) = wan.count(|| {
        let begun = Instant::now();
        nodes.send(source)?;
        Ok(begun.elapsed().as_secs_f64())
    })?;
    let cpu_s = (nodes.cpu()? - before).as_secs_f64();
    drop(nodes);
    if let Some(reason) = wan.close()?.void() {
        println!("bench first: {reason}");
    }
    Ok((Cost { wall_s, cpu_s, bytes }, counted.all.bytes))
}
