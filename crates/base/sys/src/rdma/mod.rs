//! RDMA devices, and the reliable-connected queue pairs that carry a lane's bytes.
//!
//! The connector opens a [`Device`], [prepares](Device::prepare) a queue pair, exchanges its parameters with the peer
//! and [connects](Prepared::connect) it. A worker's proactor then uses the [`QueuePair`] like a socket. libibverbs is
//! loaded on first use ([`dlopen`]). If the library, kernel support or a device is missing, [`Device::open`] reports
//! which.
//!
//! The twenty or so functions are declared here, because the crates that bind them either link libibverbs or need cmake
//! and libclang to build.

mod background;
mod device;
mod dlopen;
mod ffi;
#[cfg(test)]
mod ffi_tests;
pub(crate) mod grants;
mod path;
mod queue_pair;
mod raw;
mod regions;
mod selection;
pub(crate) mod slots;
mod srq;
mod sysfs;

use std::fmt;
use std::ops::Range;
use std::os::fd::OwnedFd;

use dwcp_abi::wire::rdma::QueuePairInfo;
use nix::errno::Errno;

pub use device::{Device, Prepared};
pub use path::PathOptions;
pub use selection::PortRequest;
pub use srq::SharedReceives;
pub use sysfs::{Gid, PortInfo, ports};

pub(crate) use regions::Regions;

/// RDMA is unavailable, or a queue pair could not be set up.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum RdmaError {
    /// Something is missing on this host. The text names it and the fix.
    #[error("{0}")]
    Unavailable(String),
    /// A call of the library failed.
    #[error("{call}: {}{}", .errno.desc(), hint(*.errno))]
    Call {
        /// A description of the failure.
        call: &'static str,
        /// The library's error.
        errno: Errno,
    },
    /// The peer's parameters are invalid or belong to a different kind of network.
    #[error("the peer's queue pair cannot be reached: {0}")]
    End(String),
}

/// The usual fix for `ENOMEM`.
fn hint(errno: Errno) -> &'static str {
    if errno == Errno::ENOMEM { " (raise the limit of locked memory, or give CAP_IPC_LOCK)" } else { "" }
}

/// A connected queue pair, for a proactor.
pub struct QueuePair(pub(crate) Box<dyn Verbs>);

impl fmt::Debug for QueuePair {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("QueuePair").field(&self.0.shape()).finish()
    }
}

/// The slot layout of both sides.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Shape {
    pub(crate) own_slots: u16,
    pub(crate) own_slot_bytes: u32,
    pub(crate) their_slots: u16,
    pub(crate) their_slot_bytes: u32,
    /// Maximum number of writes in flight.
    pub(crate) writes_max: u32,
    /// Whether both sides have a queue pair for bulk messages.
    pub(crate) has_bulk_pair: bool,
}

/// Bytes in registered memory. The device refuses a range outside the region of the key.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct LocalBytes {
    pub(crate) address: usize,
    pub(crate) length: u32,
    pub(crate) key: u32,
}

impl LocalBytes {
    pub(crate) const EMPTY: Self = Self { address: 0, length: 0, key: 0 };
}

/// A write into one of the peer's slots.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) struct Write {
    pub(crate) bytes: LocalBytes,
    pub(crate) slot: u16,
    pub(crate) immediate: u32,
    /// Whether its completion is reported as a [`WorkCompletion::Written`].
    pub(crate) signalled: bool,
}

/// A completion on a queue pair.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(crate) enum WorkCompletion {
    /// The peer's device has acknowledged the oldest signalled write and all writes before it.
    Written,
    /// The peer has written into a local slot.
    Received { immediate: u32, bytes: u32 },
    /// The peer's device has acknowledged the oldest bulk message.
    BulkSent,
    /// A bulk message is in the oldest posted buffer, which the peer can no longer change.
    BulkReceived { bytes: u32 },
    /// The queue pair has failed for this reason.
    Broken(String),
}

/// The queue pair operations that a stream needs. [`queue_pair`] implements them for real devices, and tests implement
/// them in memory. None of them blocks.
pub(crate) trait Verbs: Send {
    fn shape(&self) -> Shape;

    /// The key of a region of a proactor's memory, or `None` while that region is being registered.
    fn local_key(&mut self, addresses: Range<usize>, regions: &mut Regions) -> Result<Option<u32>, Errno>;

    /// Posts a write into one of the peer's slots. An empty write sends only the immediate value.
    fn write(&mut self, write: Write) -> Result<(), Errno>;

    /// Posts a bulk message.
    fn send_bulk(&mut self, bytes: LocalBytes) -> Result<(), Errno>;

    /// Posts a buffer for a bulk message.
    fn receive_bulk(&mut self, bytes: LocalBytes) -> Result<(), Errno>;

    /// Starts to destroy the queue pair. The device may access the posted memory until `on_destroyed` is called.
    fn destroy(self: Box<Self>, on_destroyed: Box<dyn FnOnce() + Send>);

    /// Copies bytes out of a local slot. The peer may modify them concurrently, so they are validated after the copy,
    /// like all data from a lane. Panics if the range exceeds the slot.
    fn copy_out(&self, slot: u16, start: u32, to: &mut [u8]);

    /// Appends all pending completions.
    fn poll(&mut self, out: &mut Vec<WorkCompletion>);

    /// Requests a notification for the next completion. Earlier completions do not trigger it, so poll once more
    /// afterwards.
    fn arm(&mut self) -> Result<(), Errno>;

    /// Consumes the notifications after the descriptor became readable.
    fn take_events(&mut self);

    /// A descriptor that becomes readable at the first completion after [`Verbs::arm`].
    fn events(&self) -> Result<OwnedFd, Errno>;

    /// A descriptor that becomes readable on an asynchronous device event.
    fn device_events(&self) -> Result<OwnedFd, Errno>;

    /// Handles asynchronous device events, and returns why the queue pair is unusable, if it is.
    fn handle_device_events(&mut self) -> Option<String>;
}

/// Converts an `enum ibv_mtu` to bytes.
pub(crate) const fn mtu_bytes(code: i32) -> Option<u16> {
    match code {
        1 => Some(256),
        2 => Some(512),
        3 => Some(1024),
        4 => Some(2048),
        5 => Some(4096),
        _ => None,
    }
}

/// The MTU of a queue pair as an `enum ibv_mtu`.
pub(crate) fn mtu_code(end: &QueuePairInfo) -> i32 {
    1 + dwcp_abi::wire::rdma::MTUS.iter().position(|&mtu| mtu == end.mtu).unwrap_or(0) as i32
}
