//! CPU time and memory measurement. Children that the benchmark has waited for are counted with `getrusage`, which
//! includes their own waited-for descendants. Running processes are measured with their CPU clock, which covers all
//! threads, including io_uring's.
use std::fs;
use std::hint::black_box;
use std::path::Path;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result, ensure};
use dwcp_testkit::process::family;
use nix::sys::resource::{UsageWho, getrusage};
use nix::time::{ClockId, clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

use crate::runner::{Stats, stat};

/// The wall time of one run, and the user and system time of all its processes.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Cost {
    pub(crate) wall_s: f64,
    pub(crate) cpu_s: f64,
}

impl Cost {
    /// Runs `work`, and reads the clock `cpu` before and after it.
    pub(crate) fn of(cpu: impl Fn() -> Result<Duration>, work: impl FnOnce() -> Result<()>) -> Result<Self> {
        let before = cpu()?;
        let wall_s = timed(work)?;
        Ok(Self { wall_s, cpu_s: (cpu()? - before).as_secs_f64() })
    }

    /// The statistics of a run that has moved `bytes`.
    pub(crate) fn stats(self, bytes: u64) -> Stats {
        stat("s", self.wall_s).and("Gbit/s", bytes as f64 * 8e-9 / self.wall_s).and("CPU s", self.cpu_s)
    }
}

/// The wall time of `work` in seconds.
pub(crate) fn timed<T>(work: impl FnOnce() -> Result<T>) -> Result<f64> {
    let started = Instant::now();
    black_box(work()?);
    Ok(started.elapsed().as_secs_f64())
}

/// Runs a command that must succeed, and returns its wall time in seconds.
pub(crate) fn run_command(command: &mut Command) -> Result<f64> {
    timed(|| {
        let output =
            command.stdin(Stdio::null()).output().with_context(|| format!("cannot start {command:?}"))?;
        ensure!(output.status.success(), "{command:?}: {output:?}");
        Ok(())
    })
}

/// Compares two files or trees.
pub(crate) fn same_trees(source: &Path, copy: &Path) -> Result<()> {
    run_command(Command::new("diff").args(["-rq", "--no-dereference"]).args([source, copy])).map(drop)
}

/// CPU time of the children that have been waited for.
pub(crate) fn children_cpu() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let microseconds =
        |time: nix::sys::time::TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
    Ok(Duration::from_micros(microseconds(usage.user_time()) + microseconds(usage.system_time())))
}

/// CPU time of all threads of a running process.
pub(crate) fn process_cpu(pid: u32) -> Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid as i32)).context("the process has exited")?;
    Ok(Duration::from(clock_gettime(clock)?))
}

/// CPU time of a process and its living descendants in seconds.
pub(crate) fn family_cpu_s(pid: u32) -> f64 {
    family(pid).into_iter().filter_map(|pid| process_cpu(pid).ok()).map(|time| time.as_secs_f64()).sum()
}

/// CPU time of the calling thread in seconds.
pub(crate) fn thread_cpu_s() -> Result<f64> {
    Ok(Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?).as_secs_f64())
}

/// Peak resident bytes of a running process, including huge pages.
pub(crate) fn peak_resident_bytes(pid: u32) -> Result<u64> {
    status_bytes(pid, &["VmHWM", "HugetlbPages"])
}

/// The sum of some sizes in proc_pid_status(5).
pub(crate) fn status_bytes(pid: u32, keys: &[&str]) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let fields = status.lines().filter_map(|line| line.split_once(':')).filter(|(key, _)| keys.contains(key));
    Ok(fields.filter_map(|(_, value)| value.split_whitespace().next()?.parse::<u64>().ok()).sum::<u64>()
        << 10)
}

pub(crate) fn in_mib(bytes: u64) -> f64 {
    bytes as f64 / f64::from(1 << 20)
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

    /// The idle time of all CPUs since `earlier`. The kernel reports it in hundredths of a second (`USER_HZ`).
    pub(crate) fn idle_s_since(&self, earlier: &Self) -> f64 {
        self.idle.saturating_sub(earlier.idle) as f64 / 100.0
    }

    /// The share of the time since `earlier` in which the CPUs were not idle.
    pub(crate) fn busy_since(&self, earlier: &Self) -> f64 {
        1.0 - self.idle.saturating_sub(earlier.idle) as f64
            / self.total.saturating_sub(earlier.total).max(1) as f64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_cpu_time_and_memory() {
        let pid = std::process::id();
        assert!(process_cpu(pid).unwrap() > Duration::ZERO);
        assert!(peak_resident_bytes(pid).unwrap() > 100_000);
    }
}
