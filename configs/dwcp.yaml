# The configuration of a DWCP node. Every key is here with its default; `dwcp config explain KEY` says more of one, and
# docs/configuration.md in share/doc/dwcp of all. Delete what you do not change. Check with: dwcp config validate FILE
# `enabled` stands here once, so that an editor or sed finds the right one. Sections have a key of that name, too: compression
# and ebpf are on without it, sync is off.

enabled: true
version: "1.0.0"
environment: production # production, staging, development
mode: hybrid # hybrid, datacenter, internet

node:
  name: "" # empty: the host's name

transport:
  min_streams: 16
  max_streams: 256
  initial_streams: 32
  tcp_streams: 0 # a fixed number on long paths; 0: as many as they can use
  stream_scaling_factor: 1.5 # so many times as many are tried where the lanes of a long path are its limit
  congestion_algorithm: auto # auto (bbr, and cubic while nothing gets lost), bbr, cubic, reno, host (the host's default)
  fairness: fair # what others get at the same bottleneck: background (nearly all), fair, aggressive (little)
  send_buffer_size: 0 # 0: the kernel's autotuning; a fixed size such as 16777216 switches it off
  recv_buffer_size: 0
  connect_timeout: 30s
  read_timeout: 60s
  write_timeout: 60s
  enable_pacing: true
  pacing_rate: 0 # bits/s of all lanes together, 10Gbps, 125MB/s; 0: no ceiling
  bandwidth_limit: "" # the same by the local time: mon-fri@08:00,10Mbps mon-fri@18:00,off; peers have one too
  enable_rdma: false # true: over RDMA where both ends have it, over TCP elsewhere
  rdma_device: "" # as `rdma link` says; empty: chosen for each peer
  rdma_port: 0 # 0: one that is active
  rdma_traffic_class: 0 # RoCE v2: 4 times the DSCP, plus the ECN bits
  rdma_service_level: 0
  rdma_pkey_index: 0

compression:
  algorithm: zstd # none, lz4, snappy, zstd
  level: 3 # 1 to 22, fast, balanced, high, max
  enable_adaptive: true # codec and level follow the path and the data
  min_compression_ratio: 1.1
  enable_delta_encoding: true
  delta_algorithm: auto # anchors: no archives are unpacked, and no chunk waits for another
  baseline_store_size: 4GiB # what was sent, kept for the differences of the next version
  baseline_interval: 5m # when that is full: versions that followed sooner go first
  max_delta_chain: 10 # then former versions become differences, at most so many after each other
  enable_dictionary: true # learn from small files that are sent one by one over slow paths; only with zstd
  dictionary_update_interval: 24h # then something better is looked for

monitoring:
  # prometheus_enabled: on, unless false stands here
  metrics_port: 9090 # 0: only on api.listen
  metrics_path: /metrics
  log_level: info # trace, debug, info, warn, error
  # health_check_interval: 10s in production, 30s in staging, 1m in development

security:
  enable_tls: true # off only for links that are trusted
  trust_loopback: true
  loopback_role: read # of this host's users but root and the node's own, at api.listen; or operate, admin
  rate_limit: 1000 # requests a minute for each client of another host; 0: no limit
  tls: # of the HTTPS interface; without these files there is none
    cert_file: /etc/dwcp/certs/server.crt
    key_file: /etc/dwcp/certs/server.key
    ca_file: /etc/dwcp/certs/ca.crt # whose signature makes a client's certificate count
    min_version: "1.3"
    cipher_suites: [TLS_AES_256_GCM_SHA384, TLS_AES_128_GCM_SHA256] # or TLS_CHACHA20_POLY1305_SHA256
  enable_mtls: false # ask clients for certificates
  authentication:
    client_cert_required: true # with enable_mtls
    mechanism: [mutual_tls, jwt, api_key]
    allowed_subjects: [] # such as CN=node-*.example or admin:CN=ops.example
  jwt_ttl: 1h # of tokens, at most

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
  socket: "" # empty: control.sock in the run-time directory

state: # transfers, API keys, audit log, tunnels
  backend: embedded # a file in the state directory; or postgres
  postgres_url: "" # postgres://USER@HOST/DATABASE?sslmode=verify-full&sslrootcert=FILE; no password
  postgres_password_file: "" # empty: no password
  postgres_ca_file: "" # verify the server against this file; empty: sslmode in the URL decides
  keep_transfers: 168h # after their end
  keep_performance: 2160h # 90 days
  keep_allocations: 720h # 30 days

peer:
  listen: "[::]:9000" # IPv6 and IPv4; 0.0.0.0:9000 is IPv4 only

tunnels:
  listen: [] # such as "127.0.0.1:15432 paris:127.0.0.1:5432"; `dwcp tunnel add` makes more of them
  allow: [] # where peers' tunnels may go here, such as "paris:127.0.0.1:5432" or "*:*:22"
  listen_beyond_loopback: false

consensus: # only while this node is a member of a cluster (dwcp cluster init, join)
  listen: "[::]:6000"
  address: "" # host:port for the other members; empty: that of listen, or the only one of this host, if they reach it
  algorithm: pbft # raft, pbft, bullshark, tpbft, probft
  adaptive_mode: false
  committee_size: 10 # of tpbft
  epoch_positions: 1000 # of tpbft

sync: # once it is enabled: what members of a cluster tell each other of themselves (dwcp cluster state)
  sync_interval: 1s
  max_staleness: 5s # news of a member are stale after that
  convergence_timeout: 30s # for how long before health says so
  conflict_resolution: lww # the last of two values counts

dataplane:
  workers: auto # or a number
  cores: auto # or [2, 3]
  backend: auto # auto, io_uring, epoll
  buffer_memory: 64MiB
  hugepages: auto # auto, never

# Programs in the kernel, where rights and kernel allow: counters per class, `dwcp flows`, classes and guard.
ebpf:
  cgroup: "" # empty: the slice or group that the node runs in

# What the kernel does with each class of traffic; all of it can be changed while it flows. tunnel, control and
# consensus have the same keys.
classes:
  bulk:
    match: [] # beside the lanes themselves, such as [tcp/5001, dscp/10]
    flow_rate: 0 # of each connection; 0: none
    peer_rate: 0 # of all packets to one address, where the interface has fq; 0: none
    congestion: host # bbr, cubic, reno; host: as it is
    priority: 0 # 0 to 15; 0: as it is
#  tunnel:
#    match: [udp/4789, cgroup/system.slice/backup.service]
#    peer_rate: 500Mbps

# Holds back what unknown addresses send to the port of peer.listen.
guard:
  mode: "off" # on: unless another process answers there; force
  source_rate: 200 # packets per second of one unknown address
  total_rate: 5000 # of all of them together

# Nodes that may connect and be connected to.
#peers:
#  - name: paris
#    address: paris.example.net:9000 # absent: the peer only dials us
#    identity: sha256:<64 hexadecimal digits, shown by `dwcp status` on the peer>

# Directories that peers may use. Nothing else can be reached.
#exports:
#  - name: incoming
#    path: /srv/incoming
#    access: write # read, write, read-write
#    peers: [paris] # or all
#    privileged: false # true: peers also set owners, set-user-ID bits, devices, file capabilities and trusted.*
