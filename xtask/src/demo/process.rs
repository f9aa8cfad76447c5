//! Reads a process's start time, children and CPU time from `/proc`.
use std::fs;

use crate::processes::field;

/// The start time in ticks since boot, which together with the PID identifies a process. `None` if it does not exist.
pub(super) fn start_ticks(pid: u32) -> Option<u64> {
    field(pid, 22)?.parse().ok()
}

/// Whether the process has exited but has not been reaped.
pub(super) fn is_zombie(pid: u32) -> bool {
    matches!(field(pid, 3).as_deref(), Some("Z" | "X"))
}

/// CPU time of all its threads in seconds, or 0 if it does not exist.
pub(super) fn cpu_s(pid: u32) -> f64 {
    let ticks = |number| field(pid, number).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    // USER_HZ is 100 on every architecture that this runs on.
    (ticks(14) + ticks(15)) as f64 / 100.0
}

/// The child of `parent` that runs this program.
pub(super) fn child(parent: u32, program: &str) -> Option<u32> {
    let pids = fs::read_dir("/proc").ok()?.filter_map(|entry| entry.ok()?.file_name().to_str()?.parse().ok());
    let parent = parent.to_string();
    pids.into_iter().find(|pid| {
        let name = fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default();
        name.trim_end() == program && field(*pid, 4).as_deref() == Some(&parent)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_process_is_found() {
        let pid = std::process::id();
        assert!(start_ticks(pid).unwrap() > 0);
        assert!(!is_zombie(pid));
        assert!(cpu_s(pid) < 3600.0);
        assert_eq!(start_ticks(u32::MAX), None);
    }
}
