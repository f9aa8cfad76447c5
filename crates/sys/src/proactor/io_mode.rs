//! The send and receive modes of streams. They are selected for the whole host (see [`crate::io_calibration`]);
//! zero-copy is also evaluated per connection at run time. Only io_uring has more than one mode.
//!
//! Zero-copy helps only if packets leave the host, because the kernel copies on local links anyway. The kernel holds
//! the buffer until the peer acknowledges the data, so zero-copy suits only paths with a short RTT.

use std::sync::Arc;
use std::sync::atomic::{AtomicU8, Ordering};
use std::time::Duration;

/// How data is sent.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum SendMode {
    /// Copied into the socket (SEND).
    Copy,
    /// Zero-copy (SEND_ZC) for large spans, on each connection for as long as the kernel avoids the copy and returns
    /// buffers quickly.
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
}

impl ZeroCopy {
    /// Whether to send the next large span with zero-copy. `round_trip` is called only if needed.
    pub(super) fn is_due(&mut self, round_trip: impl FnOnce() -> Option<Duration>) -> bool {
        if self.rest > 0 {
            self.rest -= 1;
            return false;
        }
        // The kernel holds the buffer for at least one RTT.
        let is_near = round_trip().is_some_and(|time| time <= HELD_MAX);
        if !is_near {
            self.rest = PAUSE;
        }
        is_near
    }

    /// Records the outcome of a zero-copy send: whether the kernel copied anyway, and how long it held the buffer after
    /// the bytes were queued.
    pub(super) fn done(&mut self, copied: bool, held: Duration) {
        if copied || held > HELD_MAX {
            self.rest = PAUSE;
        }
    }

    /// Pauses zero-copy after a send ran out of memory.
    pub(super) fn pause(&mut self) {
        self.rest = PAUSE;
    }
}

/// Shorter spans are copied. Pinning and notification cost as much as copying 4 to 8 KiB, and small frames should not
/// wait.
pub(super) const LARGE_BYTES: u32 = 32 << 10;
/// The low-water mark for large receives.
pub(super) const LOW_WATER_BYTES: u32 = 256 << 10;
/// The longest time for which a zero-copy send may hold a buffer. A worker has only about a dozen send buffers, so
/// waiting longer for one costs more than the copy, which takes about 0.1 ms for 512 KiB.
const HELD_MAX: Duration = Duration::from_millis(1);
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
    fn zero_copy_pauses_when_ineffective_and_is_retried() {
        let (near, far) = (Some(Duration::from_micros(90)), Some(Duration::from_millis(20)));
        let mut connection = ZeroCopy::default();
        for _ in 0..10 {
            assert!(connection.is_due(|| near));
            connection.done(false, Duration::from_micros(200));
        }
        for failure in [(true, Duration::ZERO), (false, Duration::from_millis(2))] {
            connection.done(failure.0, failure.1);
            let copied = (0..PAUSE).filter(|_| !connection.is_due(|| panic!("not asked for"))).count();
            assert_eq!(copied, usize::from(PAUSE));
            assert!(connection.is_due(|| near));
        }
        let mut long = ZeroCopy::default();
        assert!(!long.is_due(|| far) && !long.is_due(|| near), "one round trip is known: no need to try");
        assert!(!ZeroCopy::default().is_due(|| None));
    }
}
