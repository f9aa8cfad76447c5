//! The input of the tuning plan: host information read from /proc, /sys and a few tools. It changes nothing.
use std::collections::BTreeMap;
use std::fs;
use std::path::{Path, PathBuf};

use super::{HugepagePool, tools};

/// Host information that is relevant to tuning. Unreadable values are absent.
#[derive(Debug, Clone, Default)]
pub(super) struct HostInfo {
    /// Values under /proc/sys, keyed by relative path.
    pub(super) sysctls: BTreeMap<String, String>,
    /// Available congestion control algorithms.
    pub(super) congestion: Vec<String>,
    pub(super) hugepages: Option<HugepagePool>,
    /// Online logical CPUs.
    pub(super) cores: Vec<u16>,
    /// Interfaces to tune.
    pub(super) interfaces: Vec<Interface>,
    /// The kernel lacks the fq qdisc, which enforces departure times.
    pub(super) lacks_fq: bool,
    /// irqbalance is running and manages interrupt affinity.
    pub(super) has_irqbalance: bool,
    /// `AllowedCPUs` of the other systemd slices; empty without systemd.
    pub(super) slices: Vec<(String, String)>,
}

/// A network interface.
#[derive(Debug, Clone, Default)]
pub(super) struct Interface {
    pub(super) name: String,
    /// Its root qdisc: the kind, and whether it is the kernel's default.
    pub(super) discipline: Option<(String, bool)>,
    /// Kinds of the child qdiscs, if the root is `mq`.
    pub(super) leaves: Vec<String>,
    /// The IRQs of its queues, with their CPU affinity.
    pub(super) interrupts: Vec<(u32, String)>,
    /// `xps_cpus` of each transmit queue.
    pub(super) transmit: Vec<String>,
    /// CPUs local to the device.
    pub(super) near: Vec<u16>,
    /// Current and maximum sizes of the receive and transmit rings; `None` if the driver does not report them.
    pub(super) rings: Option<[(u32, u32); 2]>,
}

impl HostInfo {
    /// Reads everything under `root`, for the `named` interfaces or else all that have a device and are up.
    pub(super) fn read(root: &Path, named: &[String], dataplane_pid: Option<u32>) -> Self {
        let read = |path: &str| fs::read_to_string(root.join(path)).ok().map(|text| text.trim().to_owned());
        let values = super::plan::SYSCTLS
            .iter()
            .filter_map(|name| Some(((*name).to_owned(), read(&format!("proc/sys/{name}"))?)));
        let congestion = read("proc/sys/net/ipv4/tcp_available_congestion_control").unwrap_or_default();
        let cores = list(&read("sys/devices/system/cpu/online").unwrap_or_default());
        let names = if named.is_empty() { with_device(root) } else { named.to_vec() };
        Self {
            sysctls: values.collect(),
            congestion: congestion.split_whitespace().map(str::to_owned).collect(),
            hugepages: HugepagePool::read(root, dataplane_pid),
            interfaces: names.into_iter().map(|name| interface(root, name, &cores)).collect(),
            cores,
            lacks_fq: tools::lacks_fq(root),
            has_irqbalance: has_process(root, "irqbalance"),
            slices: slices(root),
        }
    }
}

/// Parses a CPU list such as `8-11,16`, or systemd's `8-11 16`, up to [`CORES_MAX`] entries.
pub(super) fn list(text: &str) -> Vec<u16> {
    let mut cores = Vec::new();
    for part in text.split([',', ' ']).filter(|part| !part.is_empty()) {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (Ok(first), Ok(last)) = (first.parse::<u16>(), last.parse::<u16>()) else { continue };
        cores.extend((first..=last).take(CORES_MAX - cores.len().min(CORES_MAX)));
    }
    cores
}

/// Parses a CPU mask: 32-bit hexadecimal words, most significant first.
pub(super) fn masked(text: &str) -> Vec<u16> {
    let words = text.rsplit(',').take(CORES_MAX / 32).enumerate();
    let words = words.map(|(place, word)| (place as u16 * 32, u32::from_str_radix(word, 16).unwrap_or(0)));
    words
        .flat_map(|(first, word)| (0..32).filter(move |bit| word >> bit & 1 != 0).map(move |bit| first + bit))
        .collect()
}

pub(super) fn field(text: &str, name: &str) -> Option<u64> {
    text.lines().find_map(|line| line.strip_prefix(name)?.split_whitespace().next()?.parse().ok())
}

fn names_in(path: PathBuf) -> Vec<String> {
    let Ok(entries) = fs::read_dir(path) else { return Vec::new() };
    let mut names: Vec<String> = entries
        .take(ENTRIES_MAX)
        .flatten()
        .filter_map(|entry| entry.file_name().into_string().ok())
        .collect();
    names.sort();
    names
}

fn with_device(root: &Path) -> Vec<String> {
    let mut names = names_in(root.join("sys/class/net"));
    names.retain(|name| {
        let place = root.join("sys/class/net").join(name);
        let state = fs::read_to_string(place.join("operstate")).unwrap_or_default();
        place.join("device").exists() && state.trim() == "up"
    });
    names
}

fn interface(root: &Path, name: String, cores: &[u16]) -> Interface {
    let place = root.join("sys/class/net").join(&name);
    let read = |path: PathBuf| fs::read_to_string(path).ok().map(|text| text.trim().to_owned());
    let near = list(&read(place.join("device/local_cpulist")).unwrap_or_default());
    let queues = names_in(place.join("queues"));
    let mut transmit: Vec<&String> = queues.iter().filter(|queue| queue.starts_with("tx-")).collect();
    transmit.sort_by_key(|queue| queue[3..].parse::<u32>().unwrap_or(u32::MAX));
    let transmit =
        transmit.into_iter().filter_map(|queue| read(place.join("queues").join(queue).join("xps_cpus")));
    let (discipline, leaves) = tools::disciplines(root, &name);
    Interface {
        discipline,
        leaves,
        interrupts: interrupts(root, &place),
        transmit: transmit.collect(),
        near: if near.is_empty() { cores.to_vec() } else { near },
        rings: tools::rings(root, &name),
        name,
    }
}

/// The packet IRQs of the device, or of its parent device (virtio).
fn interrupts(root: &Path, place: &Path) -> Vec<(u32, String)> {
    let table = fs::read_to_string(root.join("proc/interrupts")).unwrap_or_default();
    let own = [place.join("device/msi_irqs"), place.join("device/../msi_irqs")];
    let mut numbers: Vec<u32> = own
        .into_iter()
        .map(names_in)
        .find(|names| !names.is_empty())
        .into_iter()
        .flatten()
        .filter_map(|name| name.parse().ok())
        .collect();
    numbers.sort_unstable();
    numbers.retain(|number| carries_packets(&table, *number));
    let affinity = |number: u32| {
        let path = root.join(format!("proc/irq/{number}/smp_affinity_list"));
        Some((number, fs::read_to_string(path).ok()?.trim().to_owned()))
    };
    numbers.into_iter().filter_map(affinity).collect()
}

/// Whether the IRQ's name indicates a queue, as opposed to configuration, errors or commands.
fn carries_packets(table: &str, number: u32) -> bool {
    let line = table.lines().find(|line| line.trim_start().starts_with(&format!("{number}:")));
    let name = line.and_then(|line| line.split_whitespace().last()).unwrap_or_default().to_lowercase();
    QUEUE_WORDS.iter().any(|word| name.contains(word))
}

fn has_process(root: &Path, wanted: &str) -> bool {
    names_in(root.join("proc")).iter().filter(|name| name.bytes().all(|byte| byte.is_ascii_digit())).any(
        |pid| {
            fs::read_to_string(root.join("proc").join(pid).join("comm"))
                .is_ok_and(|comm| comm.trim() == wanted)
        },
    )
}

fn slices(root: &Path) -> Vec<(String, String)> {
    if !root.join("run/systemd/system").is_dir() {
        return Vec::new();
    }
    let query = |unit: &str| Some((unit.to_owned(), tools::allowed_cores(root, unit)?));
    SLICES.iter().filter_map(|unit| query(unit)).collect()
}

/// The systemd units that contain all other processes.
const SLICES: [&str; 3] = ["system.slice", "user.slice", "init.scope"];
const QUEUE_WORDS: [&str; 6] = ["rx", "tx", "input", "output", "queue", "comp"];
const CORES_MAX: usize = 4096;
const ENTRIES_MAX: usize = 65_536;

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A fake machine with four cores and one NIC with two queues.
    pub(in crate::tune) fn machine() -> tempfile::TempDir {
        let directory = tempfile::tempdir().unwrap();
        let root = directory.path();
        let put = |path: &str, text: &str| {
            let path = root.join(path);
            fs::create_dir_all(path.parent().unwrap()).unwrap();
            fs::write(path, text).unwrap();
        };
        put("proc/sys/net/core/rmem_max", "4194304\n");
        put("proc/sys/net/core/wmem_max", "67108864\n");
        put("proc/sys/net/core/default_qdisc", "pfifo_fast\n");
        put("proc/sys/net/ipv4/tcp_rmem", "4096\t131072\t6291456\n");
        put("proc/sys/net/ipv4/tcp_wmem", "4096\t16384\t4194304\n");
        put("proc/sys/net/ipv4/tcp_slow_start_after_idle", "1\n");
        put("proc/sys/net/ipv4/tcp_congestion_control", "cubic\n");
        put("proc/sys/net/ipv4/tcp_available_congestion_control", "reno cubic bbr\n");
        put("proc/sys/vm/nr_hugepages", "2\n");
        put(
            "proc/meminfo",
            "HugePages_Total:       2\nHugePages_Free:        1\nHugepagesize:       2048 kB\n",
        );
        put(
            "proc/interrupts",
            " CPU0\n 40: 1 PCI-MSI x nic-config\n 41: 1 PCI-MSI x nic-rx-0\n 42: 1 PCI-MSI x nic-tx-1\n",
        );
        for irq in [40, 41, 42] {
            put(&format!("proc/irq/{irq}/smp_affinity_list"), "0-3\n");
            put(&format!("sys/class/net/eth0/device/msi_irqs/{irq}"), "msix\n");
        }
        put("sys/class/net/eth0/operstate", "up\n");
        put("sys/class/net/lo/operstate", "unknown\n");
        put("sys/class/net/eth0/queues/tx-0/xps_cpus", "0\n");
        put("sys/class/net/eth0/queues/tx-1/xps_cpus", "0\n");
        put("sys/class/net/eth0/queues/rx-0/rps_cpus", "0\n");
        put("sys/devices/system/cpu/online", "0-3\n");
        directory
    }

    #[test]
    fn lists_of_cores_are_read() {
        assert_eq!(list("0-2,7, 9"), [0, 1, 2, 7, 9]);
        assert_eq!(list("0-2 7"), [0, 1, 2, 7]);
        assert_eq!(list("x,3-1"), Vec::<u16>::new());
        assert_eq!(list("0-65535").len(), CORES_MAX);
    }

    #[test]
    fn masks_of_cores_are_read() {
        assert_eq!(masked("0002,80000005"), [0, 2, 31, 33]);
        assert_eq!(masked("00"), Vec::<u16>::new());
    }

    #[test]
    fn a_machine_is_read() {
        let machine = machine();
        let facts = HostInfo::read(machine.path(), &[], None);
        assert_eq!(facts.cores, [0, 1, 2, 3]);
        let [eth0] = &facts.interfaces[..] else { panic!("{facts:?}") };
        assert_eq!(
            eth0.interrupts,
            [(41, "0-3".to_owned()), (42, "0-3".to_owned())],
            "not the configuration's"
        );
        assert_eq!((eth0.transmit.len(), eth0.near.len()), (2, 4));
        assert!(facts.slices.is_empty() && !facts.has_irqbalance);
    }

    #[test]
    fn an_empty_host_has_no_facts() {
        let nowhere = tempfile::tempdir().unwrap();
        let facts = HostInfo::read(nowhere.path(), &["eth9".to_owned()], None);
        assert!(facts.sysctls.is_empty() && facts.interfaces[0].interrupts.is_empty());
    }
}
