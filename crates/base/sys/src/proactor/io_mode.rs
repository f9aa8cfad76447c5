//! The send and receive modes of streams. They are selected for the whole host (see [`crate::io_calibration`]);
//! zero-copy is also evaluated per connection at run time. Only io_uring has more than one mode.
//!
//! Zero-copy helps only if packets leave the host, because the kernel copies on local links anyway. The kernel holds
//! the buffer until the peer acknowledges the data, so each such send needs a [spare buffer](super::spares).

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};

/// How data is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendMode {
    /// Copied into the socket (SEND).
    Copy,
    /// Zero-copy (SEND_ZC) for large spans, on each connection for as long as the kernel reports that it avoids
    /// the copy, and a spare buffer is free.
    Measured,
    /// Always zero-copy, unless the limit of locked memory is reached. For tests and benchmarks.
    ZeroCopy,
}

/// How a large span of known length is received.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReceiveMode {
    /// Copy data as soon as it arrives (MSG_WAITALL).
    WaitAll,
    /// Wake the thread only when a lot has arrived (SO_RCVLOWAT). This trades a little latency for fewer wakeups.
    LowWater,
}

/// The modes shared by all proactors of a process. They may change at run time.
#[derive(Debug, Clone)]
pub struct IoModes(Arc<AtomicU8>);

impl IoModes {
    /// Creates a shared setting with these modes.
    #[must_use]
    pub fn new(send: SendMode, receive: ReceiveMode) -> Self {
        Self(Arc::new(AtomicU8::new(bits(send, receive))))
    }

    /// Changes the modes for operations that start later.
    pub fn set(&self, send: SendMode, receive: ReceiveMode) {
        // Relaxed, because the value publishes no other data.
        self.0.store(bits(send, receive), Ordering::Relaxed);
    }

    /// The current send mode.
    #[must_use]
    pub fn send(&self) -> SendMode {
        match self.0.load(Ordering::Relaxed) & 3 {
            0 => SendMode::Copy,
            1 => SendMode::Measured,
            _ => SendMode::ZeroCopy,
        }
    }

    /// The current receive mode.
    #[must_use]
    pub fn receive(&self) -> ReceiveMode {
        if self.0.load(Ordering::Relaxed) & LOW_WATER == 0 {
            ReceiveMode::WaitAll
        } else {
            ReceiveMode::LowWater
        }
    }
}

impl Default for IoModes {
    /// Safe modes for a host that has not been measured.
    fn default() -> Self {
        Self::new(SendMode::Measured, ReceiveMode::WaitAll)
    }
}

impl PartialEq for IoModes {
    fn eq(&self, other: &Self) -> bool {
        (self.send(), self.receive()) == (other.send(), other.receive())
    }
}

impl Eq for IoModes {}

fn bits(send: SendMode, receive: ReceiveMode) -> u8 {
    let send = match send {
        SendMode::Copy => 0,
        SendMode::Measured => 1,
        SendMode::ZeroCopy => 2,
    };
    send | if receive == ReceiveMode::LowWater { LOW_WATER } else { 0 }
}

const LOW_WATER: u8 = 4;

/// Decides whether a connection sends large spans with zero-copy.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub(super) struct ZeroCopy {
    /// The number of large spans to send by copying before zero-copy is retried; 0 while zero-copy is in use.
    rest: u16,
    /// The kernel's last report was that it had avoided the copy.
    pub(super) is_effective: bool,
}

impl ZeroCopy {
    /// Whether to send the next large span with zero-copy.
    pub(super) fn is_due(&mut self) -> bool {
        let is_due = self.rest == 0;
        self.rest = self.rest.saturating_sub(1);
        is_due
    }

    /// Pauses zero-copy, because the kernel refused it or copied anyway.
    pub(super) fn pause(&mut self) {
        self.rest = PAUSE;
    }
}

/// Shorter spans are copied. Pinning and notification cost as much as copying 4 to 8 KiB, and small frames should not
/// wait.
pub(super) const LARGE_BYTES: u32 = 32 << 10;
/// The low-water mark for large receives.
pub(super) const LOW_WATER_BYTES: u32 = 256 << 10;
/// The number of chunks to send by copying before zero-copy is retried. They total 512 MiB.
const PAUSE: u16 = 1024;

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn modes_round_trip() {
        let paths = IoModes::default();
        let other = paths.clone();
        for send in [SendMode::Copy, SendMode::Measured, SendMode::ZeroCopy] {
            for receive in [ReceiveMode::WaitAll, ReceiveMode::LowWater] {
                paths.set(send, receive);
                assert_eq!((other.send(), other.receive()), (send, receive));
            }
        }
    }

    #[test]
    fn zero_copy_is_retried_after_a_pause() {
        let mut connection = ZeroCopy::default();
        assert!(connection.is_due());
        connection.pause();
        assert!((0..PAUSE).all(|_| !connection.is_due()));
        assert!(connection.is_due());
    }
}
