//! Process statistics of control and the dataplane, from procfs. An unreadable file yields zeros.
use std::sync::OnceLock;
use std::time::SystemTime;

/// A snapshot of `/proc/self`.
#[derive(Debug, Clone, Copy, Default)]
pub(crate) struct ProcessStats {
    pub(crate) cpu_s: f64,
    pub(crate) threads: u64,
    pub(crate) resident_bytes: u64,
    pub(crate) mapped_bytes: u64,
    pub(crate) open_fds: u64,
}

impl ProcessStats {
    pub(crate) fn read() -> Self {
        let open_fds = std::fs::read_dir("/proc/self/fd").map_or(0, |entries| entries.count() as u64);
        Self { open_fds, ..Self::of("self") }
    }

    fn of(process: &str) -> Self {
        let stat = std::fs::read_to_string(format!("/proc/{process}/stat")).unwrap_or_default();
        // The command name in parentheses may contain any character, so count fields from its end (proc_pid_stat(5)).
        let fields: Vec<&str> = stat.rsplit(')').next().unwrap_or("").split_ascii_whitespace().collect();
        let field =
            |number: usize| fields.get(number - 3).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
        Self {
            cpu_s: (field(14) + field(15)) as f64 / TICKS_PER_S,
            threads: field(20),
            resident_bytes: field(24) * PAGE_BYTES,
            mapped_bytes: field(23),
            open_fds: 0,
        }
    }
}

/// Resident memory of this process.
pub(crate) fn resident_bytes() -> u64 {
    ProcessStats::read().resident_bytes
}

/// Total CPU time of this process and, optionally, another one.
pub(crate) fn cpu_ns(other: Option<u32>) -> u64 {
    let ours = ProcessStats::of("self").cpu_s;
    let others = other.map_or(0.0, |pid| ProcessStats::of(&pid.to_string()).cpu_s);
    ((ours + others) * 1e9) as u64
}

/// The process start time in Unix seconds. It is computed once, because the two clocks drift apart and a changing value
/// would look like a restart.
pub(crate) fn started_s(uptime: std::time::Duration) -> f64 {
    static STARTED_S: OnceLock<f64> = OnceLock::new();
    *STARTED_S.get_or_init(|| {
        let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
        now.saturating_sub(uptime).as_secs_f64()
    })
}

/// `USER_HZ` on Linux.
const TICKS_PER_S: f64 = 100.0;
const PAGE_BYTES: u64 = 4096;
