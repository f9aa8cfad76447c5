//! The monotonic clock that the daemons share, and a thread's CPU time.

/// `CLOCK_MONOTONIC` in nanoseconds. All processes use it for heartbeats, because it never jumps.
#[must_use]
pub fn monotonic_ns() -> u64 {
    let time = nix::time::clock_gettime(nix::time::ClockId::CLOCK_MONOTONIC);
    // Every Linux kernel has this clock. Without it, every heartbeat would look fresh.
    time.map_or(0, |time| time.tv_sec() as u64 * 1_000_000_000 + time.tv_nsec() as u64)
}

/// The user and system CPU time of the calling thread.
#[must_use]
pub fn thread_cpu_time() -> std::time::Duration {
    // Every Linux kernel has this clock.
    nix::time::ClockId::CLOCK_THREAD_CPUTIME_ID.now().map(Into::into).unwrap_or_default()
}
