//! The interface of the tunnel core: identifiers, limits and events.
use alloc::string::String;
use alloc::vec::Vec;

use dwcp_abi::codec::CodecError;
use dwcp_abi::wire::{ErrorCode, TUNNEL_INITIAL_WINDOW};

use crate::io::Time;

/// A lane ID, assigned by the driver and never reused.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct TunnelLane(pub u64);

/// The side that opened and numbered a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Opener {
    /// This side.
    Local,
    /// The peer.
    Peer,
}

/// Identifies a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ConnectionKey {
    /// The side that numbered it.
    pub opener: Opener,
    /// Its number.
    pub number: u32,
}

/// An event for the driver.
#[derive(Debug, Clone, PartialEq, Eq)]
#[expect(missing_docs, reason = "each variant's documentation covers its fields")]
pub enum TunnelEvent {
    /// The peer requests a connection to `target`, which may hold arbitrary bytes. Connect, then call `accept` or
    /// `reset`.
    Requested { key: ConnectionKey, target: Vec<u8> },
    /// The peer has connected to the target.
    Opened { key: ConnectionKey },
    /// The peer did not connect to the target, or never received the request.
    Refused { key: ConnectionKey, code: ErrorCode, text: String },
    /// Data or the end of the stream is ready to be read.
    Readable { key: ConnectionKey },
    /// The send buffer has free space again.
    Writable { key: ConnectionKey },
    /// The connection was aborted. The driver must abort the local socket too.
    Reset { key: ConnectionKey, code: ErrorCode, text: String },
    /// Both directions have finished and are acknowledged.
    Closed { key: ConnectionKey },
    /// The reply to a `probe`, with its number and the RTT in nanoseconds.
    Probed { number: u64, rtt_ns: Time },
    /// The lane timed out. It is already marked down, and the driver must close it.
    LaneTimedOut { lane: TunnelLane },
    /// The lane belongs to a previous incarnation of the peer. It is already marked down, and the driver must close it.
    Stale { lane: TunnelLane },
}

/// How this side sends the data of bulk connections. The default uses no stripe lanes.
#[derive(Debug, Default, Clone, Copy, PartialEq, Eq)]
pub struct Striping {
    /// The maximum number of stripe lanes that take data.
    pub lanes: u16,
    /// If false, home lanes send bulk data too. They always do if no stripe lane is usable.
    pub is_exclusive: bool,
}

/// Limits of a tunnel. Times are in nanoseconds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct TunnelLimits {
    /// Maximum number of connections that each side may open.
    pub connections_max: usize,
    /// Maximum receive window of a connection that is not striped, in bytes.
    pub window_max: u64,
    /// Maximum receive window of a striped connection, and maximum send buffer of any connection.
    pub striped_window_max: u64,
    /// Maximum total of all receive windows between their initial size and `window_max`. The same limit applies
    /// separately to their parts beyond `window_max`, and to all send buffers.
    pub windows_total_max: u64,
    /// A lane is pinged after receiving nothing for this long.
    pub ping_after: Time,
    /// A pinged lane is closed after receiving nothing for this long.
    pub silence_max: Time,
    /// Connections are aborted after this long without any lane.
    pub no_lane_timeout: Time,
    /// Timeout for the peer's reply to `Open`.
    pub open_timeout: Time,
}

/// A protocol violation by the peer. The lane must be closed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Violation {
    /// A malformed payload.
    Codec(CodecError),
    /// A frame that is not valid in this state.
    Order(&'static str),
}

impl From<CodecError> for Violation {
    fn from(error: CodecError) -> Self {
        Self::Codec(error)
    }
}

impl core::fmt::Display for Violation {
    fn fmt(&self, f: &mut core::fmt::Formatter<'_>) -> core::fmt::Result {
        match self {
            Self::Codec(error) => write!(f, "tunnel frame: {error}"),
            Self::Order(what) => write!(f, "tunnel frame: {what}"),
        }
    }
}

impl core::error::Error for Violation {}

/// Allows 1024 connections per side, and windows of up to 8 MiB (670 Mbit/s at 100 ms). A striped connection may have
/// 64 MiB, because it needs several bandwidth-delay products to keep sending while one lane recovers from loss. An
/// unreachable peer is tolerated for 30 seconds.
impl Default for TunnelLimits {
    fn default() -> Self {
        Self {
            connections_max: 1024,
            window_max: 8 << 20,
            striped_window_max: 64 << 20,
            windows_total_max: 2 * 1024 * TUNNEL_INITIAL_WINDOW,
            ping_after: 5 * SECOND,
            silence_max: 10 * SECOND,
            no_lane_timeout: 30 * SECOND,
            open_timeout: 40 * SECOND,
        }
    }
}

const SECOND: Time = 1_000_000_000;
