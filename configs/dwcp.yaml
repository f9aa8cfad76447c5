# DWCP node configuration. Keys are listed with their defaults; delete the ones that you do not change. For details, run
# `dwcp config explain KEY` or see docs/configuration.md in share/doc/dwcp. To check a file: dwcp config validate FILE
# Only the top-level `enabled` is listed, so that an editor or sed matches the right line. Three sections also have that
# key. It defaults to true in compression and ebpf, and to false in sync.

enabled: true
version: "1.0.0"
environment: production # production, staging, development
mode: hybrid # hybrid, datacenter, internet

node:
  name: "" # empty: the host name

transport:
  min_streams: 16
  max_streams: 256
  initial_streams: 32
  tcp_streams: 0 # fixed number of lanes on long paths; 0: as many as the path can use
  stream_scaling_factor: 1.5 # multiplies the number of lanes if it limits throughput on a long path
  congestion_algorithm: auto # auto (bbr, or cubic while there is no loss), bbr, cubic, reno, host (the host's default)
  fairness: fair # toward other traffic at the bottleneck: background (yields), fair, aggressive (yields little)
  send_buffer_size: 0 # 0: kernel autotuning; a fixed size such as 16777216 disables it
  recv_buffer_size: 0
  connect_timeout: 30s
  read_timeout: 60s
  write_timeout: 60s
  enable_pacing: true
  pacing_rate: 0 # limit for all lanes together in bits/s, such as 10Gbps or 125MB/s; 0: no limit
  bandwidth_limit: "" # limit by local time, such as mon-fri@08:00,10Mbps mon-fri@18:00,off; also a key of each peer
  uplinks: [] # such as [{interface: wan0}, {source: 192.0.2.1, bandwidth_limit: 20Mbps, standby: true}]
  enable_rdma: false # true: use RDMA if both nodes support it, otherwise TCP
  rdma_device: "" # as shown by `rdma link`; empty: selected for each peer
  rdma_port: 0 # 0: any active port
  rdma_traffic_class: 0 # RoCE v2: 4 times the DSCP, plus the ECN bits
  rdma_service_level: 0
  rdma_pkey_index: 0

compression:
  algorithm: zstd # none, lz4, snappy, zstd
  level: 3 # 1 to 22, fast, balanced, high, max
  enable_adaptive: true # select the codec and level from the path and the data
  min_compression_ratio: 1.1
  enable_delta_encoding: true
  delta_algorithm: auto # anchors: do not unpack archives or let a chunk depend on earlier chunks
  baseline_store_size: 4GiB # copies of sent files, used as baselines for their next versions
  baseline_interval: 5m # when the store is full, versions closer together than this are evicted first
  max_delta_chain: 10 # maximum chain of old versions that are stored as deltas
  enable_dictionary: true # train on small files that are sent one by one over slow paths; requires zstd
  dictionary_update_interval: 24h # how often to try to train a better dictionary
  # ml_enabled: on by default; false keeps the selector's model from running

ml: # whether the model or the heuristic decides: auto, heuristic, shadow, learned
  compression: {mode: auto}
  predictor: {mode: auto}
  allocator: {mode: auto}

rollout:
  v3_percentage: 100 # share of the transfers on which the models may act
  webhook: "" # URL that is told of rollbacks, or the path of a file that contains it

prediction:
  model_type: lstm # datacenter and internet fix the sequence length at 10 and 60
  prediction_horizon: 5m # a forecast is the mean capacity over this period
  update_interval: 30s
  history_window: 1h
  confidence_level: 0.95 # of the intervals of forecasts and ETAs
  sequence_length: 0 # bins that the LSTM reads; 0: chosen by model_type

# To serve the compression selector on its own port, set selector.listen: 127.0.0.1:5000.

monitoring:
  # prometheus_enabled: on by default
  metrics_port: 9090 # 0: serve metrics only on api.listen
  metrics_path: /metrics
  log_level: info # trace, debug, info, warn, error
  # health_check_interval: 10s in production, 30s in staging, 1m in development
  enable_tracing: false # export OpenTelemetry traces of transfers
  tracing_sample_rate: 0.01
  tracing_endpoint: http://localhost:4318/v1/traces # or the path of a file with the URL and headers

security:
  enable_tls: true # disable only on trusted links
  trust_loopback: true
#  loopback_role: none # role at api.listen of local users other than root and the node's user: none, read, operate, admin
  rate_limit: 1000 # requests per minute for each remote client; 0: no limit
  tls: # for the HTTPS interface, which is served only if the certificate and key exist
    cert_file: /etc/dwcp/certs/server.crt
    key_file: /etc/dwcp/certs/server.key
    ca_file: /etc/dwcp/certs/ca.crt # certificate authorities that sign client certificates
    min_version: "1.3"
    cipher_suites: [TLS_AES_256_GCM_SHA384, TLS_AES_128_GCM_SHA256] # or TLS_CHACHA20_POLY1305_SHA256
  enable_mtls: false # ask clients for certificates
  authentication:
    client_cert_required: true # with enable_mtls
    mechanism: [mutual_tls, jwt, api_key]
    allowed_subjects: [] # such as CN=node-*.example or admin:CN=ops.example
  jwt_ttl: 1h # maximum lifetime of a token

circuit_breaker:
  failure_threshold: 5
  timeout: 30s
  success_threshold: 2

recovery:
  max_retries: 3
  backoff: [1s, 2s, 4s]

api:
  listen: "[::]:8080"
  tls_listen: "[::]:8443"
  socket: "" # empty: control.sock in the runtime directory

state: # transfers, API keys, audit log, tunnels
  backend: embedded # a file in the state directory; or postgres
  postgres_url: "" # postgres://USER@HOST/DATABASE?sslmode=verify-full&sslrootcert=FILE; no password
  postgres_password_file: "" # empty: no password
  postgres_ca_file: "" # verify the server against this file; empty: sslmode in the URL decides
  keep_transfers: 168h # after they finish
  keep_performance: 2160h # 90 days
  keep_allocations: 720h # 30 days
  keep_audit: 0s # 0: only the number of entries is limited

peer:
  listen: "[::]:9000" # IPv6 and IPv4; 0.0.0.0:9000 is IPv4 only

tunnels:
  listen: [] # such as "127.0.0.1:15432 paris:127.0.0.1:5432"; `dwcp tunnel add` adds more
  allow: [] # targets that peers' tunnels may reach, such as "paris:127.0.0.1:5432" or "*:*:22"
  listen_beyond_loopback: false

consensus: # only while this node is a member of a cluster (dwcp cluster init, join)
  listen: "[::]:6000"
  address: "" # host:port advertised to other members; empty: the listen address, or the host's only address
  algorithm: pbft # raft, pbft, bullshark, tpbft, probft
  adaptive_mode: false
  committee_size: 10 # tpbft only
  epoch_positions: 1000 # tpbft only
  election_timeout: 1s
  heartbeat_interval: 200ms # raft only

sync: # status gossip between cluster members, if enabled (dwcp cluster state)
  sync_interval: 1s
  max_staleness: 5s # age at which a member's status is stale
  convergence_timeout: 30s # how long a member may be stale before health reports it
  conflict_resolution: lww # last writer wins

fleet: # orders and placement; these keys cannot be set for the whole cluster
  uplink: "" # capacity that orders may plan with, such as 1Gbps or 08:00,100Mbps 18:00,1Gbps; empty: as measured
  downlink: ""
  data_address: "" # host:port that members dial for transfers; empty: the cluster address with the peer port
  data_addresses: [] # further addresses that members dial for transfers
  dial_out: false # accept no connections from other members, as behind NAT
  relay: 0 # rate at which this node relays for members that cannot reach each other; 0: never
  expect: "" # public owner key of a cluster that may admit this node remotely
  forward: true # pass received pieces on to an order's other receivers
  share_uplink: true # give way to the deadlines of the other members of this site, and tell them about ours
  previous_releases: 1 # earlier releases that are kept at each destination, for rollbacks
  repair_after: 30m # time after which the copies on an unreachable member are replaced
  scrub_interval: 30d # time after which each copy in the pool is read and checked again; 0: never
  scrub_rate: 200Mbps # rate at which the scrub reads

dataplane:
  workers: auto # or a number
  cores: auto # or [2, 3]
  backend: auto # auto, io_uring, epoll
  buffer_memory: 0 # 25 MB per worker, but at least 64MiB
  hugepages: auto # auto, never
  storage_concurrency: 64 # most operations in flight per file system

resources: # upper limits on what other keys may use; 0: no limit
  cpu: {limit: 0} # cores
  memory: {limit: 0}
  network: {bandwidth_limit: 0, connections_max: 0}

# eBPF programs, loaded if the kernel and privileges allow: per-class counters, `dwcp flows`, classes and guard.
ebpf:
  pacing: true # enforce the rates of paths and uplinks, on interfaces with the fq qdisc
  cgroup: "" # empty: the slice or cgroup that the node runs in

# How the kernel treats each traffic class. Changes also apply to established connections. The classes tunnel, control
# and consensus have the same keys as bulk.
classes:
  bulk:
    match: [] # in addition to the lanes, such as [tcp/5001, dscp/10]
    flow_rate: 0 # limit for each connection; 0: no limit
    peer_rate: 0 # limit for all packets to one address, requires the fq qdisc; 0: no limit
    congestion: host # bbr, cubic, reno; host: unchanged
    priority: 0 # 0 to 15; 0: unchanged
#  tunnel:
#    match: [udp/4789, cgroup/system.slice/backup.service]
#    peer_rate: 500Mbps

# Rate-limits packets from unknown addresses to the port of peer.listen.
guard:
  mode: "off" # on: attach unless another process listens on the port; force: always attach
  source_rate: 200 # packets per second from one unknown address
  total_rate: 5000 # packets per second from all unknown addresses

# Nodes that this node accepts connections from and connects to.
#peers:
#  - name: paris
#    address: paris.example.net:9000 # if absent, only the peer can connect
#    identity: sha256:<64 hexadecimal digits, shown by `dwcp status` on the peer>

# Directories that peers may access. They cannot reach any other path.
#exports:
#  - name: incoming
#    path: /srv/incoming
#    access: write # read, write, read-write
#    peers: [paris] # or all, which means the configured peers
#    members: tier=core # cluster members with the same access: all, names, or key=value terms
#    within: region=eu # orders deliver this data only to these members
#    pool: 0 # a size such as 2TB makes this export a pool for data sets
#    privileged: false # true: peers may also set owners, set-user-ID bits, devices, file capabilities and trusted.*
