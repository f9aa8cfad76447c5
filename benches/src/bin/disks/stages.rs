//! The CPU time per GiB of each stage of a real transfer. `perf record` samples both dataplanes, and the functions on
//! each sample's stack decide its stage. The process clocks give the totals.
use std::collections::BTreeMap;
use std::path::Path;
use std::process::{Command, Stdio};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use dwcp_benches::measure::process_cpu;
use dwcp_benches::reference_tools::installed;
use dwcp_benches::scratch::Scratch;
use dwcp_benches::setting;
use dwcp_testkit::Process;
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

use crate::ends::{Nodes, Veth};

pub(crate) fn run(scratch: &Scratch) -> Result<()> {
    if !installed("perf") {
        println!("stages: skipped: perf is not installed");
        return Ok(());
    }
    let bytes = setting("DWCP_BENCH_MIB", 1024) << 20;
    let (source, veth) = (crate::data::file(scratch, bytes)?, Veth::create()?);
    let nodes = Nodes::start(veth.ends(), scratch)?;
    // A dataplane calibrates its I/O a few seconds after its first start.
    sleep(Duration::from_secs(6));
    let pids = [nodes.sender.dataplane(), nodes.receiver.dataplane()];
    let recording = scratch.path().join("perf.data");
    let mut perf = Command::new("perf");
    perf.args([
        "record",
        "-q",
        "-g",
        "-e",
        "cpu-clock",
        "-F",
        "2000",
        "-p",
        &format!("{},{}", pids[0], pids[1]),
    ]);
    let mut perf = Process::spawn(perf.arg("-o").arg(&recording).stdout(Stdio::null()))?;
    sleep(Duration::from_secs(1));
    let before = [process_cpu(pids[0])?, process_cpu(pids[1])?];
    let seconds = nodes.send(&source, "", &[])?;
    let after = [process_cpu(pids[0])?, process_cpu(pids[1])?];
    kill(Pid::from_raw(perf.id() as i32), Signal::SIGINT)?;
    perf.wait()?;
    let samples = samples(&recording)?;
    println!("{} MiB in {seconds:.2} s; CPU seconds per GiB:", bytes >> 20);
    for (side, name) in ["sender", "receiver"].into_iter().enumerate() {
        let total = (after[side] - before[side]).as_secs_f64() * GIB / bytes as f64;
        let stages = || samples.iter().filter(|((pid, _), _)| *pid == pids[side]);
        let count: u64 = stages().map(|(_, count)| count).sum();
        ensure!(count > 0, "perf has no samples of the {name}");
        for ((_, stage), samples) in stages() {
            println!("  {name:<9} {stage:<8} {:.3}", total * *samples as f64 / count as f64);
        }
        let [datacenter, link] = [2.4e9, 12.5e9].map(|bytes_per_s| total * bytes_per_s / GIB);
        println!(
            "  {name:<9} total    {total:.3}; projected cores: {datacenter:.1} for 2.4 GB/s, {link:.1} for 100 Gbit/s"
        );
    }
    Ok(())
}

/// Counts the samples by process and stage. The thread that stores baselines starts after the transfer, and is left
/// out.
fn samples(recording: &Path) -> Result<BTreeMap<(u32, &'static str), u64>> {
    let script =
        Command::new("perf").args(["script", "-F", "comm,pid,ip,sym", "-i"]).arg(recording).output()?;
    ensure!(script.status.success(), "perf script: {}", String::from_utf8_lossy(&script.stderr));
    let mut counts = BTreeMap::new();
    for sample in String::from_utf8_lossy(&script.stdout).split("\n\n") {
        let Some((head, stack)) = sample.trim_start().split_once('\n') else { continue };
        let pid = head.split_whitespace().last().and_then(|pid| pid.parse().ok());
        if let Some(pid) = pid.filter(|_| !head.starts_with("baselines")) {
            let found =
                STAGES.iter().find(|(_, functions)| functions.iter().any(|name| stack.contains(name)));
            *counts.entry((pid, found.map_or("other", |(stage, _)| stage))).or_default() += 1;
        }
    }
    Ok(counts)
}

/// Parts of the function names that identify each stage. The first match wins. On veth, a send also runs the peer's
/// TCP input, which a network card would run on the receiving host.
const STAGES: [(&str, &[&str]); 6] = [
    ("send", &["tcp_sendmsg", "tcp_write_xmit"]),
    ("receive", &["tcp_recvmsg"]),
    ("read", &["file_read_iter", "filemap_read"]),
    ("write", &["file_write_iter", "buffered_write", "fsync", "fallocate", "sync_file_range", "fadvise"]),
    ("hash", &["blake3"]),
    ("cipher", &["aes", "gcm", "chacha", "tls_record"]),
];
const GIB: f64 = (1 << 30) as f64;
