//! The driver's side of a lane: its socket, its two small buffers, its keys, and how far it is in both directions.
use std::time::{Duration, Instant};

use dwcp_abi::wire::FrameHeader;
use dwcp_engine::{BufferId as Large, Congestion, LaneId, PeerId};
use dwcp_sys::proactor::{BufferId, Handle};

use super::pace::Seen;
use crate::dictionaries::Holder;
use crate::door::Life;
use crate::identity::Fingerprint;
use crate::record::{Opener, Sealer};

/// The lanes of a worker, by their numbers: these are small, and given again when a lane is gone. For each chunk its
/// lane is looked up dozens of times.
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
        let place = id.0 as usize;
        if self.0.len() <= place {
            self.0.resize_with(place + 1, || None);
        }
        self.0[place] = Some(lane);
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
    /// Who that was when it came up.
    pub(super) fingerprint: Fingerprint,
    /// Checksum of the peer's name, by which control knows it.
    pub(super) peer_crc: u32,
    pub(super) socket: Handle,
    /// Receives headers and small frames, or ciphertext.
    pub(super) inbound: BufferId,
    /// Sends small frames.
    pub(super) outbound: BufferId,
    pub(super) keys: Option<Keys>,
    pub(super) reception: Reception,
    pub(super) receiving: bool,
    pub(super) sending: Option<Sending>,
    pub(super) closing: bool,
    /// When it came up.
    pub(super) began: Instant,
    /// Bytes came or went since the last look.
    pub(super) last_received: Instant,
    pub(super) last_used: Instant,
    pub(super) why: String,
    /// Its ceiling in bytes per second; none = unpaced.
    pub(super) pacing: Option<u64>,
    /// Above 0 it has a part of the operator's ceiling.
    pub(super) shares: u8,
    /// Whether little may wait in its socket.
    pub(super) short: bool,
    /// What was chosen for it last, and when.
    pub(super) congestion: Congestion,
    pub(super) chosen: Instant,
    pub(super) seen: Seen,
    /// Its socket's TCP_USER_TIMEOUT.
    pub(super) user_timeout: Duration,
    /// Its bytes go over a queue pair.
    pub(super) rdma: bool,
    /// What both ends have greeted with.
    pub(super) features: u64,
    /// Who has dictionaries at the other end; none = nobody takes any.
    pub(super) holder: Option<Holder>,
    /// Where the plan had the peer when it was dialled; none = the peer dialled.
    pub(super) dialled: Option<String>,
    /// Which process of the peer it leads to. Shows the door that this one has a lane.
    pub(super) life: Life,
}

/// What tells a damaged task from a sound one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Guard {
    /// The CRC-32C in its header.
    Checksum,
    /// The authentication tags of the records that it came in: a checksum beside them would find nothing more.
    Tags,
}

impl Lane {
    pub(super) fn guard(&self) -> Guard {
        if self.keys.is_some() { Guard::Tags } else { Guard::Checksum }
    }
}

/// Record protection, one key for each direction.
pub(super) struct Keys {
    pub(super) sealer: Sealer,
    pub(super) opener: Opener,
    /// Ciphertext in the inbound buffer: `start..end`.
    pub(super) start: u32,
    pub(super) end: u32,
    /// Plain bytes of a record that did not fit where they belong: `taken..` of it.
    pub(super) spill: Vec<u8>,
    pub(super) taken: usize,
}

/// What the next plain bytes of a lane are.
#[derive(Debug, Clone, Copy)]
pub(super) enum Reception {
    /// A frame's header; so many bytes of it are there.
    Header { have: u32 },
    /// A small frame's payload.
    Small { header: FrameHeader, have: u32 },
    /// Nothing yet: the task has no buffer.
    Starving { header: FrameHeader },
    /// A task's payload.
    Task { header: FrameHeader, buffer: Large, have: u32 },
    /// Nothing yet: a delta is being decoded, or waits for the pages that it repeats.
    Decoding,
}

/// What is on its way to the kernel.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sending {
    pub(super) bytes: u32,
    /// A staging buffer that becomes free afterwards.
    pub(super) staging: Option<BufferId>,
    pub(super) since: Instant,
    /// When the peer was last seen to take any of it.
    pub(super) moved: Instant,
}

impl Lane {
    /// Operations of the lane that the kernel has not finished.
    pub(super) fn is_quiet(&self) -> bool {
        !self.receiving && self.sending.is_none()
    }

    /// The peer owes bytes: it announced a frame and has not sent all of it.
    pub(super) fn is_owed(&self) -> bool {
        match self.reception {
            Reception::Header { have } => have > 0,
            Reception::Small { .. } | Reception::Task { .. } => true,
            // It waits for us.
            Reception::Starving { .. } | Reception::Decoding => false,
        }
    }
}
