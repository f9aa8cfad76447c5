//! CPU time and memory measurement. Children that the benchmark has waited for are counted with `getrusage`, which
//! includes their own waited-for descendants. Running processes are measured with their CPU clock, which covers all
//! threads, including io_uring's.
use std::fs;
use std::time::{Duration, Instant};

use anyhow::{Context as _, Result};
use dwcp_testkit::process::family;
use nix::sys::resource::{UsageWho, getrusage};
use nix::time::{ClockId, clock_getcpuclockid, clock_gettime};
use nix::unistd::Pid;

/// Wall time, total CPU time and payload size of one run.
#[derive(Debug, Clone, Copy, PartialEq)]
pub struct Cost {
    /// Seconds from start to end.
    pub wall_s: f64,
    /// Seconds of user and system time of all processes.
    pub cpu_s: f64,
    /// Payload.
    pub bytes: u64,
}

impl Cost {
    /// Payload per second of wall time, in Gbit/s.
    #[must_use]
    pub fn gbit_per_s(&self) -> f64 {
        self.bytes as f64 * 8e-9 / self.wall_s
    }
}

/// Runs `work` and measures the CPU time of the children that it waits for.
///
/// # Errors
/// Fails if `work` fails.
pub fn children(bytes: u64, work: impl FnOnce() -> Result<()>) -> Result<Cost> {
    let (start, before) = (Instant::now(), children_cpu()?);
    work()?;
    Ok(Cost { wall_s: start.elapsed().as_secs_f64(), cpu_s: (children_cpu()? - before).as_secs_f64(), bytes })
}

/// CPU time of the children that have been waited for.
///
/// # Errors
/// Fails if `getrusage` fails.
pub fn children_cpu() -> Result<Duration> {
    let usage = getrusage(UsageWho::RUSAGE_CHILDREN)?;
    let microseconds =
        |time: nix::sys::time::TimeVal| time.tv_sec() as u64 * 1_000_000 + time.tv_usec() as u64;
    Ok(Duration::from_micros(microseconds(usage.user_time()) + microseconds(usage.system_time())))
}

/// CPU time of all threads of a running process.
///
/// # Errors
/// Fails if the process has exited.
pub fn process_cpu(pid: u32) -> Result<Duration> {
    let clock = clock_getcpuclockid(Pid::from_raw(pid as i32)).context("the process has exited")?;
    Ok(Duration::from(clock_gettime(clock)?))
}

/// CPU time of a process and its living descendants in seconds.
#[must_use]
pub fn family_cpu_s(pid: u32) -> f64 {
    family(pid).into_iter().filter_map(|pid| process_cpu(pid).ok()).map(|time| time.as_secs_f64()).sum()
}

/// CPU time of the calling thread in seconds.
///
/// # Errors
/// Fails if the clock cannot be read.
pub fn thread_cpu_s() -> Result<f64> {
    Ok(Duration::from(clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID)?).as_secs_f64())
}

/// Peak resident bytes of a running process, including huge pages.
///
/// # Errors
/// Fails if the process has exited.
pub fn peak_resident_bytes(pid: u32) -> Result<u64> {
    let status = fs::read_to_string(format!("/proc/{pid}/status"))?;
    let kib = |key: &str| {
        let line = status.lines().find_map(|line| line.strip_prefix(key));
        line.and_then(|rest| rest.split_whitespace().next()?.parse::<u64>().ok()).unwrap_or(0)
    };
    Ok((kib("VmHWM:") + kib("HugetlbPages:")) * 1024)
}

/// The median; NaN for an empty list.
#[must_use]
pub fn median(mut values: Vec<f64>) -> f64 {
    values.sort_by(f64::total_cmp);
    let middle = values.len() / 2;
    match values.len() {
        0 => f64::NAN,
        length if length % 2 == 1 => values[middle],
        _ => f64::midpoint(values[middle - 1], values[middle]),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn medians() {
        assert_eq!(median(vec![3.0, 1.0, 2.0]), 2.0);
        assert_eq!(median(vec![4.0, 1.0]), 2.5);
        assert!(median(Vec::new()).is_nan());
    }

    #[test]
    fn our_own_cpu_time_and_memory() {
        let pid = std::process::id();
        assert!(process_cpu(pid).unwrap() > Duration::ZERO);
        assert!(peak_resident_bytes(pid).unwrap() > 100_000);
    }
}
