//! What control and dataplane say to each other.
//!
//! Set-up goes over a unix stream socket in [`envelope`]s ([`Setup`] one way, [`Attached`] the other, with the
//! regions' and doorbells' descriptors beside it). After that control writes [`Command`]s into the command rings
//! and reads [`Event`]s from the event rings ([`crate::shm`]). Either side may die at any byte: every message
//! stands alone and is checked as hostile input.
mod command;
mod event;
mod incoming;
mod paths;
mod setup;
mod stream;

pub use command::{
    AskBaselines, CancelJob, Command, FetchJob, ForgetJob, JobOptions, PauseJob, Ping, SendJob, ShareJob,
    Snapshot,
};
pub use event::{
    BaselineObject, Baselines, Counts, Event, JobFinished, JobProgress, JobState, LaneChange, Outcome,
    PathDecision, PathFigures, PathLimit, Pong, RingReset, SnapshotEnd, TunnelFigures, TunnelPeerFigures,
    TunnelState,
};
pub use incoming::{ForgetIncoming, IncomingEnded, IncomingJob};
pub use paths::{
    PATH_REQUEST_BYTES_MAX, PATH_STATUS_BYTES, PATHS_SOCKET, PathRequest, PathStatus, PinPaths, StatPath,
};
pub use setup::{
    Access, Admission, Attach, Attached, CONGESTION_AUTO, Class, ENVELOPE_MAX, Export, Fairness, GuardMode,
    Kernel, Links, LogLevel, Peer, PlanEnd, Rdma, Selector, SelectorKind, Setup, Transport, Tunnel,
    TunnelAllow, UNABLE_TEXT_MAX, Unable, envelope, strings,
};
pub use stream::{STREAM_FRAME_BYTES_MAX, STREAM_HELLO_BYTES, STREAM_SOCKET, StreamHello, StreamWay};

/// Version of everything in this module. Both sides must be equal; an unequal peer is told to restart.
pub const LINK_VERSION: u32 = 17;

/// DSCP of connections that the dataplane makes to its own host for peers, one of those for local use (RFC 2474 §6).
/// They are the dataplane's, whose user may do everything; by this control tells a peer from it.
pub const FOR_PEERS_DSCP: u8 = 0b10_1011;
