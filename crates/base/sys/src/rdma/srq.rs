//! A shared receive queue (SRQ) for the queue pairs of one peer. Its requests have no buffers, because RDMA writes
//! carry their destination. Peers never share an SRQ, so a misbehaving peer can exhaust only its own lanes' requests.
#![expect(unsafe_code, reason = "calls of libibverbs")]

use std::ptr::{self, NonNull};
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use nix::errno::Errno;

use super::Device;
use super::ffi;
use super::raw::{RECEIVE, RECEIVES, result};

/// A shared receive queue.
pub struct SharedReceives {
    queue: NonNull<ffi::SharedQueue>,
    pairs: AtomicU32,
    device: Arc<Device>,
}

// SAFETY: requests may be posted from several threads at once (ibv_post_srq_recv(3): the library is thread safe); the
// rest is not changed.
unsafe impl Send for SharedReceives {}
// SAFETY: as above.
unsafe impl Sync for SharedReceives {}

impl std::fmt::Debug for SharedReceives {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_struct("SharedReceives").field("pairs", &self.pairs).finish_non_exhaustive()
    }
}

impl SharedReceives {
    /// Creates an SRQ. Returns `None` if the device cannot; each queue pair then uses its own receive queue.
    #[must_use]
    pub fn new(device: &Arc<Device>) -> Option<Arc<Self>> {
        let mut creation = ffi::SharedCreation {
            context: ptr::null_mut(),
            requests: PAIRS_MAX * RECEIVES,
            parts: 1,
            limit: 0,
        };
        // SAFETY: the domain lives, and what was granted is written back during the call.
        let queue = unsafe { (device.library.create_shared)(device.domain(), &raw mut creation) };
        let Some(queue) = NonNull::new(queue) else {
            tracing::debug!(errno = %Errno::last(), "no shared receive queue: each queue pair has its own");
            return None;
        };
        Some(Arc::new(Self { queue, pairs: AtomicU32::new(0), device: Arc::clone(device) }))
    }

    /// Whether this SRQ belongs to `device` and can serve another queue pair.
    #[must_use]
    pub fn has_capacity(&self, device: &Arc<Device>) -> bool {
        // The count is only a hint. One queue pair too many merely leaves fewer requests for each.
        Arc::ptr_eq(&self.device, device) && self.pairs.load(Ordering::Relaxed) < PAIRS_MAX
    }

    /// Counts a new queue pair.
    pub(super) fn join(&self) {
        self.pairs.fetch_add(1, Ordering::Relaxed);
    }

    /// Counts a destroyed queue pair. Its unused requests stay posted.
    pub(super) fn leave(&self) {
        self.pairs.fetch_sub(1, Ordering::Relaxed);
    }

    pub(super) fn queue(&self) -> *mut ffi::SharedQueue {
        self.queue.as_ptr()
    }

    /// Posts one receive request. A full queue is not an error, because it holds enough for all its queue pairs.
    pub(super) fn post(&self) -> Result<(), Errno> {
        let mut request =
            ffi::ReceiveRequest { id: RECEIVE, next: ptr::null_mut(), parts: ptr::null_mut(), part_count: 0 };
        let mut bad = ptr::null_mut();
        // SAFETY: the context is open while the device lives; its table of calls does not change.
        let operations = unsafe { &(*self.device.context()).operations };
        let post = operations.post_shared.ok_or(Errno::ENOSYS)?;
        // SAFETY: the queue lives, and the request is copied during the call.
        match result(unsafe { post(self.queue.as_ptr(), &raw mut request, &raw mut bad) }) {
            Err(Errno::ENOMEM) => Ok(()),
            other => other,
        }
    }
}

impl Drop for SharedReceives {
    fn drop(&mut self) {
        // SAFETY: all queue pairs that used this queue are gone, because each holds an `Arc` of it.
        let failed = unsafe { (self.device.library.destroy_shared)(self.queue.as_ptr()) };
        if failed != 0 {
            tracing::warn!(failed, "cannot destroy a shared receive queue");
        }
    }
}

/// Maximum number of lanes per SRQ. Further lanes get another SRQ.
const PAIRS_MAX: u32 = 64;
