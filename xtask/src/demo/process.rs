//! Reads a process's start time and CPU time from `/proc`.
use dwcp_testkit::process::stat_field;

/// The start time in ticks since boot, which together with the PID identifies a process. `None` if it does not exist.
pub(super) fn start_ticks(pid: u32) -> Option<u64> {
    stat_field(pid, 22)?.parse().ok()
}

/// CPU time of all its threads in seconds, or 0 if it does not exist.
pub(super) fn cpu_s(pid: u32) -> f64 {
    let ticks = |number| stat_field(pid, number).and_then(|text| text.parse::<u64>().ok()).unwrap_or(0);
    // USER_HZ is 100 on every architecture that this runs on.
    (ticks(14) + ticks(15)) as f64 / 100.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn our_own_process_is_found() {
        let pid = std::process::id();
        assert!(start_ticks(pid).unwrap() > 0);

        assert!(cpu_s(pid) < 3600.0);
        assert_eq!(start_ticks(u32::MAX), None);
    }
}
