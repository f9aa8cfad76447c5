//! The lock-free flags through which other threads direct the IPC thread, and the doorbell that wakes it.
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use dwcp_sys::doorbell::Doorbell;

use crate::util::unix_ms;

/// Requests to the IPC thread, and its heartbeat. Each `Release` store pairs with the IPC thread's `Acquire` load.
pub(crate) struct IpcSignals {
    doorbell: Doorbell,
    generation: AtomicU64,
    is_stopping: AtomicBool,
    wants_kill: AtomicBool,
    wants_reattach: AtomicBool,
    start: Instant,
    /// The time of the last loop iteration, since `start`.
    heartbeat_ms: AtomicU64,
}

impl IpcSignals {
    pub(super) fn new(doorbell: Doorbell) -> Self {
        Self {
            doorbell,
            generation: AtomicU64::new(unix_ms()),
            is_stopping: AtomicBool::new(false),
            wants_kill: AtomicBool::new(false),
            wants_reattach: AtomicBool::new(false),
            start: Instant::now(),
            heartbeat_ms: AtomicU64::new(0),
        }
    }

    /// The doorbell that the IPC thread waits on.
    pub(crate) fn doorbell(&self) -> &Doorbell {
        &self.doorbell
    }

    pub(super) fn wake(&self) {
        if let Err(error) = self.doorbell.ring() {
            tracing::error!(component = "link", %error, "cannot wake the IPC thread");
        }
    }

    /// Makes the IPC thread send a new runtime configuration.
    pub(crate) fn resend_config(&self) {
        self.generation.fetch_add(1, Ordering::Release);
        self.wake();
    }

    /// The generation of the runtime configuration that the dataplane should have.
    pub(crate) fn generation(&self) -> u64 {
        self.generation.load(Ordering::Acquire)
    }

    /// Stops the IPC thread at its next loop iteration.
    pub(crate) fn stop(&self) {
        self.is_stopping.store(true, Ordering::Release);
        self.wake();
    }

    pub(crate) fn is_stopping(&self) -> bool {
        self.is_stopping.load(Ordering::Acquire)
    }

    /// Makes or withdraws a request to kill the attached dataplane.
    pub(crate) fn set_kill_request(&self, wants_kill: bool) {
        self.wants_kill.store(wants_kill, Ordering::Release);
        self.wake();
    }

    /// Returns and clears the request to kill the attached dataplane.
    pub(crate) fn take_kill_request(&self) -> bool {
        self.wants_kill.swap(false, Ordering::AcqRel)
    }

    pub(crate) fn request_reattach(&self) {
        self.wants_reattach.store(true, Ordering::Release);
        self.wake();
    }

    /// Returns and clears the request to reattach to the dataplane.
    pub(crate) fn take_reattach_request(&self) -> bool {
        self.wants_reattach.swap(false, Ordering::AcqRel)
    }

    /// Records a loop iteration of the IPC thread.
    pub(crate) fn heartbeat(&self) {
        let elapsed_ms = u64::try_from(self.start.elapsed().as_millis()).unwrap_or(u64::MAX);
        self.heartbeat_ms.store(elapsed_ms, Ordering::Relaxed);
    }

    /// Time since the IPC thread's last loop iteration.
    pub(crate) fn heartbeat_age(&self) -> Duration {
        let heartbeat = Duration::from_millis(self.heartbeat_ms.load(Ordering::Relaxed));
        self.start.elapsed().saturating_sub(heartbeat)
    }
}
