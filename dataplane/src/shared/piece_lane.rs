//! The interface between a worker, which runs a swarm lane, and the swarm thread, which decides what the lane carries.
//! Frames and items travel in messages. Counters that change with every batch are atomic, and wake no thread.
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU16, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use crossbeam_channel::Receiver;
use dwcp_abi::wire::swarm::{Frame, Item};
use dwcp_engine::{LaneId, LaneWait, PathId};

use super::PieceBuffer;
use crate::connector::Direction;
use crate::network::peer::PeerName;

/// A swarm lane that a worker has taken over.
pub struct PieceLaneUp {
    /// The peer.
    pub peer: PeerName,
    /// The lane's path.
    pub path: PathId,
    /// Which side dialled.
    pub direction: Direction,
    /// The token of the dial.
    pub token: u64,
    /// The worker that runs the lane.
    pub worker: u16,
    /// The worker's number for the lane. It is reused after the lane has closed.
    pub id: LaneId,
    /// The lane's counters. They also identify the lane in commands.
    pub counters: Arc<PieceLaneCounters>,
    /// What arrives on the lane.
    pub events: Receiver<PieceEvent>,
}

/// An instruction for the worker of a swarm lane.
pub enum PieceCommand {
    /// Send these encoded frames, ahead of any item.
    Frames(Vec<u8>),
    /// Send an item, after the ones that are queued.
    Item(Item, PieceBuffer),
    /// Stop sending an item.
    Abort(Item),
    /// Stop sending pieces, and report each one that is incomplete with [`PieceEvent::Recalled`].
    Recall,
    /// Send filler continuously, for a probe.
    StartFiller,
    /// Stop sending filler.
    StopFiller,
    /// The lane's data belongs to this flow.
    Share(PartShare),
    /// The swarm thread has read the events, so the lane may receive again.
    Resume,
    /// The lane's link has timed out. A [`Self::Close`] follows.
    TimedOut,
    /// Close the lane.
    Close,
}

/// What decides the rate of a part's data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PartShare {
    /// The serial number of the part or probe.
    pub part: u64,
    /// On the scale of the weights of jobs.
    pub weight: u8,
    /// The limit on all links of the part together, in bytes per second.
    pub cap: Option<u64>,
}

/// What has arrived on a swarm lane.
pub enum PieceEvent {
    /// Any frame except [`Frame::Data`].
    Frame(Frame<'static>),
    /// All data of an item.
    Item(Item, PieceBuffer),
    /// The first data that belongs to no item. Only a probe may send it.
    Filler,
    /// This piece was not sent completely, so another lane must send it.
    Recalled(Item),
    /// The lane has closed, for this reason.
    Closed(String),
}

/// The state of a swarm lane that both threads see. No value guards other data, so `Relaxed` is enough.
#[derive(Debug, Default)]
pub struct PieceLaneCounters {
    /// All bytes that have arrived.
    pub received_bytes: AtomicU64,
    /// The bytes of items and filler that have arrived.
    pub data_received_bytes: AtomicU64,
    /// The bytes of items that were sent, after compression.
    pub data_sent_bytes: AtomicU64,
    /// The items that the lane was given and has not sent completely.
    pub unsent_items: AtomicUsize,
    /// Their remaining bytes.
    pub unsent_bytes: AtomicUsize,
    /// The memory of the events that the swarm thread has not read.
    pub unread_bytes: AtomicUsize,
    /// The lane has stopped receiving until it gets [`PieceCommand::Resume`].
    pub is_paused: AtomicBool,
    /// The network held data up at the latest measurement.
    pub is_blocked: AtomicBool,
    /// The minimum RTT; 0 if it is unknown.
    pub rtt_min_us: AtomicU32,
    /// The number of lanes that the link's rate on this path can keep busy; 0 if it is not known yet.
    pub useful_lanes: AtomicU16,
    /// Another path to the peer is much faster than the lane's.
    pub is_minor: AtomicBool,
    wait: AtomicU8,
}

impl PieceEvent {
    /// The memory that the event holds.
    #[must_use]
    pub fn memory_bytes(&self) -> usize {
        match self {
            Self::Item(_, bytes) => size_of::<Self>() + bytes.len(),
            Self::Frame(_) | Self::Filler | Self::Recalled(_) | Self::Closed(_) => size_of::<Self>(),
        }
    }
}

impl PieceLaneCounters {
    /// Whether the lane should be given its next item now, so that it does not run dry.
    #[must_use]
    pub fn wants_item(&self) -> bool {
        self.unsent_bytes.load(Ordering::Relaxed) < LOW_WATER_BYTES
    }

    /// Why the swarm thread has no item for the lane.
    #[must_use]
    pub fn wait(&self) -> LaneWait {
        WAITS[usize::from(self.wait.load(Ordering::Relaxed))]
    }

    /// Sets [`Self::wait`].
    pub fn set_wait(&self, wait: LaneWait) {
        let index = WAITS.iter().position(|&known| known == wait).unwrap_or(0);
        self.wait.store(index as u8, Ordering::Relaxed);
    }
}

/// A lane gets its next item when less than this remains of the earlier ones. Its socket holds some more.
const LOW_WATER_BYTES: usize = 32 << 10;
const WAITS: [LaneWait; 5] =
    [LaneWait::Nothing, LaneWait::Work, LaneWait::Storage, LaneWait::Buffer, LaneWait::Driver];
