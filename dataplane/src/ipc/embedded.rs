//! A dataplane inside another program, for a temporary node. It has the same workers, connector and job threads as the
//! daemon. Its owner calls it instead of using the setup socket, and uses the rings as control does.
use std::net::TcpListener;
use std::num::NonZero;
use std::os::unix::net::UnixStream;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::ipc::Transport;
use dwcp_abi::wire::CHUNK_BYTES;
use dwcp_engine::paths::Usage;
use dwcp_sys::ipc::WorkerLink;
use dwcp_sys::proactor::{BackendChoice, Options, Preference};
use dwcp_sys::worker_layout::{LANES_MAX, WorkerLayout, default_buffer_bytes, default_workers};

use super::server::{ServeError, instance};
use super::startup::{Running, Settings};
use crate::connector::{AttachedLane, ConnectorConfig, Direction, LaneParameters};
use crate::identity::Identity;
use crate::network::handover::Handover;
use crate::network::peer::PeerName;
use crate::network::recv_mode::RecvMode;
use crate::pipes::Streams;
use crate::runtime_config::{Peer, RuntimeConfig};
use crate::shared::Stores;
use crate::sync_node::Temporary;

/// A running dataplane with at most one peer.
pub struct Embedded {
    running: Running,
    temporary: Arc<Temporary>,
    parameters: LaneParameters,
}

/// The settings of an [`Embedded`] dataplane.
#[derive(Debug)]
pub struct EmbeddedSettings {
    /// The paths that the peer may use.
    pub temporary: Temporary,
    /// Without a listener, the peer cannot dial this node.
    pub listener: Option<TcpListener>,
    /// How many workers, buffers and lanes there are.
    pub scale: Scale,
}

/// The resources of an [`Embedded`] dataplane. Buffers take address space at once, but memory only when they are used.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Scale {
    /// The defaults of a configured node.
    Network,
    /// Half of the CPUs and a few lanes, for each of the two nodes of a local copy.
    Local,
    /// The minimum, for a process with a low limit on memory, threads or open files.
    Small,
}

impl Embedded {
    /// Starts a dataplane that has no peer yet. `state` is its private directory.
    ///
    /// # Errors
    /// Fails if any component cannot be started.
    pub fn start(settings: EmbeddedSettings, identity: &Identity, state: &Path) -> Result<Self, ServeError> {
        let EmbeddedSettings { temporary, listener, scale } = settings;
        let mut connector = ConnectorConfig::new(Vec::new(), instance(), CHUNK_BYTES);
        if let Some(listener) = listener {
            connector.listen.push(connector.listeners.adopt(listener)?);
        }
        let parameters = LaneParameters::of(&connector);
        let streams = Arc::new(Streams::new(state));
        let (mut running, inboxes) =
            Running::start_workers(scale.settings(connector), identity, state, &streams)?;
        if !temporary.forwarded_sockets.is_empty() || !temporary.served_sockets.is_empty() {
            running.start_tunnels(inboxes.tunnels)?;
        }
        Ok(Self { running, temporary: Arc::new(temporary), parameters })
    }

    /// The settings that it shares with its jobs.
    #[must_use]
    pub fn temporary(&self) -> &Temporary {
        &self.temporary
    }

    /// The rings of the workers.
    #[must_use]
    pub fn workers(&self) -> &[WorkerLink] {
        &self.running.link.workers
    }

    /// The parameters that the peer needs for attached lanes.
    #[must_use]
    pub fn lane_parameters(&self) -> LaneParameters {
        self.parameters
    }

    /// Sets the only peer, and the transport settings. If the peer has an address, its lanes are dialled immediately.
    pub fn set_peer(&self, peer: Peer, transport: Transport) {
        let generation = self.running.node.config_generation() + 1;
        let mut config =
            RuntimeConfig { generation, transport, peers: vec![peer], ..RuntimeConfig::default() };
        config.make_temporary(&self.temporary);
        self.running.configure(&Arc::new(config));
    }

    /// Makes a socket a lane to the peer. `agreed` is the result of [`LaneParameters::agree`].
    pub fn attach(
        &self,
        socket: UnixStream,
        handover: Option<Handover>,
        direction: Direction,
        agreed: LaneParameters,
    ) {
        let Some(peer) = self.peer() else { return };
        self.running.connector.handle().attach(AttachedLane { socket, handover, peer, direction, agreed });
    }

    /// The number of established lanes to the peer.
    #[must_use]
    pub fn lanes(&self) -> u16 {
        let node = &self.running.node;
        let peer = self.peer().map(|name| node.peer_id(&name));
        peer.map_or(0, |peer| node.paths.with(|table, _| table.lanes(peer, Usage::Jobs)))
    }

    /// Whether a thread has exited, after which the dataplane is unusable.
    #[must_use]
    pub fn is_broken(&self) -> bool {
        self.running.is_broken()
    }

    /// Stops the workers, and waits for the receiving jobs. No later attempt removes their staged files, so they must do
    /// that now. Partial files that can be resumed stay.
    pub fn stop(self) {
        let node = Arc::clone(&self.running.node);
        self.running.stop();
        node.receive_trees.stop_all();
    }

    fn peer(&self) -> Option<PeerName> {
        self.running.node.config().peers.first().map(|peer| peer.name.clone())
    }
}

impl Scale {
    fn settings(self, connector: ConnectorConfig) -> Settings {
        // Reading the topology would take longer than a small transfer.
        let cpus = std::thread::available_parallelism().map_or(1, NonZero::get);
        let workers = match self {
            Self::Network => default_workers(cpus, Path::new("/sys/class/net")),
            Self::Local => (cpus / 2).clamp(1, LOCAL_WORKERS_MAX),
            Self::Small => 1,
        };
        // Hugepages and registered buffers would take the memory of buffers that are never used.
        let never = Preference::Never;
        Settings {
            layout: WorkerLayout {
                // Several temporary nodes may share a host, and all would choose the same cores.
                cores: vec![None; workers],
                // Zero selects the minimum.
                buffer_bytes: if self == Self::Small { 0 } else { default_buffer_bytes(workers) },
                lanes_max: if self == Self::Network { LANES_MAX } else { 0 },
            },
            is_temporary: true,
            numa_nodes: Vec::new(),
            proactor: Options {
                // io_uring's kernel threads count towards the limit on tasks.
                backend: if dwcp_sys::threads::are_scarce() {
                    BackendChoice::Epoll
                } else {
                    BackendChoice::Auto
                },
                hugepages: never,
                prefault: never,
                registrations: never,
                ..Options::default()
            },
            // Baselines and dictionaries would serve only later runs.
            stores: Stores::default(),
            recv_mode: RecvMode::default(),
            connector,
        }
    }
}

const LOCAL_WORKERS_MAX: usize = 4;
