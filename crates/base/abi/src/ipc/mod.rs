//! The IPC messages between control and dataplane.
//!
//! Setup uses a Unix stream socket with [`envelope`]s: control sends [`Setup`], and the dataplane replies with
//! [`Attached`] and the descriptors of the regions and doorbells. Control then writes [`Command`]s to the command rings
//! and reads [`Event`]s from the event rings ([`crate::shm`]). Either side may crash at any point, so every message is
//! self-contained and validated as untrusted input.
mod command;
mod compression;
mod event;
mod incoming;
mod network;
mod paths;
pub mod pool;
mod schedule;
mod setup;
mod stream;
pub mod swarm;
mod watch;

pub use command::{
    BaselinesQuery, CancelJob, Command, FetchJob, ForgetJob, JobOptions, LeaseShare, PauseJob, Ping, SendJob,
    ShareJob, Snapshot,
};
pub use compression::{
    CANDIDATE_RAW, CodecResult, CodecTrial, ModelEnd, ModelPart, ModelRole, SelectorCounts, is_in_rollout,
};
pub use event::{
    BaselineObject, Baselines, Counts, CurrentFile, Event, JobFinished, JobProgress, JobState, LaneChange,
    Outcome, PathDecision, PathLimit, PathStats, PeerOutdated, Pong, RingReset, SnapshotEnd, TunnelPeerStats,
    TunnelState, TunnelStats,
};
pub use incoming::{ForgetIncoming, IncomingEnded, IncomingJob};
pub use network::{
    PEER_ADDRESSES_MAX, PEER_PATHS_MAX, PathFault, PathReport, PathRoute, PathState, PeerAddress,
    UPLINKS_MAX, Uplink,
};
pub use paths::{
    PATH_REQUEST_BYTES_MAX, PATH_STATUS_BYTES, PATHS_SOCKET, PathRequest, PathStatus, PinManyPaths, PinPaths,
    SamplePaths, SampledPaths, StatPath,
};
pub use schedule::{IncomingLease, IncomingUrgency, LocalGrant, LocalUrgency};
pub use setup::{
    ALL_PEERS, ATTACH_ERROR_TEXT_MAX, Access, Admission, Attach, AttachError, Attached, CONGESTION_AUTO,
    Class, ConfigEnd, ENVELOPE_MAX, Ebpf, Export, Fairness, GuardMode, LogLevel, MemberRoles, OwnFile,
    PathClassification, Peer, Rdma, RelayRate, Selector, SelectorKind, Setup, Transport, Tunnel, TunnelAllow,
    envelope, strings,
};
pub use stream::{
    STREAM_FRAME_BYTES_MAX, STREAM_HELLO_BYTES, STREAM_SOCKET, STREAM_TRAILER_BYTES, StreamDirection,
    StreamHello, StreamTrailer,
};
pub use watch::{
    BatchKind, BatchOutcome, LongBytes, NO_DELETE_LIMIT, WATCH_ANSWER_BYTES, WATCH_MESSAGE_BYTES_MAX,
    WatchAnswer, WatchBatch, WatchEvent, WatchProgress, WatchStart, WatchedRuleFile, split_source,
};

/// The version of everything in this module. It must be equal on both sides; otherwise the other process must restart.
pub const IPC_VERSION: u32 = 38;

/// The DSCP that marks the connections that the dataplane makes to its own host on behalf of peers. It is from the
/// local-use pool (RFC 2474 §6). These connections belong to the dataplane's fully privileged user, so control needs
/// the DSCP to recognize that they come from a peer.
pub const TUNNEL_TARGET_DSCP: u8 = 0b10_1011;
