//! Setup messages, sent over the Unix socket before the rings are used and whenever the runtime configuration changes.
//!
//! ```text
//! control ── Attach ─────────────────────────────► dataplane
//! control ◄─ Attached + SCM_RIGHTS ─────────────── dataplane   memfd per worker and one for the node, then per
//!                                                              worker: command doorbell, event doorbell (eventfds)
//!         ◄─ or AttachError ──────────────────────             the dataplane cannot start, and exits
//! control ── OwnFile…, Transport, Uplink…, Peer…, Member…, Roles…, Relay, Export…, Tunnel…, TunnelAllow…,
//!            Ebpf, Class…, Selector…, Rdma, Admission,
//!            ModelPart…, ModelEnd,                            only at first, and if the model or its role changed
//!            ConfigEnd ────────────────────────► dataplane   the full configuration; applied at ConfigEnd
//! ```
use super::{ModelEnd, ModelPart, PeerAddress, Uplink};
use crate::codec::{CodecError, Encoded, Reader, codes, messages, read_each, records};

messages! {
    /// A message from control on the setup socket.
    pub enum Setup<'a> {
        /// First message of a connection.
        Attach(Attach<'a>) = 1,
        /// Transport settings.
        Transport(Transport) = 2,
        /// One peer.
        Peer(Peer<'a>) = 3,
        /// One export.
        Export(Export<'a>) = 4,
        /// The runtime configuration is complete and takes effect.
        ConfigEnd(ConfigEnd) = 5,
        /// A listener whose connections go to a peer.
        Tunnel(Tunnel<'a>) = 6,
        /// Local targets that a peer's tunnels may connect to.
        TunnelAllow(TunnelAllow<'a>) = 7,
        /// The eBPF configuration. Without it, the programs only count.
        Ebpf(Ebpf<'a>) = 8,
        /// The policy of one traffic class.
        Class(Class) = 9,
        /// A rule that assigns traffic to a class.
        Selector(Selector<'a>) = 10,
        /// The RDMA configuration. Without it, lanes do not use RDMA.
        Rdma(Rdma<'a>) = 11,
        /// Whether peers may start jobs on this node. The default is that they may.
        Admission(Admission) = 12,
        /// A part of the compression selector's model.
        ModelPart(ModelPart<'a>) = 13,
        /// The compression selector's model is complete.
        ModelEnd(ModelEnd) = 14,
        /// A cluster member that is not a configured peer. It has only the rights that list it by name.
        Member(Peer<'a>) = 15,
        /// How one member of the cluster is reached, and how it helps others. This node is listed too.
        Roles(MemberRoles) = 16,
        /// The limit on the traffic that this node relays. Without it, the node relays nothing.
        Relay(RelayRate) = 17,
        /// A further address of the latest `Peer` or `Member`.
        Address(PeerAddress<'a>) = 18,
        /// One uplink.
        Uplink(Uplink<'a>) = 19,
        /// One file of the node's configuration.
        OwnFile(OwnFile<'a>) = 20,
    }
}

/// In an export's list of peers, the name that stands for all configured peers.
pub const ALL_PEERS: &[u8] = b"*";

codes! {
    /// What a peer may do below an export.
    pub enum Access: u8 {
        /// Fetch from it.
        Read = 1,
        /// Send into it.
        Write = 2,
        /// Both.
        ReadWrite = 3,
    }
}

codes! {
    /// How much of a shared bottleneck is left to other flows.
    pub enum Fairness: u8 {
        /// Yield to any queue, whichever flow causes it.
        Background = 0,
        /// Yield to a queue as long as that shortens it.
        Fair = 1,
        /// Yield only to a queue of more than half the minimum RTT.
        Aggressive = 2,
    }
}

codes! {
    /// The lowest severity that is logged.
    pub enum LogLevel: u8 {
        /// Everything.
        Trace = 0,
        /// Decisions.
        Debug = 1,
        /// Lifecycle events.
        Info = 2,
        /// Unusual conditions that do not prevent operation.
        Warn = 3,
        /// Failures.
        Error = 4,
    }
}

codes! {
    /// How paths to peers are classified.
    pub enum PathClassification: u8 {
        /// Each path is classified by its RTT.
        Hybrid = 0,
        /// All paths are short: the kernel's congestion control runs without pacing.
        Datacenter = 1,
        /// All paths are long: the lanes to a peer are paced at a common rate.
        Internet = 2,
    }
}

codes! {
    /// Whether the peer port is guarded.
    pub enum GuardMode: u8 {
        /// No.
        Off = 0,
        /// Yes, unless that could cut off other traffic.
        On = 1,
        /// Yes, even if that could cut off other traffic.
        Force = 2,
    }

    /// What a [`Selector`] matches on.
    pub enum SelectorKind: u8 {
        /// `protocol` and `local_port`, which is a port at either end.
        Port = 1,
        /// `protocol` and both ends.
        Connection = 2,
        /// `value`, a differentiated services code point.
        Dscp = 3,
        /// `value`, a firewall mark.
        Mark = 4,
        /// `path`, a cgroup.
        Cgroup = 5,
    }
}

records! {
    /// Control's first message. The dataplane has no configuration file, and takes its startup settings from the first
    /// `Attach`. Later ones do not change them.
    pub struct Attach<'a> {
        /// [`super::IPC_VERSION`] of control.
        pub version: u32,
        /// The number of workers; 0 = one per physical core, except those for control.
        pub workers: u16,
        /// The workers' CPUs as little-endian `u16`s; empty = chosen from the topology.
        pub cores: &'a [u8],
        /// I/O backend: 0 = the best available, 1 = io_uring, 2 = epoll.
        pub backend: u8,
        /// 1 = use hugepages for buffers if available.
        pub hugepages: bool,
        /// Total buffer memory of all workers.
        pub buffer_bytes: u64,
        /// An upper limit on the workers, however their number is chosen; 0 = none.
        pub workers_max: u16,
        /// An upper limit on the lanes of all workers; 0 = only the built-in one.
        pub lanes_max: u16,
        /// The `address:port` to listen on for peers; empty = this node only dials.
        pub listen: &'a [u8],
    }

    /// The dataplane's reply, which carries the descriptors as ancillary data.
    pub struct Attached {
        /// [`super::IPC_VERSION`] of the dataplane.
        pub version: u32,
        /// Number of workers. Descriptors: node memfd, then (memfd, command doorbell, event doorbell) per worker.
        pub workers: u16,
        /// A random ID of this run (incarnation) of the dataplane. It shows control whether the dataplane has restarted
        /// and lost its jobs.
        pub instance: u64,
        /// The dataplane's process id, for supervision and logs.
        pub pid: u32,
        /// SHA-256 of the node's certificate: what peers list as this node's identity.
        pub fingerprint: [u8; 32],
    }

    /// Sent instead of [`Attached`] by a dataplane that cannot start. It then exits.
    pub struct AttachError<'a> {
        /// Always 0, which is never a [`super::IPC_VERSION`] and so distinguishes this from [`Attached`].
        pub version: u32,
        /// The reason, for the user. UTF-8, at most [`ATTACH_ERROR_TEXT_MAX`] bytes.
        pub text: &'a [u8],
    }

    /// Settings that may change while the dataplane runs.
    pub struct Transport {
        /// How paths to peers are classified.
        pub links: PathClassification,
        /// Minimum active lanes on a long path, unless its bandwidth is too low for that many.
        pub min_streams: u16,
        /// The default lane count of a job.
        pub initial_streams: u16,
        /// Maximum lanes of a session, counting dialled and accepted ones.
        pub max_streams: u16,
        /// A fixed lane count for long paths; 0 = adaptive within the other bounds.
        pub tcp_streams: u16,
        /// The factor by which a trial raises the lane count of a long path, in thousandths.
        pub scaling_thousandths: u16,
        /// 1 = encrypt payload. 0 = continue in plaintext after the authenticated handshake, if both sides agree.
        pub encrypt: bool,
        /// Congestion control: 0 = the host's default, 1 = bbr, 2 = cubic, 3 = reno, [`CONGESTION_AUTO`].
        pub congestion: u8,
        /// SO_SNDBUF of a lane in bytes; 0 = the kernel's autotuning.
        pub send_buffer_size: u32,
        /// SO_RCVBUF of a lane in bytes; 0 = the kernel's autotuning.
        pub recv_buffer_size: u32,
        /// Total pacing rate in bytes per second; 0 = unpaced.
        pub pacing_bytes_per_s: u64,
        /// Timeout for connecting and the handshake, in milliseconds.
        pub connect_timeout_ms: u32,
        /// The timeout in milliseconds after which a lane is closed if data is expected on it and none arrives.
        pub read_timeout_ms: u32,
        /// A lane is closed if a send makes no progress for this many milliseconds.
        pub write_timeout_ms: u32,
        /// Codec: 0 = none, 1 = lz4, 2 = snappy, 3 = zstd.
        pub codec: u8,
        /// Level of the codec.
        pub codec_level: u8,
        /// 1 = compress only while the link is slower than the codec.
        pub codec_adaptive: bool,
        /// The minimum compression ratio for sending a chunk compressed, in thousandths.
        pub codec_ratio_min_thousandths: u16,
        /// 1 = send deltas against the peer's data if that is faster.
        pub deltas: bool,
        /// 1 = also use deltas against earlier parts of the same file, and between the contents of archives.
        pub delta_portfolio: bool,
        /// The size limit of the baseline store.
        pub baseline_store_bytes: u64,
        /// The maximum length of a delta chain in the baseline store.
        pub baseline_chain_max: u16,
        /// If versions of a file follow each other within this many seconds, only the newest is stored.
        pub baseline_interval_s: u32,
        /// Seconds after which a trained dictionary is retrained; 0 = no dictionaries are trained.
        pub dictionary_interval_s: u32,
        /// The fairness policy of long paths.
        pub fairness: Fairness,
        /// The dataplane's log level.
        pub log_level: LogLevel,
        /// The limit on the operations in flight per file system.
        pub storage_concurrency: u16,
    }

    /// A peer that may connect and be connected to.
    pub struct Peer<'a> {
        /// The peer's unique name.
        pub name: &'a [u8],
        /// SHA-256 of its certificate.
        pub fingerprint: [u8; 32],
        /// `host:port` to dial; empty = it only dials us.
        pub address: &'a [u8],
        /// Total rate limit of all lanes to the peer; 0 = only the limit in [`Transport`] applies.
        pub pacing_bytes_per_s: u64,
        /// 1 = always keep lanes to the peer, so that it can start jobs without this node's address.
        pub stay_connected: bool,
    }

    /// A member's part in the routes between members.
    pub struct MemberRoles {
        /// SHA-256 of its certificate.
        pub fingerprint: [u8; 32],
        /// 1 = it has no address, and keeps signalling connections to the rendezvous members and the relays.
        pub dials_out: bool,
        /// 1 = it passes requests on to members that dial out.
        pub is_rendezvous: bool,
        /// 1 = it relays connections.
        pub is_relay: bool,
    }

    /// A file that neither a peer nor a restricted job may change. It need not exist.
    pub struct OwnFile<'a> {
        /// Its absolute path.
        pub path: &'a [u8],
        /// 1 = they may not read it either.
        pub is_secret: bool,
    }

    /// This node's service as a relay.
    pub struct RelayRate {
        /// The limit for all connections and both directions together; 0 = this node is not a relay.
        pub bytes_per_s: u64,
    }

    /// A directory that peers may use.
    pub struct Export<'a> {
        /// The export's unique name.
        pub name: &'a [u8],
        /// Absolute path of the directory.
        pub path: &'a [u8],
        /// The permitted access.
        pub access: Access,
        /// Names of the allowed peers and members, each prefixed with a `u16` length. An empty list, or the name
        /// [`ALL_PEERS`], allows every peer but no member.
        pub peers: &'a [u8],
        /// 1 = peers may also set owners and set-user-ID bits, and create devices.
        pub privileged: bool,
        /// 1 = each complete upload needs a [`DueHook`](crate::disk::DueHook) before its sender gets the result.
        pub has_hook: bool,
        /// Above 0, peers may only add snapshots, and none is removed before it has this age.
        pub append_only_s: u64,
    }

    /// A listener whose connections are forwarded through the peer to a target.
    pub struct Tunnel<'a> {
        /// The unique `address:port` to listen on.
        pub listen: &'a [u8],
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// `host:port`, as seen from the peer.
        pub target: &'a [u8],
    }

    /// Targets that a peer's tunnels may connect to.
    pub struct TunnelAllow<'a> {
        /// Name of the peer; empty = every peer, but no member.
        pub peer: &'a [u8],
        /// The host, spelled as tunnels must spell it, without brackets; empty = every host.
        pub host: &'a [u8],
        /// First port.
        pub port_first: u16,
        /// Last port.
        pub port_last: u16,
    }

    /// The eBPF configuration.
    pub struct Ebpf<'a> {
        /// 0 = unload the programs and remove all pins.
        pub enabled: bool,
        /// 1 = the egress program enforces the rates of paths and the limits of uplinks.
        pub pacing: bool,
        /// The cgroup whose connections are paced, relative to the cgroup2 mount point; empty = the node's own.
        pub cgroup: &'a [u8],
        /// Whether the peer port is guarded.
        pub guard: GuardMode,
        /// Packets per second from one unknown address.
        pub guard_source_per_s: u32,
        /// Packets per second from all unknown addresses together.
        pub guard_total_per_s: u32,
    }

    /// The policy of one traffic class.
    pub struct Class {
        /// Its number in `abi::bpf::Class`.
        pub class: u8,
        /// Rate limit of each connection in bytes per second; 0 = none. For the bulk class it also applies to the
        /// node's lanes.
        pub flow_bytes_per_s: u64,
        /// Rate limit per remote address in bytes per second on the wire; 0 = none.
        pub peer_bytes_per_s: u64,
        /// Congestion control, as in [`Transport`]; 0 = unchanged.
        pub congestion: u8,
        /// Priority of the class's packets; 0 = unchanged.
        pub priority: u8,
    }

    /// A rule that assigns traffic to a class. Fields that `kind` does not use are zero.
    pub struct Selector<'a> {
        /// Its number in `abi::bpf::Class`.
        pub class: u8,
        /// What the rule matches on.
        pub kind: SelectorKind,
        /// IP protocol number.
        pub protocol: u8,
        /// The local port.
        pub local_port: u16,
        /// The remote port.
        pub remote_port: u16,
        /// The local address; IPv4 addresses are mapped into IPv6.
        pub local: [u8; 16],
        /// The remote address.
        pub remote: [u8; 16],
        /// The DSCP or firewall mark.
        pub value: u32,
        /// Path below the mount point of cgroup2.
        pub path: &'a [u8],
    }

    /// Lanes over RDMA.
    pub struct Rdma<'a> {
        /// Try RDMA with peers that also have it enabled.
        pub wanted: bool,
        /// Name of the device; empty = one with an active port.
        pub device: &'a [u8],
        /// Number of its port.
        pub port: u8,
        /// Traffic class of new queue pairs.
        pub traffic_class: u8,
        /// Their service level, 0 to 15.
        pub service_level: u8,
        /// Index of their partition key.
        pub pkey_index: u16,
    }

    /// The admission of jobs from peers.
    pub struct Admission {
        /// New jobs are accepted. Otherwise they are postponed, while running jobs continue.
        pub open: bool,
    }

    /// The end of a runtime configuration.
    pub struct ConfigEnd {
        /// Increases with every configuration, and is shown in the node's statistics.
        pub generation: u64,
    }
}

/// [`Transport::congestion`]: start with bbr, and use cubic while there is no loss.
pub const CONGESTION_AUTO: u8 = 4;
/// Longest text of an [`AttachError`].
pub const ATTACH_ERROR_TEXT_MAX: usize = 768;
/// Maximum size of an envelope's body.
pub const ENVELOPE_MAX: usize = 32 * 1024;

/// Reads the length of an envelope: `u32` length, then that many bytes of one message.
///
/// # Errors
/// [`CodecError::TooLarge`] above [`ENVELOPE_MAX`], [`CodecError::Truncated`] with fewer than four bytes.
pub fn envelope(bytes: &[u8]) -> Result<usize, CodecError> {
    let length = Reader::new(bytes).u32()?;
    if length as usize > ENVELOPE_MAX {
        return Err(CodecError::TooLarge {
            field: "envelope",
            value: u64::from(length),
            max: ENVELOPE_MAX as u64,
        });
    }
    Ok(length as usize)
}

/// Iterates over a list of byte strings, each prefixed with a `u16` length.
pub fn strings(list: &[u8]) -> impl Iterator<Item = Result<&[u8], CodecError>> {
    read_each(list, <&[u8]>::read)
}
