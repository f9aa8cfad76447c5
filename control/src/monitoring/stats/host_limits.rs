//! The CPUs and memory that the host, its cgroups and `resources.*` allow this node.
use std::path::Path;

use dwcp_config::Resources;

/// The limits of the host and the cgroups.
#[derive(Debug, Clone, Copy)]
pub(crate) struct HostLimits {
    cores: usize,
    memory_bytes: u64,
}

impl HostLimits {
    /// Must be called before control restricts its own CPU affinity.
    pub(crate) fn read() -> Self {
        let installed = nix::sys::sysinfo::sysinfo().map_or(u64::MAX, |info| info.ram_total());
        let cgroups = std::fs::read_to_string("/proc/self/cgroup").unwrap_or_default();
        Self {
            cores: std::thread::available_parallelism().map_or(1, usize::from),
            memory_bytes: memory_max(Path::new("/sys/fs/cgroup"), &cgroups)
                .unwrap_or(u64::MAX)
                .min(installed),
        }
    }

    pub(crate) fn cores(&self, configured: &Resources) -> f64 {
        if configured.cpu > 0.0 { configured.cpu.min(self.cores as f64) } else { self.cores as f64 }
    }

    pub(crate) fn memory_bytes(&self, configured: &Resources) -> u64 {
        if configured.memory.0 > 0 { configured.memory.0.min(self.memory_bytes) } else { self.memory_bytes }
    }
}

/// The lowest `memory.max` of this process's cgroup v2 and its ancestors.
fn memory_max(mount: &Path, cgroups: &str) -> Option<u64> {
    let own = Path::new(cgroups.lines().find_map(|line| line.strip_prefix("0::/"))?);
    let limit =
        |cgroup| std::fs::read_to_string(mount.join(cgroup).join("memory.max")).ok()?.trim().parse().ok();
    own.ancestors().filter_map(limit).min()
}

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
    }
}
