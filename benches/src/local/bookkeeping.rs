//! `bench bookkeeping`: the instruction overhead of two dataplanes, excluding per-byte work. An incompressible file is
//! sent over loopback, encrypted and hashed, under valgrind's callgrind, whose counts do not depend on machine load.
//! Functions that copy, encrypt, hash, compress or checksum the payload are counted separately. The rest is scheduling,
//! framing and system calls; kernel instructions are not counted. Target: under 2 % of a core per Gbit/s.
//!
//! callgrind does not support io_uring, so the workers use epoll, which adds a system call per operation.
use std::collections::HashMap;
use std::fs;
use std::os::unix::fs::PermissionsExt as _;
use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::loopback_pair::Pair;
use dwcp_benches::node::{Cipher, NodeConfig, defaults};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use serde_json::json;

fn main() -> Result<()> {
    if std::env::args().nth(1).is_some_and(|word| word == TRANSFER) {
        return transfer();
    }
    if !installed("valgrind") {
        println!("bench bookkeeping: skipped: valgrind is not installed");
        return Ok(());
    }
    let scratch = Scratch::new()?;
    let (few, many) = (count(&scratch, FEW)?, count(&scratch, MANY)?);
    // Both runs include the startup cost, so the difference excludes it.
    let grown = |(name, &count): (&String, &u64)| {
        let more = count.saturating_sub(few.get(name).copied().unwrap_or(0));
        (name.clone(), more as f64 / ((MANY - FEW) << 20) as f64)
    };
    let (payload, mut rest): (Vec<_>, Vec<_>) =
        many.iter().map(grown).partition(|(name, _)| is_per_byte(name));
    let sum = |functions: &[(String, f64)]| functions.iter().map(|(_, per_byte)| per_byte).sum::<f64>();
    let (payload_per_byte, rest_per_byte) = (sum(&payload), sum(&rest));
    let share = rest_per_byte * BYTES_PER_GBIT / CORE;
    println!(
        "instructions per byte: {payload_per_byte:.2} for the bytes, {rest_per_byte:.4} for everything else"
    );
    println!("{:.2} % of a core for each Gbit/s (target: under 2)", share * 100.0);
    rest.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    for (name, per_byte) in rest.iter().take(LISTED) {
        println!("{per_byte:>8.5} a byte  {name}");
    }
    println!(
        "{}",
        json!({ "bench": "bookkeeping", "payload_per_byte": payload_per_byte,
        "rest_per_byte": rest_per_byte, "share_of_core_per_gbit": share, "met": share < 0.02 })
    );
    Ok(())
}

/// Exclusive instruction counts by function.
type Counts = HashMap<String, u64>;

fn is_per_byte(name: &str) -> bool {
    PAYLOAD_NAMES.iter().any(|part| name.contains(part))
}

/// Sends `mib` MiB in a child process and counts its dataplanes' instructions.
fn count(scratch: &Scratch, mib: u64) -> Result<Counts> {
    let directory = scratch.fresh("counts")?;
    fs::create_dir_all(&directory)?;
    let program = std::env::current_exe()?;
    let wrapped = directory.join("dataplane");
    let dataplane = program.with_file_name("dwcp-dataplane");
    let line = format!(
        "#!/bin/sh\nexec valgrind --quiet --tool=callgrind --callgrind-out-file={}/out.%p {} \"$@\"\n",
        directory.display(),
        dataplane.display()
    );
    fs::write(&wrapped, line)?;
    fs::set_permissions(&wrapped, fs::Permissions::from_mode(0o755))?;
    let mut inner = Command::new(&program);
    inner.arg(TRANSFER).env("DWCP_BENCH_DATAPLANE", &wrapped).env("DWCP_BENCH_BACKEND", EPOLL);
    let status = inner.env("DWCP_BENCH_MIB", mib.to_string()).status()?;
    ensure!(status.success(), "the transfer under callgrind: {status}");
    let mut counts = Counts::new();
    for entry in fs::read_dir(&directory)? {
        let path = entry?.path();
        if path.file_name().is_some_and(|name| name.as_encoded_bytes().starts_with(b"out.")) {
            add(&mut counts, &path)?;
        }
    }
    ensure!(!counts.is_empty(), "callgrind wrote nothing");
    Ok(counts)
}

fn transfer() -> Result<()> {
    let scratch = Scratch::new()?;
    let bytes = setting("DWCP_BENCH_MIB", MANY) << 20;
    let source = scratch.file("large", bytes)?;
    let config = NodeConfig { workers: 1, lanes: 0, cipher: Cipher::Tls };
    let mut pair = Pair::start_with(&scratch, config, defaults())?;
    pair.send(&source, bytes)?;
    pair.end()
}

/// Adds the exclusive counts from a callgrind output file (see "Callgrind Format Specification" in valgrind's manual).
fn add(counts: &mut Counts, path: &Path) -> Result<()> {
    let text = fs::read(path).with_context(|| path.display().to_string())?;
    let text = String::from_utf8_lossy(&text);
    let mut names: HashMap<&str, &str> = HashMap::new();
    let (mut current, mut is_call) = ("", false);
    for line in text.lines() {
        if let Some(name) = line.strip_prefix("fn=").or_else(|| line.strip_prefix("cfn=")) {
            let (number, name) = name.split_once(' ').unwrap_or((name, ""));
            if !name.is_empty() {
                names.insert(number, name);
            }
            if line.starts_with("fn=") {
                current = names.get(number).copied().unwrap_or(number);
            }
        } else if line.starts_with("calls=") {
            is_call = true;
        } else if line.starts_with(|first: char| first.is_ascii_digit() || "+-*".contains(first))
            && !std::mem::take(&mut is_call)
        {
            let own = line.split(' ').nth(1).and_then(|count| count.parse::<u64>().ok()).unwrap_or(0);
            *counts.entry(current.to_owned()).or_default() += own;
        }
    }
    Ok(())
}

/// The argument that makes this program run the transfer.
const TRANSFER: &str = "--transfer";
/// Substrings of the names of per-byte functions. callgrind shows BLAKE3's assembly only as addresses.
const PAYLOAD_NAMES: [&str; 16] = [
    "0x", "gear", "memcpy", "memmove", "memset", "memcmp", "crc", "blake3", "aes", "gcm", "ghash", "ZSTD",
    "HUF_", "FSE_", "HIST_", "lz4",
];
/// MiB of the two transfers.
const FEW: u64 = 64;
const MANY: u64 = 320;
const LISTED: usize = 12;
const BYTES_PER_GBIT: f64 = 125e6;
/// Instructions per second: one per cycle at 3 GHz.
const CORE: f64 = 3e9;
/// The epoll backend's number in the attach request.
const EPOLL: &str = "2";
