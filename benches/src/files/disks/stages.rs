//! Divides the CPU time of a real transfer by stage and by thread. `perf record` samples both dataplanes until they are
//! idle, and the functions on each sample's stack decide its stage. The process clocks give the totals.
use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::chart::{self, Panel};
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use dwcp_testkit::Process;
use dwcp_testkit::process::{Signal, send};

use crate::data::Source;
use crate::ends::Veth;
use crate::nodes::{NodeOptions, Nodes, SIDES};

/// The samples and the CPU time of one side.
struct Profile {
    cpu_s: f64,
    samples: Vec<Sample>,
}

struct Sample {
    process: u32,
    /// The thread's name and ID.
    thread: String,
    stage: &'static str,
}

pub(crate) fn by_stage(disk: &Scratch) -> Result<()> {
    if !installed("perf") {
        println!("stages: skipped: perf is not installed");
        return Ok(());
    }
    let source = Source::cold_file(disk)?;
    let mut panels = Vec::new();
    println!("cold file, {} MiB; CPU seconds per GiB:", source.bytes >> 20);
    for (side, profile) in SIDES.into_iter().zip(record(disk, &source, &NodeOptions::default())?) {
        let total = profile.cpu_s * GIB / source.bytes as f64;
        let mut bars = vec![("total".to_owned(), total)];
        for stage in STAGES.iter().map(|(stage, _)| *stage).chain([OTHER]) {
            let count = profile.samples.iter().filter(|sample| sample.stage == stage).count();
            bars.push((stage.to_owned(), total * count as f64 / profile.samples.len() as f64));
        }
        for (stage, seconds) in &bars {
            println!("  {side:<9} {stage:<8} {seconds:.3}");
        }
        let title = format!("{side} (projection: {:.1} cores for 2.4 GB/s)", total * 2.4e9 / GIB);
        println!("  {title}");
        panels.push(Panel { title, bars });
    }
    chart::publish(
        "stages.svg",
        &chart::bars("CPU time per GiB, encrypted, from disk to disk", "s", &panels)?,
    )
}

pub(crate) fn by_thread(memory: &Scratch) -> Result<()> {
    if !installed("perf") {
        println!("threads: skipped: perf is not installed");
        return Ok(());
    }
    let file = Source::cached_file(memory)?;
    let tree = Source::small_files(memory)?;
    let transfers = NodeOptions { workers: 16, ..NodeOptions::default() };
    let orders = NodeOptions { uses_orders: true, ..transfers.clone() };
    println!("the busiest thread's share of its dataplane's CPU time with 16 workers:");
    for (label, source, options) in
        [("file", &file, &transfers), ("tree", &tree, &transfers), ("order", &file, &orders)]
    {
        for (side, profile) in SIDES.into_iter().zip(record(memory, source, options)?) {
            let mut counts = BTreeMap::<&str, u32>::new();
            for sample in &profile.samples {
                *counts.entry(&sample.thread).or_default() += 1;
            }
            let (thread, count) = counts.into_iter().max_by_key(|(_, count)| *count).context("no samples")?;
            let percent = 100.0 * f64::from(count) / profile.samples.len() as f64;
            println!("  {label:<6} {side:<9} {percent:>4.1} % ({thread})");
        }
    }
    Ok(())
}

fn record(scratch: &Scratch, source: &Source, options: &NodeOptions) -> Result<[Profile; 2]> {
    let veth = Veth::create()?;
    let nodes = Nodes::start_with(veth.ends(), scratch, options)?;
    source.prepare()?;
    let [sender, receiver] = nodes.dataplanes();
    let recording = scratch.path().join("perf.data");
    let mut perf = Command::new("perf");
    perf.args([
        "record",
        "-q",
        "-g",
        "--no-buildid",
        "-e",
        "cpu-clock",
        "-F",
        "1000",
        "-p",
        &format!("{sender},{receiver}"),
    ]);
    let mut perf = Process::spawn(perf.arg("-o").arg(&recording).stdout(Stdio::null()))?;
    sleep(PERF_START_TIME);
    let usage = nodes.measure(&source.path)?;
    send(perf.id(), Signal::SIGINT)?;
    perf.wait()?;
    let script = Command::new("perf")
        .args(["script", "--no-inline", "-F", "comm,pid,tid,ip,sym", "-i"])
        .arg(recording)
        .output()?;
    ensure!(script.status.success(), "perf script: {}", String::from_utf8_lossy(&script.stderr));
    let mut profiles = usage.cpu_s.map(|cpu_s| Profile { cpu_s, samples: Vec::new() });
    for sample in String::from_utf8_lossy(&script.stdout).split("\n\n").filter_map(parse) {
        profiles[usize::from(sample.process == receiver)].samples.push(sample);
    }
    ensure!(profiles.iter().all(|profile| !profile.samples.is_empty()), "perf has no samples of one side");
    Ok(profiles)
}

/// Parses a line `NAME PID/TID` and the stack below it.
fn parse(text: &str) -> Option<Sample> {
    let (head, stack) = text.trim_start().split_once('\n')?;
    let (name, ids) = head.trim_end().rsplit_once(' ')?;
    let (process, thread) = ids.split_once('/')?;
    let found = STAGES.iter().find(|(_, functions)| functions.iter().any(|name| stack.contains(name)));
    let stage = found.map_or(OTHER, |(stage, _)| stage);
    Some(Sample { process: process.parse().ok()?, thread: format!("{} {thread}", name.trim_end()), stage })
}

/// Parts of the function names that identify each stage. The first match wins. On veth, a send also runs the peer's
/// TCP input, which a network card would run on the receiving host.
const STAGES: [(&str, &[&str]); 4] = [
    ("TCP", &["tcp_sendmsg", "tcp_write_xmit", "tcp_recvmsg", "net_rx_action"]),
    (
        "storage",
        &[
            "file_read_iter",
            "file_write_iter",
            "filemap_read",
            "buffered_write",
            "iomap_dio",
            "blk_",
            "fsync",
            "fallocate",
            "sync_file_range",
            "fadvise",
        ],
    ),
    ("hash", &["blake3"]),
    ("cipher", &["aes", "gcm", "chacha", "tls_record"]),
];
const OTHER: &str = "other";
const PERF_START_TIME: Duration = Duration::from_secs(1);
const GIB: f64 = (1 << 30) as f64;
