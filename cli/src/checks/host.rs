//! Host checks: kernel, privileges, memory and sockets. They only read /proc and /sys under a root directory. The
//! daemon's own probe (the `feature.*` checks) reports what works in practice.
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime, UNIX_EPOCH};

use dwcp_api::Feature;
use dwcp_config::{Config, LaneCongestion};

use super::{Check, Verdict};
use crate::tune::{HugepagePool, WINDOW_BYTES};
use crate::units;

/// Runs all host checks. Privileges and limits are those of the dataplane if it is running, otherwise of this command.
pub(crate) fn checks(host: &Host, dataplane_pid: Option<u32>, config: &Config) -> Vec<Check> {
    let process = dataplane_pid.map_or_else(|| "self".to_owned(), |pid| pid.to_string());
    let whose = if dataplane_pid.is_some() { "the dataplane" } else { "this command" };
    let mut checks = vec![
        kernel(host),
        io_uring(host),
        capabilities(host, &process, whose),
        cgroup2(host),
        hugepages(host, dataplane_pid, config),
        memlock(host, &process, whose),
    ];
    let (receive, send) = (config.transport.recv_buffer_size.0, config.transport.send_buffer_size.0);
    checks.extend([
        autotuning_limit(host, "tcp_rmem", receive),
        autotuning_limit(host, "tcp_wmem", send),
        fixed_buffer_limit(host, &process, "rmem_max", receive),
        fixed_buffer_limit(host, &process, "wmem_max", send),
    ]);
    checks.push(congestion(host, config));
    checks.push(clock(host, SystemTime::now()));
    checks
}

/// Lets the dataplane's probe override the io_uring sysctl: a container may block what the sysctl allows, and
/// privileges may allow what it blocks.
pub(crate) fn apply_probe(checks: &mut [Check], features: &[Feature]) {
    let feature_named = |name: &str| features.iter().find(|feature| feature.name == name);
    // Only root can count the pages that the dataplane already has.
    if feature_named("hugepages").is_some_and(|feature| feature.state == dwcp_api::FeatureState::On)
        && let Some(check) = checks.iter_mut().find(|check| check.id == "hugepages")
    {
        *check = Check::ok("hugepages", "all workers use them");
    }
    let found = checks.iter_mut().find(|check| check.id == "io_uring");
    let (Some(backend), Some(found)) = (feature_named("io backend"), found) else { return };
    if backend.reason == "io_uring" {
        *found = Check::ok("io_uring", "the dataplane uses it");
    } else if found.verdict == Verdict::Ok {
        let why = feature_named("io_uring").map_or("no reason reported", |feature| feature.reason.as_str());
        found.evidence = format!("the dataplane uses {}: {why}", backend.reason);
    }
}

/// Reads files under a root directory.
pub(crate) struct Host {
    root: PathBuf,
}

impl Host {
    pub(crate) fn new(root: impl Into<PathBuf>) -> Self {
        Self { root: root.into() }
    }

    pub(crate) fn path(&self, relative: &str) -> PathBuf {
        self.root.join(relative)
    }

    /// The trimmed contents of a file, or `None` if it cannot be read.
    pub(crate) fn text(&self, relative: &str) -> Option<String> {
        std::fs::read_to_string(self.path(relative)).ok().map(|text| text.trim().to_owned())
    }

    /// The place of an absolute path under the root.
    pub(crate) fn locate(&self, absolute: &Path) -> PathBuf {
        self.root.join(absolute.strip_prefix("/").unwrap_or(absolute))
    }

    pub(crate) fn exists(&self, relative: &str) -> bool {
        Path::exists(&self.path(relative))
    }
}

fn kernel(host: &Host) -> Check {
    let Some(release) = host.text("proc/sys/kernel/osrelease") else {
        return Check::skipped("kernel", "its release cannot be read");
    };
    let mut numbers = release.split(|character: char| !character.is_ascii_digit()).map(str::parse::<u32>);
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
        return Check::skipped("kernel", format!("'{release}' is not a release number"));
    };
    if (major, minor) < KERNEL_MIN {
        let wanted = format!("use Linux {}.{} or later", KERNEL_MIN.0, KERNEL_MIN.1);
        return Check::warn(
            "kernel",
            format!("{release} lacks parts of io_uring: slower fallbacks are used"),
            wanted,
        );
    }
    Check::ok("kernel", release)
}

fn io_uring(host: &Host) -> Check {
    match host.text("proc/sys/kernel/io_uring_disabled").as_deref() {
        Some("0") => Check::ok("io_uring", "enabled for all users"),
        Some("1") => Check::warn(
            "io_uring",
            "restricted to kernel.io_uring_group and CAP_SYS_ADMIN",
            "sysctl -w kernel.io_uring_disabled=0",
        ),
        Some(value) => Check::warn(
            "io_uring",
            format!("disabled (kernel.io_uring_disabled={value}): epoll is used"),
            "sysctl -w kernel.io_uring_disabled=0",
        ),
        None => Check::ok("io_uring", "this kernel has no sysctl to disable it"),
    }
}

fn capabilities(host: &Host, process: &str, whose: &str) -> Check {
    let Some(bits) = effective(host, process) else {
        return Check::skipped("capabilities", format!("the capabilities of {whose} cannot be read"));
    };
    let missing: Vec<&str> =
        CAPABILITIES.iter().filter(|(bit, _)| bits & (1 << bit) == 0).map(|&(_, name)| name).collect();
    if missing.is_empty() {
        return Check::ok("capabilities", format!("{whose} can load eBPF programs and lock memory"));
    }
    Check::warn(
        "capabilities",
        format!("{whose} lacks {}: eBPF or memory locking is disabled", missing.join(", ")),
        "run the node as a service (its unit grants them), or as root",
    )
}

/// The effective capabilities of a process, as a bit mask.
pub(crate) fn effective(host: &Host, process: &str) -> Option<u64> {
    let status = host.text(&format!("proc/{process}/status"))?;
    u64::from_str_radix(field(&status, "CapEff:")?, 16).ok()
}

fn cgroup2(host: &Host) -> Check {
    let Some(mounts) = host.text("proc/self/mounts") else {
        return Check::skipped("cgroup2", "the mount table cannot be read");
    };
    let mut mounted = mounts.lines().filter_map(|line| {
        let mut fields = line.split_whitespace().skip(1);
        Some((fields.next()?, fields.next()?))
    });
    if let Some((place, _)) = mounted.find(|&(_, kind)| kind == "cgroup2") {
        return Check::ok("cgroup2", format!("mounted at {place}"));
    }
    Check::warn(
        "cgroup2",
        "not mounted: eBPF pacing policy is disabled",
        "mount -t cgroup2 none /sys/fs/cgroup, or boot with systemd.unified_cgroup_hierarchy=1",
    )
}

fn hugepages(host: &Host, dataplane_pid: Option<u32>, config: &Config) -> Check {
    let Some(pool) = HugepagePool::read(&host.root, dataplane_pid) else {
        return Check::skipped("hugepages", "the kernel has no huge pages of 2 MiB");
    };
    let counts = format!(
        "the workers need {} huge pages of 2 MiB each, and {} are available",
        pool.needed(config),
        pool.available
    );
    match pool.wanted(config) {
        Some(wanted) => {
            Check::warn("hugepages", counts, format!("echo {wanted} > /{}, then restart the node", pool.file))
        }
        None => Check::ok("hugepages", counts),
    }
}

fn memlock(host: &Host, process: &str, whose: &str) -> Check {
    let limits = host.text(&format!("proc/{process}/limits")).unwrap_or_default();
    let line = limits.lines().find_map(|line| line.strip_prefix("Max locked memory"));
    let Some(soft) = line.and_then(|line| line.split_whitespace().next()) else {
        return Check::skipped("memlock", format!("the limit of {whose} cannot be read"));
    };
    let may_lock_more = effective(host, process).is_some_and(|bits| bits & (1 << CAP_IPC_LOCK) != 0);
    match soft.parse::<u64>() {
        Ok(limit) if may_lock_more => {
            let text = format!("{} for {whose}; CAP_IPC_LOCK permits more", units::bytes(limit));
            Check::ok("memlock", text)
        }
        Ok(limit) if limit < MEMLOCK_MIN => Check::warn(
            "memlock",
            format!("{} for {whose}: buffers are registered only with CAP_IPC_LOCK", units::bytes(limit)),
            "LimitMEMLOCK=infinity in the unit, or ulimit -l unlimited",
        ),
        Ok(limit) => Check::ok("memlock", format!("{} for {whose}", units::bytes(limit))),
        Err(_unlimited) => Check::ok("memlock", format!("{soft} for {whose}")),
    }
}

/// Checks the maximum of `tcp_rmem` or `tcp_wmem`, which bounds a lane's window unless its buffer size is fixed (tcp(7)).
fn autotuning_limit(host: &Host, name: &str, fixed_bytes: u64) -> Check {
    let text = host.text(&format!("proc/sys/net/ipv4/{name}")).unwrap_or_default();
    let values: Result<Vec<u64>, _> = text.split_whitespace().map(str::parse).collect();
    let Ok(&[min, default, max]) = values.as_deref() else {
        return Check::skipped(name, "cannot be read");
    };
    if fixed_bytes > 0 {
        return Check::ok(name, format!("{}; not used, because the buffer size is fixed", units::bytes(max)));
    }
    if max >= WINDOW_BYTES {
        return Check::ok(name, units::bytes(max));
    }
    Check::warn(
        name,
        format!("{}: a long, fast link needs several lanes to fill its window", units::bytes(max)),
        format!("sysctl -w net.ipv4.{name}='{min} {default} {WINDOW_BYTES}'"),
    )
}

/// Checks `rmem_max` or `wmem_max`, which cap a fixed buffer size for a process without CAP_NET_ADMIN (socket(7)).
fn fixed_buffer_limit(host: &Host, process: &str, name: &str, fixed_bytes: u64) -> Check {
    let Some(max) = host.text(&format!("proc/sys/net/core/{name}")).and_then(|text| text.parse::<u64>().ok())
    else {
        return Check::skipped(name, "cannot be read");
    };
    let shown = units::bytes(max);
    if fixed_bytes == 0 {
        return Check::ok(name, format!("{shown}; not used, because the kernel sizes the buffers"));
    }
    if fixed_bytes <= max {
        return Check::ok(name, shown);
    }
    if effective(host, process).is_some_and(|bits| bits & (1 << CAP_NET_ADMIN) != 0) {
        return Check::ok(name, format!("{shown}; CAP_NET_ADMIN permits more"));
    }
    Check::warn(
        name,
        format!("{shown}: the kernel caps the configured buffer size of {}", units::bytes(fixed_bytes)),
        format!("sysctl -w net.core.{name}={fixed_bytes}"),
    )
}

fn congestion(host: &Host, config: &Config) -> Check {
    let wanted = match config.transport.congestion_algorithm {
        LaneCongestion::Auto | LaneCongestion::Bbr => "bbr",
        LaneCongestion::Cubic => "cubic",
        LaneCongestion::Reno => "reno",
        LaneCongestion::Host => return Check::ok("congestion", "the host's default is used, as configured"),
    };
    let Some(available) = host.text("proc/sys/net/ipv4/tcp_available_congestion_control") else {
        return Check::skipped("congestion", "the available algorithms cannot be read");
    };
    if available.split_whitespace().any(|name| name == wanted) {
        return Check::ok("congestion", format!("{wanted} is available"));
    }
    Check::warn(
        "congestion",
        format!("{wanted} is not available (available: {available})"),
        format!("modprobe tcp_{wanted}, or set transport.congestion_algorithm"),
    )
}

fn clock(host: &Host, now: SystemTime) -> Check {
    let since = now.duration_since(UNIX_EPOCH).unwrap_or(Duration::ZERO);
    if since < CLOCK_MIN {
        return Check::fail(
            "clock",
            "the clock is earlier than this program's release",
            "timedatectl set-ntp true",
        );
    }
    let service = TIME_SERVICES.iter().find(|(path, _)| host.exists(path));
    match service {
        Some((_, name)) => Check::ok("clock", format!("plausible, synchronized by {name}")),
        None => Check::ok(
            "clock",
            "plausible; no time service found, but a container or VM host may synchronize it",
        ),
    }
}

/// The first word after `name` at the start of a line.
pub(crate) fn field<'a>(text: &'a str, name: &str) -> Option<&'a str> {
    text.lines().find_map(|line| line.strip_prefix(name))?.split_whitespace().next()
}

/// SINGLE_ISSUER and DEFER_TASKRUN of io_uring_setup(2): 6.0 and 6.1.
const KERNEL_MIN: (u32, u32) = (6, 1);
/// Bits of linux/capability.h.
const CAPABILITIES: [(u32, &str); 3] =
    [(CAP_NET_ADMIN, "CAP_NET_ADMIN"), (CAP_IPC_LOCK, "CAP_IPC_LOCK"), (39, "CAP_BPF")];
const CAP_NET_ADMIN: u32 = 12;
const CAP_IPC_LOCK: u32 = 14;
/// The default buffer pool of a dataplane.
const MEMLOCK_MIN: u64 = 64 << 20;
/// 2026-01-01T00:00:00Z.
const CLOCK_MIN: Duration = Duration::from_secs(1_767_225_600);
const TIME_SERVICES: [(&str, &str); 4] = [
    ("run/systemd/timesync/synchronized", "systemd-timesyncd"),
    ("run/chrony/chronyd.pid", "chrony"),
    ("run/chronyd.pid", "chrony"),
    ("run/ntpd.pid", "ntpd"),
];

#[cfg(test)]
mod tests {
    use dwcp_api::FeatureState;

    use super::*;

    /// A fake host that consists of these files.
    fn host(files: &[(&str, &str)]) -> (tempfile::TempDir, Host) {
        let directory = tempfile::tempdir().unwrap();
        for (path, text) in files {
            let path = directory.path().join(path);
            std::fs::create_dir_all(path.parent().unwrap()).unwrap();
            std::fs::write(path, text).unwrap();
        }
        let host = Host::new(directory.path());
        (directory, host)
    }

    #[test]
    fn a_well_configured_host_passes() {
        let (_directory, host) = host(&[
            ("proc/sys/kernel/osrelease", "6.12.9-amd64\n"),
            ("proc/sys/kernel/io_uring_disabled", "0\n"),
            ("proc/7/status", "Name:\tdwcp-dataplane\nCapEff:\t0000008000005000\n"),
            (
                "proc/7/limits",
                "Limit  Soft Limit  Hard Limit  Units\nMax locked memory         unlimited  unlimited bytes\n",
            ),
            (
                "proc/meminfo",
                "MemTotal: 1 kB\nHugePages_Total:      90\nHugePages_Free: 83\nHugepagesize: 2048 kB\n",
            ),
            ("proc/sys/net/ipv4/tcp_rmem", "4096\t131072\t33554432\n"),
            ("proc/sys/net/ipv4/tcp_wmem", "4096\t65536\t33554432\n"),
            ("proc/sys/net/core/rmem_max", "212992\n"),
            ("proc/sys/net/core/wmem_max", "212992\n"),
            ("proc/sys/net/ipv4/tcp_available_congestion_control", "reno cubic bbr\n"),
            ("proc/self/mounts", "proc /proc proc rw 0 0\ncgroup2 /sys/fs/cgroup cgroup2 rw,nosuid 0 0\n"),
        ]);
        let found = checks(&host, Some(7), &Config::default());
        assert_eq!(found.len(), 12);
        for check in found {
            assert_eq!(check.verdict, Verdict::Ok, "{check:?}");
            assert_eq!(check.next, None);
        }
    }

    #[test]
    fn every_warning_has_a_fix() {
        let (_directory, host) = host(&[
            ("proc/sys/kernel/osrelease", "5.10.0-34-amd64\n"),
            ("proc/sys/kernel/io_uring_disabled", "2\n"),
            ("proc/self/status", "CapEff:\t0000000000001000\n"),
            (
                "proc/self/limits",
                "Max locked memory         8388608              8388608              bytes\n",
            ),
            ("proc/meminfo", "HugePages_Total: 64\nHugePages_Free: 64\nHugepagesize: 2048 kB\n"),
            ("proc/sys/net/ipv4/tcp_rmem", "4096\t131072\t6291456\n"),
            ("proc/sys/net/ipv4/tcp_wmem", "4096\t16384\t4194304\n"),
            ("proc/sys/net/ipv4/tcp_available_congestion_control", "reno cubic\n"),
            ("proc/self/mounts", "cgroup2 /cgroup2 cgroup rw 0 0\n"),
        ]);
        for check in checks(&host, None, &Config::default()) {
            if ["clock", "rmem_max", "wmem_max"].contains(&check.id.as_str()) {
                continue;
            }
            assert_eq!(check.verdict, Verdict::Warn, "{check:?}");
            assert!(check.next.is_some());
        }
        let check = capabilities(&host, "self", "this command");
        assert_eq!(
            check.evidence,
            "this command lacks CAP_IPC_LOCK, CAP_BPF: eBPF or memory locking is disabled"
        );
    }

    #[test]
    fn the_dataplane_probe_overrides_the_io_uring_sysctl() {
        let feature =
            |name: &str, state, reason: &str| Feature { name: name.into(), state, reason: reason.into() };
        let forbidden = [
            feature("io backend", FeatureState::On, "epoll"),
            feature("io_uring", FeatureState::Off, "not permitted (seccomp)"),
        ];
        let used = [feature("io backend", FeatureState::On, "io_uring")];
        for (switch, features, evidence) in [
            ("0", &forbidden[..], "the dataplane uses epoll: not permitted (seccomp)"),
            ("2", &forbidden[..], "disabled (kernel.io_uring_disabled=2): epoll is used"),
            ("1", &used[..], "the dataplane uses it"),
            ("0", &used[..0], "enabled for all users"),
        ] {
            let (_directory, host) = host(&[("proc/sys/kernel/io_uring_disabled", switch)]);
            let mut checks = [io_uring(&host)];
            apply_probe(&mut checks, features);
            assert_eq!(checks[0].evidence, evidence);
        }
    }

    #[test]
    fn suggested_buffer_limits_match_the_packaged_sysctl() {
        let (_directory, host) = host(&[("proc/sys/net/ipv4/tcp_rmem", "4096\t131072\t6291456\n")]);
        let next = autotuning_limit(&host, "tcp_rmem", 0).next.unwrap().replace('\'', "");
        let packaged = include_str!("../../../systemd/dwcp.sysctl");
        assert!(packaged.replace(" = ", "=").contains(next.strip_prefix("sysctl -w ").unwrap()), "{next}");
        assert_eq!(autotuning_limit(&host, "tcp_rmem", 1 << 20).verdict, Verdict::Ok);
    }

    #[test]
    fn rmem_max_matters_only_for_a_fixed_buffer_without_cap_net_admin() {
        let (_directory, host) = host(&[
            ("proc/sys/net/core/rmem_max", "212992\n"),
            ("proc/7/status", "CapEff:\t0000000000001000\n"),
            ("proc/8/status", "CapEff:\t0000000000000000\n"),
        ]);
        let next = |process, fixed_bytes| fixed_buffer_limit(&host, process, "rmem_max", fixed_bytes).next;
        assert_eq!([next("8", 0), next("8", 212_992), next("7", 1 << 20)], [None, None, None]);
        assert_eq!(next("8", 1 << 20).unwrap(), "sysctl -w net.core.rmem_max=1048576");
    }

    #[test]
    fn cap_ipc_lock_overrides_the_memlock_limit() {
        let verdict = |capabilities: &str| {
            let limits = "Max locked memory         8388608              8388608              bytes\n";
            let (_directory, host) = host(&[("proc/7/status", capabilities), ("proc/7/limits", limits)]);
            memlock(&host, "7", "the dataplane").verdict
        };
        assert_eq!(verdict("CapEff:\t0000000000004000\n"), Verdict::Ok);
        assert_eq!(verdict("CapEff:\t0000000000001000\n"), Verdict::Warn);
    }

    #[test]
    fn unreadable_checks_are_skipped() {
        let (_directory, host) =
            host(&[("proc/sys/kernel/osrelease", "latest"), ("proc/self/status", "CapEff: zz")]);
        for id in [
            "kernel",
            "cgroup2",
            "capabilities",
            "hugepages",
            "memlock",
            "tcp_rmem",
            "rmem_max",
            "congestion",
        ] {
            let checks = checks(&host, None, &Config::default());
            let check = checks.iter().find(|check| check.id == id).unwrap();
            assert_eq!(check.verdict, Verdict::Skipped, "{check:?}");
        }
    }

    #[test]
    fn a_clock_before_the_program_fails() {
        let (_directory, host) = host(&[]);
        assert_eq!(clock(&host, UNIX_EPOCH).verdict, Verdict::Fail);
        assert_eq!(clock(&host, UNIX_EPOCH + CLOCK_MIN).verdict, Verdict::Ok);
    }
}
