//! A clock for timeouts that does not run while processes wait for a CPU.
use std::{
    collections::HashMap,
    fs,
    time::{Duration, Instant},
};

use dwcp_testkit::process;

/// Measures how long a group of processes has run or slept. Time spent waiting in the run queue is not counted.
///
/// A timeout on this clock still catches a deadlock or an endless loop, but a busy machine does not trigger it.
pub(crate) struct WorkClock {
    elapsed: Duration,
    sampled_at: Instant,
    cpu_by_thread: HashMap<u32, Duration>,
}

impl WorkClock {
    pub(crate) fn start() -> Self {
        Self { elapsed: Duration::ZERO, sampled_at: Instant::now(), cpu_by_thread: HashMap::new() }
    }

    /// Samples the threads of `pids` and returns the time counted since the start.
    pub(crate) fn sample(&mut self, pids: &[u32]) -> Duration {
        let wall = std::mem::replace(&mut self.sampled_at, Instant::now()).elapsed();
        let threads = pids.iter().flat_map(|&pid| process::threads(pid));
        let threads: Vec<_> = threads.filter_map(ThreadSample::read).collect();
        self.advance(wall, &threads)
    }

    fn advance(&mut self, wall: Duration, threads: &[ThreadSample]) -> Duration {
        let cpu_used = |thread: &ThreadSample| {
            thread.cpu.saturating_sub(self.cpu_by_thread.get(&thread.id).copied().unwrap_or_default())
        };
        self.elapsed += if threads.iter().any(|thread| thread.is_runnable) {
            threads.iter().map(cpu_used).max().unwrap_or_default().min(wall)
        } else {
            wall
        };
        self.cpu_by_thread = threads.iter().map(|thread| (thread.id, thread.cpu)).collect();
        self.elapsed
    }
}

struct ThreadSample {
    id: u32,
    is_runnable: bool,
    cpu: Duration,
}

impl ThreadSample {
    fn read(id: u32) -> Option<Self> {
        let stat = fs::read_to_string(format!("/proc/{id}/task/{id}/stat")).ok()?;
        // proc_pid_stat(5): the state is field 3, utime and stime are fields 14 and 15, in ticks of 10 ms.
        let fields: Vec<_> = stat.rsplit_once(") ")?.1.split(' ').collect();
        let ticks = |number: usize| fields.get(number - 3)?.parse::<u64>().ok();
        let cpu = Duration::from_millis(10 * (ticks(14)? + ticks(15)?));
        Some(Self { id, is_runnable: fields.first() == Some(&"R"), cpu })
    }
}

/// The CPU time of the children that this process has waited for, including the children that they waited for.
pub(crate) fn children_cpu() -> Duration {
    // proc_pid_stat(5): cutime and cstime are fields 16 and 17, in ticks of 10 ms.
    let ticks = [16, 17]
        .into_iter()
        .filter_map(|number| process::stat_field(std::process::id(), number)?.parse::<u64>().ok());
    Duration::from_millis(10 * ticks.sum::<u64>())
}

/// The time for which the machine's CPUs have been busy since it booted.
pub(crate) fn machine_cpu() -> Duration {
    let stat = fs::read_to_string("/proc/stat").unwrap_or_default();
    let fields: Vec<&str> = stat.lines().next().unwrap_or_default().split_whitespace().collect();
    // proc_stat(5): user, nice, system, irq and softirq, in ticks of 10 ms.
    let ticks = [1, 2, 3, 6, 7].into_iter().filter_map(|index| fields.get(index)?.parse::<u64>().ok());
    Duration::from_millis(10 * ticks.sum::<u64>())
}

#[cfg(test)]
mod tests {
    use super::*;

    const SECOND: Duration = Duration::from_secs(1);

    fn thread(is_runnable: bool, cpu_ms: u64) -> [ThreadSample; 1] {
        [ThreadSample { id: 7, is_runnable, cpu: Duration::from_millis(cpu_ms) }]
    }

    #[test]
    fn the_clock_counts_running_and_sleeping_but_not_waiting_for_a_cpu() {
        let mut clock = WorkClock::start();
        assert_eq!(clock.advance(SECOND, &thread(true, 1000)), SECOND, "running");
        assert_eq!(clock.advance(SECOND, &thread(true, 1000)), SECOND, "starved");
        assert_eq!(clock.advance(SECOND, &thread(true, 1250)), SECOND * 5 / 4, "a quarter of a CPU");
        assert_eq!(clock.advance(SECOND, &thread(false, 1250)), SECOND * 9 / 4, "asleep");
    }

    #[test]
    fn the_reading_thread_is_runnable() {
        let own = fs::read_link("/proc/thread-self").unwrap();
        let id = own.file_name().unwrap().to_str().unwrap().parse().unwrap();
        assert!(ThreadSample::read(id).unwrap().is_runnable);
    }
}
