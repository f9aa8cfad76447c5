//! The state of a lane: its socket, two small buffers, keys, and progress in both directions.
use std::borrow::Cow;
use std::time::Instant;

use dwcp_abi::wire::{ErrorCode, checksum};
use dwcp_engine::paths::{LaneDecision, Route};
use dwcp_engine::{LaneEnd, LaneId, PathId, PeerId};
use dwcp_sys::proactor::BufferId;

use super::decryption::Decryption;
use super::local::LocalLane;
use super::pieces::PieceLane;
use super::receive::ReceiveState;
use super::socket::Socket;
use crate::connector::{Direction, Incarnation, LaneReady};
use crate::dictionaries::Holder;
use crate::identity::Fingerprint;
use crate::network::paths::PathLease;
use crate::tls_record::{LaneSecrets, Opener, RecordError, Sealer};
use crate::worker::codec::LaneInfo;
use crate::worker::context::Context;
use crate::worker::frame::FrameMeta;
use crate::worker::latency_trace::ChunkInfo;

/// A lane of this worker.
pub(super) struct Lane {
    pub(super) info: LaneInfo,
    pub(super) end: LaneEnd,
    /// The peer's identity when the lane was established.
    pub(super) fingerprint: Fingerprint,
    /// Checksum of the peer's name, by which control identifies it.
    peer_crc: u32,
    pub(super) lease: PathLease,
    /// The path table's latest decision.
    pub(super) decision: LaneDecision,
    /// The route that was dialled; `None` if the peer dialled, or if the lane is attached.
    pub(super) dialled: Option<Route>,
    /// The lane is a [`crate::connector::AttachedLane`].
    pub(super) is_attached: bool,
    /// Set if the peer is in this process.
    pub(super) local: Option<LocalLane>,
    /// The peer's incarnation. Holding it shows the connector that this process still has a lane.
    pub(super) incarnation: Incarnation,
    pub(super) socket: Socket,
    /// Receives headers and small frames, or ciphertext.
    pub(super) inbound: BufferId,
    /// Sends small frames.
    pub(super) outbound: BufferId,
    pub(super) keys: Option<Keys>,
    /// Set if this is a swarm lane. The engine then does not know the lane.
    pub(super) pieces: Option<Box<PieceLane>>,
    pub(super) receive_state: ReceiveState,
    pub(super) is_receiving: bool,
    pub(super) sending: Option<Sending>,
    pub(super) is_closing: bool,
    pub(super) close_reason: String,
    pub(super) established: Instant,
    /// When bytes last arrived.
    pub(super) last_received: Instant,
    pub(super) last_used: Instant,
    /// The number of further measurements during which the lane keeps its share of the rate limit; 0 if it is idle.
    pub(super) share_rounds: u8,
}

/// The resources that a worker reserves for a lane.
#[derive(Clone, Copy)]
pub(super) struct Slot {
    pub(super) id: LaneId,
    pub(super) inbound: BufferId,
    pub(super) outbound: BufferId,
}

/// Record protection, one key for each direction.
pub(super) struct Keys {
    pub(super) sealer: Sealer,
    pub(super) decryption: Decryption,
}

/// A send operation in progress.
#[derive(Debug, Clone, Copy)]
pub(super) struct Sending {
    pub(super) bytes: u32,
    pub(super) since: Instant,
    /// When the peer last acknowledged part of it.
    pub(super) last_progress: Instant,
}

/// The result of an operation on a lane. After an error, the lane must be closed.
pub(super) type LaneResult = Result<(), CloseReason>;

/// Why a lane is closed.
pub(super) struct CloseReason {
    /// `ErrorCode::Ok` for a clean close.
    pub(super) code: ErrorCode,
    pub(super) text: Cow<'static, str>,
    /// The peer has closed or reset the connection.
    pub(super) is_by_peer: bool,
}

impl CloseReason {
    pub(super) fn new(code: ErrorCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { code, text: text.into(), is_by_peer: false }
    }

    pub(super) fn by_peer(code: ErrorCode, text: impl Into<Cow<'static, str>>) -> Self {
        Self { is_by_peer: true, ..Self::new(code, text) }
    }
}

impl From<RecordError> for CloseReason {
    fn from(error: RecordError) -> Self {
        Self::new(ErrorCode::Protocol, error.to_string())
    }
}

impl Keys {
    pub(super) fn new(secrets: &LaneSecrets) -> Result<Self, RecordError> {
        let (sealer, opener) = (Sealer::new(&secrets.send)?, Opener::new(&secrets.receive)?);
        Ok(Self { sealer, decryption: Decryption::new(opener) })
    }

    pub(super) fn need_retirement(&self) -> bool {
        self.sealer.needs_retirement() || self.decryption.needs_retirement()
    }
}

impl Lane {
    /// Registers an established connection with the proactor. An error is logged.
    pub(super) fn open(
        cx: &mut Context,
        slot: Slot,
        ready: LaneReady,
        lease: PathLease,
        keys: Option<Keys>,
    ) -> Option<Self> {
        let is_rdma = ready.pair.is_some();
        let added = match ready.pair {
            Some(pair) => cx.proactor.add_pair(ready.fd, pair),
            None => cx.proactor.add(ready.fd),
        };
        let socket = match added {
            Ok(handle) if is_rdma => Socket::rdma(&cx.proactor, handle, cx.now),
            Ok(handle) => Socket::tcp(&cx.proactor, handle, cx.now),
            Err(error) => {
                if is_rdma {
                    let text = format!("a worker cannot use the queue pair: {error}");
                    cx.node.rdma.record_failure(&ready.peer, &text, cx.now);
                }
                tracing::error!(%error, "cannot register a lane's socket");
                return None;
            }
        };
        let end = match ready.direction {
            Direction::Dialled => LaneEnd::Dialled,
            Direction::Accepted => LaneEnd::Accepted,
        };
        let holder = Holder::new(ready.fingerprint, ready.incarnation.number());
        tracing::debug!(
            peer = %String::from_utf8_lossy(&ready.peer.0),
            lane = slot.id.0,
            remote = %ready.remote,
            path = lease.path().number,
            encrypted = keys.is_some(),
            rdma = is_rdma,
            "lane up"
        );
        Some(Self {
            info: LaneInfo {
                id: slot.id,
                peer: cx.node.peer_id(&ready.peer),
                features: ready.features,
                is_loopback: ready.remote.ip().to_canonical().is_loopback(),
                holder,
            },
            end,
            fingerprint: ready.fingerprint,
            peer_crc: checksum(&ready.peer.0),
            decision: lease.decision(),
            lease,
            dialled: ready.path.map(|path| path.route),
            is_attached: ready.is_attached,
            local: ready.handover.map(LocalLane::new),
            incarnation: ready.incarnation,
            socket,
            inbound: slot.inbound,
            outbound: slot.outbound,
            keys,
            pieces: None,
            receive_state: ReceiveState::START,
            is_receiving: false,
            sending: None,
            is_closing: false,
            close_reason: String::new(),
            established: cx.now,
            last_received: cx.now,
            last_used: cx.now,
            share_rounds: 0,
        })
    }

    pub(super) const fn path(&self) -> PathId {
        self.lease.path()
    }

    /// The relay through which this node has dialled the lane.
    pub(super) fn relay(&self) -> Option<&str> {
        if let Some(Route::Relay(relay)) = &self.dialled { Some(relay) } else { None }
    }

    pub(super) const fn slot(&self) -> Slot {
        Slot { id: self.info.id, inbound: self.inbound, outbound: self.outbound }
    }

    /// On an encrypted lane, tasks carry no CRC-32C, because the authentication tags of the TLS records detect
    /// corruption.
    pub(super) const fn is_encrypted(&self) -> bool {
        self.keys.is_some()
    }

    /// Whether the lane has no operation in progress.
    pub(super) const fn is_idle(&self) -> bool {
        !self.is_receiving && self.sending.is_none()
    }

    /// Identifies a chunk on this lane for the latency tracer.
    pub(super) const fn chunk_info(&self, meta: FrameMeta, bytes: u64) -> ChunkInfo {
        let FrameMeta { job, flags, sequence, .. } = meta;
        ChunkInfo { lane: self.info.id, peer_crc: self.peer_crc, job, flags, sequence, bytes }
    }
}

/// A worker's lanes, indexed by their small, reusable IDs.
#[derive(Default)]
pub(super) struct LaneTable(Vec<Option<Lane>>);

impl LaneTable {
    pub(super) fn get_mut(&mut self, id: LaneId) -> Option<&mut Lane> {
        self.0.get_mut(id.0 as usize)?.as_mut()
    }

    /// The lane, unless it is closing.
    pub(super) fn get_open(&mut self, id: LaneId) -> Option<&mut Lane> {
        self.get_mut(id).filter(|lane| !lane.is_closing)
    }

    pub(super) fn insert(&mut self, lane: Lane) -> &mut Lane {
        let index = lane.info.id.0 as usize;
        if self.0.len() <= index {
            self.0.resize_with(index + 1, || None);
        }
        self.0[index].insert(lane)
    }

    /// Removes a closing lane if it has no operation in progress.
    pub(super) fn remove_if_closed(&mut self, id: LaneId) -> Option<Lane> {
        self.0.get_mut(id.0 as usize)?.take_if(|lane| lane.is_closing && lane.is_idle())
    }

    pub(super) fn all(&self) -> impl Iterator<Item = &Lane> {
        self.0.iter().flatten()
    }

    /// The lanes that are not closing.
    pub(super) fn open(&self) -> impl Iterator<Item = &Lane> {
        self.all().filter(|lane| !lane.is_closing)
    }

    pub(super) fn open_mut(&mut self) -> impl Iterator<Item = &mut Lane> {
        self.0.iter_mut().flatten().filter(|lane| !lane.is_closing)
    }

    /// The paths that have lanes, in ascending order.
    pub(super) fn paths(&self) -> Vec<PathId> {
        let mut paths: Vec<PathId> = self.all().map(Lane::path).collect();
        paths.sort_unstable();
        paths.dedup();
        paths
    }

    /// The open lanes of a path that carry jobs.
    pub(super) fn of_jobs(&self, path: PathId) -> impl Iterator<Item = &Lane> {
        self.of_path(path).filter(|lane| lane.pieces.is_none() && !lane.is_closing)
    }

    /// Whether the path table keeps jobs off a path.
    pub(super) fn is_held(&self, path: PathId) -> bool {
        self.of_jobs(path).next().is_some()
            && self.of_jobs(path).all(|lane| lane.decision != LaneDecision::Use)
    }

    pub(super) fn of_path(&self, path: PathId) -> impl Iterator<Item = &Lane> {
        self.all().filter(move |lane| lane.path() == path)
    }

    pub(super) fn of_peer(&self, peer: PeerId) -> impl Iterator<Item = &Lane> {
        self.all().filter(move |lane| lane.info.peer == peer)
    }

    pub(super) fn of_path_mut(&mut self, path: PathId) -> impl Iterator<Item = &mut Lane> {
        self.0.iter_mut().flatten().filter(move |lane| lane.path() == path)
    }

    pub(super) fn count_open(&self, peer: PeerId) -> u16 {
        self.of_peer(peer).filter(|lane| !lane.is_closing).count() as u16
    }
}
