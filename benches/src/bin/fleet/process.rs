//! The cost of a tool's process together with its descendants, and the load of the machine.
use std::fs;

use anyhow::{Context as _, Result};
use dwcp_benches::measure::peak_resident_bytes;
use dwcp_testkit::process::{family, threads};
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// The sum of the peak memory of a process and its living descendants.
pub(crate) fn peak_bytes(pid: u32) -> u64 {
    family(pid).into_iter().filter_map(|pid| peak_resident_bytes(pid).ok()).sum()
}

/// Lets every thread run on all CPUs. Nodes that share a machine would all pin their workers to the same one.
pub(crate) fn unpin(pid: u32) -> Result<()> {
    let all = sched_getaffinity(Pid::from_raw(0))?;
    for thread in family(pid).into_iter().flat_map(threads) {
        // A thread may have exited in the meantime.
        sched_setaffinity(Pid::from_raw(thread.cast_signed()), &all).unwrap_or_default();
    }
    Ok(())
}

/// The time of all CPUs since boot, from `/proc/stat`.
pub(crate) struct CpuTicks {
    idle: u64,
    total: u64,
}

impl CpuTicks {
    pub(crate) fn read() -> Result<Self> {
        let text = fs::read_to_string("/proc/stat")?;
        // The fields are user, nice, system, idle, iowait, irq, softirq and steal.
        let ticks: Vec<u64> =
            text.split_whitespace().skip(1).take(8).map(str::parse).collect::<Result<_, _>>()?;
        Ok(Self {
            idle: ticks.get(3..5).context("/proc/stat is too short")?.iter().sum(),
            total: ticks.iter().sum(),
        })
    }

    /// The share of the time since `earlier` in which the CPUs were not idle.
    pub(crate) fn busy_since(&self, earlier: &Self) -> f64 {
        1.0 - self.idle.saturating_sub(earlier.idle) as f64
            / self.total.saturating_sub(earlier.total).max(1) as f64
    }
}
