//! `bench rdma`: compares a stream over a queue pair, as lanes use it, with perftest's `ib_write_bw` between the same
//! ports in the same run. Fails below the target of 0.7. Both write 64 KiB at a time. Our stream also copies out and
//! acknowledges the data, while perftest leaves it in place.
//!
//! Without the ports `rxe0` and `rxe1`, it runs over soft-RoCE in the VM, on one core with an instruction-counting
//! clock. The ratio then compares the CPU cost of both ends, including the kernel's, and does not predict hardware
//! performance.
mod ours;
mod perftest;

use std::path::Path;
use std::process::Command;

use anyhow::{Context as _, Result};
use dwcp_testkit::Need;

use crate::runner::{Runner, Scenario, at_least, require, setting, stat};

pub(super) fn run(runner: &Runner) -> Result<()> {
    if !Path::new("/sys/class/infiniband/rxe1").exists() {
        let mut machine = Command::new("cargo");
        machine.args(["xtask", "vm", "--rdma", "--counted", "--"]).arg(std::env::current_exe()?).arg("rdma");
        // The run in the machine prints the table, so it replaces this process.
        return Err(std::os::unix::process::CommandExt::exec(&mut machine)).context("cargo xtask vm");
    }
    require(Need::Program("ib_write_bw"))?;
    let bytes = setting("DWCP_BENCH_MIB", 64) << 20;
    // On an overloaded machine, perftest occasionally reports zero. Such a round has no ratio.
    let theirs = || {
        perftest::megabytes_per_s(bytes).map(|rate| stat("MB/s", if rate > 0.0 { rate } else { f64::NAN }))
    };
    let scenario = Scenario::new(format!("{} MiB", bytes >> 20))
        .own("stream", || Ok(stat("MB/s", ours::megabytes_per_s(bytes)?)))
        .rival("ib_write_bw", theirs);
    runner.run(
        scenario.rounds(5).warm_up().ratio("ratio", "MB/s", "ib_write_bw").target(at_least(0.7).required()),
    );
    Ok(())
}
