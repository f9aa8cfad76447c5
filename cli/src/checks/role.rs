//! `dwcp doctor --role`: checks the host's size against the minimums of the deployment guides. A shortfall is a
//! warning, or a failure with `--strict`.
use std::path::Path;

use super::host::Host;
use super::{Check, Verdict, disk_space};
use crate::arguments::HostRole;
use crate::units;

/// Minimum requirements of a role.
struct Minimum {
    cores: usize,
    memory_bytes: u64,
    disk_bytes: u64,
    /// Speed of the fastest interface; 0 means no requirement.
    link_mbit_per_s: u64,
}

/// Runs all checks for a role.
pub(crate) fn checks(host: &Host, role: HostRole, is_strict: bool, state_directory: &Path) -> Vec<Check> {
    let least = minimum(role);
    let compare = |id: &str, found: Option<u64>, least: u64, show: fn(u64) -> String| {
        let id = format!("role.{id}");
        let Some(found) = found else { return Check::skipped(id, "cannot be read on this host") };
        let evidence = format!("{}, {} required for {}", show(found), show(least), role.word());
        if found >= least {
            return Check::ok(id, evidence);
        }
        let verdict = if is_strict { Verdict::Fail } else { Verdict::Warn };
        let next = Some("use a larger host, or choose another role".to_owned());
        Check { next, ..Check::new(id, verdict, evidence) }
    };
    let mut checks = vec![
        compare("cores", cores(host), least.cores as u64, |count| format!("{count} cores")),
        // The kernel reserves a few percent of the installed memory.
        compare("memory", memory(host), least.memory_bytes / 100 * 94, units::bytes),
        compare("disk", disk(state_directory), least.disk_bytes, units::bytes),
    ];
    if least.link_mbit_per_s > 0 {
        checks.push(compare("link", fastest_link(host), least.link_mbit_per_s, |rate| {
            format!("{rate} Mbit/s")
        }));
    }
    checks
}

fn minimum(role: HostRole) -> Minimum {
    let (cores, memory_gib, disk_gib, link_mbit_per_s) = match role {
        HostRole::Edge => (4, 8, 100, 1_000),
        HostRole::Manager => (8, 16, 100, 0),
        HostRole::Consensus => (16, 32, 500, 10_000),
        HostRole::Ml => (8, 16, 50, 0),
    };
    Minimum { cores, memory_bytes: memory_gib << 30, disk_bytes: disk_gib << 30, link_mbit_per_s }
}

fn cores(host: &Host) -> Option<u64> {
    let text = host.text("proc/cpuinfo")?;
    let count = text.lines().filter(|line| line.starts_with("processor")).count();
    (count > 0).then_some(count as u64)
}

fn memory(host: &Host) -> Option<u64> {
    let text = host.text("proc/meminfo")?;
    let line = text.lines().find_map(|line| line.strip_prefix("MemTotal:"))?;
    line.trim().strip_suffix("kB")?.trim().parse::<u64>().ok().map(|kib| kib << 10)
}

/// Size of the file system that holds the state directory.
fn disk(state_directory: &Path) -> Option<u64> {
    let disk = disk_space::disk(state_directory)?;
    disk.blocks().checked_mul(disk.fragment_size())
}

/// Virtual interfaces report no speed, or -1.
fn fastest_link(host: &Host) -> Option<u64> {
    let directory = std::fs::read_dir(host.path("sys/class/net")).ok()?;
    let names = directory.filter_map(|entry| entry.ok()?.file_name().into_string().ok());
    names.filter_map(|name| host.text(&format!("sys/class/net/{name}/speed"))?.parse::<u64>().ok()).max()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_small_host_warns_and_fails_only_if_strict() {
        let root = tempfile::tempdir().unwrap();
        let write = |name: &str, text: &str| {
            let path = root.path().join(name);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        };
        write("proc/cpuinfo", &"processor : 0\nmodel : x\n".repeat(8));
        write("proc/meminfo", "MemTotal:       16300000 kB\nMemFree: 1 kB\n");
        write("sys/class/net/lo/speed", "-1");
        write("sys/class/net/eth0/speed", "1000");
        let host = Host::new(root.path());
        let verdict = |role, is_strict, id: &str| {
            let checks = checks(&host, role, is_strict, root.path());
            checks.into_iter().find(|check| check.id == id).map(|check| check.verdict)
        };
        assert_eq!(verdict(HostRole::Manager, false, "role.cores"), Some(Verdict::Ok));
        assert_eq!(verdict(HostRole::Manager, false, "role.memory"), Some(Verdict::Ok));
        assert_eq!(verdict(HostRole::Manager, false, "role.link"), None);
        assert_eq!(verdict(HostRole::Edge, false, "role.link"), Some(Verdict::Ok));
        assert_eq!(verdict(HostRole::Consensus, false, "role.cores"), Some(Verdict::Warn));
        assert_eq!(verdict(HostRole::Consensus, true, "role.link"), Some(Verdict::Fail));
        let nothing = Host::new(root.path().join("nowhere"));
        let unread = super::checks(&nothing, HostRole::Edge, true, root.path());
        assert_eq!(unread.iter().filter(|check| check.verdict == Verdict::Skipped).count(), 3);
    }
}
