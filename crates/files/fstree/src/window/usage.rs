//! Tells a thread that waits for storage from one that waits for a CPU or for a lock.
use std::time::Duration;

use nix::sys::resource::{UsageWho, getrusage};
use nix::time::{ClockId, clock_gettime};

/// The counters of the current thread.
#[derive(Debug, Clone, Copy)]
pub(super) struct Usage {
    cpu: Duration,
    /// Voluntary context switches. Unlike elapsed time, they do not grow if the CPU is merely busy.
    sleeps: i64,
    blocks_read: i64,
}

impl Usage {
    pub(super) fn now() -> Self {
        let usage = getrusage(UsageWho::RUSAGE_THREAD);
        Self {
            cpu: clock_gettime(ClockId::CLOCK_THREAD_CPUTIME_ID).map_or(Duration::ZERO, Duration::from),
            sleeps: usage.map_or(0, |usage| usage.voluntary_context_switches()),
            blocks_read: usage.map_or(0, |usage| usage.block_reads()),
        }
    }

    /// Whether the operations since these counters were read, which took `time`, have mostly waited for storage.
    pub(super) fn has_waited(self, time: Duration, operations: u32) -> bool {
        let now = Self::now();
        let cpu = now.cpu.saturating_sub(self.cpu);
        let sleeps = u32::try_from(now.sleeps - self.sleeps).unwrap_or(0);
        // A long computation sleeps now and then too, for a lock of the allocator or the kernel.
        let is_storage =
            cpu < CPU_PER_REQUEST_MAX * sleeps || now.blocks_read > self.blocks_read || time > 10 * cpu;
        sleeps >= operations && time > 2 * cpu && is_storage
    }
}

const CPU_PER_REQUEST_MAX: Duration = Duration::from_micros(100);
