//! CPU topology and thread pinning. The topology comes from sysfs, or from libhwloc with the `hwloc` feature, and is
//! restricted to the affinity mask, which cpusets and containers narrow. The dataplane uses it to choose its workers'
//! cores.
#[cfg(feature = "hwloc")]
mod hwloc;

use std::collections::BTreeSet;
use std::io;
use std::path::Path;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

/// One logical processor.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Processor {
    /// NUMA node.
    pub node: usize,
    /// Physical core, named by its first logical processor.
    pub physical: usize,
    /// The kernel's number of the logical processor.
    pub core: usize,
}

/// The logical processors that this process may run on.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Topology {
    processors: Vec<Processor>,
}

impl Topology {
    /// Reads the machine's topology, restricted to the calling thread's affinity mask.
    ///
    /// # Errors
    /// The system's error. Missing sysfs files are not an error; each CPU then counts as a separate core.
    pub fn of_this_process() -> io::Result<Self> {
        let (sysfs, allowed) = (Path::new("/sys"), allowed_cores()?);
        // libhwloc also reads sysfs. If a container hides it, libhwloc complains on stderr and bypasses the log.
        #[cfg(feature = "hwloc")]
        if sysfs.join("devices/system/cpu").exists() {
            match hwloc::processors(&allowed) {
                Ok(processors) => return Ok(Self::from_processors(processors)),
                Err(error) => tracing::warn!(%error, "hwloc failed: the topology is read from sysfs"),
            }
        }
        Ok(Self::read(sysfs, &allowed))
    }

    /// Reads the topology under `sysfs`, restricted to `allowed`. A CPU whose files are missing or unreadable counts as
    /// a separate core on node 0.
    #[must_use]
    pub fn read(sysfs: &Path, allowed: &BTreeSet<usize>) -> Self {
        let nodes = numa_nodes(sysfs);
        let online = read_list(&sysfs.join("devices/system/cpu/online"));
        let usable = allowed.iter().filter(|core| online.as_ref().is_none_or(|online| online.contains(core)));
        let processor = |core: usize| Processor {
            node: nodes.iter().find(|(_, cores)| cores.contains(&core)).map_or(0, |(node, _)| *node),
            physical: first_sibling(sysfs, core).unwrap_or(core),
            core,
        };
        Self::from_processors(usable.map(|core| processor(*core)).collect())
    }

    fn from_processors(mut processors: Vec<Processor>) -> Self {
        processors.sort_unstable();
        Self { processors }
    }

    /// Makes [`Topology::choose_cores`] fill these NUMA nodes before the others.
    #[must_use]
    pub fn preferring(mut self, nodes: &[usize]) -> Self {
        self.processors.sort_by_key(|processor| !nodes.contains(&processor.node));
        self
    }

    /// The processors, by node, physical core and number. Preferred nodes come first.
    #[must_use]
    pub fn processors(&self) -> &[Processor] {
        &self.processors
    }

    /// Number of physical cores.
    #[must_use]
    pub fn physical_cores(&self) -> usize {
        self.processors.iter().map(|processor| processor.physical).collect::<BTreeSet<_>>().len()
    }

    /// Chooses CPUs for `workers` busy threads. If `workers` is 0, chooses one CPU on each physical core except the
    /// first `reserve_for_control` cores, but at least one CPU. Unreserved physical cores are preferred, then the
    /// reserved ones (which run kernel work and control), then SMT siblings. No CPU is chosen twice, so the result may
    /// be shorter than requested.
    #[must_use]
    pub fn choose_cores(&self, workers: usize, reserve_for_control: usize) -> Vec<usize> {
        let reserved = self.reserved(reserve_for_control);
        let is_reserved = |processor: &Processor| reserved.contains(&processor.physical);
        let mut seen = BTreeSet::new();
        let (first, second): (Vec<&Processor>, Vec<&Processor>) =
            self.processors.iter().partition(|processor| seen.insert(processor.physical));
        let free = first.iter().filter(|processor| !is_reserved(processor)).count();
        let wanted = if workers == 0 { free.max(1) } else { workers };
        let mut preferred: Vec<(bool, bool, &Processor)> = Vec::new();
        preferred.extend(first.iter().map(|processor| (false, is_reserved(processor), *processor)));
        preferred.extend(second.iter().map(|processor| (true, is_reserved(processor), *processor)));
        preferred.sort_by_key(|&(is_sibling, is_reserved, _)| (is_sibling, is_reserved));
        preferred.into_iter().take(wanted).map(|(_, _, processor)| processor.core).collect()
    }

    /// The CPUs not in `workers` (a result of [`Topology::choose_cores`]), for control and the dataplane's other
    /// threads. Returns all CPUs if the workers use every one.
    #[must_use]
    pub fn unused_cores(&self, workers: &[usize]) -> Vec<usize> {
        let all = self.processors.iter().map(|processor| processor.core);
        let unused: Vec<usize> = all.clone().filter(|core| !workers.contains(core)).collect();
        if unused.is_empty() { all.collect() } else { unused }
    }

    /// The physical cores with the lowest numbers.
    fn reserved(&self, count: usize) -> BTreeSet<usize> {
        let all: BTreeSet<usize> = self.processors.iter().map(|processor| processor.physical).collect();
        all.into_iter().take(count).collect()
    }
}

/// Binds the calling thread to one core.
///
/// # Errors
/// The system's error; `InvalidInput` for a core that does not exist or is not allowed.
pub fn pin_current_thread(core: usize) -> io::Result<()> {
    pin_current_thread_to(&[core])
}

/// Binds the calling thread to a set of cores.
///
/// # Errors
/// The system's error; `InvalidInput` if none of the cores exists and is allowed.
pub fn pin_current_thread_to(cores: &[usize]) -> io::Result<()> {
    let mut mask = CpuSet::new();
    for core in cores {
        mask.set(*core)?;
    }
    Ok(sched_setaffinity(THIS_THREAD, &mask)?)
}

/// Lets the calling thread, and the threads that it starts, run on all CPUs of the process. A new thread inherits its
/// creator's affinity (pthread_create(3)), so one that a pinned thread starts would compete with it for one CPU.
pub fn unpin_current_thread() {
    if let Err(errno) = process_cpus().and_then(|mask| sched_setaffinity(THIS_THREAD, &mask)) {
        tracing::debug!(%errno, "a thread stays on the CPU of the thread that started it");
    }
}

/// The affinity mask of the main thread, which is never pinned.
pub(crate) fn process_cpus() -> nix::Result<CpuSet> {
    sched_getaffinity(Pid::this())
}

/// Cores in the calling thread's affinity mask.
///
/// # Errors
/// The system's error.
pub fn allowed_cores() -> io::Result<BTreeSet<usize>> {
    let mask = sched_getaffinity(THIS_THREAD)?;
    Ok((0..CpuSet::count()).filter(|core| mask.is_set(*core).unwrap_or(false)).collect())
}

fn first_sibling(sysfs: &Path, core: usize) -> Option<usize> {
    let topology = sysfs.join(format!("devices/system/cpu/cpu{core}/topology"));
    // The second name is for kernels before Linux 5.
    let siblings = ["core_cpus_list", "thread_siblings_list"]
        .iter()
        .find_map(|name| read_list(&topology.join(name)))
        .filter(|siblings| siblings.contains(&core))?;
    siblings.first().copied()
}

fn numa_nodes(sysfs: &Path) -> Vec<(usize, BTreeSet<usize>)> {
    let nodes = sysfs.join("devices/system/node");
    let online = read_list(&nodes.join("online")).unwrap_or_default();
    let cores = |node: usize| read_list(&nodes.join(format!("node{node}/cpulist")));
    online.into_iter().filter_map(|node| Some((node, cores(node)?))).collect()
}

fn read_list(path: &Path) -> Option<BTreeSet<usize>> {
    parse_list(&std::fs::read_to_string(path).ok()?)
}

/// Parses the kernel's lists, for example `0-3,8,10-11`.
fn parse_list(text: &str) -> Option<BTreeSet<usize>> {
    let mut list = BTreeSet::new();
    for range in text.trim().split(',').filter(|range| !range.is_empty()) {
        let (first, last) = range.split_once('-').unwrap_or((range, range));
        let (first, last): (usize, usize) = (first.parse().ok()?, last.parse().ok()?);
        if first > last || last >= PROCESSORS_MAX {
            return None;
        }
        list.extend(first..=last);
    }
    Some(list)
}

/// Bounds the memory allocated for a CPU list. It is far above any kernel's NR_CPUS.
const PROCESSORS_MAX: usize = 1 << 16;

const THIS_THREAD: Pid = Pid::from_raw(0);

#[cfg(test)]
mod tests;
