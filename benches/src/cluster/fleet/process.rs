//! The cost of a tool's process together with its descendants, and the load of the machine.
use std::fs;

use anyhow::{Context as _, Result};
use dwcp_benches::measure::peak_resident_bytes;
use dwcp_testkit::process::family;

/// The sum of the peak memory of a process and its living descendants.
pub(crate) fn peak_bytes(pid: u32) -> u64 {
    family(pid).into_iter().filter_map(|pid| peak_resident_bytes(pid).ok()).sum()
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
