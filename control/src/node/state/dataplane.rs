//! Control's view of the dataplane process: whether it is attached, its latest statistics, and counters that survive
//! its restarts.
use std::sync::Arc;

use dwcp_abi::shm::WorkerCounter;

use crate::jobs::FinishedCounts;
use crate::monitoring::stats::{Attachment, DataplaneStats, Rates, monotonic_ns, process};
use crate::util::{Histogram, Now};

/// The attached dataplane, or the last one.
#[derive(Default)]
pub(crate) struct Dataplane {
    attachment: Option<Arc<Attachment>>,
    attached_ns: u64,
    last_instance: Option<u64>,
    fingerprint: Option<[u8; 32]>,
    stats: DataplaneStats,
    rates: Rates,
    ipc_error: Option<String>,
    is_version_mismatch: bool,
    totals: Totals,
}

/// Counters since control started.
#[derive(Debug)]
pub(crate) struct Totals {
    /// Lifetimes of closed lanes.
    pub(crate) lane_lifetimes: Histogram,
    pub(crate) restarts: u64,
    pub(crate) invalid_events: u64,
}

/// Which process has attached.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Process {
    /// The first one since control started.
    First,
    /// The one that was attached before.
    Same,
    /// A successor of the one that was attached before.
    Restarted,
}

impl Dataplane {
    pub(crate) fn attachment(&self) -> Option<&Arc<Attachment>> {
        self.attachment.as_ref()
    }

    pub(crate) fn is_attached(&self) -> bool {
        self.attachment.is_some()
    }

    /// When the dataplane attached, on the clock that its heartbeats use.
    pub(crate) fn attached_ns(&self) -> u64 {
        self.attached_ns
    }

    /// SHA-256 of the node's certificate, once a dataplane has reported it.
    pub(crate) fn fingerprint(&self) -> Option<[u8; 32]> {
        self.fingerprint
    }

    /// The statistics as of the last tick.
    pub(crate) fn stats(&self) -> &DataplaneStats {
        &self.stats
    }

    pub(crate) fn rates(&self) -> &Rates {
        &self.rates
    }

    pub(crate) fn totals(&self) -> &Totals {
        &self.totals
    }

    /// Number of open lanes.
    pub(crate) fn lanes(&self) -> u64 {
        if self.is_attached() { self.stats.sum(WorkerCounter::Lanes) } else { 0 }
    }

    /// Why no dataplane is attached.
    pub(crate) fn ipc_error(&self) -> Option<&str> {
        self.ipc_error.as_deref()
    }

    /// Whether the dataplane uses another IPC version, which only an operator can fix.
    pub(crate) fn is_version_mismatch(&self) -> bool {
        self.is_version_mismatch
    }

    /// Reads the current statistics; `None` if no dataplane is attached.
    pub(super) fn read_stats(&self) -> Option<DataplaneStats> {
        self.attachment.as_ref().map(|attachment| DataplaneStats::read(attachment, &self.stats))
    }

    /// Whether a worker has published no statistics since this time of the monotonic clock.
    pub(crate) fn has_stats_older_than(&self, time_ns: u64) -> bool {
        let Some(stats) = self.read_stats() else { return false };
        stats.workers.iter().any(|worker| worker.value(WorkerCounter::HeartbeatNs) < time_ns)
    }

    /// Updates the statistics and the rates.
    pub(super) fn sample(&mut self, now: Now, finished: FinishedCounts, request_errors: u64) {
        if let Some(stats) = self.read_stats() {
            self.stats = stats;
            self.rates.observe(now.uptime, &self.stats);
            self.rates.observe_jobs(now.uptime, finished, request_errors);
        }
        let pid = self.attachment.as_ref().map(|attachment| attachment.attached.pid);
        self.rates.observe_cpu(now.uptime, process::cpu_ns(pid));
    }

    pub(super) fn handle_attached(&mut self, attachment: Attachment) -> Process {
        let instance = attachment.attached.instance;
        let process = match self.last_instance.replace(instance) {
            None => Process::First,
            Some(previous) if previous == instance => Process::Same,
            Some(_) => Process::Restarted,
        };
        if process != Process::Same {
            self.rates = Rates::default();
        }
        self.totals.restarts += u64::from(process == Process::Restarted);
        self.fingerprint = Some(attachment.attached.fingerprint);
        (self.ipc_error, self.is_version_mismatch) = (None, false);
        self.stats = DataplaneStats::read(&attachment, &DataplaneStats::default());
        self.attached_ns = monotonic_ns();
        self.attachment = Some(Arc::new(attachment));
        process
    }

    /// Starts the window of the error rates. Otherwise a job that ends before the first tick would never count.
    pub(super) fn start_error_rates(&mut self, now: Now, finished: FinishedCounts, request_errors: u64) {
        self.rates.observe_jobs(now.uptime, finished, request_errors);
    }

    pub(super) fn handle_detached(&mut self) {
        self.attachment = None;
    }

    /// Records why attaching failed. Returns whether the error differs from the previous one.
    pub(super) fn handle_ipc_error(&mut self, error: &str, is_version_mismatch: bool) -> bool {
        self.is_version_mismatch = is_version_mismatch;
        self.ipc_error.replace(error.to_owned()).as_deref() != Some(error)
    }

    /// Counts a malformed or unexpected event, and returns the total.
    pub(super) fn count_invalid_event(&mut self) -> u64 {
        self.totals.invalid_events += 1;
        self.totals.invalid_events
    }
}

impl Default for Totals {
    fn default() -> Self {
        Self { lane_lifetimes: Histogram::new(LANE_LIFETIME_BOUNDS_US), restarts: 0, invalid_events: 0 }
    }
}

/// Histogram bounds, from 100 ms to one day.
const LANE_LIFETIME_BOUNDS_US: &[u64] = &[
    100_000,
    1_000_000,
    10_000_000,
    60_000_000,
    300_000_000,
    1_800_000_000,
    3_600_000_000,
    21_600_000_000,
    86_400_000_000,
];
