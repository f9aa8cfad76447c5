//! The connector's counters. Its thread writes them and any thread may read them. They are independent of each other,
//! so relaxed ordering is enough.
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use dwcp_sys::clock::monotonic_ns;

/// The counters.
#[derive(Debug, Default)]
pub struct Counters {
    succeeded: AtomicU64,
    failed: AtomicU64,
    timed_out: AtomicU64,
    refused: AtomicU64,
    over_limit: AtomicU64,
    pauses: AtomicU64,
    paused_ns: AtomicU64,
    half_open: AtomicU64,
    iterations: AtomicU64,
}

/// A copy of the [`Counters`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct ConnectorStats {
    /// Handshakes that established a lane.
    pub succeeded: u64,
    /// Connections that failed for a reason not counted below.
    pub failed: u64,
    /// Connections whose handshake timed out.
    pub timed_out: u64,
    /// Connections that either side refused, for an unknown identity or incompatible versions.
    pub refused: u64,
    /// Connections closed immediately because of the per-source limit.
    pub over_limit: u64,
    /// Times that a listener paused, because the process had no descriptors or memory left.
    pub pauses: u64,
    /// Monotonic time of the latest pause; 0 means never.
    pub paused_ns: u64,
    /// Connections whose handshake is in progress.
    pub half_open: u64,
}

/// The counter that a failed connection is added to.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum FailureKind {
    Failed,
    TimedOut,
    Refused,
}

impl Counters {
    /// Reads all counters.
    #[must_use]
    pub fn stats(&self) -> ConnectorStats {
        ConnectorStats {
            succeeded: self.succeeded.load(Relaxed),
            failed: self.failed.load(Relaxed),
            timed_out: self.timed_out.load(Relaxed),
            refused: self.refused.load(Relaxed),
            over_limit: self.over_limit.load(Relaxed),
            pauses: self.pauses.load(Relaxed),
            paused_ns: self.paused_ns.load(Relaxed),
            half_open: self.half_open.load(Relaxed),
        }
    }

    /// Iterations of the event loop and the sockets that they served. The loop runs at least once a second, so an
    /// unchanged value means that it hangs.
    #[must_use]
    pub fn iterations(&self) -> u64 {
        self.iterations.load(Relaxed)
    }

    pub(super) fn count_iteration(&self) {
        self.iterations.fetch_add(1, Relaxed);
    }

    pub(super) fn count_success(&self) {
        self.succeeded.fetch_add(1, Relaxed);
    }

    pub(super) fn count(&self, kind: FailureKind) {
        let counter = match kind {
            FailureKind::Failed => &self.failed,
            FailureKind::TimedOut => &self.timed_out,
            FailureKind::Refused => &self.refused,
        };
        counter.fetch_add(1, Relaxed);
    }

    pub(super) fn count_over_limit(&self) {
        self.over_limit.fetch_add(1, Relaxed);
    }

    pub(super) fn count_pause(&self) {
        self.pauses.fetch_add(1, Relaxed);
        self.paused_ns.store(monotonic_ns(), Relaxed);
    }

    pub(super) fn set_half_open(&self, count: usize) {
        self.half_open.store(count as u64, Relaxed);
    }
}
