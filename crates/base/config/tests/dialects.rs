//! Loads a complete file of each dialect. Its keys must keep their meaning, and each ignored key must produce a
//! warning.
use dwcp_config::{Algorithm, ConsensusAlgorithm, Loaded, Mode, load};

/// `name` determines which companion files are read.
fn loaded(name: &str, text: &str) -> Loaded {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join(name);
    std::fs::write(&file, text).unwrap();
    load(Some(&file), []).unwrap_or_else(|findings| panic!("{findings}"))
}

fn without_effect(loaded: &Loaded) -> Vec<&str> {
    let ignored =
        loaded.warnings.iter().filter(|warning| warning.message.starts_with("has no effect here: "));
    ignored.map(|warning| warning.key.as_str()).collect()
}

#[test]
fn the_first_dialect() {
    let loaded = loaded("dwcp.production.yaml", FIRST);
    let config = &loaded.config;
    assert!(!config.enabled && config.security.enable_mtls && config.transport.enable_rdma);
    assert_eq!((config.transport.initial_streams, config.transport.max_streams), (64, 256));
    assert_eq!(config.transport.pacing_rate.bytes_per_s(), 1_250_000_000);
    assert_eq!(config.environment.as_str(), "production");
    assert_eq!(without_effect(&loaded), ["compression.adaptive_threshold"]);
}

const FIRST: &str = "\
dwcp:
  enabled: false
  transport:
    min_streams: 16
    max_streams: 256
    initial_streams: 64
    stream_scaling_factor: 1.5
    congestion_algorithm: bbr
    connect_timeout: 30s
    read_timeout: 60s
    write_timeout: 60s
    enable_rdma: true
    enable_pacing: true
    pacing_rate: 10000000000
  compression:
    enabled: true
    algorithm: zstd
    level: 3
    enable_delta_encoding: true
    baseline_interval: 5m
    max_delta_chain: 10
    enable_dictionary: true
    adaptive_threshold: 3.0
  monitoring:
    prometheus_enabled: true
    metrics_port: 9090
    metrics_path: /metrics
    log_level: info
    health_check_interval: 30s
    enable_tracing: false
    tracing_sample_rate: 0.01
  security:
    enable_tls: true
    enable_mtls: true
";

#[test]
fn the_second_dialect() {
    let loaded = loaded("config.yaml", SECOND);
    let config = &loaded.config;
    assert_eq!(config.version, "2.0");
    assert_eq!((config.transport.send_buffer_size.0, config.compression.level.0), (16 << 20, 3));
    assert_eq!(config.consensus.algorithm, ConsensusAlgorithm::Raft);
    let ignored = without_effect(&loaded);
    for name in ["transport.enable_ecn", "consensus.quorum_size", "sync.enable_versioning"] {
        assert!(ignored.contains(&name), "{name}: {ignored:?}");
    }
    assert_eq!(ignored.len(), loaded.warnings.len(), "{:?}", loaded.warnings);
}

const SECOND: &str = "\
version: \"2.0\"
enabled: true
transport:
  min_streams: 16
  max_streams: 256
  initial_streams: 32
  stream_scaling_factor: 1.5
  congestion_algorithm: bbr
  enable_ecn: true
  send_buffer_size: 16777216
  recv_buffer_size: 16777216
  connect_timeout: 30s
  read_timeout: 60s
  write_timeout: 60s
  enable_rdma: false
  rdma_device: mlx5_0
  rdma_port: 1
  enable_pacing: true
  pacing_rate: 1000000000
compression:
  enabled: true
  algorithm: zstd
  level: balanced
  enable_delta_encoding: true
  baseline_interval: 5m
  max_delta_chain: 10
  delta_algorithm: auto
  enable_dictionary: true
  dictionary_update_interval: 24h
  enable_adaptive: true
  adaptive_threshold: 15.0
  min_compression_ratio: 1.1
  enable_baseline_sync: false
  baseline_sync_interval: 5s
  enable_pruning: true
  pruning_interval: 10m
prediction:
  enabled: false
  model_type: lstm
  prediction_horizon: 5m
  update_interval: 30s
  history_window: 1h
  confidence_level: 0.95
sync:
  enabled: false
  sync_interval: 1s
  max_staleness: 5s
  conflict_resolution: lww
  enable_versioning: true
consensus:
  enabled: false
  algorithm: raft
  quorum_size: 3
  election_timeout: 150ms
  heartbeat_interval: 50ms
  adaptive_mode: false
";

#[test]
fn the_third_dialect() {
    let loaded = loaded("config.yaml", THIRD);
    let config = &loaded.config;
    assert_eq!((config.mode, config.transport.max_streams), (Mode::Datacenter, 512));
    assert_eq!((config.transport.tcp_streams, config.transport.stream_scaling_factor), (8, 1.5));
    assert_eq!((config.compression.algorithm, config.compression.level.0), (Algorithm::Lz4, 1));
    assert_eq!(config.consensus.algorithm, ConsensusAlgorithm::Pbft);
    assert!(config.security.enable_tls);
    let ignored = without_effect(&loaded);
    for name in ["sync.mechanism", "consensus.replica_count", "resources.cpu.reservation"] {
        assert!(ignored.contains(&name), "{name}: {ignored:?}");
    }
}

const THIRD: &str = "\
mode: datacenter
transport:
  rdma_device: mlx5_0
  rdma_port: 1
  streams: 512
  tcp_streams: 8
  congestion_algorithm: cubic
  pacing_enabled: true
hde:
  algorithm: lz4
  level: fast
  ml_enabled: true
prediction:
  enabled: true
  model: datacenter
  sequence_length: 10
sync:
  mechanism: raft
  timeout: 100ms
  convergence_timeout: 30s
consensus:
  mechanism: pbft
  replica_count: 4
  raft_port: 5000
  pbft_port: 6000
  election_timeout: 150ms
tls:
  enabled: true
  cert_file: /etc/dwcp/certs/server.crt
  key_file: /etc/dwcp/certs/server.key
  ca_file: /etc/dwcp/certs/ca.crt
  min_version: \"1.3\"
  cipher_suites:
    - TLS_AES_256_GCM_SHA384
    - TLS_AES_128_GCM_SHA256
authentication:
  mechanism: mutual_tls
  client_cert_required: true
  allowed_subjects:
    - CN=node-*.datacenter.local
    - CN=edge-*.cloud.local
resources:
  cpu:
    limit: 16
    reservation: 8
  memory:
    limit: 32GB
    reservation: 16GB
    ml_cache: 4GB
    compression_buffer: 2GB
  network:
    bandwidth_limit: 10Gbps
    connections_max: 10000
";
