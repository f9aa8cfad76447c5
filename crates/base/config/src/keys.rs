//! The table of all keys: name, type, range, when a change takes effect, privacy and description. The loader, the
//! reference page and the API are all driven by it.
use crate::choice::is_unlimited;
use crate::model::{Config, Export, Peer, Uplink};
use crate::scheduled_job::ScheduledJob;
use crate::secrets::shorten;
use crate::value::Value;
use crate::yaml::{self, Content, Node, ParseError, START};

/// When a change takes effect.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Applies {
    /// At the next reload (SIGHUP).
    Reload,
    /// After control restarts.
    Restart,
    /// After the dataplane restarts.
    DataplaneRestart,
}

impl Applies {
    /// The text of the reference's *restart* column.
    #[must_use]
    pub fn as_str(self) -> &'static str {
        match self {
            Self::Reload => "no",
            Self::Restart => "control",
            Self::DataplaneRestart => "dataplane",
        }
    }
}

/// How much a key's value reveals. `dwcp report --redact` keeps only public values.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Privacy {
    /// The value is a number, or one of a set of words that all sites share.
    Public,
    /// The value can name a host, a path, a key or an organisation.
    Identifying,
    /// The value can be a credential, as the URL of a webhook is. Its type holds a [`crate::Secret`].
    Secret,
}

impl Privacy {
    /// The privacy of a key such as `node.name`, or of an entry's key such as `peers.paris.address`. An unknown key is
    /// secret, because it may come from a later version.
    #[must_use]
    pub fn of(name: &str) -> Self {
        fn find<T>(keys: &[Key<T>], name: &str) -> Privacy {
            keys.iter().find(|key| key.name == name).map_or(Privacy::Secret, |key| key.privacy)
        }
        match name.rsplit_once('.') {
            Some((_, last)) if name.starts_with("peers.") => find(PEER_KEYS, last),
            Some((_, last)) if name.starts_with("exports.") => find(EXPORT_KEYS, last),
            Some((_, last)) if name.starts_with("schedules.") => find(SCHEDULE_KEYS, last),
            Some((_, last)) if name.starts_with("transport.uplinks.") => find(UPLINK_KEYS, last),
            Some(_) | None => find(KEYS, name),
        }
    }
}

/// One key of a section with the type `T`.
pub struct Key<T: 'static> {
    /// Canonical name, with dots.
    pub name: &'static str,
    /// The description for operators.
    pub meaning: &'static str,
    /// When a change takes effect.
    pub applies: Applies,
    /// How much the value reveals about the site.
    pub privacy: Privacy,
    pub(crate) range: Range,
    pub(crate) kind: fn(&T) -> String,
    pub(crate) show: fn(&T) -> String,
    pub(crate) stored: fn(&T) -> String,
    pub(crate) json: fn(&T) -> serde_json::Value,
    pub(crate) read: fn(&mut T, &Node, Range) -> Result<(), ParseError>,
}

impl<T> Key<T> {
    /// The key's value as canonical text, in which a credential is masked.
    #[must_use]
    pub fn text(&self, target: &T) -> String {
        (self.show)(target)
    }

    /// Whether the key has different values in `first` and `second`, even if both are masked.
    #[must_use]
    pub fn differs(&self, first: &T, second: &T) -> bool {
        (self.stored)(first) != (self.stored)(second)
    }

    /// Reads a value from a command or an environment variable. If the text is invalid as it stands, it may be written
    /// as in a file: `[1s, 5s]`, or with the quotes and spaces that an environment file leaves in it.
    pub(crate) fn read_text(&self, target: &mut T, text: &str) -> Result<(), ParseError> {
        let node = Node { at: START, value: Content::Scalar(text.to_owned()) };
        (self.read)(target, &node, self.range).or_else(|error| match yaml::parse(text) {
            Ok(node @ Node { value: Content::Scalar(_) | Content::List(_), .. }) => {
                (self.read)(target, &node, self.range).map_err(|_| error)
            }
            _ => Err(error),
        })
    }
}

/// Smallest and largest magnitude (bytes, milliseconds, bits per second), and whether zero means "off".
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(crate) enum Range {
    Any,
    Within(u64, u64),
    ZeroOr(u64, u64),
    /// From 0 to 100, with an optional `%`.
    Percent,
}
use Range::{Any, Percent, Within, ZeroOr};

macro_rules! keys {
    ($target:ty; $($name:literal => $($field:ident).+, $range:expr, $applies:ident, $privacy:ident, $meaning:literal;)*) => {
        &[$(Key {
            name: $name,
            meaning: $meaning,
            applies: Applies::$applies,
            privacy: Privacy::$privacy,
            range: $range,
            kind: |target: &$target| kind_of(&target.$($field).+, $range),
            show: |target| Value::show(&target.$($field).+),
            stored: |target| Value::stored(&target.$($field).+),
            json: |target| Value::json(&target.$($field).+),
            read: |target, node, range| {
                target.$($field).+ = read_within(node, range, || <$target>::default().$($field).+)?;
                Ok(())
            },
        },)*]
    };
}

/// All keys except `peers`, `exports` and `schedules`.
pub const KEYS: &[Key<Config>] = keys! { Config;
    "enabled" => enabled, Any, Reload, Public, "If false, the node keeps running but transfers no data.";
    "version" => version, Any, Reload, Identifying, "Version of this configuration, echoed by `/health`.";
    "environment" => environment, Any, Restart, Public, "Deployment environment. It selects the default of `monitoring.health_check_interval`.";
    "mode" => mode, Any, Reload, Public, "Type of network. `internet`: all lanes to a peer are paced together. `datacenter`: each lane is left to the kernel's congestion control. `hybrid`: chosen for each peer by its RTT.";
    "node.name" => node_name, Any, Restart, Identifying, "Name of this node in API responses and logs. Empty: the host name.";
    "transport.min_streams" => transport.min_streams, Within(1, 256), Reload, Public, "Minimum number of active lanes on a long path, unless its bandwidth is too low for that many.";
    "transport.max_streams" => transport.max_streams, Within(1, 1024), Reload, Public, "Maximum number of lanes in a session.";
    "transport.initial_streams" => transport.initial_streams, Within(1, 1024), Reload, Public, "Number of lanes that a session starts with; a long path starts with as many as it can use. Must be between `transport.min_streams` and `transport.max_streams`. The default is clamped to that range.";
    "transport.tcp_streams" => transport.tcp_streams, ZeroOr(1, 1024), Reload, Public, "Fixed number of active lanes on a long path, unless its bandwidth is too low for that many. Capped at `transport.max_streams`. 0: as many as the path can use.";
    "transport.stream_scaling_factor" => transport.stream_scaling_factor, Within(1, 4), Reload, Public, "If the number of lanes limits throughput on a long path, it is multiplied by this factor. The added lanes are kept if throughput rises. 1: no scaling.";
    "transport.congestion_algorithm" => transport.congestion_algorithm, Any, Reload, Public, "TCP congestion control of lanes. `auto`: BBR, or CUBIC while there is no packet loss. `host`: the host's default.";
    "transport.fairness" => transport.fairness, Any, Reload, Public, "How a path shares a bottleneck with other traffic. `background`: yields to the queues that other traffic causes. `fair`: takes a share. `aggressive`: yields little; use it on dedicated links.";
    "transport.send_buffer_size" => transport.send_buffer_size, ZeroOr(64 << 10, 256 << 20), Reload, Public, "SO_SNDBUF of a lane. 0: kernel autotuning. A fixed size disables autotuning; 16 MiB on each of 256 lanes would pin 4 GiB.";
    "transport.recv_buffer_size" => transport.recv_buffer_size, ZeroOr(64 << 10, 256 << 20), Reload, Public, "SO_RCVBUF of a lane. 0: kernel autotuning.";
    "transport.connect_timeout" => transport.connect_timeout, Within(100, 600_000), Reload, Public, "Time limit for connecting a lane and completing its handshake.";
    "transport.read_timeout" => transport.read_timeout, Within(100, 600_000), Reload, Public, "A lane is closed if data is expected on it and none arrives for this long.";
    "transport.write_timeout" => transport.write_timeout, Within(100, 600_000), Reload, Public, "A lane whose peer reads nothing for this long is closed. A lane whose packets are not acknowledged at all is closed after 25 s at the latest.";
    "transport.enable_pacing" => transport.enable_pacing, Any, Reload, Public, "If false, `transport.pacing_rate` and all `bandwidth_limit` keys are ignored.";
    "transport.pacing_rate" => transport.pacing_rate, ZeroOr(64_000, 10_000_000_000_000), Reload, Public, "Rate limit for all lanes together, in bits/s. 0: no fixed limit; the lanes of a long path are still paced at its measured capacity.";
    "transport.bandwidth_limit" => transport.bandwidth_limit, Any, Reload, Public, "Rate limit for all lanes together, by the node's local time: a rate, `off`, or a schedule such as `08:00,10Mbps 18:00,off` or `mon-fri@08:00,10Mbps sat@00:00,off`. Each entry applies until the next one starts. The lower of this limit and `transport.pacing_rate` applies.";
    "transport.uplinks" => transport.uplinks, Any, Reload, Identifying, "The interfaces or source addresses through which this node reaches its peers, at most 4. Each entry has `interface`, `source` or both, and may have `name`, `bandwidth_limit` and `standby`. Empty: the routing table decides.";
    "transport.enable_rdma" => transport.enable_rdma, Any, Reload, Public, "Run lanes over RDMA queue pairs if both nodes enable it and have an active port. Otherwise, or if a queue pair fails, lanes use TCP. Queue pairs obey `transport.pacing_rate`, the `bandwidth_limit` keys and `classes.bulk.flow_rate`; the other `classes` keys apply only to packets that pass through the kernel.";
    "transport.rdma_device" => transport.rdma_device, Any, Reload, Identifying, "Name of the RDMA device, as `rdma link` shows it. With `mode: datacenter` it turns on `transport.enable_rdma` if that key is absent. Empty: for each peer, the active port that has the local address of the TCP connection, or else one on the workers' NUMA node.";
    "transport.rdma_port" => transport.rdma_port, Within(0, 255), Reload, Public, "Port of the RDMA device. 0: any active port.";
    "transport.rdma_traffic_class" => transport.rdma_traffic_class, Within(0, 255), Reload, Public, "Traffic class of new queue pairs. On RoCE v2 it is four times the DSCP, plus the ECN bits: 106 for DSCP 26 with ECN.";
    "transport.rdma_service_level" => transport.rdma_service_level, Within(0, 15), Reload, Public, "InfiniBand service level of new queue pairs.";
    "transport.rdma_pkey_index" => transport.rdma_pkey_index, Within(0, 65_535), Reload, Public, "Index of the partition key of new queue pairs in the port's table (`/sys/class/infiniband/*/ports/*/pkeys`). Both sides must select the same partition.";
    "compression.enabled" => compression.enabled, Any, Reload, Public, "If false, all data is sent as is.";
    "compression.algorithm" => compression.algorithm, Any, Reload, Public, "Codec. `none`: no compression, but deltas may still be sent. `zstd-max`: zstd at level 19 or higher. `zstd` with `enable_adaptive`: any codec may be selected.";
    "compression.level" => compression.level, Any, Reload, Public, "zstd level if `enable_adaptive` is false, and for `zstd-max`. `fast` = 1, `balanced` = 3, `high` = 9, `max` = 19.";
    "compression.enable_adaptive" => compression.enable_adaptive, Any, Reload, Public, "Select the codec for each chunk from the path's bandwidth, the data's compressibility and the available CPU. Data on fast paths is not compressed. If false, `algorithm` and `level` are always used.";
    "compression.ml_enabled" => compression.ml_enabled, Any, Reload, Public, "If false, the compression selector uses only its heuristic, whatever `ml.compression.mode` is.";
    "compression.min_compression_ratio" => compression.min_compression_ratio, Within(1, 65), Reload, Public, "Blocks with a lower compression ratio are sent uncompressed.";
    "compression.enable_delta_encoding" => compression.enable_delta_encoding, Any, Reload, Public, "If it is faster on the path, send a delta against a file that the receiver already has: the file being replaced, or a similar one. As a receiver, offer peers such files as baselines: files that they may read, and unmodified files that they sent.";
    "compression.delta_algorithm" => compression.delta_algorithm, Any, Reload, Public, "`anchors`: each chunk is compared with the previous version only. `auto`: it is also compared with new data in earlier chunks, and on paths below 120 Mbit/s gzip and zip archives are compared by their uncompressed content.";
    "compression.baseline_store_size" => compression.baseline_store_size, Any, Reload, Public, "Maximum size of the copies of sent files that are stored in the state directory as baselines for their next versions. The store holds at most 65536 versions. It skips files larger than half this size and files that would leave less than 1 GiB of free space. 0: no copies are stored.";
    "compression.baseline_interval" => compression.baseline_interval, Within(0, 31_536_000_000), Reload, Public, "When the baseline store is full, versions that followed the previous version within this interval are evicted first. The newest version is kept.";
    "compression.max_delta_chain" => compression.max_delta_chain, Within(0, 1000), Reload, Public, "When the baseline store is full, old versions are stored as deltas against newer ones. This key limits the length of such a chain, because restoring an old version reads all of it. 0: versions are stored in full or not at all. A delta sent to a peer is always computed against one version.";
    "compression.enable_dictionary" => compression.enable_dictionary, Any, Reload, Public, "Train a dictionary on small files (documents, logs) that are sent one by one to a peer over a slow path, and use it to compress similar files. The peer receives the dictionary once. Requires `compression.algorithm: zstd`.";
    "compression.dictionary_update_interval" => compression.dictionary_update_interval, Within(60_000, 31_536_000_000), Reload, Public, "Interval after which the node tries to train a better dictionary from the files sent in the meantime.";
    "ml.compression.mode" => ml.compression, Any, Reload, Public, "Whether the model or the heuristic selects codecs. `heuristic`: the model does not run. `shadow`: the model runs, and the heuristic decides. `learned`: the model decides. `auto`: a built-in model decides unless it is measurably worse on this node, and any other model only while it is measurably better.";
    "ml.predictor.mode" => ml.predictor, Any, Reload, Public, "Whether forecasts and ETAs use the LSTM or only moving averages. The values are those of `ml.compression.mode`.";
    "ml.allocator.mode" => ml.allocator, Any, Reload, Public, "Whether the MADDPG actor or a fixed rule decides how much a path yields to the deadline of another member of its site. The values are those of `ml.compression.mode`.";
    "rollout.v3_percentage" => rollout.v3_percentage, Percent, Reload, Public, "Share of the transfers on which learned models may act; the others use the heuristics. 0 turns all models off. `FEATURE_FLAG_V3_ROLLOUT` and the cluster's value `rollout/percent` also set it.";
    "rollout.webhook" => rollout.webhook, Any, Reload, Secret, "URL to which this node posts a message when a rollout is rolled back. If the URL is a secret, give the absolute path of a file that contains it. Empty: no message.";
    "prediction.enabled" => prediction.enabled, Any, Reload, Public, "If false, forecasts use only moving averages, whatever `ml.predictor.mode` is. Transfers still have ETAs.";
    "prediction.model_type" => prediction.model_type, Any, Reload, Public, "Selects the default of `prediction.sequence_length`: 10 for `datacenter`, 60 for `internet`. `lstm` and `auto` choose for each path.";
    "prediction.prediction_horizon" => prediction.prediction_horizon, Within(1000, 86_400_000), Reload, Public, "The forecast of a path is its mean capacity over this period.";
    "prediction.update_interval" => prediction.update_interval, Within(1000, 3_600_000), Reload, Public, "Measurements are averaged over bins of this length, and the forecast is updated after each bin.";
    "prediction.history_window" => prediction.history_window, Within(10_000, 604_800_000), Reload, Public, "Period of past measurements that a forecast is based on.";
    "prediction.confidence_level" => prediction.confidence_level, Any, Reload, Public, "Probability that the interval of a forecast or an ETA contains the true value.";
    "prediction.sequence_length" => prediction.sequence_length, ZeroOr(1, 1000), Reload, Public, "Number of bins that the LSTM reads. 0: chosen by `prediction.model_type`.";
    "selector.enabled" => selector.enabled, Any, Restart, Public, "Also serve the compression selector on `selector.listen`. If this key is absent, setting `selector.listen` turns it on.";
    "selector.listen" => selector.listen, Any, Restart, Identifying, "Address of the selector's own listener, which serves `GET /health` and `POST /api/v1/compression/select`.";
    "monitoring.prometheus_enabled" => monitoring.prometheus_enabled, Any, Restart, Public, "Serve `/metrics`.";
    "monitoring.metrics_port" => monitoring.metrics_port, Within(0, 65_535), Restart, Public, "Port of a second, metrics-only listener on the address of `api.listen`. 0: disabled. If the port is in use, a warning is logged.";
    "monitoring.metrics_path" => monitoring.metrics_path, Any, Restart, Identifying, "URL path of the metrics on the second listener.";
    "monitoring.log_level" => monitoring.log_level, Any, Reload, Public, "Minimum severity of logged messages.";
    "monitoring.health_check_interval" => monitoring.health_check_interval, Within(1000, 600_000), Reload, Public, "Interval at which components that have exhausted their retries are retried and the state store is tested with a write. Failures are detected immediately. Default: 10s in production, 30s in staging, 1m in development.";
    "monitoring.enable_tracing" => tracing.enabled, Any, Reload, Public, "Export OpenTelemetry traces of the transfers that this node starts.";
    "monitoring.tracing_sample_rate" => tracing.sample_rate, Any, Reload, Public, "Share of the transfers that are traced.";
    "monitoring.tracing_endpoint" => tracing.endpoint, Any, Reload, Secret, "URL of the collector, which must accept OTLP/HTTP with JSON. To send credentials or headers, give the absolute path of a file with the URL in its first line and one header in each further line.";
    "security.enable_tls" => security.enable_tls, Any, Reload, Public, "Encrypt lanes with TLS 1.3. Turn it off only on trusted links: then only the handshake is authenticated, and anyone on the path can read and alter the data and send requests as the peer. Received data is then checked by CRC-32C, and by BLAKE3 only if it may later serve as a baseline.";
    "security.trust_loopback" => security.trust_loopback, Any, Reload, Public, "Accept requests from this host at `api.listen`. Root and the node's own user get the `admin` role; other users get `security.loopback_role`. If false, local clients must use the unix socket.";
    "security.loopback_role" => security.loopback_role, Any, Reload, Public, "Role of other local users at `api.listen`. `none`: only health, metrics and a summary without paths or messages. `read`: view everything, including the names of files. `operate`: also submit transfers, which read and write files with the node's permissions. `admin`: everything.";
    "security.rate_limit" => security.rate_limit, Within(0, 1_000_000), Reload, Public, "Requests per minute allowed for each remote client. Health probes and metrics are not counted. 0: no limit.";
    "security.tls.cert_file" => security.certificate_file, Any, Restart, Identifying, "PEM certificate chain of the HTTPS interface. It is reloaded when it changes. If the file does not exist, HTTPS is not served. For a node with its own state directory and no configuration at a default location, this file and the next two default to its subdirectory `certs`.";
    "security.tls.key_file" => security.key_file, Any, Restart, Identifying, "PEM private key of that certificate.";
    "security.tls.ca_file" => security.ca_file, Any, Restart, Identifying, "PEM file with the certificate authorities that sign client certificates. It is reloaded when it changes. Used with `security.enable_mtls`.";
    "security.tls.min_version" => security.tls_min_version, Any, Restart, Public, "Minimum TLS version of the HTTPS interface. Only 1.3 is supported.";
    "security.tls.cipher_suites" => security.cipher_suites, Any, Restart, Public, "Cipher suites of the HTTPS interface.";
    "security.enable_mtls" => security.enable_mtls, Any, Restart, Public, "Ask clients of the HTTPS interface for a certificate signed by `security.tls.ca_file`. If this key is absent, it is turned on by `mutual_tls` as the only mechanism, and by `mutual_tls` or `client_cert_required: true` in a top-level `authentication:` section.";
    "security.authentication.client_cert_required" => security.client_cert_required, Any, Restart, Public, "With `security.enable_mtls`, refuse connections without a valid client certificate. If false, clients with an API key or a token need no certificate.";
    "security.authentication.mechanism" => security.mechanisms, Any, Reload, Public, "How clients of the HTTPS interface may authenticate: by certificate (`security.enable_mtls`), token (`dwcp auth token`) or API key (`dwcp auth key create`).";
    "security.authentication.allowed_subjects" => security.allowed_subjects, Any, Reload, Identifying, "Maps client certificates to roles. `CN=node-*.example` grants `read`; `operate:CN=…` and `admin:CN=…` grant those roles. `*` does not match a dot. If a certificate has DNS names, one of them must also match; `DNS=…` matches only DNS names. Empty: no certificate has a role.";
    "security.jwt_ttl" => security.jwt_ttl, Within(60_000, 86_400_000), Reload, Public, "Maximum lifetime of a token.";
    "circuit_breaker.failure_threshold" => circuit_breaker.failure_threshold, Within(1, 1000), Reload, Public, "Consecutive failures that open a circuit breaker. The node's breaker counts dataplane failures. A peer's breaker counts failed attempts, and its threshold is capped at 5.";
    "circuit_breaker.timeout" => circuit_breaker.timeout, Within(1000, 3_600_000), Reload, Public, "Time after which an open breaker allows one attempt as a probe.";
    "circuit_breaker.success_threshold" => circuit_breaker.success_threshold, Within(1, 1000), Reload, Public, "Consecutive successful probes that close a breaker. A completed transfer closes a peer's breaker immediately.";
    "recovery.max_retries" => recovery.max_retries, Within(0, 100), Reload, Public, "Attempts to recover a failed component before it is reported as unhealthy. After that, each health check retries once. `dwcp server` restarts a failed daemon this many times before it waits for the health check.";
    "recovery.backoff" => recovery.backoff, Any, Reload, Public, "Delays before those attempts: 1 to 16 values, of which the last repeats.";
    "state.backend" => state.backend, Any, Restart, Public, "Where transfers, API keys, the audit log and tunnels are stored: in a file in the state directory, or on a PostgreSQL server. While the store is unavailable, at startup or later, running transfers continue, new ones are refused, and the health report gives the reason.";
    "state.postgres_url" => state.postgres_url, Any, Restart, Identifying, "A libpq connection string without a password: `postgres://USER@HOST:PORT/DATABASE` or `host=HOST user=USER dbname=DATABASE`. `sslmode` (default `prefer`), `sslrootcert`, `sslcert`, `sslkey` and `channel_binding` work as in libpq. The database belongs to this node alone. A connection pooler must be in session mode.";
    "state.postgres_password_file" => state.postgres_password_file, Any, Restart, Identifying, "File that contains the password. It is read for every connection. Empty: no password.";
    "state.postgres_ca_file" => state.postgres_ca_file, Any, Restart, Identifying, "PEM file with the certificate authorities that sign the server's certificate. If set, the connection uses `sslmode=verify-full`, or `verify-ca` if the URL asks for it. Empty: the URL decides.";
    "state.keep_transfers" => state.keep_transfers, Within(60_000, 315_360_000_000), Reload, Public, "Retention period of finished transfers. Beyond 100000 records, the oldest are deleted earlier.";
    "state.keep_performance" => state.keep_performance, Within(60_000, 31_622_400_000), Reload, Public, "Retention period of throughput, latency, error, compression ratio and lane history (`dwcp history`). The resolution is one minute for two days, then one hour.";
    "state.keep_allocations" => state.keep_allocations, Within(60_000, 31_622_400_000), Reload, Public, "Retention period of the history of rates and lanes allocated to the node, its peers and its classes (`dwcp history allocations`). Beyond 100000 changes, the oldest are deleted earlier.";
    "state.keep_audit" => state.keep_audit, ZeroOr(60_000, 315_360_000_000), Reload, Public, "Retention period of the audit log. Revocations of API keys and the last backup stay. 0: only the number of entries is limited.";
    "api.listen" => api.listen, Any, Restart, Identifying, "Address of the HTTP interface. It serves only health and metrics to other hosts, which must use `api.tls_listen` for everything else.";
    "api.tls_listen" => api.tls_listen, Any, Restart, Identifying, "Address of the HTTPS interface: TLS 1.3, API keys (`dwcp auth key create`).";
    "api.socket" => api.socket, Any, Restart, Identifying, "Unix socket of the HTTP interface. Empty: `control.sock` in the runtime directory.";
    "peer.listen" => peer_listen, Any, DataplaneRestart, Identifying, "Address that peers connect to. In this key, `api.listen`, `api.tls_listen` and `consensus.listen`, `[::]` means IPv6 and IPv4 (IPv4 alone if IPv6 is unavailable), and `0.0.0.0` means IPv4 only.";
    "tunnels.listen" => tunnels.listen, Any, Reload, Identifying, "Tunnels that start at this node: the local address that applications connect to, the peer or member that forwards the connection, and the target as seen from that peer. `dwcp tunnel add` adds more.";
    "tunnels.allow" => tunnels.allow, Any, Reload, Identifying, "Targets that tunnels may reach through this node. PEER is a peer's name, or selects members like `exports[].members`. `*` matches any configured peer, host or port. Empty: none. Removing a target closes its connections.";
    "tunnels.listen_beyond_loopback" => tunnels.listen_beyond_loopback, Any, Reload, Public, "Allow tunnels to listen on non-loopback addresses. Any client that can reach a listener can reach its target.";
    "consensus.listen" => consensus.listen, Any, Restart, Identifying, "Address that other cluster members connect to. The node listens on it only while it is a member.";
    "consensus.address" => consensus.address, Any, Restart, Identifying, "`host:port` that this node advertises to other members. Empty: `consensus.listen`. If that is a wildcard address, the host's only address is used, provided that it is public or in the same network as all known members. A member publishes a changed value once a voter reaches it there.";
    "consensus.algorithm" => consensus.algorithm, Any, Reload, Public, "Consensus protocol, used when this node creates a cluster or takes part in selecting one (`consensus.adaptive_mode`). `pbft`: few nodes, low latency. `bullshark`: high throughput. `tpbft`: many nodes, of which the most trusted form a committee. `probft`: 25 or more nodes, each of which sends its votes to a sample of the others. `raft`: tolerates crashes but not Byzantine faults; suits a single datacenter.";
    "consensus.adaptive_mode" => consensus.adaptive_mode, Any, Reload, Public, "Let members switch the protocol according to the cluster's size and load, at most once every few minutes.";
    "consensus.committee_size" => consensus.committee_size, Within(4, 100), Reload, Public, "Size of a `tpbft` committee. A committee of n members tolerates (n - 1) / 3 faulty ones.";
    "consensus.epoch_positions" => consensus.epoch_positions, Within(100, 1_000_000), Reload, Public, "Number of log positions after which a new `tpbft` committee is selected.";
    "consensus.election_timeout" => consensus.election_timeout, Within(100, 10_000), Restart, Public, "Time without progress after which this member suspects the leader. It doubles while elections fail. Unless `mode` is `datacenter`, at least 500ms applies.";
    "consensus.heartbeat_interval" => consensus.heartbeat_interval, Within(10, 5000), Restart, Public, "Interval between the heartbeats of a Raft leader. At most a third of the election timeout applies.";
    "sync.enabled" => sync.enabled, Any, Reload, Public, "Exchange node status with the other cluster members by gossip (`dwcp cluster state`). Enable it only if all members run a version that supports it. A cluster with an owner key or orders always gossips, at least once a second.";
    "sync.sync_interval" => sync.sync_interval, Within(100, 60_000), Reload, Public, "Interval between gossip rounds.";
    "sync.max_staleness" => sync.max_staleness, Within(300, 600_000), Reload, Public, "Age at which a member's status is considered stale. Must be at least three times `sync.sync_interval`, to allow for one lost and one relayed message.";
    "sync.convergence_timeout" => sync.convergence_timeout, Within(1000, 3_600_000), Reload, Public, "How long a reachable member, or all members, may be stale before this node's health reports it.";
    "sync.conflict_resolution" => sync.conflict_resolution, Any, Reload, Public, "How concurrent writes are resolved. `lww`: the last writer wins.";
    "fleet.uplink" => fleet.uplink, Any, Reload, Public, "Capacity of this site's uplink that orders may plan with, in the format of `transport.bandwidth_limit`. It caps the measured capacity. Empty: only measurements are used. Like all `fleet` keys, it cannot be set for the whole cluster.";
    "fleet.downlink" => fleet.downlink, Any, Reload, Public, "Like `fleet.uplink`, for the downlink.";
    "fleet.data_address" => fleet.data_address, Any, Reload, Identifying, "`host:port` that other members dial for transfers. Empty: the host of this node's cluster address, with the port of `peer.listen`.";
    "fleet.data_addresses" => fleet.data_addresses, Any, Reload, Identifying, "Up to 3 further addresses that other members dial for transfers; the default port is that of `peer.listen`.";
    "fleet.dial_out" => fleet.dial_out, Any, Reload, Public, "Publish no data address, because this node accepts no connections, for example behind NAT. Other members then ask it to dial them, or use a relay.";
    "fleet.relay" => fleet.relay, ZeroOr(1_000_000, 10_000_000_000_000), Reload, Public, "Relay connections between members that cannot reach each other, at this total rate in bits/s. The relay sees only ciphertext. 0: this node is not a relay.";
    "fleet.expect" => fleet.expect, Any, Reload, Identifying, "Public owner key of the cluster that may admit this node with `dwcp cluster join --address`, run on one of its members. Empty: this node joins only if the command is run here.";
    "fleet.forward" => fleet.forward, Any, Reload, Public, "Pass the verified pieces of an order on to its other receivers. If false, this node only receives them.";
    "fleet.share_uplink" => fleet.share_uplink, Any, Reload, Public, "Tell the other members of this site about this node's deadlines, and give way to theirs. If false, this node does neither.";
    "fleet.previous_releases" => fleet.previous_releases, Within(1, 32), Reload, Public, "Number of earlier releases that this node keeps at each destination, for rollbacks.";
    "fleet.repair_after" => fleet.repair_after, Within(1000, 2_592_000_000), Reload, Public, "If a member that holds a copy of a data set is unreachable for this long, this node helps to replace the copy.";
    "fleet.scrub_interval" => fleet.scrub_interval, ZeroOr(1000, 31_536_000_000), Reload, Public, "Time after which this node reads a copy in its pool again and checks it against its manifest. 0: never.";
    "fleet.scrub_rate" => fleet.scrub_rate, Within(1_000_000, 10_000_000_000_000), Reload, Public, "Rate at which the scrub reads the pool. It does not limit `dwcp datasets verify`, or the verification that precedes a deletion.";
    "dataplane.workers" => dataplane.workers, Any, DataplaneRestart, Public, "Number of worker threads.";
    "dataplane.cores" => dataplane.cores, Any, DataplaneRestart, Public, "CPU cores that the workers are pinned to, one per worker.";
    "dataplane.backend" => dataplane.backend, Any, DataplaneRestart, Public, "I/O interface of the workers. `auto`: io_uring, or epoll if io_uring is not permitted.";
    "dataplane.buffer_memory" => dataplane.buffer_memory, ZeroOr(4 << 20, 64 << 30), DataplaneRestart, Public, "Payload buffers of all workers together. 0: 25 MB per worker, but at least 64 MiB; under a memory limit in `resources`, at most 64 MiB. Each worker uses at least 8 MiB and at most 520 MiB; the dataplane logs a warning if the value is above that. Lanes have separate buffers: about 100 MiB of address space, which take memory as lanes are opened.";
    "dataplane.hugepages" => dataplane.hugepages, Any, DataplaneRestart, Public, "Whether buffers may use hugepages.";
    "dataplane.storage_concurrency" => dataplane.storage_concurrency, Within(1, 1024), Reload, Public, "Maximum number of operations, such as listing, creating or flushing, in flight on one file system. The node adapts the number below this limit. A change applies to new jobs.";
    "resources.cpu.limit" => resources.cpu, Within(0, 4096), DataplaneRestart, Public, "Cores for the node. The dataplane starts at most one worker fewer, but at least one. 0: no limit.";
    "resources.memory.limit" => resources.memory, ZeroOr(128 << 20, 1 << 50), DataplaneRestart, Public, "Memory for the node. Payload buffers and lanes each take at most a quarter of it, and an alert compares the node's use with it. For a hard limit, use `MemoryMax=` or the container's. 0: no limit.";
    "resources.network.bandwidth_limit" => resources.bandwidth, ZeroOr(64_000, 10_000_000_000_000), Reload, Public, "Like `transport.pacing_rate`, but it also applies if `transport.enable_pacing` is false. 0: no limit.";
    "resources.network.connections_max" => resources.connections_max, ZeroOr(16, 1_000_000), DataplaneRestart, Public, "Maximum number of lanes for transfers, with all peers together. The lanes of tunnels and orders have their own limits. 0: the built-in limit of 768.";
    "ebpf.enabled" => ebpf.enabled, Any, Reload, Public, "Load eBPF programs if the kernel and the node's privileges allow it. They provide per-class counters, `dwcp flows`, `classes` and `guard`. If false, nothing is loaded and pinned objects are removed.";
    "ebpf.pacing" => ebpf.pacing, Any, Reload, Public, "Let the eBPF programs enforce the rate of each path over all its lanes, and the limit of each uplink over all of DWCP's traffic. This needs the `fq` qdisc on the interface. Otherwise, and if false, each lane is paced only by its socket.";
    "ebpf.cgroup" => ebpf.cgroup, Any, Reload, Identifying, "The cgroup whose connections are tracked and paced, as a path relative to the cgroup2 mount point. Empty: the slice or cgroup that the node runs in.";
    "classes.bulk.match" => classes.bulk.selectors, Any, Reload, Identifying, "Traffic that belongs to the bulk class, in addition to the lanes. Selectors: `tcp/5001`, `udp/4789`, one connection `tcp/10.0.0.1:5000-10.0.0.2:80`, `mark/0x10`, `cgroup/system.slice/x.service`, `dscp/46`. The most specific match wins, in the order connection, mark, cgroup, port, DSCP. For `flow_rate` and `congestion`, a socket's own mark and DSCP are matched, but firewall marks and cgroups are not.";
    "classes.bulk.flow_rate" => classes.bulk.flow_rate, ZeroOr(64_000, 34_000_000_000), Reload, Public, "Rate limit for each TCP connection of this class in the node's cgroup, in bits/s. Established connections follow a change within 250 ms. Lanes enforce it themselves, with or without eBPF. 0: no limit.";
    "classes.bulk.peer_rate" => classes.bulk.peer_rate, ZeroOr(64_000, 10_000_000_000_000), Reload, Public, "Rate limit for all packets of this class to one address, in bits/s on the wire. Requires the `fq` qdisc on the interface (`dwcp tune`). 0: no limit.";
    "classes.bulk.congestion" => classes.bulk.congestion, Any, Reload, Public, "Congestion control of this class's TCP connections, including established ones. `host`: unchanged.";
    "classes.bulk.priority" => classes.bulk.priority, Within(0, 15), Reload, Public, "Priority of this class's packets for qdiscs (`skb->priority`). 0: unchanged.";
    "classes.tunnel.match" => classes.tunnel.selectors, Any, Reload, Identifying, "Traffic that belongs to the tunnel class, in addition to tunnel lanes. Selectors: `tcp/5001`, `udp/4789`, one connection `tcp/10.0.0.1:5000-10.0.0.2:80`, `mark/0x10`, `cgroup/system.slice/x.service`, `dscp/46`. The most specific match wins, in the order connection, mark, cgroup, port, DSCP. For `flow_rate` and `congestion`, a socket's own mark and DSCP are matched, but firewall marks and cgroups are not.";
    "classes.tunnel.flow_rate" => classes.tunnel.flow_rate, ZeroOr(64_000, 34_000_000_000), Reload, Public, "Rate limit for each TCP connection of this class in the node's cgroup, in bits/s. Established connections follow a change within 250 ms. 0: no limit.";
    "classes.tunnel.peer_rate" => classes.tunnel.peer_rate, ZeroOr(64_000, 10_000_000_000_000), Reload, Public, "Rate limit for all packets of this class to one address, in bits/s on the wire. Requires the `fq` qdisc on the interface (`dwcp tune`). 0: no limit.";
    "classes.tunnel.congestion" => classes.tunnel.congestion, Any, Reload, Public, "Congestion control of this class's TCP connections, including established ones. `host`: unchanged.";
    "classes.tunnel.priority" => classes.tunnel.priority, Within(0, 15), Reload, Public, "Priority of this class's packets for qdiscs (`skb->priority`). 0: unchanged.";
    "classes.control.match" => classes.control.selectors, Any, Reload, Identifying, "Traffic that belongs to the control class, in addition to the port of `api.tls_listen`. Selectors: `tcp/5001`, `udp/4789`, one connection `tcp/10.0.0.1:5000-10.0.0.2:80`, `mark/0x10`, `cgroup/system.slice/x.service`, `dscp/46`. The most specific match wins, in the order connection, mark, cgroup, port, DSCP. For `flow_rate` and `congestion`, a socket's own mark and DSCP are matched, but firewall marks and cgroups are not.";
    "classes.control.flow_rate" => classes.control.flow_rate, ZeroOr(64_000, 34_000_000_000), Reload, Public, "Rate limit for each TCP connection of this class in the node's cgroup, in bits/s. Established connections follow a change within 250 ms. 0: no limit.";
    "classes.control.peer_rate" => classes.control.peer_rate, ZeroOr(64_000, 10_000_000_000_000), Reload, Public, "Rate limit for all packets of this class to one address, in bits/s on the wire. Requires the `fq` qdisc on the interface (`dwcp tune`). 0: no limit.";
    "classes.control.congestion" => classes.control.congestion, Any, Reload, Public, "Congestion control of this class's TCP connections, including established ones. `host`: unchanged.";
    "classes.control.priority" => classes.control.priority, Within(0, 15), Reload, Public, "Priority of this class's packets for qdiscs (`skb->priority`). 0: unchanged.";
    "classes.consensus.match" => classes.consensus.selectors, Any, Reload, Identifying, "Traffic that belongs to the consensus class, in addition to the port of `consensus.listen`. Selectors: `tcp/5001`, `udp/4789`, one connection `tcp/10.0.0.1:5000-10.0.0.2:80`, `mark/0x10`, `cgroup/system.slice/x.service`, `dscp/46`. The most specific match wins, in the order connection, mark, cgroup, port, DSCP. For `flow_rate` and `congestion`, a socket's own mark and DSCP are matched, but firewall marks and cgroups are not.";
    "classes.consensus.flow_rate" => classes.consensus.flow_rate, ZeroOr(64_000, 34_000_000_000), Reload, Public, "Rate limit for each TCP connection of this class in the node's cgroup, in bits/s. Established connections follow a change within 250 ms. 0: no limit.";
    "classes.consensus.peer_rate" => classes.consensus.peer_rate, ZeroOr(64_000, 10_000_000_000_000), Reload, Public, "Rate limit for all packets of this class to one address, in bits/s on the wire. Requires the `fq` qdisc on the interface (`dwcp tune`). 0: no limit.";
    "classes.consensus.congestion" => classes.consensus.congestion, Any, Reload, Public, "Congestion control of this class's TCP connections, including established ones. `host`: unchanged.";
    "classes.consensus.priority" => classes.consensus.priority, Within(0, 15), Reload, Public, "Priority of this class's packets for qdiscs (`skb->priority`). 0: unchanged.";
    "guard.mode" => guard.mode, Any, Reload, Public, "Drop packets from unknown addresses to the port of `peer.listen` that exceed the rates below, before they reach the node. `on` does not attach if another process listens on that port or if the port is 22; `force` always attaches.";
    "guard.source_rate" => guard.source_rate, Within(1, 1_000_000), Reload, Public, "Packets per second allowed from one unknown address. An address is known if a lane to it has been established or if it is the configured address of a peer.";
    "guard.total_rate" => guard.total_rate, Within(1, 100_000_000), Reload, Public, "Packets per second allowed from all unknown addresses together.";
};

/// Keys of an entry in `transport.uplinks`.
pub(crate) const UPLINK_KEYS: &[Key<Uplink>] = keys! { Uplink;
    "name" => name, Any, Reload, Identifying, "Unique name in `dwcp path` and the metrics: letters, digits, `.`, `_`, `-`. Empty: the interface, or else the source address.";
    "interface" => interface, Any, Reload, Identifying, "Network interface to which the uplink's connections are bound.";
    "source" => source, Any, Reload, Identifying, "Address of this host to which the uplink's connections are bound.";
    "bandwidth_limit" => bandwidth_limit, Any, Reload, Public, "Rate limit for each direction of this uplink, with all peers together, in the format of `transport.bandwidth_limit`.";
    "standby" => standby, Any, Reload, Public, "Carry data to a peer only while no other path to that peer works, for example because the link is metered.";
};

/// Keys of an entry in `peers:`.
pub const PEER_KEYS: &[Key<Peer>] = keys! { Peer;
    "name" => name, Any, Reload, Identifying, "Unique name: letters, digits, `.`, `_`, `-`. Used as `NAME:PATH`.";
    "address" => address, Any, Reload, Identifying, "`host:port` to dial; the default port is 9000. If absent, only the peer can connect, and transfers that start here wait until it does (see `stay_connected`).";
    "addresses" => addresses, Any, Reload, Identifying, "Further addresses of the same peer, for up to 4 in all. Transfers use all that work. If `address` is absent, the first of these takes its place.";
    "identity" => identity, Any, Reload, Identifying, "SHA-256 of the peer's certificate.";
    "bandwidth_limit" => bandwidth_limit, Any, Reload, Public, "Rate limit for all lanes to this peer, in the format of `transport.bandwidth_limit`.";
    "stay_connected" => stay_connected, Any, Reload, Public, "Keep lanes to the peer open at all times, so that it can start transfers and tunnels without an address for this node, for example if this node is behind NAT. Requires `address`.";
    "named_only" => named_only, Any, Reload, Public, "If true, `all` in an export's `peers` and `*` in `tunnels.allow` do not include this peer, so it has only the access that names it. Pairing with an invitation sets this on both nodes.";
};

/// Keys of an entry in `exports:`.
pub const EXPORT_KEYS: &[Key<Export>] = keys! { Export;
    "name" => name, Any, Reload, Identifying, "Unique name, first part of a path at this node.";
    "path" => path, Any, Reload, Identifying, "Absolute path of the directory. If it is inside another export that peers may write to, no component of it may be a symlink.";
    "access" => access, Any, Reload, Public, "Whether peers may fetch (`read`), send (`write`) or both. A write-only peer can send deltas only against files that it sent itself, and is offered no other baselines. It may replace existing files. With `--delete` it may remove other peers' files from the directories that it sends; it learns how many entries were removed, but not their names. `--skip-unchanged` and `--checksum` have no effect for it, and `--dry-run` reveals nothing about existing files.";
    "peers" => peers, Any, Reload, Identifying, "Configured peers allowed to access this export. `all` does not include cluster members. If `members` or `pool` is set, the default is none. For `dwcp exports add`, the default is the present peers instead of `all`.";
    "privileged" => privileged, Any, Reload, Public, "Whether peers may also set owners, set-user-ID bits, device nodes and file capabilities here, and read and set `trusted.*` attributes.";
    "members" => members, Any, Reload, Identifying, "Cluster members that have the same access as `peers`, also as authors of orders: `all`, names, or terms such as `tier=core,region=eu` that must all hold. Empty: none. For a pool, the other members that may store data sets in it.";
    "within" => within, Any, Reload, Identifying, "Orders deliver this export's data only to these members. Other members cannot `fetch` from it, nor `send` to it if it is `read-write`. Empty: no restriction.";
    "pool" => pool, Any, Reload, Public, "Makes the export a pool, which holds copies of data sets up to this total size. A pool is closed to `send`, `fetch` and ordinary orders, and must not overlap another export. A node has at most one pool.";
    "hook" => hook, Any, Reload, Identifying, "Absolute path of a program that runs after a transfer or an order has arrived in this export. It gets no arguments, and the details in `DWCP_HOOK_*` variables. Empty: none.";
    "hook_timeout" => hook_timeout, Any, Reload, Public, "The hook is killed, and counts as failed, after this time: at most 1h. Empty: 1m.";
    "append_only" => append_only, Any, Reload, Public, "Peers may add snapshots with `--retain` and read them, but change or delete nothing. A snapshot stays at least this long, and as long as the rules with which it was made keep it. It needs `access: read-write`. Empty: off.";
};

/// Keys of an entry in `schedules:`.
pub const SCHEDULE_KEYS: &[Key<ScheduledJob>] = keys! { ScheduledJob;
    "name" => name, Any, Reload, Identifying, "Unique name: letters, digits, `.`, `_`, `-`.";
    "at" => at, Any, Reload, Public, "The due times, with spaces between them, such as `02:00` or `mon-fri@12:30 sun@06:00`.";
    "every" => every, Any, Reload, Public, "In place of `at`: the interval between due times, from 1s to 366d. It counts from the schedule's creation.";
    "zone" => zone, Any, Reload, Identifying, "The time zone of `at`, `by` and `retain`, such as `Europe/Berlin`. Empty: the host's.";
    "by" => by, Any, Reload, Identifying, "The deadline of each run, such as `06:00`, or `4h` after its due time. The schedule is overdue from then on. Empty: no deadline, and overdue after 6h or at the next due time.";
    "sources" => sources, Any, Reload, Identifying, "Absolute local paths, or `PEER:EXPORT/PATH`, as for `dwcp sync`.";
    "destination" => destination, Any, Reload, Identifying, "`PEER:EXPORT/PATH`, or an absolute local path if the sources are at a peer.";
    "options" => options, Any, Reload, Identifying, "Options of `dwcp sync`, such as `-aHAX --exclude '*.tmp'`. They follow `-rlpt`. Files that they name are read at each run.";
    "retain" => retain, Any, Reload, Identifying, "Each run adds a snapshot, and then keeps those that these rules select, such as `daily=14,weekly=8,monthly=12`. Empty: a plain transfer.";
    "before" => before, Any, Reload, Identifying, "Runs first, without a shell. If it fails, nothing is sent.";
    "after" => after, Any, Reload, Identifying, "Runs at the end of each run, also after a failure or a restart. If it fails, the run has failed.";
    "command" => command, Any, Reload, Identifying, "Runs after `before`. Its standard output is sent as one more file. If it fails, nothing is sent.";
    "output" => output, Any, Reload, Identifying, "The name of that file.";
    "command_timeout" => command_timeout, Any, Reload, Public, "Each of these three commands is killed, and counts as failed, after this time. Empty: 6h.";
};

/// The top-level lists, which are not in [`KEYS`].
pub(crate) const LISTS: [&str; 3] = ["peers", "exports", "schedules"];

fn kind_of<V: Value>(_: &V, range: Range) -> String {
    match bounds::<V>(range) {
        Some(bounds) => format!("{}, {bounds}", V::kind()),
        None => V::kind(),
    }
}

/// Such as `from 1 to 1024`.
fn bounds<V: Value>(range: Range) -> Option<String> {
    let (low, high, hint) = match range {
        Any => return None,
        Within(low, high) => (low, high, ""),
        ZeroOr(low, high) => (low, high, "0 or "),
        Percent => (0, 100, ""),
    };
    Some(format!("{hint}from {} to {}", V::show_bound(low), V::show_bound(high)))
}

fn read_within<V: Value>(node: &Node, range: Range, default: fn() -> V) -> Result<V, ParseError> {
    // Values with a range are scalars. `V::read` reports the error for a list or a section.
    let (Some(bounds), Content::Scalar(text)) = (bounds::<V>(range), &node.value) else {
        return V::read_with_default(node, default);
    };
    let text = match range {
        ZeroOr(..) if is_unlimited(text) || text.eq_ignore_ascii_case("auto") => "0",
        Percent => text.strip_suffix('%').unwrap_or(text).trim_end(),
        Any | Within(..) | ZeroOr(..) => text,
    };
    let value = V::parse(text).map_err(|message| {
        ParseError::new(node.at, format!("{message}, {bounds}, found `{}`", shorten(text)))
    })?;
    let magnitude = value.magnitude().unwrap_or(0);
    let is_within = match range {
        Any => true,
        Percent => magnitude <= 100,
        Within(low, high) => (low..=high).contains(&magnitude),
        ZeroOr(low, high) => magnitude == 0 || (low..=high).contains(&magnitude),
    };
    if is_within {
        return Ok(value);
    }
    Err(ParseError::new(node.at, format!("must be {bounds}, found {}", value.show())))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn public_keys_that_take_names<T: Default>(keys: &[Key<T>]) -> Vec<&'static str> {
        let names =
            ["acme", "/srv/acme", "acme.example:22", "https://acme.example/", "192.0.2.1", "192.0.2.1:22"];
        let takes_name =
            |key: &&Key<T>| names.iter().any(|name| key.read_text(&mut T::default(), name).is_ok());
        keys.iter()
            .filter(|key| key.privacy == Privacy::Public)
            .filter(takes_name)
            .map(|key| key.name)
            .collect()
    }

    #[test]
    fn a_secret_key_is_stored_but_never_shown() {
        let secret_keys: Vec<_> = KEYS.iter().filter(|key| key.privacy == Privacy::Secret).collect();
        let names: Vec<_> = secret_keys.iter().filter_map(|key| key.name.rsplit('.').next()).collect();
        assert_eq!(names, crate::secrets::SECRET_NAMES);
        for key in secret_keys {
            let [mut config, mut other] = [Config::default(), Config::default()];
            let refusal = key.read_text(&mut config, "s3cret.example/s3cret").unwrap_err();
            key.read_text(&mut config, "https://s3cret.example/s3cret").unwrap();
            let shown = format!("{refusal:?} {config:?} {} {}", key.text(&config), crate::effective(&config));
            assert!(!shown.contains("s3cret"), "{}: {shown}", key.name);
            assert_eq!(crate::parse(&crate::text(&config), "f.yaml").unwrap(), config);
            key.read_text(&mut other, "https://s3cret.example/other").unwrap();
            assert_eq!(crate::changed(&config, &other).count(), 1);
        }
    }

    #[test]
    fn no_public_key_accepts_a_name_a_path_or_an_address() {
        let found = [
            public_keys_that_take_names(KEYS),
            public_keys_that_take_names(PEER_KEYS),
            public_keys_that_take_names(EXPORT_KEYS),
            public_keys_that_take_names(UPLINK_KEYS),
        ];
        assert_eq!(found.concat(), [""; 0]);
    }
}
