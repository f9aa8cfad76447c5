//! Keeps control's threads off the CPUs of the dataplane's workers. Workers rarely sleep, so sharing a CPU would delay
//! both API responses and the workers. The monitor updates the affinity, because workers may move after a restart. If
//! the workers use every CPU, control runs on all of them.
use dwcp_sys::topology::Topology;
use nix::errno::Errno;
use nix::sched::{CpuSet, sched_setaffinity};
use nix::unistd::Pid;

/// Control's CPU affinity.
pub(crate) struct Cores {
    /// The CPUs allowed at startup, which the service manager may have restricted. `None` if they cannot be determined.
    topology: Option<Topology>,
    workers: Vec<usize>,
}

impl Cores {
    /// Must be called before any thread is pinned.
    pub(crate) fn new() -> Self {
        Self { topology: Topology::of_this_process().ok(), workers: Vec::new() }
    }

    /// Updates the affinity if the workers' CPUs have changed.
    pub(crate) fn handle_workers(&mut self, workers: Vec<usize>) {
        let Some(topology) = self.topology.as_ref().filter(|_| workers != self.workers) else { return };
        let cores = topology.unused_cores(&workers);
        self.workers = workers;
        match set_affinity(&cores) {
            Ok(()) => tracing::info!(component = "control", ?cores, "CPU affinity set"),
            Err(error) => {
                tracing::warn!(component = "control", %error, "cannot set CPU affinity; sharing CPUs with the workers")
            }
        }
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
