//! The configuration types. Used by control (which derives the dataplane's runtime configuration), the dataplane's
//! command line and `dwcp config`. The loader tracks the origin of each value separately.
mod values;

use std::net::{IpAddr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::access::{CipherSuites, LoopbackRole, Mechanisms, Subjects, TlsVersion};
use crate::fleet::Fleet;
use crate::learning::{Ml, Prediction, SelectorService};
use crate::list::Addresses;
use crate::member_selector::MemberSelector;
use crate::resources::Resources;
use crate::rollout::Rollout;
use crate::schedule::Schedule;
use crate::tracing::Tracing;
use crate::traffic_match::Selectors;
use crate::tunnels::Tunnels;
use crate::units::{ByteSize, Rate};
use crate::value::choices;

/// The complete configuration of a node.
#[derive(Debug, Clone, PartialEq)]
pub struct Config {
    /// If false, the node keeps running but transfers no data.
    pub enabled: bool,
    /// Version of the configuration, echoed by `/health`.
    pub version: String,
    /// The deployment environment, which selects some defaults.
    pub environment: Environment,
    /// The type of network.
    pub mode: Mode,
    /// `node.name`; empty means the host name.
    pub node_name: String,
    /// Lanes.
    pub transport: Transport,
    /// Compression.
    pub compression: Compression,
    /// The modes of the learned components.
    pub ml: Ml,
    /// Bandwidth prediction.
    pub prediction: Prediction,
    /// The compression selector's own HTTP listener.
    pub selector: SelectorService,
    /// Metrics and logs.
    pub monitoring: Monitoring,
    /// Trace export.
    pub tracing: Tracing,
    /// Upper limits on CPUs, memory and the network.
    pub resources: Resources,
    /// The share of transfers for the learned models, and the notification of rollbacks.
    pub rollout: Rollout,
    /// TLS, authentication and roles.
    pub security: Security,
    /// Circuit breaker thresholds.
    pub circuit_breaker: CircuitBreaker,
    /// Retries of failed components.
    pub recovery: Recovery,
    /// The state store and its retention periods.
    pub state: State,
    /// HTTP.
    pub api: Api,
    /// Address of the peer port.
    pub peer_listen: SocketAddr,
    /// Cluster consensus.
    pub consensus: Consensus,
    /// Status gossip between cluster members.
    pub sync: Sync,
    /// Orders and placement.
    pub fleet: Fleet,
    /// Threads and memory of the dataplane.
    pub dataplane: Dataplane,
    /// TCP tunnels through peers.
    pub tunnels: Tunnels,
    /// eBPF programs.
    pub ebpf: Ebpf,
    /// Traffic classes.
    pub classes: Classes,
    /// Rate limits for unknown addresses at the peer port.
    pub guard: Guard,
    /// The nodes that this node accepts connections from and connects to.
    pub peers: Vec<Peer>,
    /// Directories that peers may use.
    pub exports: Vec<Export>,
    /// Transfers that this node starts by itself.
    pub schedules: Vec<crate::ScheduledJob>,
}

/// `transport.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Transport {
    pub min_streams: u16,
    pub max_streams: u16,
    pub initial_streams: u16,
    pub tcp_streams: u16,
    pub stream_scaling_factor: f64,
    pub congestion_algorithm: LaneCongestion,
    pub fairness: Fairness,
    pub send_buffer_size: ByteSize,
    pub recv_buffer_size: ByteSize,
    pub connect_timeout: Duration,
    pub read_timeout: Duration,
    pub write_timeout: Duration,
    pub enable_pacing: bool,
    pub pacing_rate: Rate,
    pub bandwidth_limit: Schedule,
    pub uplinks: Vec<Uplink>,
    pub enable_rdma: bool,
    pub rdma_device: String,
    pub rdma_port: u16,
    pub rdma_traffic_class: u16,
    pub rdma_service_level: u16,
    pub rdma_pkey_index: u16,
}

/// One of `transport.uplinks`. It has an interface, a source address or both.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Uplink {
    pub name: String,
    /// Empty = any interface.
    pub interface: String,
    pub source: Option<IpAddr>,
    pub bandwidth_limit: Schedule,
    pub standby: bool,
}

/// `compression.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Compression {
    pub enabled: bool,
    pub algorithm: Algorithm,
    pub level: Level,
    pub enable_adaptive: bool,
    pub ml_enabled: bool,
    pub min_compression_ratio: f64,
    pub enable_delta_encoding: bool,
    pub delta_algorithm: DeltaAlgorithm,
    pub baseline_store_size: ByteSize,
    pub baseline_interval: Duration,
    pub max_delta_chain: u16,
    pub enable_dictionary: bool,
    pub dictionary_update_interval: Duration,
}

/// `monitoring.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Monitoring {
    pub prometheus_enabled: bool,
    pub metrics_port: u16,
    pub metrics_path: String,
    pub log_level: LogLevel,
    pub health_check_interval: Duration,
}

/// `security.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Security {
    pub enable_tls: bool,
    pub trust_loopback: bool,
    pub loopback_role: LoopbackRole,
    /// Requests a minute for each client; 0 = no limit.
    pub rate_limit: u32,
    /// The certificate of the HTTPS interface.
    pub certificate_file: PathBuf,
    pub key_file: PathBuf,
    pub tls_min_version: TlsVersion,
    pub cipher_suites: CipherSuites,
    /// Ask clients of the HTTPS interface for certificates.
    pub enable_mtls: bool,
    /// The certificate authorities for client certificates.
    pub ca_file: PathBuf,
    pub client_cert_required: bool,
    pub mechanisms: Mechanisms,
    pub allowed_subjects: Subjects,
    /// Maximum lifetime of a token.
    pub jwt_ttl: Duration,
}

/// `circuit_breaker.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct CircuitBreaker {
    pub failure_threshold: u32,
    pub timeout: Duration,
    pub success_threshold: u32,
}

/// `recovery.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Recovery {
    pub max_retries: u32,
    pub backoff: Vec<Duration>,
}

/// `state.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct State {
    pub backend: StateBackend,
    pub postgres_url: String,
    /// Empty = no password.
    pub postgres_password_file: PathBuf,
    /// Empty = the URL decides.
    pub postgres_ca_file: PathBuf,
    pub keep_transfers: Duration,
    pub keep_performance: Duration,
    pub keep_allocations: Duration,
    pub keep_audit: Duration,
}

/// `api.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Api {
    pub listen: SocketAddr,
    pub tls_listen: SocketAddr,
    /// Empty = `control.sock` in the runtime directory.
    pub socket: PathBuf,
}

/// `consensus.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Consensus {
    pub listen: SocketAddr,
    /// Empty = the address of `listen`, unless that is a wildcard.
    pub address: String,
    pub algorithm: ConsensusAlgorithm,
    pub adaptive_mode: bool,
    pub committee_size: u16,
    pub epoch_positions: u32,
    pub election_timeout: Duration,
    pub heartbeat_interval: Duration,
}

/// `sync.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Sync {
    pub enabled: bool,
    pub sync_interval: Duration,
    pub max_staleness: Duration,
    pub convergence_timeout: Duration,
    pub conflict_resolution: ConflictResolution,
}

/// `dataplane.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Dataplane {
    pub workers: Workers,
    pub cores: Cores,
    pub backend: Backend,
    pub buffer_memory: ByteSize,
    pub hugepages: Hugepages,
    pub storage_concurrency: u16,
}

/// `ebpf.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Ebpf {
    pub enabled: bool,
    pub pacing: bool,
    /// Empty = the node's own cgroup.
    pub cgroup: PathBuf,
}

/// `classes.*`
#[derive(Debug, Clone, PartialEq, Default)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Classes {
    pub bulk: Class,
    pub tunnel: Class,
    pub control: Class,
    pub consensus: Class,
}

impl Classes {
    /// All classes with their names.
    #[must_use]
    pub fn named(&self) -> [(&'static str, &Class); 4] {
        [
            ("bulk", &self.bulk),
            ("tunnel", &self.tunnel),
            ("control", &self.control),
            ("consensus", &self.consensus),
        ]
    }
}

/// One of `classes.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Class {
    pub selectors: Selectors,
    pub flow_rate: Rate,
    pub peer_rate: Rate,
    pub congestion: Congestion,
    pub priority: u16,
}

/// `guard.*`
#[derive(Debug, Clone, PartialEq)]
#[expect(missing_docs, reason = "the key table documents every field where operators read it")]
pub struct Guard {
    pub mode: GuardMode,
    pub source_rate: u32,
    pub total_rate: u32,
}

/// One of `peers:`.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub struct Peer {
    /// Unique name, used as `NAME:PATH`.
    pub name: String,
    /// `host:port` to dial; empty if only the peer can connect.
    pub address: String,
    /// Further addresses to dial; empty if `address` is.
    pub addresses: Addresses,
    /// SHA-256 of its certificate.
    pub identity: Identity,
    /// The rate limit for sending to this peer.
    pub bandwidth_limit: Schedule,
    /// Whether lanes to this peer are kept open at all times.
    pub stay_connected: bool,
    /// Whether only the exports and tunnel rules that name this peer apply to it.
    pub named_only: bool,
}

/// One of `exports:`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Export {
    /// Unique name.
    pub name: String,
    /// Absolute path of the directory.
    pub path: PathBuf,
    /// What peers may do.
    pub access: Access,
    /// The peers allowed to access this export.
    pub peers: ExportPeers,
    /// Whether peers may also set owners, set-user-ID bits, devices and privileged extended attributes.
    pub privileged: bool,
    /// The cluster members allowed to access this export; `None` allows none.
    pub members: Option<MemberSelector>,
    /// The only members that may receive its data; `None` sets no restriction.
    pub within: Option<MemberSelector>,
    /// If set, the export is a pool that holds copies of data sets up to this size.
    pub pool: Option<ByteSize>,
    /// The program that runs after each arrival; empty if there is none.
    pub hook: PathBuf,
    /// How long the hook may run; `None` selects [`Export::HOOK_TIMEOUT`].
    pub hook_timeout: Option<Duration>,
    /// If set, peers may only add snapshots, and none is removed before it has this age.
    pub append_only: Option<Duration>,
}

impl Export {
    /// The default of `hook_timeout`.
    pub const HOOK_TIMEOUT: Duration = Duration::from_secs(60);

    /// Whether this export is append-only, and `other` could change its snapshots if their directories overlap.
    #[must_use]
    pub fn is_undermined_by(&self, other: &Self) -> bool {
        let is_twin = other.path == self.path && other.append_only == self.append_only;
        self.append_only.is_some() && (other.access != Access::Read || other.pool.is_some()) && !is_twin
    }

    /// Applies the default of an absent `peers` key. An export that was created for members or as a pool must not also
    /// open to every configured peer.
    pub(crate) fn apply_default_peers(&mut self) {
        if self.members.is_some() || self.pool.is_some() {
            self.peers = ExportPeers::Only(Vec::new());
        }
    }
}

/// The peers allowed to access an export.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum ExportPeers {
    /// Every configured peer. Cluster members are not included.
    All,
    /// Only the named peers.
    Only(Vec<String>),
}

/// SHA-256 of a node's certificate, written `sha256:` and 64 hexadecimal digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default)]
pub struct Identity(pub [u8; 32]);

/// `compression.level`, 1 to 22; also `fast` (1), `balanced` (3), `high` (9), `max` (19).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Level(pub u8);

/// `dataplane.workers`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Workers {
    /// One per core available to the dataplane.
    Auto,
    /// A fixed number.
    Count(u16),
}

/// `dataplane.cores`.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Cores {
    /// Chosen from the topology.
    Auto,
    /// The listed cores, with one worker each.
    List(Vec<u16>),
}

choices! {
    /// The deployment environment.
    pub enum Environment { Production = "production", Staging = "staging", Development = "development", }
    /// The type of network.
    pub enum Mode { Hybrid = "hybrid", Datacenter = "datacenter", Internet = "internet", }
    /// The consensus protocol of a cluster.
    pub enum ConsensusAlgorithm { Pbft = "pbft", Bullshark = "bullshark", TPbft = "tpbft", ProBft = "probft", Raft = "raft", }
    /// How concurrent writes are resolved.
    pub enum ConflictResolution { Lww = "lww", }
    /// Congestion control of the lanes.
    pub enum LaneCongestion { Auto = "auto", Bbr = "bbr", Cubic = "cubic", Reno = "reno", Host = "host", }
    /// How a bottleneck is shared with other traffic.
    pub enum Fairness { Background = "background", Fair = "fair", Aggressive = "aggressive", }
    /// Congestion control of a class's connections.
    pub enum Congestion { Bbr = "bbr", Cubic = "cubic", Reno = "reno", Host = "host", }
    /// Codec.
    pub enum Algorithm { None = "none", Lz4 = "lz4", Snappy = "snappy", Zstd = "zstd", ZstdMax = "zstd-max", }
    /// The delta encoding algorithm.
    pub enum DeltaAlgorithm { Auto = "auto", Anchors = "anchors", }
    /// Minimum severity of logged messages.
    pub enum LogLevel { Trace = "trace", Debug = "debug", Info = "info", Warn = "warn", Error = "error", }
    /// What peers may do below an export.
    pub enum Access { Read = "read", Write = "write", ReadWrite = "read-write", }
    /// The dataplane's I/O interface.
    pub enum Backend { Auto = "auto", IoUring = "io_uring", Epoll = "epoll", }
    /// Where state is kept.
    pub enum StateBackend { Embedded = "embedded", Postgres = "postgres", }
    /// Whether the buffer pool may use hugepages.
    pub enum Hugepages { Auto = "auto", Never = "never", }
    /// Whether the peer port is guarded.
    pub enum GuardMode { Off = "off", On = "on", Force = "force", }
}

impl Environment {
    /// Default of `monitoring.health_check_interval`.
    #[must_use]
    pub fn health_check_interval(self) -> Duration {
        Duration::from_secs(match self {
            Self::Production => 10,
            Self::Staging => 30,
            Self::Development => 60,
        })
    }
}
