//! Default values of all keys.
use std::net::{Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;

use crate::access::{CipherSuite, LoopbackRole, Mechanism, TlsVersion};
use crate::address::{CLUSTER_PORT, PEER_PORT};
use crate::fleet::Fleet;
use crate::learning::{Ml, Prediction, SelectorService};
use crate::list::List;
use crate::model::{
    Access, Algorithm, Api, Backend, CircuitBreaker, Class, Classes, Compression, Config, ConflictResolution,
    Congestion, Consensus, ConsensusAlgorithm, Cores, Dataplane, DeltaAlgorithm, Ebpf, Environment, Export,
    ExportPeers, Fairness, Guard, GuardMode, Hugepages, LaneCongestion, Level, LogLevel, Mode, Monitoring,
    Recovery, Security, State, StateBackend, Sync, Transport, Workers,
};
use crate::schedule::Schedule;
use crate::traffic_match::Selectors;
use crate::tunnels::Tunnels;
use crate::units::{ByteSize, Rate};

impl Default for Config {
    fn default() -> Self {
        // `[::]` includes IPv4, and falls back to it on hosts without IPv6.
        let any = |port| SocketAddr::from((Ipv6Addr::UNSPECIFIED, port));
        Self {
            enabled: true,
            version: "1.0.0".into(),
            environment: Environment::Production,
            mode: Mode::Hybrid,
            node_name: String::new(),
            transport: Transport::default(),
            compression: Compression {
                enabled: true,
                algorithm: Algorithm::Zstd,
                level: Level(3),
                enable_adaptive: true,
                ml_enabled: true,
                min_compression_ratio: 1.1,
                enable_delta_encoding: true,
                delta_algorithm: DeltaAlgorithm::Auto,
                baseline_store_size: ByteSize(4 << 30),
                baseline_interval: Duration::from_secs(300),
                max_delta_chain: 10,
                enable_dictionary: true,
                dictionary_update_interval: Duration::from_secs(86_400),
            },
            ml: Ml::default(),
            prediction: Prediction::default(),
            selector: SelectorService::default(),
            monitoring: Monitoring {
                prometheus_enabled: true,
                metrics_port: 9090,
                metrics_path: "/metrics".into(),
                log_level: LogLevel::Info,
                health_check_interval: Environment::Production.health_check_interval(),
            },
            tracing: crate::Tracing::default(),
            resources: crate::Resources::default(),
            rollout: crate::Rollout::default(),
            security: Security {
                enable_tls: true,
                trust_loopback: true,
                loopback_role: LoopbackRole::None,
                rate_limit: 1000,
                certificate_file: "/etc/dwcp/certs/server.crt".into(),
                key_file: "/etc/dwcp/certs/server.key".into(),
                tls_min_version: TlsVersion::Tls13,
                cipher_suites: List(vec![CipherSuite::Aes256Gcm, CipherSuite::Aes128Gcm]),
                enable_mtls: false,
                ca_file: "/etc/dwcp/certs/ca.crt".into(),
                client_cert_required: true,
                mechanisms: List(vec![Mechanism::MutualTls, Mechanism::Jwt, Mechanism::ApiKey]),
                allowed_subjects: List(Vec::new()),
                jwt_ttl: Duration::from_secs(3600),
            },
            circuit_breaker: CircuitBreaker {
                failure_threshold: 5,
                timeout: Duration::from_secs(30),
                success_threshold: 2,
            },
            recovery: Recovery { max_retries: 3, backoff: [1, 2, 4].map(Duration::from_secs).to_vec() },
            state: State::default(),
            api: Api { listen: any(8080), tls_listen: any(8443), socket: PathBuf::new() },
            peer_listen: any(PEER_PORT),
            consensus: Consensus {
                listen: any(CLUSTER_PORT),
                address: String::new(),
                algorithm: ConsensusAlgorithm::Pbft,
                adaptive_mode: false,
                committee_size: 10,
                epoch_positions: 1000,
                election_timeout: Duration::from_secs(1),
                heartbeat_interval: Duration::from_millis(200),
            },
            sync: Sync {
                enabled: false,
                sync_interval: Duration::from_secs(1),
                max_staleness: Duration::from_secs(5),
                convergence_timeout: Duration::from_secs(30),
                conflict_resolution: ConflictResolution::Lww,
            },
            fleet: Fleet::default(),
            dataplane: Dataplane {
                workers: Workers::Auto,
                cores: Cores::Auto,
                backend: Backend::Auto,
                buffer_memory: ByteSize(0),
                hugepages: Hugepages::Auto,
                storage_concurrency: 64,
            },
            tunnels: Tunnels::default(),
            ebpf: Ebpf { enabled: true, pacing: true, cgroup: PathBuf::new() },
            classes: Classes::default(),
            guard: Guard { mode: GuardMode::Off, source_rate: 200, total_rate: 5000 },
            peers: Vec::new(),
            exports: Vec::new(),
            schedules: Vec::new(),
        }
    }
}

impl Default for State {
    fn default() -> Self {
        Self {
            backend: StateBackend::Embedded,
            postgres_url: String::new(),
            postgres_password_file: PathBuf::new(),
            postgres_ca_file: PathBuf::new(),
            keep_transfers: Duration::from_secs(7 * 86_400),
            keep_performance: Duration::from_secs(90 * 86_400),
            keep_allocations: Duration::from_secs(30 * 86_400),
            keep_audit: Duration::ZERO,
        }
    }
}

impl Default for Transport {
    fn default() -> Self {
        Self {
            min_streams: 16,
            max_streams: 256,
            initial_streams: 32,
            // Automatic, because any fixed number is too low for the longest paths or too high for the slowest.
            tcp_streams: 0,
            stream_scaling_factor: 1.5,
            congestion_algorithm: LaneCongestion::Auto,
            fairness: Fairness::Fair,
            // A fixed size disables kernel autotuning and pins megabytes for each of 256 lanes.
            send_buffer_size: ByteSize(0),
            recv_buffer_size: ByteSize(0),
            connect_timeout: Duration::from_secs(30),
            read_timeout: Duration::from_secs(60),
            write_timeout: Duration::from_secs(60),
            enable_pacing: true,
            // A fixed limit would throttle faster links. Long paths are paced at their measured capacity.
            pacing_rate: Rate { bits_per_s: 0 },
            bandwidth_limit: Schedule::default(),
            uplinks: Vec::new(),
            enable_rdma: false,
            rdma_device: String::new(),
            rdma_port: 0,
            rdma_traffic_class: 0,
            rdma_service_level: 0,
            rdma_pkey_index: 0,
        }
    }
}

impl Default for Export {
    fn default() -> Self {
        let (name, path, access) = (String::new(), PathBuf::new(), Access::Read);
        Self {
            name,
            path,
            access,
            peers: ExportPeers::All,
            privileged: false,
            members: None,
            within: None,
            pool: None,
            hook: PathBuf::new(),
            hook_timeout: None,
            append_only: None,
        }
    }
}

impl Default for Class {
    fn default() -> Self {
        let none = Rate { bits_per_s: 0 };
        Self {
            selectors: Selectors::default(),
            flow_rate: none,
            peer_rate: none,
            congestion: Congestion::Host,
            priority: 0,
        }
    }
}
