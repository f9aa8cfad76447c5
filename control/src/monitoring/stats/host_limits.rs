//! The CPUs and memory that the host, its cgroups and `resources.*` allow this node.
use std::path::Path;

use dwcp_config::Resources;
use nix::sched::{CpuSet, sched_getaffinity};
use nix::unistd::Pid;

/// The limits of the cgroups are read each time, because `systemctl set-property` changes them while the node runs.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostLimits {
    cores: usize,
}

impl HostLimits {
    /// Must be called before control restricts its own CPU affinity.
    pub(crate) fn read() -> Self {
        let available = std::thread::available_parallelism().map_or(1, usize::from);
        // The standard library applies the present quota, which may be raised later.
        let has_quota = cpu_max(Path::new(CGROUP_MOUNT), &own_cgroups()).is_some();
        let affinity = if has_quota { sched_getaffinity(Pid::from_raw(0)).ok() } else { None };
        let count = |set: CpuSet| (0..CpuSet::count()).filter(|cpu| set.is_set(*cpu) == Ok(true)).count();
        Self { cores: affinity.map_or(available, count) }
    }

    pub(crate) fn cores(&self, configured: &Resources) -> f64 {
        let of_cgroups = cpu_max(Path::new(CGROUP_MOUNT), &own_cgroups());
        let configured = Some(configured.cpu).filter(|cores| *cores > 0.0);
        [of_cgroups, configured].into_iter().flatten().fold(self.cores as f64, f64::min)
    }

    pub(crate) fn memory_bytes(configured: &Resources) -> u64 {
        let installed = nix::sys::sysinfo::sysinfo().map_or(u64::MAX, |info| info.ram_total());
        let of_cgroups = memory_max(Path::new(CGROUP_MOUNT), &own_cgroups());
        let configured = Some(configured.memory.0).filter(|bytes| *bytes > 0);
        [of_cgroups, configured].into_iter().flatten().fold(installed, u64::min)
    }
}

fn own_cgroups() -> String {
    std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default()
}

/// The lowest `memory.max`, in bytes.
fn memory_max(mount: &Path, cgroups: &str) -> Option<u64> {
    read_all(mount, cgroups, "memory.max").iter().filter_map(|text| text.trim().parse().ok()).min()
}

/// The lowest `cpu.max`, in cores. The file has a quota, which may be `max`, and a period.
fn cpu_max(mount: &Path, cgroups: &str) -> Option<f64> {
    let cores = |text: &String| {
        let (quota, period) = text.trim().split_once(' ')?;
        Some(quota.parse::<f64>().ok()? / period.parse::<f64>().ok()?)
    };
    read_all(mount, cgroups, "cpu.max").iter().filter_map(cores).reduce(f64::min)
}

/// Reads one file of this process's cgroup v2 and of each ancestor.
fn read_all(mount: &Path, cgroups: &str, file: &str) -> Vec<String> {
    let own = cgroups.lines().find_map(|line| line.strip_prefix("0::/")).map(Path::new);
    let read = |cgroup| std::fs::read_to_string(mount.join(cgroup).join(file)).ok();
    own.into_iter().flat_map(Path::ancestors).filter_map(read).collect()
}

const CGROUP_MOUNT: &str = "/sys/fs/cgroup";

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_limit_of_a_slice_or_a_container_applies() {
        let mount = tempfile::tempdir().unwrap();
        std::fs::create_dir_all(mount.path().join("a/b")).unwrap();
        for (cgroup, limit) in [("", "9000\n"), ("a", "4096\n"), ("a/b", "max\n")] {
            std::fs::write(mount.path().join(cgroup).join("memory.max"), limit).unwrap();
        }
        assert_eq!(memory_max(mount.path(), "1:cpu:/\n0::/a/b\n"), Some(4096));
        assert_eq!(memory_max(mount.path(), "0::/\n"), Some(9000));
        assert_eq!(memory_max(mount.path(), "1:cpu:/\n"), None);
        std::fs::write(mount.path().join("a/b/cpu.max"), "max 100000\n").unwrap();
        assert_eq!(cpu_max(mount.path(), "0::/a/b\n"), None);
        std::fs::write(mount.path().join("a/cpu.max"), "150000 100000\n").unwrap();
        assert_eq!(cpu_max(mount.path(), "0::/a/b\n"), Some(1.5));
    }
}
