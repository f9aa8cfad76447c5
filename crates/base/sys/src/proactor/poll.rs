//! The arguments, results and errors of polling a proactor.

use std::time::{Duration, Instant};

use nix::errno::Errno;

/// A finished operation, or a doorbell that rang.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Completion {
    /// The token that the caller supplied.
    pub token: u64,
    /// Bytes transferred (1 for a doorbell), or the error: `ECANCELED` after `cancel` and `remove`, `EBADF` for a
    /// removed handle, `ENOBUFS` if too many operations are in flight.
    pub result: Result<u32, Errno>,
}

/// How long a poll may sleep if there are no completions.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Wait {
    /// Not at all.
    Now,
    /// At most this long.
    Until(Duration),
    /// Until there is a completion or a wakeup.
    Forever,
}

/// Counters since the proactor was opened.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Counters {
    /// Completions handed to the caller.
    pub completions: u64,
    /// System calls that submit, wait or (epoll) do an operation.
    pub submissions: u64,
    /// Times when the submission queue was full and had to be submitted early.
    pub queue_full: u64,
    /// Operations refused because too many were in flight.
    pub refused: u64,
    /// Zero-copy sends that the kernel copied anyway.
    pub copied: u64,
    /// Bytes of the zero-copy sends that the kernel did not copy.
    pub zero_copy_bytes: u64,
}

/// A poll failed in a way that a retry will not fix.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("{call} failed: {errno}")]
pub struct TurnError {
    /// The system call.
    pub call: &'static str,
    /// The kernel's error.
    pub errno: Errno,
}

/// A descriptor could not be added and has been closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum AddError {
    /// All slots are taken.
    #[error("the proactor has no free slot for a descriptor")]
    Full,
    /// The kernel refused it.
    #[error("the kernel refused the descriptor: {0}")]
    Kernel(Errno),
}

/// The time at which a poll stops sleeping.
pub(super) enum Deadline {
    Passed,
    At(Instant),
    Never,
}

impl Deadline {
    pub(super) fn new(wait: Wait) -> Deadline {
        match wait {
            Wait::Now => Deadline::Passed,
            Wait::Until(duration) => {
                Instant::now().checked_add(duration).map_or(Deadline::Never, Deadline::At)
            }
            Wait::Forever => Deadline::Never,
        }
    }

    /// How long to sleep; `None` if the deadline has passed.
    pub(super) fn remaining(&self) -> Option<Duration> {
        match self {
            Deadline::Passed => None,
            Deadline::At(end) => {
                Some(end.saturating_duration_since(Instant::now())).filter(|rest| !rest.is_zero())
            }
            Deadline::Never => Some(Duration::MAX),
        }
    }
}
