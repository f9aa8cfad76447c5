//! The workers that a dataplane has on a host: their number, CPUs and buffers. The dataplane starts them accordingly, and
//! `dwcp tune` and `dwcp doctor` count hugepages from the same values.
use std::fs;
use std::path::{Path, PathBuf};

use dwcp_abi::ipc::Attach;
use dwcp_abi::shm::WORKERS_MAX;
use dwcp_abi::wire::CHUNK_BYTES;

use crate::buffers::{Class, HUGEPAGE_BYTES, bytes_total};
use crate::topology::Topology;

/// The workers of a dataplane.
#[derive(Debug, Clone)]
pub struct WorkerLayout {
    /// The CPU of each worker; `None` leaves it unpinned. There is at least one worker.
    pub cores: Vec<Option<usize>>,
    /// The large buffers of all workers together.
    pub buffer_bytes: u64,
    /// The lanes of all workers together.
    pub lanes_max: u16,
}

impl WorkerLayout {
    /// The layout for control's settings. Unless they name CPUs, each worker gets a physical core other than control's,
    /// first on the NUMA nodes of the fastest network cards. `interfaces` is `/sys/class/net` except in tests.
    #[must_use]
    pub fn of(attach: &Attach<'_>, topology: &Topology, interfaces: &Path) -> Self {
        let named: Vec<usize> =
            attach.cores.as_chunks().0.iter().map(|core| u16::from_le_bytes(*core).into()).collect();
        let workers = match (usize::from(attach.workers), named.len()) {
            (0, 0) => default_workers(topology.physical_cores(), interfaces),
            (0, named) => named,
            (workers, _) => workers.min(usize::from(WORKERS_MAX)),
        };
        let workers = capped(workers, attach.workers_max.into());
        let chosen = if named.is_empty() {
            topology.clone().preferring(&nodes_of_fastest_cards(interfaces)).choose_cores(workers, 1)
        } else {
            named
        };
        Self {
            cores: (0..workers).map(|worker| chosen.get(worker).copied()).collect(),
            buffer_bytes: if attach.buffer_bytes == 0 {
                default_buffer_bytes(workers)
            } else {
                attach.buffer_bytes
            },
            lanes_max: capped(LANES_MAX, attach.lanes_max),
        }
    }

    /// The lane limit of each worker.
    #[must_use]
    pub fn lanes_per_worker(&self) -> u16 {
        (self.lanes_max / self.cores.len() as u16).max(LANES_OF_WORKER_MIN)
    }

    /// The large buffers of each worker, which hold chunks.
    #[must_use]
    pub fn large(&self) -> Class {
        let count = self.buffer_bytes / self.cores.len() as u64 / u64::from(LARGE_BYTES);
        Class { count: count.clamp(LARGE_MIN, LARGE_MAX) as u32, bytes: LARGE_BYTES }
    }

    /// The small buffers of each worker: one for each direction of each lane.
    #[must_use]
    pub fn small(&self) -> Class {
        Class { count: u32::from(self.lanes_per_worker()) * 2, bytes: SMALL_BYTES }
    }

    /// The pages of [`HUGEPAGE_BYTES`] that all workers map. Each worker gets all of its pages, or none.
    #[must_use]
    pub fn hugepages(&self) -> u64 {
        (bytes_total(self.large(), self.small()).div_ceil(HUGEPAGE_BYTES) * self.cores.len()) as u64
    }
}

/// The number of workers if the configuration names none. Each worker needs a core and buffers, so the count grows
/// beyond eight only for a network card that those workers could not fill.
#[must_use]
pub fn default_workers(physical_cores: usize, interfaces: &Path) -> usize {
    let fastest_mbit_per_s = cards(interfaces).map(|card| speed_mbit_per_s(&card)).max().unwrap_or(0);
    let wanted = fastest_mbit_per_s.div_ceil(MBIT_PER_S_PER_WORKER);
    physical_cores.saturating_sub(1).clamp(1, wanted.clamp(USUAL_WORKERS_MAX, usize::from(WORKERS_MAX)))
}

/// The buffer memory if the configuration names none. Direct I/O has no cache to hide the latency of storage, so each
/// worker can hold the data that it sends and receives during that time.
#[must_use]
pub fn default_buffer_bytes(workers: usize) -> u64 {
    let bytes_per_ms = MBIT_PER_S_PER_WORKER * 125;
    let of_worker = 2 * bytes_per_ms * STORAGE_LATENCY_MS;
    BUFFER_BYTES_MIN.max((workers * of_worker) as u64)
}

fn nodes_of_fastest_cards(interfaces: &Path) -> Vec<usize> {
    let highest = cards(interfaces).map(|card| speed_mbit_per_s(&card)).max();
    let fastest = cards(interfaces).filter(|card| Some(speed_mbit_per_s(card)) == highest);
    // A virtio card is a child of its PCI device. The value is -1 if the firmware names no node.
    let files = ["device/numa_node", "device/../numa_node"];
    fastest.filter_map(|card| files.iter().find_map(|file| number(&card.join(file)))).collect()
}

/// Virtual interfaces have no `device`, and report arbitrary speeds.
fn cards(interfaces: &Path) -> impl Iterator<Item = PathBuf> {
    let paths = fs::read_dir(interfaces).into_iter().flatten().flatten().map(|entry| entry.path());
    paths.filter(|path| path.join("device").exists())
}

/// A card that is down reports no speed.
fn speed_mbit_per_s(card: &Path) -> usize {
    number(&card.join("speed")).unwrap_or(0)
}

fn number(path: &Path) -> Option<usize> {
    fs::read_to_string(path).ok()?.trim().parse().ok()
}

/// Applies an upper limit, of which zero means none.
fn capped<T: Ord + Default>(value: T, limit: T) -> T {
    if limit == T::default() { value } else { value.min(limit) }
}

/// Bytes of a large buffer: a page for headers, a chunk, and a page for the content type that TLS decrypts after it. A
/// sealed chunk (34 records) fits as well.
pub const LARGE_BYTES: u32 = 4096 + CHUNK_BYTES + 4096;
/// Bytes of a small buffer: four records, or a small frame.
pub const SMALL_BYTES: u32 = 68 * 1024;
/// A worker cannot keep more large buffers in use.
pub const LARGE_MAX: u64 = 1024;
/// Enough large buffers for a few lanes.
const LARGE_MIN: u64 = 16;
/// Lane limit of a dataplane, regardless of configuration. At 136 KiB each, they fit its memory budget.
pub const LANES_MAX: u16 = 768;
/// Lower bound of the per-worker lane limit, regardless of the number of workers.
const LANES_OF_WORKER_MIN: u16 = 16;
/// The least default buffer memory, which is enough for the lanes of a long path.
pub const BUFFER_BYTES_MIN: u64 = 64 << 20;
/// A busy SSD or network volume answers within this time.
const STORAGE_LATENCY_MS: usize = 20;
const USUAL_WORKERS_MAX: usize = 8;
/// A worker handles more than this with encryption; see docs/benchmarks/files.md.
const MBIT_PER_S_PER_WORKER: usize = 5_000;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_of_many_workers_gets_buffers_for_the_latency_of_storage() {
        let buffers = |workers| {
            WorkerLayout {
                cores: vec![None; workers],
                buffer_bytes: default_buffer_bytes(workers),
                lanes_max: LANES_MAX,
            }
            .large()
            .count
        };
        assert_eq!(default_buffer_bytes(2), 64 << 20);
        assert_eq!(buffers(32), buffers(4));
        assert!(buffers(32) > 40);
    }

    #[test]
    fn only_a_fast_card_raises_the_count_beyond_eight() {
        let root = tempfile::tempdir().unwrap();
        let add = |name: &str, speed: &str, subdirectory: &str| {
            fs::create_dir_all(root.path().join(name).join(subdirectory)).unwrap();
            fs::write(root.path().join(name).join("speed"), speed).unwrap();
            [1, 4, 16, 128].map(|cores| default_workers(cores, root.path()))
        };
        assert_eq!(add("down", "-1\n", "device"), [1, 3, 8, 8]);
        assert_eq!(add("virtual", "400000\n", ""), [1, 3, 8, 8]);
        assert_eq!(add("25g", "25000\n", "device"), [1, 3, 8, 8]);
        assert_eq!(add("100g", "100000\n", "device"), [1, 3, 15, 20]);
        assert_eq!(add("800g", "800000\n", "device"), [1, 3, 15, 64]);
    }

    #[test]
    fn workers_fill_the_numa_node_of_the_fastest_card_first() {
        let root = tempfile::tempdir().unwrap();
        let put = |path: &str, text: &str| {
            let path = root.path().join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        put("devices/system/node/online", "0-1");
        put("devices/system/node/node0/cpulist", "0-2");
        put("devices/system/node/node1/cpulist", "3-5");
        let topology = Topology::read(root.path(), &(0..6).collect());
        let attach = Attach {
            version: 0,
            workers: 4,
            cores: &[],
            backend: 0,
            hugepages: true,
            buffer_bytes: 0,
            workers_max: 0,
            lanes_max: 0,
            listen: &[],
        };
        let add_card = |speed: &str, node: &str| {
            put(&format!("net/{speed}/speed"), speed);
            put(&format!("net/{speed}/device/numa_node"), node);
            WorkerLayout::of(&attach, &topology, &root.path().join("net")).cores
        };
        assert_eq!(add_card("1000", "0"), [1, 2, 3, 4].map(Some));
        assert_eq!(add_card("25000", "1"), [3, 4, 5, 1].map(Some));
        assert_eq!(add_card("40000", "-1"), [1, 2, 3, 4].map(Some));
    }
}
