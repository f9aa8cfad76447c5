//! Divides the CPU time of a real transfer by stage and by thread. `perf record` samples both dataplanes until they are
//! idle, and the functions on each sample's stack decide its stage. The process clocks give the totals.
use std::collections::BTreeMap;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::bench::Scratch;
use dwcp_testkit::process::{Signal, send};
use dwcp_testkit::{Need, Process};

use super::data::Source;
use super::nodes::{NodeOptions, Nodes, SIDES};
use crate::runner::chart::{self, Panel};
use crate::runner::{Build, Runner, Stats, require, stat};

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

pub(crate) fn by_stage(runner: &Runner, disk: &Scratch) -> Result<()> {
    require(Need::Program("perf"))?;
    let source = Source::cold_file(disk)?;
    let mut panels = Vec::new();
    runner.table("CPU seconds per GiB of a cold file");
    for (side, profile) in
        SIDES.into_iter().zip(record(&runner.build, disk, &source, &NodeOptions::default())?)
    {
        let total = profile.cpu_s * GIB / source.bytes as f64;
        let mut bars = vec![("total".to_owned(), total)];
        for stage in STAGES.iter().map(|(stage, _)| *stage).chain([OTHER]) {
            let count = profile.samples.iter().filter(|sample| sample.stage == stage).count();
            bars.push((stage.to_owned(), total * count as f64 / profile.samples.len() as f64));
        }
        let cores = total * 2.4e9 / GIB;
        let stages = bars.iter().fold(Stats::default(), |all, (stage, seconds)| all.and(stage, *seconds));
        runner.record(side, stages.and("cores for 2.4 GB/s", cores));
        let title = format!("{side} (projection: {cores:.1} cores for 2.4 GB/s)");
        panels.push(Panel { title, bars });
    }
    runner.chart("stages.svg", chart::bars("CPU time per GiB, encrypted, from disk to disk", "s", &panels)?);
    Ok(())
}

pub(crate) fn by_thread(runner: &Runner, memory: &Scratch) -> Result<()> {
    require(Need::Program("perf"))?;
    let file = Source::cached_file(memory)?;
    let tree = Source::small_files(memory)?;
    let transfers = NodeOptions { workers: 16, ..NodeOptions::default() };
    let orders = NodeOptions { uses_orders: true, ..transfers.clone() };
    runner.table("The busiest thread's share of its dataplane's CPU time with 16 workers");
    for (label, source, options) in
        [("file", &file, &transfers), ("tree", &tree, &transfers), ("order", &file, &orders)]
    {
        for (side, profile) in SIDES.into_iter().zip(record(&runner.build, memory, source, options)?) {
            let mut counts = BTreeMap::<&str, u32>::new();
            for sample in &profile.samples {
                *counts.entry(&sample.thread).or_default() += 1;
            }
            let (thread, count) = counts.into_iter().max_by_key(|(_, count)| *count).context("no samples")?;
            let percent = 100.0 * f64::from(count) / profile.samples.len() as f64;
            runner.record(&format!("{label}, {side}"), stat("%", percent).note(thread));
        }
    }
    Ok(())
}

fn record(build: &Build, scratch: &Scratch, source: &Source, options: &NodeOptions) -> Result<[Profile; 2]> {
    let nodes = Nodes::start(build, scratch, options)?;
    source.prepare()?;
    let [sender, receiver] = nodes.dataplanes();
    let recording = scratch.path().join("perf.data");
    let mut perf = Command::new("perf");
    perf.args(format!("record -q -g --no-buildid -e cpu-clock -F 1000 -p {sender},{receiver}").split(' '));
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
