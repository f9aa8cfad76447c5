//! The channel to the swarm thread.
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};

use crossbeam_channel::{Receiver, Sender, unbounded};
use nix::sys::eventfd::{EfdFlags, EventFd};

use super::queries::Answer;
use super::storage::Completion;
use crate::runtime_config::Refusal;
use crate::shared::PieceLaneUp;

/// A handle to the swarm thread, usable from any thread.
#[derive(Clone)]
pub struct Swarms {
    messages: Sender<Message>,
    pub(super) wake: Arc<EventFd>,
    /// Whether `wake` was written since the thread last looked for work.
    is_woken: Arc<AtomicBool>,
    pub(super) iterations: Arc<AtomicU64>,
}

/// The receiving side of [`Swarms`].
pub struct SwarmInbox {
    pub(super) messages: Receiver<Message>,
    pub(super) handle: Swarms,
}

/// The connector bounds its handshakes, and every other message answers work that the swarm thread has started.
pub(super) enum Message {
    Lane(PieceLaneUp),
    DialFailed {
        link: u64,
        reason: String,
    },
    /// A storage job of the part with this serial number has finished.
    Stored {
        serial: u64,
        completion: Completion,
    },
    /// A piece of an audit has been checked.
    Checked {
        token: u64,
        result: Result<(), dwcp_order_storage::Error>,
    },
    Answered {
        token: u64,
        result: Result<Answer, Refusal>,
    },
    Stop,
}

impl Swarms {
    /// Creates both sides of the channel.
    ///
    /// # Errors
    /// Fails if the eventfd cannot be created.
    pub fn channel() -> io::Result<(Self, SwarmInbox)> {
        let wake = Arc::new(EventFd::from_flags(EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK)?);
        let (sender, messages) = unbounded();
        let handle = Self { messages: sender, wake, is_woken: Arc::default(), iterations: Arc::default() };
        Ok((handle.clone(), SwarmInbox { messages, handle }))
    }

    /// Iterations of the event loop. It runs at least once a second, so an unchanged value means that it hangs.
    #[must_use]
    pub fn iterations(&self) -> u64 {
        // Relaxed: the counter guards no other data.
        self.iterations.load(Ordering::Relaxed)
    }

    /// Reports a swarm lane that a worker has started.
    pub fn add_lane(&self, lane: PieceLaneUp) {
        self.post(Message::Lane(lane));
    }

    /// Reports swarm lanes that could not be established.
    pub fn dial_failed(&self, link: u64, reason: String) {
        self.post(Message::DialFailed { link, reason });
    }

    /// Makes the thread exit. Its parts keep their state on disk.
    pub fn stop(&self) {
        self.post(Message::Stop);
    }

    /// Makes the thread look at its messages and lanes.
    pub fn wake(&self) {
        // AcqRel pairs with `clear_wake`: the thread sees everything before this call, or this call writes the eventfd.
        if !self.is_woken.swap(true, Ordering::AcqRel) {
            // A full eventfd counter wakes the thread anyway.
            let _ = self.wake.write(1);
        }
    }

    /// The thread calls this when the eventfd is readable, before it looks for work.
    pub(super) fn clear_wake(&self) {
        // The counter may be zero already.
        let _ = self.wake.read();
        self.is_woken.swap(false, Ordering::AcqRel);
    }

    pub(super) fn post(&self, message: Message) {
        // Sending fails only if the thread has exited.
        if self.messages.send(message).is_ok() {
            self.wake();
        }
    }
}
