//! `bench memory`: the peak memory and speed of two default dataplanes with a large file, many small files and many
//! lanes. Target: under 256 MiB each. A new version of the large file is then sent as a delta over 1 Gbit/s. For that
//! transfer, the target allows another 32 MiB per worker plus a fifth of the file's size.
//!
//! `DWCP_BENCH_FILES` sets the number of small files, which total 133 MB. An argument selects the rows that contain it.
//! A million files (`DWCP_BENCH_FILES=1000000 cargo xtask bench memory "files, 1 workers"`) need 10 GB of memory.
use std::fs::File;
use std::io::{Read as _, Write as _};
use std::path::Path;
use std::time::Instant;

use anyhow::Result;
use dwcp_benches::emulated_link::{EmulatedLink, LINKS};
use dwcp_benches::loopback_pair::Pair;
use dwcp_benches::node::{BUFFER_BYTES, Cipher, NodeConfig, defaults};
use dwcp_benches::scratch::{Scratch, same};
use dwcp_benches::setting;
use dwcp_benches::wan_pair::WanPair;
use dwcp_wan::{Emulator, unavailable};
use serde_json::{Value, json};

const TARGET_BYTES: u64 = 256 << 20;
const SMALL_BYTES: u64 = 133_000_000;

fn main() -> Result<()> {
    let only = std::env::args().nth(1).unwrap_or_default();
    let scratch = Scratch::new()?;
    let bytes = setting("DWCP_BENCH_MIB", 2048) << 20;
    let large = scratch.file("large", bytes)?;
    let files = setting("DWCP_BENCH_FILES", 10_000).max(1);
    let (small, small_bytes) = scratch.tree("small", files, SMALL_BYTES / files)?;
    println!(
        "{:<52} {:>9} {:>9} {:>9} {:>9}",
        "peak resident MiB", "sender", "receiver", "seconds", "files/s"
    );
    let mut rows = Vec::new();
    for (workers, lanes) in [(1, 0), (2, 0), (2, 200)] {
        let config = NodeConfig { workers, lanes, cipher: Cipher::Tls };
        let mut pair = Pair::start_with(&scratch, config, defaults())?;
        for (count, what, source, bytes) in
            [(1, "file", &large, bytes), (files, "files", &small, small_bytes)]
        {
            let lanes = if lanes == 0 { "as many lanes as usual".into() } else { format!("{lanes} lanes") };
            let label = format!("{count} {what}, {workers} workers, {lanes}");
            if !label.contains(&only) {
                continue;
            }
            let seconds = pair.send(source, bytes)?.wall_s;
            let (sender, receiver) = pair.peak_resident_bytes()?;
            let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
            println!(
                "{label:<52} {:>9.1} {:>9.1} {seconds:>9.2} {:>9.0}",
                mib(sender),
                mib(receiver),
                count as f64 / seconds
            );
            rows.push(json!({ "what": label, "sender_bytes": sender, "receiver_bytes": receiver,
                "seconds": seconds, "met": sender.max(receiver) < TARGET_BYTES }));
        }
    }
    if NEXT_VERSION.contains(&only) {
        rows.extend(next_version(&scratch, &large)?);
    }
    println!("{}", json!({ "bench": "memory", "buffer_bytes": BUFFER_BYTES, "rows": rows }));
    Ok(())
}

const NEXT_VERSION: &str = "next version of the file, 1 workers";

/// The new version inserts 1 MiB after every 100 MiB, which shifts all later data.
fn next_version(scratch: &Scratch, source: &Path) -> Result<Option<Value>> {
    if let Some(reason) = unavailable() {
        println!("{NEXT_VERSION}: skipped: {reason}");
        return Ok(None);
    }
    let wan = EmulatedLink::create(&LINKS[0])?;
    let mut nodes = WanPair::start(scratch, wan.first(), wan.second(), Emulator::ADDRESSES[1])?;
    // On a path this fast, the sender stores a file only if it has had an earlier version.
    nodes.send(source)?;
    change(source)?;
    nodes.send(source)?;
    nodes.await_baselines(1)?;
    let bytes = change(source)?;
    let begun = Instant::now();
    let ((), counted) = wan.count(|| nodes.send(source))?;
    let seconds = begun.elapsed().as_secs_f64();
    same(source, &nodes.export_dir().join("large"))?;
    let (sender, receiver) = nodes.peak_resident_bytes()?;
    let mib = |bytes: u64| bytes as f64 / f64::from(1 << 20);
    let sent = counted.all.bytes;
    println!(
        "{NEXT_VERSION:<52} {:>9.1} {:>9.1} {seconds:>9.2}   {:.1} of {:.0} MiB were sent",
        mib(sender),
        mib(receiver),
        mib(sent),
        mib(bytes)
    );
    let met = sender.max(receiver) < TARGET_BYTES + (32 << 20) + bytes / 5;
    Ok(Some(json!({ "what": NEXT_VERSION, "sender_bytes": sender, "receiver_bytes": receiver,
        "seconds": seconds, "bytes": bytes, "sent_bytes": sent, "met": met })))
}

/// Replaces a file with its next version and returns the new length.
fn change(path: &Path) -> Result<u64> {
    const PART: usize = 100 << 20;
    let old = path.with_extension("former");
    std::fs::rename(path, &old)?;
    let (mut from, mut to) = (File::open(&old)?, File::create_new(path)?);
    let mut buffer = vec![0; PART];
    loop {
        let mut length = 0;
        while let count @ 1.. = from.read(&mut buffer[length..])? {
            length += count;
        }
        to.write_all(&buffer[..length])?;
        if length < PART {
            break;
        }
        File::open("/dev/urandom")?.read_exact(&mut buffer[..1 << 20])?;
        to.write_all(&buffer[..1 << 20])?;
    }
    std::fs::remove_file(old)?;
    Ok(to.metadata()?.len())
}
