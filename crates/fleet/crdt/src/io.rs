//! A replica's settings, inputs and outputs.
use alloc::vec::Vec;

use dwcp_abi::codec::CodecError;

use crate::{Limits, NodeId};

/// The current time, supplied by the driver.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Now {
    /// Monotonic time since an arbitrary origin.
    pub monotonic_ns: u64,
    /// Unix time on this host's wall clock.
    pub wall_ms: u64,
}

/// A replica's settings.
#[derive(Debug, Clone)]
pub struct Settings {
    /// This node.
    pub node: NodeId,
    /// The interval between anti-entropy rounds.
    pub interval_ns: u64,
    /// Timestamps further ahead of this host's clock are rejected. Members' clocks may differ by a quarter of this
    /// value.
    pub skew_max_ms: u64,
    /// Per-writer limits.
    pub limits: Limits,
    /// Size limit of a response. The response may exceed the limit by its last entry and its per-writer summaries
    /// (`offers`). The requester fetches the remaining entries with another request.
    pub response_bytes: usize,
    /// A deliberate bug.
    #[cfg(feature = "mutations")]
    pub mutation: Option<crate::Mutation>,
}

impl Settings {
    /// The default settings.
    #[must_use]
    pub fn new(node: NodeId, interval_ns: u64) -> Self {
        Self {
            node,
            interval_ns,
            skew_max_ms: 60_000,
            limits: Limits::default(),
            response_bytes: 64 << 10,
            #[cfg(feature = "mutations")]
            mutation: None,
        }
    }
}

/// An input to a replica.
#[derive(Debug, Clone, Copy)]
pub enum Input<'a> {
    /// Sets the members, including this node. Writes by other nodes are discarded.
    Members(&'a [NodeId]),
    /// A message from an authenticated member.
    Message {
        /// The sender.
        from: NodeId,
        /// The encoded message.
        bytes: &'a [u8],
    },
    /// The deadline from [`crate::Replica::poll_timeout`] has passed.
    Timeout,
}

/// An action or event for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Output {
    /// Send a message. It may be lost.
    Send {
        /// The recipient.
        to: NodeId,
        /// The encoded message.
        bytes: Vec<u8>,
    },
    /// An anti-entropy round with a member has completed.
    Synchronised {
        /// The member.
        with: NodeId,
        /// The time from the first request to the last response.
        took_ns: u64,
    },
}

/// The reason for rejecting all or part of a message.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RejectReason {
    /// The message is malformed or has an unsupported version.
    Malformed(CodecError),
    /// The sender is not a member.
    NotMember,
    /// The message's timestamps are too far in the future, so one of the two clocks is wrong.
    Future,
    /// The message exceeds the per-writer limits.
    LimitExceeded,
}

impl core::fmt::Display for RejectReason {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Malformed(error) => error.fmt(f),
            Self::NotMember => f.write_str("the sender is not a cluster member"),
            Self::Future => {
                f.write_str("the message is timestamped in the future; check the clocks of both hosts")
            }
            Self::LimitExceeded => f.write_str("the message exceeds the per-node limit on replicated state"),
        }
    }
}

impl core::error::Error for RejectReason {}

/// Counters since startup.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Stats {
    /// Anti-entropy rounds that completed.
    pub answered: u64,
    /// Rounds that had not completed when the next one started.
    pub unanswered: u64,
    /// Full comparisons of one writer's entries, caused by a checksum mismatch or an exceeded limit.
    pub compared: u64,
    /// Rejected messages.
    pub refused: u64,
}
