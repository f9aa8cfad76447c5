//! Keeps control's threads off the CPUs of the dataplane's workers while those are busy. A busy worker rarely sleeps, so
//! sharing its CPU would delay both API responses and the worker. Control may use the CPUs of idle workers, which are half
//! of a small host. If the workers use every CPU, control runs on all of them.
use std::time::Duration;

use dwcp_sys::topology::Topology;
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

/// Control's CPU affinity.
pub(crate) struct Cores {
    /// The CPUs allowed at startup, which the service manager may have restricted. `None` if they cannot be determined.
    topology: Option<Topology>,
    activity: Activity,
    avoided: Vec<usize>,
}

/// Tells from the workers' CPU time whether they are busy.
#[derive(Default)]
struct Activity {
    /// The time of the last sample, and the CPU time that the workers had used by then.
    sample: Option<(Duration, Duration)>,
    busy_at: Option<Duration>,
}

impl Cores {
    /// Must be called before any thread is pinned.
    pub(crate) fn new() -> Self {
        Self {
            topology: Topology::of_this_process().ok(),
            activity: Activity::default(),
            avoided: Vec::new(),
        }
    }

    /// Updates the affinity, given the workers' CPUs and their total CPU time. The CPUs may change after a restart.
    pub(crate) fn handle_workers(&mut self, now: Duration, workers: Vec<usize>, cpu_time: Duration) {
        let avoided = if self.activity.is_busy(now, cpu_time) { workers } else { Vec::new() };
        if avoided == self.avoided {
            return;
        }
        let Some(topology) = &self.topology else { return };
        let cores = topology.unused_cores(&avoided);
        self.avoided = avoided;
        match set_affinity(&cores) {
            Ok(()) => tracing::debug!(component = "control", ?cores, "CPU affinity set"),
            Err(error) => {
                tracing::warn!(component = "control", %error, "cannot set CPU affinity; sharing CPUs with the workers")
            }
        }
    }
}

impl Activity {
    fn is_busy(&mut self, now: Duration, cpu_time: Duration) -> bool {
        if let Some((sampled_at, used)) = self.sample.replace((now, cpu_time))
            && cpu_time.saturating_sub(used) > now.saturating_sub(sampled_at).mul_f64(BUSY_SHARE_MIN)
        {
            self.busy_at = Some(now);
        }
        self.busy_at.is_some_and(|busy_at| now.saturating_sub(busy_at) < BUSY_LINGER)
    }
}

/// Sets the affinity of all existing threads. New threads inherit it.
fn set_affinity(cores: &[usize]) -> std::io::Result<()> {
    let mut mask = CpuSet::new();
    for core in cores {
        mask.set(*core)?;
    }
    for thread in std::fs::read_dir("/proc/self/task")? {
        let Some(id) = thread?.file_name().to_str().and_then(|name| name.parse().ok()) else { continue };
        match sched_setaffinity(Pid::from_raw(id), &mask) {
            // The thread may have exited.
            Ok(()) | Err(Errno::ESRCH) => {}
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

/// The share of one CPU above which the workers count as busy.
const BUSY_SHARE_MIN: f64 = 0.25;
/// Covers the gaps between the transfers of a script.
const BUSY_LINGER: Duration = Duration::from_secs(10);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_are_busy_from_their_first_loaded_second_until_they_have_rested() {
        let mut activity = Activity::default();
        let mut is_busy =
            |second, cpu_ms| activity.is_busy(Duration::from_secs(second), Duration::from_millis(cpu_ms));
        // The first sample includes the time before control has started.
        assert!(!is_busy(1, 60_000) && !is_busy(2, 60_100));
        assert!(is_busy(3, 60_600) && is_busy(12, 60_600));
        // The count starts again with the dataplane.
        assert!(!is_busy(13, 20));
    }
}
