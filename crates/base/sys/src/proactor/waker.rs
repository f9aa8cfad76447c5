//! Lets other threads wake a proactor, using one atomic word and an eventfd that is written only if the proactor
//! sleeps.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::sync::Arc;

use nix::errno::Errno;
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::wake_state::WakeState;

/// Wakes one proactor. Publish the message first, then call [`Waker::wake`].
#[derive(Debug, Clone)]
pub struct Waker {
    shared: Arc<Shared>,
}

#[derive(Debug)]
struct Shared {
    wake_state: WakeState,
    event: EventFd,
}

impl Waker {
    pub(super) fn new() -> Result<Waker, Errno> {
        let event = EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?;
        Ok(Waker { shared: Arc::new(Shared { wake_state: WakeState::new(), event }) })
    }

    /// Interrupts the proactor's current or next sleep. Costs one atomic operation if the proactor is awake. It
    /// produces no completion, so the owner must check its queues after every poll.
    pub fn wake(&self) {
        if !self.shared.wake_state.notify() {
            return;
        }
        if let Err(errno) = self.shared.event.write(1) {
            // The write fails only if the counter is full, and then the descriptor is already readable.
            tracing::debug!(%errno, "waking a proactor");
        }
    }

    pub(super) fn wake_state(&self) -> &WakeState {
        &self.shared.wake_state
    }

    pub(super) fn duplicate_fd(&self) -> Result<OwnedFd, Errno> {
        let fd: BorrowedFd<'_> = self.shared.event.as_fd();
        fd.try_clone_to_owned().map_err(super::errno_of)
    }
}
