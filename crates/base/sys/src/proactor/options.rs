//! Options for opening a proactor, and the errors of opening it.

use nix::errno::Errno;

use super::IoModes;
use crate::buffers::{Class, Preference, bytes_total};

/// The configuration of a proactor. Every count is a fixed limit.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Options {
    /// Operations that one system call can submit (rounded up to a power of two, at most 32768).
    pub entries: u32,
    /// Maximum number of operations in flight. Further ones complete with `ENOBUFS` at the next poll.
    pub operation_count_max: u32,
    /// Handles that can exist at once (at most 65535).
    pub handle_count_max: u32,
    /// Number of large buffers.
    pub large_count: u32,
    /// Size of a large buffer in bytes.
    pub large_bytes: u32,
    /// Number of small buffers.
    pub small_count: u32,
    /// Size of a small buffer in bytes.
    pub small_bytes: u32,
    /// Which kernel interface to use.
    pub backend: BackendChoice,
    /// Whether to request hugepages.
    pub hugepages: Preference,
    /// Whether the large buffers get their memory at the start. Otherwise they get it when they are first used, unless
    /// they are registered.
    pub prefault: Preference,
    /// Whether io_uring is asked to register buffers, files and itself.
    pub registrations: Preference,
    /// The send and receive modes for streams.
    pub paths: IoModes,
    /// The offset in a spare buffer at which an RDMA device receives a bulk message. The largest message must fit.
    pub bulk_start: u32,
}

/// Which kernel interface a proactor uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BackendChoice {
    /// io_uring if the kernel permits it, otherwise epoll.
    Auto,
    /// io_uring or an error.
    IoUring,
    /// epoll.
    Epoll,
}

/// Why a proactor could not be opened.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum OpenError {
    /// An option exceeds its limit.
    #[error("{name} is {value}, but the limit is {limit}")]
    TooLarge {
        /// The field of the options, or `buffer bytes` for the whole pool.
        name: &'static str,
        /// The requested value.
        value: u64,
        /// The limit.
        limit: u64,
    },
    /// The buffers could not be mapped.
    #[error("cannot map {bytes} bytes of buffers: {errno}")]
    Memory {
        /// Size of the pool.
        bytes: u64,
        /// The kernel's error.
        errno: Errno,
    },
    /// io_uring is required but unavailable.
    #[error("io_uring is not available: {reason}")]
    IoUring {
        /// One short line.
        reason: String,
    },
    /// A required descriptor could not be created.
    #[error("cannot create {what}: {errno}")]
    Descriptor {
        /// The kind of descriptor.
        what: &'static str,
        /// The kernel's error.
        errno: Errno,
    },
}

impl Default for Options {
    /// 16 large buffers of 516 KiB (a chunk of 512 KiB, its frame and its TLS records) and 64 small ones of 16 KiB.
    fn default() -> Options {
        Options {
            entries: 256,
            operation_count_max: 4096,
            handle_count_max: 2048,
            large_count: 16,
            large_bytes: 516 << 10,
            small_count: 64,
            small_bytes: 16 << 10,
            backend: BackendChoice::Auto,
            hugepages: Preference::Wanted,
            prefault: Preference::Wanted,
            registrations: Preference::Wanted,
            paths: IoModes::default(),
            bulk_start: 0,
        }
    }
}

impl Options {
    pub(super) fn large(&self) -> Class {
        Class { count: self.large_count, bytes: self.large_bytes }
    }

    pub(super) fn small(&self) -> Class {
        Class { count: self.small_count, bytes: self.small_bytes }
    }

    pub(super) fn check(&self) -> Result<(), OpenError> {
        let buffer_bytes = bytes_total(self.large(), self.small()) as u64;
        limit("entries", self.entries.into(), ENTRIES_MAX)?;
        limit("operation_count_max", self.operation_count_max.into(), OPERATION_COUNT_MAX)?;
        limit("handle_count_max", self.handle_count_max.into(), HANDLE_COUNT_MAX)?;
        limit("buffer bytes", buffer_bytes, BUFFER_BYTES_MAX)
    }
}

fn limit(name: &'static str, value: u64, limit: u64) -> Result<(), OpenError> {
    if value > limit {
        return Err(OpenError::TooLarge { name, value, limit });
    }
    Ok(())
}

/// IORING_MAX_ENTRIES of the kernel.
const ENTRIES_MAX: u64 = 32_768;
/// Half of IORING_MAX_CQ_ENTRIES, so that the completion queue can hold every operation.
const OPERATION_COUNT_MAX: u64 = 32_768;
/// A handle keeps its slot in 16 bits.
const HANDLE_COUNT_MAX: u64 = 65_535;
/// The kernel registers at most 1 GiB as one buffer (io_uring/rsrc.c, `io_buffer_validate`).
const BUFFER_BYTES_MAX: u64 = 1 << 30;
