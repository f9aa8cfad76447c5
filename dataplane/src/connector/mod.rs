//! The connector establishes lanes. It dials and accepts TCP connections, performs a mutually authenticated TLS 1.3
//! handshake with pinned fingerprints, then the DWCP handshake, and hands over the socket, the secrets and the
//! negotiated parameters.
//!
//! One thread ([`event_loop`]) does this for the whole node, so workers never wait for a handshake. It does not carry
//! frames, choose workers or retry: it reports each established lane and failed dial to the [`LaneSink`]. The number
//! and duration of incomplete handshakes are bounded.
//!
//! The path table decides what is dialled, and on which [route](routes). The handshake is the same on all of them.
mod accept;
mod address_change;
mod attached;
mod completion;
mod config;
mod connection;
mod counters;
mod dial;
mod dial_error;
mod error;
mod event_loop;
mod handshake;
mod incarnation;
mod indirect;
mod linger;
mod pairing;
mod rdma_setup;
mod record_reader;
mod relay_setup;
mod rendezvous;
pub(crate) mod resolve;
mod routes;
mod signalling;
mod signalling_paths;
pub(crate) mod socket;
mod task;
pub(crate) mod tls;
mod verify;

use std::net::SocketAddr;
use std::os::fd::OwnedFd;
use std::sync::Arc;
use std::thread::{self, JoinHandle};
use std::time::Duration;
use std::{fmt, io};

use crossbeam_channel::{Sender, TrySendError, bounded};
use dwcp_abi::bpf::TUNNEL_DSCP;
use dwcp_abi::wire::PathLabel;
use dwcp_abi::wire::hello::{
    FEATURE_CHANGING_FILES, FEATURE_FILE_LISTS, FEATURE_LONG_LISTS, FEATURE_PROOFS, FEATURE_SIGNALLING,
    FEATURE_SNAPSHOTS, FEATURE_STRIPE_LANE, FEATURE_SWARM, FEATURE_TUNNEL, PROTOCOL_FEATURES, VERSIONS,
    VersionRange,
};
use dwcp_engine::paths::Route;
use dwcp_engine::{PathId, PeerId};
use dwcp_sys::rdma::QueuePair;
use dwcp_uplinks::Endpoints;
use nix::sys::eventfd::{EfdFlags, EventFd};

pub use crate::network::peer::PeerName;
pub(crate) use accept::is_resource_exhaustion;
pub use attached::{AttachedLane, LaneParameters};
pub use config::{Payload, PeerConfig, PeerEntry, Routing, SocketOptions};
pub use counters::{ConnectorStats, Counters};
pub(crate) use dial_error::{no_address, no_peer, no_route, on_all_paths};
pub use incarnation::Incarnation;
pub use relay_setup::RelayLegs;
pub(crate) use routes::describe_route;

use crate::identity::{Fingerprint, Identity};
use crate::network::handover::Handover;
use crate::network::listeners::{Listeners, explain};
use crate::network::paths::SharedPaths;
use crate::network::rdma::Rdma;
use crate::tls_record::LaneSecrets;
use accept::Acceptor;

/// The connector's fixed settings. Those in [`PeerConfig`] can change at run time.
#[derive(Debug, Clone)]
pub struct ConnectorConfig {
    /// Addresses to listen on; may be empty. Port 0 selects any free port.
    pub listen: Vec<SocketAddr>,
    /// Provides the listening sockets.
    pub listeners: Arc<Listeners>,
    /// Random for each dataplane process, so that peers can detect a restart.
    pub instance: u64,
    /// Protocol versions to speak: [`VERSIONS`].
    pub versions: VersionRange,
    /// Feature bits to offer.
    pub features: u64,
    /// The largest chunk payload that this node accepts, in bytes.
    pub chunk_length_max: u32,
    /// Resource limits.
    pub limits: ConnectorLimits,
    /// Whether lanes may go over RDMA.
    pub rdma: Arc<Rdma>,
    /// Control's socket for pairing connections. Without one, they are closed.
    pub pairing_socket: Option<std::path::PathBuf>,
}

/// Resource limits of the connector.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ConnectorLimits {
    /// Incomplete incoming handshakes. Further connections wait in the listen backlog.
    pub accepting_max: usize,
    /// Incomplete incoming handshakes per source (an IPv4 address or an IPv6 /64). A further connection replaces a slow
    /// one, or is closed immediately.
    pub accepting_per_source_max: usize,
    /// Incomplete outgoing handshakes of lanes. Further dials are queued.
    pub dialling_max: usize,
    /// Incomplete outgoing handshakes per path. If this exceeded the peer's `accepting_per_source_max`, the peer would
    /// reject some of them.
    pub dialling_per_path_max: usize,
    /// Queued dial requests. Further requests fail.
    pub queued_dials_max: usize,
    /// Concurrent DNS lookups.
    pub resolvers_max: usize,
}

/// An established lane. Its socket is blocking, and its next byte is the first after the handshake. **The acceptor must
/// send nothing until it has received a frame.**
#[derive(Debug)]
pub struct LaneReady {
    /// The socket.
    pub fd: OwnedFd,
    /// The peer's configured name.
    pub peer: PeerName,
    /// The peer's certificate fingerprint. The name may later be assigned to another node.
    pub fingerprint: Fingerprint,
    /// Which side dialled.
    pub direction: Direction,
    /// What it carries.
    pub purpose: Purpose,
    /// The peer's `instance`.
    pub instance: u64,
    /// The peer's incarnation. Hold it while the lane is open.
    pub incarnation: Incarnation,
    /// The token of the [`DialRequest`], on both sides.
    pub token: u64,
    /// The protocol version to speak.
    pub version: u16,
    /// Feature bits that both sides support.
    pub features: u64,
    /// The largest chunk payload in either direction: the smaller of both limits.
    pub chunk_length_max: u32,
    /// Keys of the record layer; `None` if both sides agreed on plaintext.
    pub secrets: Option<LaneSecrets>,
    /// The RDMA queue pair, if the lane uses one. The socket must then stay idle.
    pub pair: Option<QueuePair>,
    /// The socket's remote address. It is unspecified for an attached lane.
    pub remote: SocketAddr,
    /// What decides the socket's route; `None` for an attached lane.
    pub endpoints: Option<Endpoints>,
    /// The path on which this node has opened the connection, for a [`DialRequest`] or for the peer's call.
    pub path: Option<DialPath>,
    /// The label that the peer has sent.
    pub label: Option<PathLabel>,
    /// Whether the lane is an [`AttachedLane`].
    pub is_attached: bool,
    /// Set if the peer is in this process.
    pub handover: Option<Handover>,
}

/// Which side opened a lane.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Direction {
    /// This node dialled.
    Dialled,
    /// The peer dialled.
    Accepted,
}

/// What a lane carries. The dialler signals it with feature bits.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Purpose {
    /// Frames of jobs, for a worker.
    Jobs,
    /// Frames of tunnelled connections.
    Tunnels,
    /// The data of bulk connections in tunnels.
    Stripes,
    /// Pieces of orders, for a worker.
    Swarm,
    /// Requests for connections on other routes. The connector keeps such a connection, so a [`LaneSink`] sees only
    /// its failures.
    Signalling,
}

impl Purpose {
    /// The feature bits that an acceptor offers, so that the dialler can choose the purpose.
    const ALL_FEATURES: u64 = Self::Stripes.features() | Self::Swarm.features() | Self::Signalling.features();

    /// The feature bits to offer in the handshake.
    const fn features(self) -> u64 {
        match self {
            Self::Jobs => 0,
            Self::Tunnels => FEATURE_TUNNEL,
            Self::Stripes => Self::Tunnels.features() | FEATURE_STRIPE_LANE,
            Self::Swarm => FEATURE_SWARM,
            Self::Signalling => FEATURE_SIGNALLING,
        }
    }

    /// Whether a worker runs the lane. Only workers can use a queue pair.
    const fn is_for_workers(self) -> bool {
        match self {
            Self::Jobs | Self::Swarm => true,
            Self::Tunnels | Self::Stripes | Self::Signalling => false,
        }
    }

    /// The DSCP of dialled lanes. It is set from the first packet, so that the eBPF programs can classify them.
    const fn dscp(self) -> u8 {
        match self {
            Self::Jobs | Self::Swarm | Self::Signalling => 0,
            Self::Tunnels | Self::Stripes => TUNNEL_DSCP,
        }
    }

    /// Derives the purpose from the negotiated feature bits.
    const fn of(features: u64) -> Self {
        if features & FEATURE_TUNNEL != 0 {
            if features & FEATURE_STRIPE_LANE != 0 { Self::Stripes } else { Self::Tunnels }
        } else if features & FEATURE_SWARM != 0 {
            Self::Swarm
        } else if features & FEATURE_SIGNALLING != 0 {
            Self::Signalling
        } else {
            Self::Jobs
        }
    }
}

/// Reports requested lanes that could not be established.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialFailed {
    /// The peer of the request.
    pub peer: PeerName,
    /// The token of the request.
    pub token: u64,
    /// The purpose of the lanes.
    pub purpose: Purpose,
    /// The number of lanes that failed.
    pub lanes: u16,
    /// The path of the request.
    pub path: Option<PathId>,
    /// The kind of failure.
    pub failure: DialFailure,
    /// A message for the operator, with the peer, its address and the fix.
    pub reason: String,
}

/// Why a dial failed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DialFailure {
    /// The peer is not configured, or has no address.
    NoPeer,
    /// The DNS lookup failed or timed out.
    Unresolved,
    /// The uplink's interface or source address cannot be used.
    NoUplink,
    /// This host's routes do not lead to the peer through the path's uplink.
    NoRoute,
    /// No address accepted the connection.
    Unreachable,
    /// Connecting or the handshake timed out.
    TimedOut,
    /// The node at the address has an unexpected identity.
    WrongIdentity,
    /// The peer does not accept this node's identity.
    NotAccepted,
    /// The peer speaks another protocol, so one of the two nodes needs an upgrade.
    Version,
    /// Another process uses this node's identity, or the peer's.
    Cloned,
    /// The remote side is not a working DWCP node, or closed the connection.
    Broken,
    /// The dial queue is full, or the connector is stopping.
    Busy,
}

impl DialFailure {
    /// Whether other dials on the same path would fail in the same way.
    #[must_use]
    pub fn concerns_peer(self) -> bool {
        match self {
            Self::NoPeer
            | Self::Unresolved
            | Self::NoUplink
            | Self::NoRoute
            | Self::Unreachable
            | Self::TimedOut
            | Self::WrongIdentity
            | Self::NotAccepted
            | Self::Version
            | Self::Cloned => true,
            Self::Broken | Self::Busy => false,
        }
    }
}

/// A request to dial lanes.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialRequest {
    /// The peer to dial.
    pub peer: PeerName,
    /// How many lanes.
    pub lanes: u16,
    /// Returned with each lane, on both sides.
    pub token: u64,
    /// What the lanes will carry.
    pub purpose: Purpose,
    /// `None` dials the peer's first address, as a node without a path table does.
    pub path: Option<DialPath>,
}

/// The path of a dial.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DialPath {
    /// Returned with each result.
    pub id: PathId,
    /// How to get the connections.
    pub route: Route,
    /// Sent to the peer.
    pub label: PathLabel,
}

/// Work that the [`LaneSink`] has for the connector.
#[derive(Debug)]
pub enum DialCommand {
    /// Dial lanes.
    Start(DialRequest),
    /// Abandon the dials of a path, without reporting them.
    Cancel(PathId),
}

/// Receives the connector's results. Methods run on the connector's thread and must not block.
pub trait LaneSink: Send {
    /// A lane was established.
    fn lane_ready(&mut self, lane: LaneReady);
    /// Requested lanes could not be established.
    fn dial_failed(&mut self, failed: DialFailed);
    /// Called at least once a second, and after [`ConnectorHandle::waker`] was signalled.
    fn take_dial_commands(&mut self) -> Vec<DialCommand> {
        Vec::new()
    }
    /// The path table, and a peer's ID in it. Without a table, the connector dials no signalling connection.
    fn paths_to(&self, _peer: &PeerName) -> Option<(Arc<SharedPaths>, PeerId)> {
        None
    }
    /// Two processes use a peer's identity. `text` gives their addresses and the fix.
    fn peer_cloned(&mut self, _peer: &PeerName, _text: &str) {}
    /// A handshake in either direction has failed because of the peer's version. `text` names the node to upgrade.
    fn peer_outdated(&mut self, _peer: &PeerName, _text: &str) {}
    /// A peer has not responded, as `text` explains, at an address that accepts connections.
    fn dial_unanswered(&mut self, _path: PathId, _text: &str) {}
    /// A pending dial has received a packet from the peer.
    fn dial_progressed(&mut self, _path: PathId, _rtt: Duration) {}
    /// The host name in `peer` was resolved. Returns whether that has changed the peer's paths.
    fn resolved(&mut self, _peer: &PeerEntry, _remotes: &[SocketAddr]) -> bool {
        false
    }
    /// A peer is about to be dialled at this address.
    fn dialling(&mut self, _remote: SocketAddr) {}
    /// Two members are connected to this node, and want it to relay their bytes.
    fn relay_ready(&mut self, _legs: RelayLegs) {}
    /// A member has lost the path on which it had connected to this node, and with it the legs that this node relays.
    fn member_lost_path(&mut self, _member: &PeerName) {}
}

/// A running connector. Dropping it stops the thread.
#[derive(Debug)]
pub struct Connector {
    handle: ConnectorHandle,
    addresses: Vec<SocketAddr>,
    counters: Arc<Counters>,
    thread: Option<JoinHandle<()>>,
}

/// Sends commands to a connector from any thread.
#[derive(Debug, Clone)]
pub struct ConnectorHandle {
    commands: Sender<Command>,
    wake: Arc<EventFd>,
}

/// Why a connector cannot start.
#[derive(Debug, thiserror::Error)]
pub enum ConnectorError {
    /// Listening on an address failed.
    #[error("`peer.listen`: {}", explain(.address, .source))]
    Listen {
        /// The address.
        address: SocketAddr,
        /// The system's error.
        source: io::Error,
    },
    /// The thread or its eventfd could not be created.
    #[error("cannot start the connector: {0}")]
    Start(#[from] io::Error),
}

/// The connector's command queue is full, or the connector has stopped.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
#[error("the connector is busy or has stopped")]
pub struct ConnectorBusy;

#[derive(Debug)]
enum Command {
    SetConfig(Arc<PeerConfig>),
    Dial(DialRequest),
    /// The sender is dropped once the sink has the lane.
    Attach(AttachedLane, Sender<()>),
    Stop,
}

impl ConnectorConfig {
    /// Uses this build's protocol versions and job features, and the default limits.
    #[must_use]
    pub fn new(listen: Vec<SocketAddr>, instance: u64, chunk_length_max: u32) -> Self {
        let limits = ConnectorLimits::default();
        Self {
            listen,
            listeners: Arc::default(),
            pairing_socket: None,
            instance,
            versions: VERSIONS,
            features: PROTOCOL_FEATURES
                | FEATURE_PROOFS
                | FEATURE_SNAPSHOTS
                | FEATURE_LONG_LISTS
                | FEATURE_CHANGING_FILES
                | FEATURE_FILE_LISTS,
            chunk_length_max,
            limits,
            rdma: Arc::default(),
        }
    }
}

/// The per-source limit keeps a few unauthenticated clients from occupying all handshake slots.
impl Default for ConnectorLimits {
    fn default() -> Self {
        Self {
            accepting_max: 256,
            accepting_per_source_max: 32,
            dialling_max: 64,
            dialling_per_path_max: 16,
            queued_dials_max: 1024,
            resolvers_max: 4,
        }
    }
}

impl Connector {
    /// Listens and starts the thread. Incoming connections wait in the backlog until the first [`PeerConfig`] is set.
    ///
    /// # Errors
    /// [`ConnectorError`].
    pub fn open(
        config: ConnectorConfig,
        identity: &Identity,
        sink: Box<dyn LaneSink>,
    ) -> Result<Self, ConnectorError> {
        let mut acceptors = Vec::with_capacity(config.listen.len());
        let mut addresses = Vec::with_capacity(config.listen.len());
        for &address in &config.listen {
            let failed = |source| ConnectorError::Listen { address, source };
            let acceptor = Acceptor::open(address, &config.listeners).map_err(failed)?;
            addresses.push(acceptor.address().map_err(failed)?);
            acceptors.push(acceptor);
        }
        let flags = EfdFlags::EFD_CLOEXEC | EfdFlags::EFD_NONBLOCK;
        let wake = Arc::new(EventFd::from_flags(flags).map_err(io::Error::from)?);
        let (sender, commands) = bounded(COMMAND_QUEUE_LENGTH);
        let counters = Arc::new(Counters::default());
        let parts = event_loop::Parts {
            acceptors,
            commands,
            wake: Arc::clone(&wake),
            counters: Arc::clone(&counters),
            sink,
        };
        let event_loop = event_loop::EventLoop::new(config, identity, parts);
        let thread =
            thread::Builder::new().name("dwcp-connector".to_owned()).spawn(move || event_loop.run())?;
        Ok(Self {
            handle: ConnectorHandle { commands: sender, wake },
            addresses,
            counters,
            thread: Some(thread),
        })
    }

    /// Returns a handle for sending commands.
    #[must_use]
    pub fn handle(&self) -> ConnectorHandle {
        self.handle.clone()
    }

    /// The bound addresses with their actual ports, in the order of [`ConnectorConfig::listen`].
    #[must_use]
    pub fn addresses(&self) -> &[SocketAddr] {
        &self.addresses
    }

    /// The counters, which stay readable after the connector stops.
    #[must_use]
    pub fn counters(&self) -> Arc<Counters> {
        Arc::clone(&self.counters)
    }
}

impl Drop for Connector {
    fn drop(&mut self) {
        self.handle.stop();
        if let Some(thread) = self.thread.take()
            && thread.join().is_err()
        {
            tracing::error!("the connector thread panicked");
        }
    }
}

impl ConnectorHandle {
    /// Replaces the configuration. It also applies to handshakes in progress, which fail if their peer was removed.
    /// Pending dials without a path start again if the address of their peer has changed.
    pub fn set_config(&self, config: Arc<PeerConfig>) {
        // Sending fails only if the connector has stopped.
        if self.commands.send(Command::SetConfig(config)).is_ok() {
            self.wake_loop();
        }
    }

    /// Requests lanes. The [`LaneSink`] receives each one, or a [`DialFailed`] that counts it.
    ///
    /// # Errors
    /// [`ConnectorBusy`] if the request was not queued.
    pub fn dial(&self, request: DialRequest) -> Result<(), ConnectorBusy> {
        match self.commands.try_send(Command::Dial(request)) {
            Ok(()) => {
                self.wake_loop();
                Ok(())
            }
            Err(TrySendError::Full(_) | TrySendError::Disconnected(_)) => Err(ConnectorBusy),
        }
    }

    /// Passes an attached lane to the [`LaneSink`], and waits until that has happened. The lane is dropped if its peer is
    /// not configured.
    pub fn attach(&self, lane: AttachedLane) {
        let (done, wait) = bounded(0);
        // Sending fails only if the connector has stopped.
        if self.commands.send(Command::Attach(lane, done)).is_ok() {
            self.wake_loop();
            while wait.recv().is_ok() {}
        }
    }

    /// The eventfd that makes the connector call [`LaneSink::take_dial_commands`].
    #[must_use]
    pub fn waker(&self) -> Arc<EventFd> {
        Arc::clone(&self.wake)
    }

    fn stop(&self) {
        // Sending fails only if the connector has already stopped.
        if self.commands.send(Command::Stop).is_ok() {
            self.wake_loop();
        }
    }

    fn wake_loop(&self) {
        // This fails only if the counter is full, and then the loop wakes up anyway.
        let _ = self.wake.write(1);
    }
}

impl fmt::Display for Direction {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Dialled => "dialled",
            Self::Accepted => "accepted",
        })
    }
}

const COMMAND_QUEUE_LENGTH: usize = 1024;

#[cfg(test)]
mod tests;
