//! A tool's process together with its descendants, and the load of the machine.
use std::fs;
use std::process::Child;

use anyhow::{Context as _, Result};
use dwcp_benches::measure::{peak_resident_bytes, process_cpu};
use nix::sched::{sched_getaffinity, sched_setaffinity};
use nix::sys::signal::{Signal, kill};
use nix::unistd::Pid;

/// A child that is killed with its descendants on drop. It stays in the benchmark's process group, so Ctrl-C ends it.
pub(crate) struct Process {
    pub(crate) child: Child,
}

impl Process {
    pub(crate) fn new(child: Child) -> Self {
        Self { child }
    }

    /// Sends SIGKILL to the process and its descendants, unless it has exited.
    pub(crate) fn kill(&mut self) {
        if matches!(self.child.try_wait(), Ok(None)) {
            // A descendant may have exited in the meantime.
            self.family().into_iter().for_each(|pid| kill(pid_of(pid), Signal::SIGKILL).unwrap_or_default());
            drop(self.child.wait());
        }
    }

    pub(crate) fn peak_resident_bytes(&self) -> u64 {
        self.family().into_iter().filter_map(|pid| peak_resident_bytes(pid).ok()).sum()
    }

    /// The CPU time of the process and its living descendants.
    pub(crate) fn cpu_s(&self) -> f64 {
        self.family().into_iter().filter_map(|pid| process_cpu(pid).ok()).map(|time| time.as_secs_f64()).sum()
    }

    /// Lets every thread run on all CPUs. Nodes that share a machine would all pin their workers to the same one.
    pub(crate) fn unpin(&self) -> Result<()> {
        let all = sched_getaffinity(Pid::from_raw(0))?;
        // A thread may have exited in the meantime.
        self.family()
            .into_iter()
            .flat_map(threads)
            .for_each(|id| sched_setaffinity(pid_of(id), &all).unwrap_or_default());
        Ok(())
    }

    /// The process and its descendants, parents first.
    fn family(&self) -> Vec<u32> {
        let mut family = vec![self.child.id()];
        let mut next = 0;
        while let Some(&pid) = family.get(next) {
            for thread in threads(pid) {
                let children =
                    fs::read_to_string(format!("/proc/{pid}/task/{thread}/children")).unwrap_or_default();
                family.extend(children.split_whitespace().filter_map(|child| child.parse::<u32>().ok()));
            }
            next += 1;
        }
        family
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        self.kill();
    }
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

fn threads(pid: u32) -> Vec<u32> {
    let entries = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok()).collect()
}

fn pid_of(id: u32) -> Pid {
    Pid::from_raw(id.cast_signed())
}
