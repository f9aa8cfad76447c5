//! The driver's state of a lane: its socket, two small buffers, keys, and progress in both directions.
use std::time::{Duration, Instant};

use dwcp_abi::wire::FrameHeader;
use dwcp_engine::{BufferId as Large, Congestion, LaneId, PeerId};
use dwcp_sys::proactor::{BufferId, Handle};

use super::pacing::TcpCounters;
use crate::connector::Incarnation;
use crate::dictionaries::Holder;
use crate::identity::Fingerprint;
use crate::tls_record::{Opener, Sealer};

/// A worker's lanes, indexed by their small, reusable IDs. A lane is looked up dozens of times per chunk.
#[derive(Default)]
pub(super) struct Lanes(Vec<Option<Lane>>);

impl Lanes {
    pub(super) fn get(&self, id: LaneId) -> Option<&Lane> {
        self.0.get(id.0 as usize)?.as_ref()
    }

    pub(super) fn get_mut(&mut self, id: LaneId) -> Option<&mut Lane> {
        self.0.get_mut(id.0 as usize)?.as_mut()
    }

    pub(super) fn insert(&mut self, id: LaneId, lane: Lane) {
        let index = id.0 as usize;
        if self.0.len() <= index {
            self.0.resize_with(index + 1, || None);
        }
        self.0[index] = Some(lane);
    }

    pub(super) fn remove(&mut self, id: LaneId) -> Option<Lane> {
        self.0.get_mut(id.0 as usize)?.take()
    }

    pub(super) fn iter(&self) -> impl Iterator<Item = (LaneId, &Lane)> {
        (0..).map(LaneId).zip(&self.0).filter_map(|(id, lane)| Some((id, lane.as_ref()?)))
    }

    pub(super) fn values(&self) -> impl Iterator<Item = &Lane> {
        self.0.iter().flatten()
    }

    pub(super) fn values_mut(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.0.iter_mut().flatten()
    }
}

/// A lane of this worker.
pub(super) struct Lane {
    pub(super) peer: PeerId,
    /// The peer's identity when the lane was established.
    pub(super) fingerprint: Fingerprint,
    /// Checksum of the peer's name, by which control identifies it.
    pub(super) peer_crc: u32,
    pub(super) socket: Handle,
    /// Receives headers and small frames, or ciphertext.
    pub(super) inbound: BufferId,
    /// Sends small frames.
    pub(super) outbound: BufferId,
    pub(super) keys: Option<Keys>,
    pub(super) reception: ReceiveState,
    pub(super) receiving: bool,
    pub(super) sending: Option<Sending>,
    pub(super) closing: bool,
    /// When the lane was established.
    pub(super) began: Instant,
    /// When bytes last arrived.
    pub(super) last_received: Instant,
    pub(super) last_used: Instant,
    pub(super) close_reason: String,
    /// Its pacing rate in bytes per second; `None` means unpaced.
    pub(super) pacing: Option<u64>,
    /// Measurements for which the lane keeps its share of the rate limit; 0 if it is idle.
    pub(super) shares: u8,
    /// Whether the socket's unsent data is limited.
    pub(super) limits_unsent: bool,
    /// The congestion control that was last selected; `chosen` is when.
    pub(super) congestion: Congestion,
    pub(super) chosen: Instant,
    pub(super) tcp_counters: TcpCounters,
    /// Its socket's TCP_USER_TIMEOUT.
    pub(super) user_timeout: Duration,
    /// Whether the lane uses a queue pair.
    pub(super) rdma: bool,
    /// The negotiated feature bits.
    pub(super) features: u64,
    /// The peer process that holds dictionaries; `None` if it does not support them.
    pub(super) holder: Option<Holder>,
    /// The configured address that was dialled; `None` if the peer dialled.
    pub(super) dialled: Option<String>,
    /// The peer's incarnation. Holding it shows the connector that this process still has a lane.
    pub(super) incarnation: Incarnation,
}

/// How corruption of a task is detected.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Integrity {
    /// The CRC-32C in its header.
    Checksum,
    /// The authentication tags of its TLS records, which make a checksum redundant.
    Tags,
}

impl Lane {
    pub(super) fn integrity(&self) -> Integrity {
        if self.keys.is_some() { Integrity::Tags } else { Integrity::Checksum }
    }
}

/// Record protection, one key for each direction.
pub(super) struct Keys {
    pub(super) sealer: Sealer,
    pub(super) opener: Opener,
    /// Ciphertext in the inbound buffer: `start..end`.
    pub(super) start: u32,
    pub(super) end: u32,
    /// Plaintext of a record that did not fit its destination. The bytes from `taken` on are pending.
    pub(super) spill: Vec<u8>,
    pub(super) taken: usize,
}

/// What the lane's next plaintext bytes are.
#[derive(Debug, Clone, Copy)]
pub(super) enum ReceiveState {
    /// A frame header, of which `have` bytes have arrived.
    Header { have: u32 },
    /// A small frame's payload.
    Small { header: FrameHeader, have: u32 },
    /// Paused until the task gets a buffer.
    AwaitingBuffer { header: FrameHeader },
    /// A task's payload.
    Task { header: FrameHeader, buffer: Large, have: u32 },
    /// Paused while a delta is decoded, or waits for the pages that it repeats.
    Decoding,
}

/// A send operation in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sending {
    pub(super) bytes: u32,
    /// A staging buffer that becomes free afterwards.
    pub(super) staging: Option<BufferId>,
    pub(super) since: Instant,
    /// When the peer last acknowledged part of it.
    pub(super) last_progress: Instant,
}

impl Lane {
    /// Whether the lane has no operation in progress.
    pub(super) fn is_quiet(&self) -> bool {
        !self.receiving && self.sending.is_none()
    }

    /// Whether the peer has started a frame and not sent all of it.
    pub(super) fn is_mid_frame(&self) -> bool {
        match self.reception {
            ReceiveState::Header { have } => have > 0,
            ReceiveState::Small { .. } | ReceiveState::Task { .. } => true,
            // The lane is waiting for this side.
            ReceiveState::AwaitingBuffer { .. } | ReceiveState::Decoding => false,
        }
    }
}
