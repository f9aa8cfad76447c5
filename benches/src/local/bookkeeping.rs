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

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::Need;
use dwcp_testkit::bench::Scratch;

use crate::harness::dataplane::PairOptions;
use crate::harness::pair::Pair;
use crate::runner::{Build, Runner, at_most, require, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    require(Need::Program("valgrind"))?;
    let few = count(&runner.build, FEW)?;
    let many = count(&runner.build, MANY)?;
    // Both runs include the startup cost, so the difference excludes it.
    let grown = |(name, &count): (&String, &u64)| {
        let more = count.saturating_sub(few.get(name).copied().unwrap_or(0));
        (name.clone(), more as f64 / ((MANY - FEW) << 20) as f64)
    };
    let (payload, mut rest): (Vec<_>, Vec<_>) =
        many.iter().map(grown).partition(|(name, _)| is_per_byte(name));
    let sum = |functions: &[(String, f64)]| functions.iter().map(|(_, per_byte)| per_byte).sum::<f64>();
    let percent = 100.0 * sum(&rest) * BYTES_PER_GBIT / CORE;
    let per_byte = |count| stat("instructions per byte", count);
    runner.record("the payload", per_byte(sum(&payload)));
    runner.record(
        "everything else",
        per_byte(sum(&rest)).and("% of a core per Gbit/s", percent).target(at_most(2.0)),
    );
    runner.details("The most expensive other functions");
    rest.sort_by(|(_, one), (_, other)| other.total_cmp(one));
    rest.iter().take(LISTED).for_each(|(name, count)| runner.record(&format!("`{name}`"), per_byte(*count)));
    Ok(())
}

/// Exclusive instruction counts by function.
type Counts = HashMap<String, u64>;

fn is_per_byte(name: &str) -> bool {
    PAYLOAD_NAMES.iter().any(|part| name.contains(part))
}

/// Sends `mib` MiB and counts the dataplanes' instructions.
fn count(build: &Build, mib: u64) -> Result<Counts> {
    let scratch = Scratch::new()?;
    let directory = scratch.fresh("counts")?;
    let wrapped = directory.join("dataplane");
    let line = format!(
        "#!/bin/sh\nexec valgrind --quiet --tool=callgrind --callgrind-out-file={}/out.%p {} \"$@\"\n",
        directory.display(),
        build.dataplane.display()
    );
    fs::write(&wrapped, line)?;
    fs::set_permissions(&wrapped, fs::Permissions::from_mode(0o755))?;
    let options = PairOptions { backend: EPOLL, ..PairOptions::default() };
    let mut pair = Pair::on_loopback(&Build { dataplane: wrapped, ..build.clone() }, &scratch, options)?;
    pair.send(&scratch.file("large", mib << 20)?)?;
    pair.end()?;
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
const EPOLL: u8 = 2;
