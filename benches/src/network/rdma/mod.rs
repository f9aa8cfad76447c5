//! `bench rdma`: compares a stream over a queue pair, as lanes use it, with perftest's `ib_write_bw` between the same
//! ports in the same run. Fails below the target of 0.7. Both write 64 KiB at a time. Our stream also copies out and
//! acknowledges the data, while perftest leaves it in place.
//!
//! Without the ports `rxe0` and `rxe1`, it runs over soft-RoCE in the VM, on one core with an instruction-counting
//! clock. The ratio then compares the CPU cost of both ends, including the kernel's, and does not predict hardware
//! performance.
mod ours;
mod peer;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result, ensure};
use dwcp_benches::measure::median;
use dwcp_benches::setting;
use serde_json::json;

const TARGET: f64 = 0.7;

fn main() -> Result<()> {
    if Path::new("/sys/class/infiniband/rxe1").exists() {
        return run();
    }
    let own = std::env::current_exe()?;
    let status = Command::new("cargo").args(["xtask", "vm", "--rdma", "--counted", "--"]).arg(own).status();
    ensure!(status.context("cargo xtask vm")?.success(), "it failed in the virtual machine");
    Ok(())
}

fn run() -> Result<()> {
    let (rounds, bytes) = (setting("DWCP_BENCH_ROUNDS", 5), setting("DWCP_BENCH_MIB", 64) << 20);
    if !peer::is_installed() {
        println!("bench rdma: skipped: perftest is not installed: `cargo xtask setup --for vm`");
        return Ok(());
    }
    let (mut rates, mut theirs, mut ratios) = (Vec::new(), Vec::new(), Vec::new());
    println!("{:<8} {:>14} {:>14} {:>8}", "round", "stream MB/s", "ib_write_bw", "ratio");
    for round in 0..=rounds {
        let (ours, peer) = (ours::megabytes_per_s(bytes)?, peer::megabytes_per_s(bytes)?);
        // The first round warms the caches. On an overloaded machine, perftest occasionally reports zero.
        if round == 0 || peer <= 0.0 {
            continue;
        }
        println!("{round:<8} {ours:>14.1} {peer:>14.1} {:>8.2}", ours / peer);
        rates.push(ours);
        theirs.push(peer);
        ratios.push(ours / peer);
    }
    let ratio = median(ratios);
    println!("median ratio {ratio:.2}, target {TARGET}");
    println!(
        "{}",
        json!({ "bench": "rdma", "bytes": bytes, "stream_mb_per_s": median(rates), "ib_write_bw_mb_per_s": median(theirs),
            "ratio": ratio, "met": ratio >= TARGET })
    );
    ensure!(ratio >= TARGET, "missed: {ratio:.2} of ib_write_bw");
    Ok(())
}
