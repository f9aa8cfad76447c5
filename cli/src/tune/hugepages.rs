//! Compares the host's pool of hugepages with those that the dataplane's workers map, for `tune` and `doctor`.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_config::{Config, Hugepages};
use dwcp_job_adapter::startup;
use dwcp_sys::buffers::HUGEPAGE_BYTES;
use dwcp_sys::topology::Topology;
use dwcp_sys::worker_layout::WorkerLayout;

use super::facts::{field, list};

/// The hugepages of the size that workers use (the kernel's admin-guide/mm/hugetlbpage).
#[derive(Debug, Clone)]
pub(crate) struct HugepagePool {
    /// The file that sets their number, without the leading slash.
    pub(crate) file: String,
    /// The content of that file, which `--revert` restores.
    pub(super) setting: String,
    total: u64,
    /// The pages that the dataplane would get after a restart: the unclaimed ones, and its own.
    pub(crate) available: u64,
    topology: Topology,
    interfaces: PathBuf,
}

impl HugepagePool {
    /// Returns `None` if the kernel has no pages of that size.
    pub(crate) fn read(root: &Path, dataplane_pid: Option<u32>) -> Option<Self> {
        let read = |path: &str| fs::read_to_string(root.join(path)).unwrap_or_default();
        let size_kib = HUGEPAGE_BYTES as u64 >> 10;
        let directory = format!("sys/kernel/mm/hugepages/hugepages-{size_kib}kB");
        let memory = read("proc/meminfo");
        // The sysctl and /proc/meminfo cover only the host's default size.
        let is_default = field(&memory, "Hugepagesize:") == Some(size_kib);
        let count = |line: &str, file: &str| {
            if is_default {
                field(&memory, line)
            } else {
                read(&format!("{directory}/{file}")).trim().parse().ok()
            }
        };
        let free = count("HugePages_Free:", "free_hugepages")?;
        // A page that is mapped but not yet touched still counts as free.
        let promised = count("HugePages_Rsvd:", "resv_hugepages").unwrap_or(0);
        let own = dataplane_pid.map_or(0, |pid| mapped_pages(&read(&format!("proc/{pid}/maps"))));
        let process = dataplane_pid.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
        let status = read(&format!("proc/{process}/status"));
        let allowed = status.lines().find_map(|line| line.strip_prefix("Cpus_allowed_list:"));
        let cpus = list(allowed.unwrap_or_default().trim()).into_iter().map(usize::from).collect();
        let file = if is_default {
            "proc/sys/vm/nr_hugepages".to_owned()
        } else {
            format!("{directory}/nr_hugepages")
        };
        Some(Self {
            setting: read(&file).trim().to_owned(),
            file,
            total: count("HugePages_Total:", "nr_hugepages")?,
            available: free.saturating_sub(promised) + own,
            topology: Topology::read(&root.join("sys"), &cpus),
            interfaces: root.join("sys/class/net"),
        })
    }

    /// The pages that the workers of this configuration map.
    pub(crate) fn needed(&self, config: &Config) -> u64 {
        if config.dataplane.hugepages == Hugepages::Never {
            return 0;
        }
        let cores = startup::cores(config);
        WorkerLayout::of(&startup::attach(config, &cores, ""), &self.topology, &self.interfaces).hugepages()
    }

    /// The size that the pool should have, if it is too small.
    pub(crate) fn wanted(&self, config: &Config) -> Option<u64> {
        let missing = self.needed(config).saturating_sub(self.available);
        (missing > 0).then_some(self.total + missing)
    }
}

/// The anonymous hugepages in a process's memory map (proc_pid_maps(5)).
fn mapped_pages(maps: &str) -> u64 {
    let bytes = |line: &str| {
        let (start, end) = line.split(' ').next()?.split_once('-')?;
        u64::from_str_radix(end, 16).ok()?.checked_sub(u64::from_str_radix(start, 16).ok()?)
    };
    let mappings = maps.lines().filter(|line| line.contains(" /anon_hugepage"));
    mappings.filter_map(bytes).sum::<u64>() / HUGEPAGE_BYTES as u64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pool_has_the_size_of_the_workers_and_includes_their_own_pages() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        put("proc/meminfo", "HugePages_Total: 500\nHugePages_Free: 500\nHugepagesize: 1048576 kB\n");
        assert!(HugepagePool::read(root.path(), None).is_none());
        for (name, count) in [("nr", "32"), ("free", "24"), ("resv", "14")] {
            put(&format!("sys/kernel/mm/hugepages/hugepages-2048kB/{name}_hugepages"), count);
        }
        // Two of eight workers have their 11 pages each.
        put("proc/7/status", "Cpus_allowed_list:\t0-15\n");
        put("proc/7/maps", "10000000-12c00000 rw-p 00000000 00:10 5   /anon_hugepage (deleted)\n");
        let pool = HugepagePool::read(root.path(), Some(7)).unwrap();
        assert_eq!(pool.file, "sys/kernel/mm/hugepages/hugepages-2048kB/nr_hugepages");
        let mut config = Config::default();
        assert_eq!(pool.wanted(&config), Some(152));
        config.dataplane.buffer_memory.0 = 64 << 20;
        assert_eq!(pool.wanted(&config), Some(88));
    }
}
