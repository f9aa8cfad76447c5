//! The public items of `dwcp-api` in release 0.1.0. If this file stops compiling, so do programs written for that release.
//!
//! Do not change it to make it compile: restore the item, or keep the old name as a deprecated alias. A struct that the
//! daemon fills in or that implements `Default` may gain fields.
#![allow(
    dead_code,
    deprecated,
    clippy::too_many_arguments,
    reason = "only compiled, with the release's names"
)]
use std::collections::BTreeMap;
use std::io::{self, Read, Write};
use std::path::Path;
use std::time::Duration;

use dwcp_abi::wire::PatternError;
use dwcp_api::client::*;
use dwcp_api::*;

macro_rules! readable_fields {
    ($($name:ident { $($field:ident: $kind:ty),* })*) => {
        $(const _: fn(&$name) = |value| { $(let _: &$kind = &value.$field;)* };)*
    };
}

macro_rules! struct_literals {
    ($($name:ident { $($field:ident: $kind:ty),* })*) => {
        $(const _: () = { fn build($($field: $kind),*) -> $name { $name { $($field),* } } };)*
    };
}

macro_rules! exhaustive_enums {
    ($($name:ident { $($variant:ident),* })*) => {
        $(const _: fn(&$name) = |value| match value { $($name::$variant { .. } => {})* };)*
    };
}

macro_rules! constants {
    ($($name:path: $kind:ty;)*) => { $(const _: $kind = $name;)* };
}

macro_rules! functions {
    ($($name:path [$($argument:ident: $kind:ty),*] -> $result:ty;)*) => {
        $(const _: () = { fn call($($argument: $kind),*) { let _: $result = $name($($argument),*); } };)*
    };
}

macro_rules! async_functions {
    ($($name:path [$($argument:ident: $kind:ty),*] -> $result:ty;)*) => {
        $(const _: () = { async fn call($($argument: $kind),*) { let _: $result = $name($($argument),*).await; } };)*
    };
}

readable_fields! {
    KeyFigures { id: String, name: String, role: Role, created_at: Timestamp, expires_at: Option<Timestamp> }
    KeyCreated { schema: SchemaName, key: String, figures: KeyFigures }
    KeyList { schema: SchemaName, keys: Vec<KeyFigures> }
    TokenIssued { schema: SchemaName, token: String, id: String, name: String, role: Role, expires_at:
        Timestamp }
    TokenKeyList { schema: SchemaName, keys: Vec<TokenKey>, trouble: Option<String> }
    TokenKey { id: String, created_at: Timestamp, signs: bool }
    AuditQuery { limit: Option<u16>, cursor: Option<String> }
    AuditList { schema: SchemaName, entries: Vec<AuditEntry>, next_cursor: Option<String> }
    AuditEntry { timestamp: Timestamp, who: String, role: String, method: String, path: String, status: u16,
        request_id: String, detail: String }
    BackupVerdict { schema: SchemaName, layout: u64, transfers: u64, unfinished: u64, waits_for_restart: bool
        }
    BaselineList { schema: SchemaName, objects: Vec<BaselineObject>, versions: u64, bytes: u64,
        deleted_versions: u64, deleted_bytes: u64 }
    BaselineObject { path: Option<PathText>, versions: u32, packed: u32, bytes: u64, kept: Timestamp, used:
        Timestamp }
    BaselineQuery { keep_bytes: Option<u64>, unused_seconds: Option<u64>, path: Option<String> }
    CircuitBreakers { schema: SchemaName, node: BreakerFigures, peers: Vec<PeerBreaker> }
    BreakerFigures { state: BreakerState, failures: u64, probes_in_seconds: Option<u64> }
    PeerBreaker { peer: String, breaker: BreakerFigures }
    BreakerResetQuery { peer: Option<String> }
    BreakerReset { schema: SchemaName, previous: BreakerState, state: BreakerState }
    CertificateList { schema: SchemaName, serving: bool, certificates: Vec<CertificateFigures>, findings:
        Vec<CertificateFinding> }
    CertificateFigures { name: String, file: PathText, subject: String, issuer: String, names: Vec<String>,
        valid_from: Timestamp, expires_at: Timestamp, days_left: i64, fingerprint: String, in_use: bool }
    CertificateFinding { id: String, verdict: CertificateVerdict, detail: String, next: Option<String> }
    ClusterMembers { schema: SchemaName, cluster: String, replica: u16, let_go: bool, epoch: u64, algorithm:
        String, members: Vec<ClusterMember> }
    ClusterMember { replica: u16, name: String, address: String, region: String, identity: String, votes:
        bool, trust: Option<f64>, suspect: bool, reached: Option<bool> }
    ClusterNode { node_id: Option<String>, address: Option<String>, region: Option<String> }
    ClusterLeaveQuery { node: Option<String>, force: bool }
    ClusterToken { schema: SchemaName, token: String, peer: String, expires_in_seconds: u64 }
    ClusterState { schema: SchemaName, enabled: bool, carried_bytes: u64, exchange: Option<ExchangeFigures>,
        nodes: Vec<ClusterNodeState> }
    ExchangeFigures { interval_seconds: f64, latency_seconds_p50: Option<f64>, latency_seconds_p99:
        Option<f64>, answered: u64, unanswered: u64, compared: u64, refused: u64, entries: u64, bytes: u64 }
    ClusterNodeState { name: String, replica: u16, address: String, freshness: NodeFreshness, age_seconds:
        Option<f64>, presence: Option<NodePresence>, report: Option<NodeReport>, baseline_names: Vec<String> }
    NodePresence { version: String, since: Timestamp }
    NodeReport { health: HealthStatus, circuit_breaker: BreakerState, streams: u64, transfers: u64,
        throughput_bytes_per_s: Option<f64>, baselines: u64, baseline_bytes: u64 }
    ClusterValue { schema: SchemaName, key: String, value: Option<String>, version: Option<u64>, repeated:
        bool }
    ConsensusStatus { schema: SchemaName, group: String, epoch: u64, algorithm: String, deciding: bool,
        running: bool, position: u64, stable: u64, mark: u64, committee: Vec<u16>, faulty_max: usize, reached:
        u64, messages: ConsensusMessages, leaders_given_up: u64, transfers: u64, conflicts: u64, log_length:
        usize, batches: usize, values: usize, waiting: usize, latency_ms_p50: Option<f64>, latency_ms_p99:
        Option<f64>, trouble: Option<String> }
    ConsensusMessages { sent: u64, received: u64, dropped: u64, refused: u64 }
    ConsensusSuspects { schema: SchemaName, suspects: Vec<ClusterMember> }
    ConfigDocument { schema: SchemaName, source: Option<PathText>, loaded_at: Timestamp, hash: String,
        warnings: Vec<String>, restart_required: Vec<String>, config: serde_json::Value, origins:
        Option<BTreeMap<String, String>> }
    ConfigSection { schema: SchemaName, config: serde_json::Value, origins: Option<BTreeMap<String, String>> }
    ConfigQuery { origin: bool }
    ConfigChangeQuery { dry_run: bool }
    KeyChange { key: String, from: String, to: String }
    ConfigVerdict { schema: SchemaName, valid: bool, findings: Vec<String> }
    Health { status: HealthStatus, version: String, build_version: String, enabled: bool, uptime_seconds: u64,
        components_healthy: bool, unhealthy_components: Vec<String>, recovery_in_progress: bool,
        circuit_breaker: BreakerState, components: Components, error: Option<String>, parts:
        Option<Vec<PartHealth>>, recent_errors: Option<Vec<RecentError>>, configuration:
        Option<ConfigurationStatus>, performance: Option<Performance> }
    Components { transport: ComponentState, compression: ComponentState, circuit_breaker: BreakerState,
        amst_transport: ComponentHealth, hde_compression: ComponentHealth, pba_prediction: ComponentHealth,
        ass_sync: ComponentHealth, acp_consensus: ComponentHealth, itp_placement: ComponentHealth }
    ComponentHealth { status: ComponentState, detail: Option<String> }
    PartHealth { name: String, status: ComponentState, detail: Option<String> }
    RecentError { timestamp: Timestamp, component: String, kind: String, message: String }
    ConfigurationStatus { source: Option<PathText>, dialect: String, loaded_at: Timestamp, hash: String,
        warnings: Vec<String>, restart_required: Vec<String> }
    Performance { throughput_bytes: u64, latency_ms: LatencyMs, error_rate: f64, compression_ratio:
        Option<f64>, active_streams: u32, cpu_percent: f64, memory_bytes: u64 }
    LatencyMs { p50: f64, p95: f64, p99: f64 }
    Ready { ready: bool, reasons: Vec<String> }
    Live { live: bool }
    PerformanceQuery { seconds: Option<u32>, points: Option<u16> }
    PerformanceHistory { schema: SchemaName, points: Vec<PerformancePoint> }
    PerformancePoint { timestamp: Timestamp, seconds: f64, sent_bytes_per_s: u64, received_bytes_per_s: u64,
        requests: u64, errors: u64, compression_ratio: Option<f64>, lanes: u64, latency_p50_ms: Option<f64>,
        latency_p99_ms: Option<f64> }
    AllocationQuery { seconds: Option<u32> }
    AllocationHistory { schema: SchemaName, changes: Vec<AllocationChange> }
    AllocationChange { timestamp: Timestamp, scope: String, name: String, given: bool, rate_bytes_per_s:
        Option<u64>, flow_rate_bytes_per_s: Option<u64>, lanes_min: Option<u64>, lanes_max: Option<u64> }
    LatencyQuery { job: Option<u64>, peer: Option<String> }
    LatencyReport { schema: SchemaName, sent: LatencyBreakdown, received: LatencyBreakdown }
    LatencyBreakdown { chunks: u64, stages: Vec<StageTimes>, total: StageTimes, latest: Vec<ChunkTimes> }
    StageTimes { stage: String, p50_ns: u64, p99_ns: u64, sum_ns: u64 }
    ChunkTimes { worker: u16, peer: Option<String>, job: Option<u64>, bytes: u64, age_ms: u64, stages_ns:
        Vec<u64>, total_ns: u64 }
    ComponentList { schema: SchemaName, components: Vec<ComponentFigures> }
    ComponentFigures { id: String, name: String, function: String, state: ComponentState, detail:
        Option<String> }
    CompressionStats { schema: SchemaName, enabled: bool, algorithm: String, ratio: Option<f64>,
        savings_percent: Option<f64>, bytes_original: u64, bytes_compressed: u64, delta_bytes_original: u64,
        delta_bytes_sent: u64, delta_hit_rate: Option<f64>, delta_chunks_unmade: u64, baselines_synced: u64,
        baseline_bytes: u64, dictionary_size_bytes: u64, algorithms: BTreeMap<String, AlgorithmFigures> }
    AlgorithmFigures { blocks: u64, bytes_in: u64, bytes_out: u64, ratio: f64, ns_per_byte: f64 }
    DrainStatus { schema: SchemaName, draining: bool, drained: bool, under_way: u64, peer_transfers: u64,
        connections: u64, transfers: Vec<TransferUnderWay>, peers: Vec<String>, waiting: u64,
        restore_given_up: bool }
    TransferUnderWay { id: TransferId, peer: String }
    ModeDocument { schema: SchemaName, mode: Mode }
    EventList { schema: SchemaName, events: Vec<NodeEvent> }
    NodeEvent { number: u64, timestamp: Timestamp, level: String, component: String, message: String, fields:
        BTreeMap<String, serde_json::Value> }
    EventQuery { after: Option<u64>, limit: Option<u16>, component: Option<String>, wait: Option<u16> }
    LogLines { schema: SchemaName, lines: Vec<NodeEvent> }
    PeerList { schema: SchemaName, peers: Vec<PeerFigures> }
    PeerFigures { name: String, address: Option<String>, fingerprint: String, state: PeerState,
        circuit_breaker: BreakerState, lanes: u32, encrypted: Option<bool>, changed_at: Option<Timestamp>,
        last_error: Option<String>, last_error_at: Option<Timestamp>, path: Option<PeerPath> }
    PeerPath { mode: PathMode, limit: PathLimit, rtt_us: u32, rtt_min_us: u32, resent_share: f64,
        delivered_bytes_per_s: u64, ceiling_bytes_per_s: Option<u64>, configured_bytes_per_s: Option<u64>,
        congestion: Option<String>, busy_lanes: u16, mode_transitions: u32, measured_at: Timestamp }
    PingAnswer { schema: SchemaName, peer: String, rtt_ns: Option<u64>, error: Option<String> }
    Problem { kind: String, title: String, status: u16, detail: Option<String>, instance: Option<String>,
        request_id: Option<String>, errors: Vec<String>, nearest: Option<String> }
    Stats { schema: SchemaName, cores: Vec<CoreStats>, node: BTreeMap<String, u64>, bpf: BpfStats }
    CoreStats { worker: u16, cpu: Option<u32>, counters: BTreeMap<String, u64> }
    BpfStats { loaded: bool, reason: String, classes: Vec<BpfClass> }
    BpfClass { class: String, direction: String, cpu: u32, packets: u64, bytes: u64 }
    FlowList { schema: SchemaName, followed: bool, total: u64, flows: Vec<FlowFigures> }
    FlowFigures { protocol: String, local: String, remote: String, class: String, state: String, bytes_sent:
        u64, bytes_received: u64, packets_sent: u64, packets_received: u64, rate_bytes_per_s: u64, rtt_us:
        Option<u64>, rtt_min_us: Option<u64>, retransmits: u64, ceiling_bytes_per_s: Option<u64>, idle_ms: u64
        }
    KernelReport { schema: SchemaName, entries: Vec<KernelEntry> }
    KernelEntry { kind: String, name: String, detail: String }
    TransportReport { schema: SchemaName, mode: TransportMode, usable: bool, why: String, entries:
        Vec<KernelEntry> }
    Status { schema: SchemaName, enabled: bool, version: String, phase: String, mode: Mode, node_id: String,
        fingerprint: Option<String>, environment: String, build_version: String, state_directory:
        Option<String>, uptime_seconds: u64, rollout_percentage: u8, drained: bool, peers: PeersTotal,
        dataplane: DataplaneStatus, streams: u32, transfers_active: u64, cores: Vec<CoreFigures> }
    PeersTotal { total: u32, up: u32 }
    DataplaneStatus { connected: bool, pid: Option<u32>, restarts: u64, workers: u16, features: Vec<Feature> }
    Feature { name: String, state: FeatureState, reason: String }
    CoreFigures { worker: u16, cpu: Option<u32>, lanes: u32, bytes_sent: u64, bytes_received: u64,
        send_rate_bytes_per_s: u64, receive_rate_bytes_per_s: u64, busy_ratio: Option<f64> }
    Counts { entries_done: u64, entries_total: u64, bytes_done: u64, bytes_total: u64, bytes_moved: u64,
        bytes_wire: u64, bytes_resent: u64, bytes_resumed: u64, failures: u64 }
    TransferFailure { path: Option<PathText>, error: String, left_out: bool }
    Changes { created: u64, replaced: u64, bytes: u64, deleted: u64, metadata: u64, names: Vec<ChangedName> }
    ChangedName { change: Change, path: PathText }
    Transfer { schema: SchemaName, id: TransferId, direction: Direction, peer: String, sources: Vec<PathText>,
        destination: PathText, options: TransferOptions, state: TransferState, attempt: u32, scanned: bool,
        lanes: u16, counts: Counts, rate_bytes_per_s: u64, ratio: Option<f64>, eta_seconds: Option<u64>,
        created_at: Timestamp, started_at: Option<Timestamp>, finished_at: Option<Timestamp>, elapsed_seconds:
        f64, error: Option<String>, failures: Vec<TransferFailure>, changes: Option<Changes>, notes:
        Vec<String> }
    TransferList { schema: SchemaName, transfers: Vec<Transfer>, next_cursor: Option<String> }
    TransferQuery { state: Option<TransferState>, peer: Option<String>, limit: Option<u16>, cursor:
        Option<String> }
    TransferOptions { streams: u16, skip_unchanged: bool, checksum: bool, delete: bool, dry_run: bool,
        hard_links: bool, xattrs: bool, acls: bool, owner: bool, group: bool, numeric_ids: bool, devices:
        bool, specials: bool, one_file_system: bool, priority: Priority, bandwidth_limit: String, filters:
        Vec<Filter> }
    TransferChange { priority: Option<Priority>, bandwidth_limit: Option<String> }
    PatternRefused { pattern: PathText, reason: PatternError }
    TunnelList { schema: SchemaName, tunnels: Vec<TunnelFigures>, peers: Vec<TunnelPeer> }
    TunnelAnswer { schema: SchemaName, tunnel: TunnelFigures }
    TunnelFigures { listen: String, peer: String, target: String, origin: TunnelOrigin, state: TunnelState,
        last_error: Option<String>, last_error_at: Option<Timestamp>, connections: u32, connections_total:
        u64, refused_total: u64, bytes_sent: u64, bytes_received: u64 }
    TunnelPeer { peer: String, lanes: u16, lanes_lost: u64, rtt_us: Option<u32>, begun_connections: u32,
        accepted_connections: u32, accepted_total: u64, refused_total: u64, bytes_sent: u64, bytes_received:
        u64 }
}

struct_literals! {
    KeyRequest { name: String, role: Role, ttl_seconds: Option<u64> }
    TokenRequest { name: String, role: Role, ttl_seconds: Option<u64> }
    Https { authority: String, trust: Option<Trust>, login: Option<Login> }
    ClusterJoinRequest { peer: String, token: String, node_id: Option<String>, address: Option<String>,
        region: Option<String> }
    ClusterPut { value: String, expected_version: Option<u64> }
    ConsensusChange { algorithm: String }
    ConfigChange { schema: SchemaName, dry_run: bool, hash: String, changes: Vec<KeyChange>, applied:
        Vec<String>, restart_required: Vec<String>, warnings: Vec<String> }
    ConfigText { text: String }
    TransferRequest { direction: Direction, peer: String, sources: Vec<PathText>, destination: PathText,
        options: TransferOptions }
    TunnelRequest { listen: String, peer: String, target: String }
    TunnelQuery { listen: String }
}

exhaustive_enums! {
    Role { Read, Operate, Admin }
    CertificateVerdict { Ok, Warn, Fail }
    ClientError { Unreachable, Permission, Certificate, Https, Timeout, Gone, Lost, Refused, Status, Decode,
        Schema, TooLong, Output, Utf8, Address, Stream, NotLocal, Ended }
    TransferEvent { Progress, Finished }
    Trust { Fingerprint, Signers }
    Login { Bearer, Certificate }
    Endpoint { Unix, Tcp, Https }
    NodeFreshness { Fresh, Stale, Unheard }
    HealthStatus { Healthy, Degraded, Unhealthy }
    ComponentState { Healthy, Degraded, Unhealthy, Recovering, Starting, Disabled }
    BreakerState { Closed, HalfOpen, Open }
    PathTextError { Empty, TooLong, Nul, Base64 }
    PathMode { Datacenter, Internet }
    PathLimit { Unknown, Short, Searching, Queue, Loss, Room, Demand, Configured, Receiver, Buffer, Losses,
        Silent }
    PeerState { Up, Idle, Down }
    TransportMode { Rdma }
    Mode { Datacenter, Internet, Hybrid }
    FeatureState { On, Off, Unavailable }
    TransferState { Queued, Connecting, Running, Finishing, Interrupted, Paused, Done, Partial, Failed,
        Cancelled }
    Change { Created, Replaced, Deleted, Metadata }
    Direction { Send, Fetch }
    Priority { High, Normal, Low }
    Filter { Include, Exclude }
    TunnelOrigin { Configuration, Operator }
    TunnelState { Listening, Failed, Waiting }
}

constants! {
    Role::ALL: [Role; 3];
    CERTIFICATE_WARNING_DAYS: i64;
    TransferEvents::IDLE_MAX: Duration;
    Client::RETURN_TIMEOUT: Duration;
    PerformanceQuery::SECONDS_DEFAULT: u32;
    PerformanceQuery::SECONDS: std::ops::RangeInclusive<u32>;
    PerformanceQuery::POINTS_DEFAULT: u16;
    PerformanceQuery::POINTS: std::ops::RangeInclusive<u16>;
    AllocationQuery::SECONDS_DEFAULT: u32;
    AllocationQuery::LIMIT: u16;
    EventQuery::LIMIT_MAX: u16;
    EventQuery::LIMIT_DEFAULT: u16;
    EventQuery::WAIT_MAX: u16;
    PATH_BYTES_MAX: usize;
    paths::HEALTH: &str;
    paths::READY: &str;
    paths::READY_ALIASES: [&str; 2];
    paths::LIVE: &str;
    paths::LIVE_ALIASES: [&str; 2];
    paths::METRICS: &str;
    paths::STATUS: &str;
    paths::STATS: &str;
    paths::STATS_PATTERN: &str;
    paths::FLOWS: &str;
    paths::KERNEL: &str;
    paths::DEBUG_TRANSPORT: &str;
    paths::DEBUG_LATENCY: &str;
    paths::HISTORY_PERFORMANCE: &str;
    paths::HISTORY_ALLOCATIONS: &str;
    paths::PEERS: &str;
    paths::PEER_PATTERN: &str;
    paths::EXPORT_PATTERN: &str;
    paths::CONFIG: &str;
    paths::CONFIG_EFFECTIVE: &str;
    paths::CONFIG_VALIDATE: &str;
    paths::CONFIG_RELOAD: &str;
    paths::AMST_CONFIG: &str;
    paths::HDE_CONFIG: &str;
    paths::HDE_STATS: &str;
    paths::HDE_BASELINES: &str;
    paths::COMPONENTS: &str;
    paths::MODE: &str;
    paths::DRAIN: &str;
    paths::EVENTS: &str;
    paths::LOGS: &str;
    paths::BACKUP: &str;
    paths::RESTORE: &str;
    paths::AUTH_KEYS: &str;
    paths::AUTH_KEY_PATTERN: &str;
    paths::CERTIFICATES: &str;
    paths::AUTH_TOKEN: &str;
    paths::AUTH_TOKEN_KEYS: &str;
    paths::AUDIT: &str;
    paths::VERSION: &str;
    paths::OPENAPI: &str;
    paths::BREAKERS: &str;
    paths::BREAKER_STATE: &str;
    paths::BREAKER_RESET: &str;
    paths::TRANSFERS: &str;
    paths::TRANSFER_PATTERN: &str;
    paths::TRANSFER_PAUSE_PATTERN: &str;
    paths::TRANSFER_RESUME_PATTERN: &str;
    paths::TRANSFER_EVENTS_PATTERN: &str;
    paths::TUNNELS: &str;
    paths::CLUSTER: &str;
    paths::CLUSTER_MEMBERS: &str;
    paths::CLUSTER_TOKEN: &str;
    paths::CLUSTER_STATE: &str;
    paths::CLUSTER_VALUES: &str;
    paths::CLUSTER_VALUE_PATTERN: &str;
    paths::CONSENSUS_PATTERN: &str;
    paths::CONSENSUS_SUSPECTS_PATTERN: &str;
    paths::PING_PATTERN: &str;
    Problem::CONTENT_TYPE: &str;
    Problem::UNKNOWN_PEER: &str;
    Problem::UNKNOWN_TRANSFER: &str;
    Problem::UNKNOWN_TUNNEL: &str;
    Problem::UNKNOWN_KEY: &str;
    Problem::UNKNOWN_ENDPOINT: &str;
    Problem::INVALID_REQUEST: &str;
    Problem::FINISHED: &str;
    Problem::PERMISSION: &str;
    Problem::UNAUTHENTICATED: &str;
    Problem::RATE_LIMITED: &str;
    Problem::CONFIGURATION: &str;
    Problem::CONFLICT: &str;
    Problem::REFUSED: &str;
    FAILURES_MAX: usize;
    EVENT_PROGRESS: &str;
    EVENT_FINISHED: &str;
    TransferState::ALL: [TransferState; 10];
    TransferQuery::LIMIT_DEFAULT: u16;
    TransferQuery::LIMIT_MAX: u16;
    SOURCES_MAX: usize;
    STREAM_PATH: &str;
    Priority::ALL: [Priority; 3];
}

functions! {
    Role::name [this: Role] -> &'static str;
    ClientError::is_passing [this: &ClientError] -> bool;
    Client::new [endpoint: Endpoint, timeout: Duration] -> Client;
    Client::endpoint [this: &Client] -> &Endpoint;
    Client::reports [this: &Client, id: TransferId, return_timeout: Duration] -> Reports;
    Streaming::failure [this: Streaming] -> Option<io::Error>;
    HealthStatus::name [this: HealthStatus] -> &'static str;
    BreakerState::name [this: BreakerState] -> &'static str;
    PathText::new [bytes: impl Into<Vec<u8>>] -> Result<PathText, PathTextError>;
    PathText::stream [] -> PathText;
    PathText::as_bytes [this: &PathText] -> &[u8];
    PathText::as_path [this: &PathText] -> &Path;
    paths::transfer [id: TransferId] -> String;
    paths::transfer_pause [id: TransferId] -> String;
    paths::transfer_resume [id: TransferId] -> String;
    paths::transfer_events [id: TransferId] -> String;
    paths::cluster_value [key: &str] -> String;
    paths::consensus [group: &str] -> String;
    PathLimit::verdict [this: PathLimit] -> &'static str;
    PeerState::name [this: PeerState] -> &'static str;
    Problem::new [kind: &str, title: &str, status: u16, detail: impl Into<String>] -> Problem;
    SchemaName::new [name: &'static str] -> SchemaName;
    SchemaName::as_str [this: &SchemaName] -> &str;
    Mode::name [this: Mode] -> &'static str;
    FeatureState::name [this: FeatureState] -> &'static str;
    Timestamp::from_unix_ms [unix_ms: u64] -> Timestamp;
    Timestamp::unix_ms [this: Timestamp] -> u64;
    TransferState::is_final [this: TransferState] -> bool;
    TransferState::name [this: TransferState] -> &'static str;
    Change::name [this: Change] -> &'static str;
    Transfer::title [this: &Transfer] -> &PathText;
    Direction::name [this: Direction] -> &'static str;
    TransferRequest::is_stream [this: &TransferRequest] -> bool;
    Priority::name [this: Priority] -> &'static str;
    Filter::pattern [this: &Filter] -> &PathText;
    Filter::check [this: &Filter] -> Result<(), PatternRefused>;
    is_stream [direction: Direction, sources: &[PathText], destination: &PathText] -> bool;
    TunnelState::name [this: TunnelState] -> &'static str;
    TunnelOrigin::name [this: TunnelOrigin] -> &'static str;
}

async_functions! {
    Client::init_cluster [this: &Client, node: &ClusterNode] -> Result<ClusterMembers, ClientError>;
    Client::cluster_members [this: &Client] -> Result<ClusterMembers, ClientError>;
    Client::cluster_state [this: &Client] -> Result<ClusterState, ClientError>;
    Client::join_cluster [this: &Client, request: &ClusterJoinRequest] -> Result<ClusterMembers, ClientError>;
    Client::remove_from_cluster [this: &Client, node: &str] -> Result<ClusterMembers, ClientError>;
    Client::leave_cluster [this: &Client] -> Result<ClusterMembers, ClientError>;
    Client::forget_cluster [this: &Client] -> Result<ClusterMembers, ClientError>;
    Client::cluster_token [this: &Client] -> Result<ClusterToken, ClientError>;
    Client::cluster_value [this: &Client, key: &str] -> Result<ClusterValue, ClientError>;
    Client::put_cluster_value [this: &Client, key: &str, put: &ClusterPut] -> Result<ClusterValue,
        ClientError>;
    Client::delete_cluster_value [this: &Client, key: &str] -> Result<ClusterValue, ClientError>;
    Client::consensus [this: &Client] -> Result<ConsensusStatus, ClientError>;
    Client::change_consensus [this: &Client, change: &ConsensusChange] -> Result<ConsensusStatus,
        ClientError>;
    Client::consensus_suspects [this: &Client] -> Result<ConsensusSuspects, ClientError>;
    TransferEvents::next [this: &mut TransferEvents] -> Result<Option<TransferEvent>, ClientError>;
    Client::health [this: &Client] -> Result<Health, ClientError>;
    Client::ready [this: &Client] -> Result<Ready, ClientError>;
    Client::metrics [this: &Client] -> Result<String, ClientError>;
    Client::status [this: &Client] -> Result<Status, ClientError>;
    Client::stats [this: &Client] -> Result<Stats, ClientError>;
    Client::compression_stats [this: &Client] -> Result<CompressionStats, ClientError>;
    Client::peers [this: &Client] -> Result<PeerList, ClientError>;
    Client::config [this: &Client] -> Result<ConfigDocument, ClientError>;
    Client::transfers [this: &Client, query: &TransferQuery] -> Result<TransferList, ClientError>;
    Client::transfer [this: &Client, id: TransferId] -> Result<Transfer, ClientError>;
    Client::create_transfer [this: &Client, request: &TransferRequest] -> Result<Transfer, ClientError>;
    Client::create_transfer_once [this: &Client, request: &TransferRequest, key: &str] -> Result<Transfer,
        ClientError>;
    Client::cancel_transfer [this: &Client, id: TransferId] -> Result<Transfer, ClientError>;
    Client::change_transfer [this: &Client, id: TransferId, change: &TransferChange] -> Result<Transfer,
        ClientError>;
    Client::pause_transfer [this: &Client, id: TransferId] -> Result<Transfer, ClientError>;
    Client::resume_transfer [this: &Client, id: TransferId] -> Result<Transfer, ClientError>;
    Client::follow_transfer [this: &Client, id: TransferId] -> Result<TransferEvents, ClientError>;
    Client::wait_for [this: &Client, id: TransferId] -> Result<Transfer, ClientError>;
    Client::circuit_breakers [this: &Client] -> Result<CircuitBreakers, ClientError>;
    Client::reset_circuit_breaker [this: &Client, peer: Option<&str>] -> Result<BreakerReset, ClientError>;
    Client::ping [this: &Client, peer: &str] -> Result<PingAnswer, ClientError>;
    Client::baselines [this: &Client] -> Result<BaselineList, ClientError>;
    Client::prune_baselines [this: &Client, query: &BaselineQuery] -> Result<BaselineList, ClientError>;
    Client::tunnels [this: &Client] -> Result<TunnelList, ClientError>;
    Client::add_tunnel [this: &Client, request: &TunnelRequest] -> Result<TunnelAnswer, ClientError>;
    Client::remove_tunnel [this: &Client, listen: &str] -> Result<TunnelList, ClientError>;
    Client::flows [this: &Client] -> Result<FlowList, ClientError>;
    Client::kernel [this: &Client] -> Result<KernelReport, ClientError>;
    Client::rdma [this: &Client] -> Result<TransportReport, ClientError>;
    Client::performance_history [this: &Client, query: &PerformanceQuery] -> Result<PerformanceHistory,
        ClientError>;
    Client::allocation_history [this: &Client, query: &AllocationQuery] -> Result<AllocationHistory,
        ClientError>;
    Client::latency [this: &Client, query: &LatencyQuery] -> Result<LatencyReport, ClientError>;
    Client::health_verbose [this: &Client] -> Result<Health, ClientError>;
    Client::components [this: &Client] -> Result<ComponentList, ClientError>;
    Client::config_with_origins [this: &Client] -> Result<ConfigDocument, ClientError>;
    Client::set_config [this: &Client, changes: &serde_json::Map<String, serde_json::Value>, dry_run: bool] ->
        Result<ConfigChange, ClientError>;
    Client::set_entry [this: &Client, pattern: &str, name: &str, entry: Option<&serde_json::Value>] ->
        Result<ConfigChange, ClientError>;
    Client::reload_config [this: &Client, dry_run: bool] -> Result<ConfigChange, ClientError>;
    Client::drain_status [this: &Client] -> Result<DrainStatus, ClientError>;
    Client::drain [this: &Client] -> Result<DrainStatus, ClientError>;
    Client::undrain [this: &Client] -> Result<DrainStatus, ClientError>;
    Client::events [this: &Client, query: &EventQuery] -> Result<EventList, ClientError>;
    Client::logs [this: &Client, query: &EventQuery] -> Result<LogLines, ClientError>;
    Client::api_keys [this: &Client] -> Result<KeyList, ClientError>;
    Client::create_api_key [this: &Client, request: &KeyRequest] -> Result<KeyCreated, ClientError>;
    Client::revoke_api_key [this: &Client, id: &str] -> Result<KeyList, ClientError>;
    Client::certificates [this: &Client] -> Result<CertificateList, ClientError>;
    Client::issue_token [this: &Client, request: &TokenRequest] -> Result<TokenIssued, ClientError>;
    Client::token_keys [this: &Client] -> Result<TokenKeyList, ClientError>;
    Client::rotate_token_keys [this: &Client] -> Result<TokenKeyList, ClientError>;
    Client::audit [this: &Client, query: &AuditQuery] -> Result<AuditList, ClientError>;
    Client::back_up [this: &Client, target: &mut impl std::io::Write] -> Result<u64, ClientError>;
    Client::restore [this: &Client, copy: Vec<u8>, dry_run: bool] -> Result<BackupVerdict, ClientError>;
    Reports::next [this: &mut Reports] -> Result<Option<TransferEvent>, ClientError>;
    Streaming::end [this: Streaming] -> io::Result<u64>;
    Client::send_from [this: &Client, reader: impl Read + Send + 'static, peer: &str, destination: PathText]
        -> Result<Transfer, ClientError>;
    Client::bring [this: &Client, request: &TransferRequest, reader: impl Read + Send + 'static] ->
        Result<(Transfer, Streaming), ClientError>;
    Client::take [this: &Client, request: &TransferRequest, writer: impl Write + Send + 'static] ->
        Result<(Transfer, Streaming), ClientError>;
}
