//! Connects the health checks to the features below them, which must not call them.
use std::sync::Mutex;
use std::sync::atomic::{AtomicBool, Ordering};

use dwcp_api::{BreakerState, HealthStatus};
use tokio::sync::Notify;

use crate::util::lock;

/// The verdict of the last health check, and whether the node has changed since then.
#[derive(Default)]
pub(crate) struct Condition {
    verdict: Mutex<Option<Verdict>>,
    has_changed: AtomicBool,
    /// Wakes the monitor before its next tick.
    pub(crate) wake: Notify,
}

#[derive(Clone, Copy)]
pub(crate) struct Verdict {
    pub(crate) status: HealthStatus,
    pub(crate) breaker: BreakerState,
    pub(crate) is_ready: bool,
}

impl Condition {
    /// Announces a change that the next probe must see.
    pub(crate) fn note_change(&self) {
        self.has_changed.store(true, Ordering::Release);
        self.wake.notify_one();
    }

    pub(crate) fn take_change(&self) -> bool {
        self.has_changed.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn verdict(&self) -> Verdict {
        let starting =
            Verdict { status: HealthStatus::Degraded, breaker: BreakerState::Closed, is_ready: false };
        lock(&self.verdict).unwrap_or(starting)
    }

    pub(crate) fn set_verdict(&self, verdict: Verdict) {
        *lock(&self.verdict) = Some(verdict);
    }
}
