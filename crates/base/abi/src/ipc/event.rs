//! Events: one worker to control, through that worker's event ring.
use super::{
    CodecTrial, IncomingEnded, IncomingJob, IncomingUrgency, LocalGrant, PathReport, SelectorCounts,
};
use crate::codec::{codes, messages, records};

messages! {
    /// An event from a worker.
    pub enum Event<'a> {
        /// Progress of a running job, a few times per second at most. It is dropped if the ring is full.
        Progress(JobProgress) = 1,
        /// A job's result. It is never dropped, and is repeated in every snapshot until control sends `Forget`.
        Finished(JobFinished<'a>) = 2,
        /// A lane came up or went down.
        Lane(LaneChange<'a>) = 3,
        /// The reply to a `Snapshot` is complete.
        SnapshotEnd(SnapshotEnd) = 4,
        /// The command ring was corrupt and has been emptied. Control must take a snapshot and repeat its commands.
        RingReset(RingReset) = 5,
        /// Statistics of the paths to a peer, about once a second while there is traffic. May be dropped.
        Path(PathStats<'a>) = 6,
        /// Statistics of a tunnel's listener, about once a second while they change. May be dropped.
        Tunnel(TunnelStats<'a>) = 7,
        /// Statistics of all tunnelled connections with a peer, sent like `Tunnel`.
        TunnelPeer(TunnelPeerStats<'a>) = 8,
        /// The result of a `Ping`. It is not sent if the peer never replies, so control applies a timeout.
        Pong(Pong<'a>) = 9,
        /// A part of the list of stored baselines. The parts of one reply arrive in order.
        Baselines(Baselines<'a>) = 10,
        /// The rate controller's decision for a peer, sent whenever it changes. May be dropped.
        Decision(PathDecision<'a>) = 11,
        /// Progress of a job that a peer started; may be dropped.
        Incoming(IncomingJob<'a>) = 12,
        /// The result of a job that a peer started. It is repeated after every snapshot until control sends
        /// `ForgetIncoming`.
        IncomingEnded(IncomingEnded<'a>) = 13,
        /// A comparison of the compression selector's model with its heuristic. May be dropped.
        CodecTrial(CodecTrial) = 14,
        /// The selector's new decisions, a few times per second while it makes any.
        SelectorCounts(SelectorCounts) = 15,
        /// The file that a job is working on, sent before its `Progress`. May be dropped.
        CurrentFile(CurrentFile<'a>) = 20,
        /// A peer has stated the urgency of a job that it started. May be dropped.
        Urgency(IncomingUrgency) = 40,
        /// A peer has answered the urgency of a local job. May be dropped.
        Grant(LocalGrant) = 41,
        /// One path to a peer. Worker 0 sends it if the path has changed, and after each snapshot and configuration.
        PathReport(PathReport<'a>) = 42,
        /// A handshake with a peer has failed because of its version. May be dropped, and recurs with each handshake.
        PeerOutdated(PeerOutdated<'a>) = 43,
    }
}

codes! {
    /// The phase of a job.
    pub enum JobState: u8 {
        /// Waiting for a lane or for the peer's reply.
        Connecting = 1,
        /// Data is moving.
        Running = 2,
        /// All data is at the receiver, which makes it durable.
        Finishing = 3,
    }

    /// How a job ended.
    pub enum Outcome: u8 {
        /// Everything is durable at the receiver.
        Done = 1,
        /// Everything that could be read and written is durable; `failures` counts the other entries.
        Partial = 2,
        /// The job failed permanently; the text gives the cause and the fix.
        Failed = 3,
        /// The operator cancelled the job.
        Cancelled = 4,
        /// The peer or all lanes were lost. The job may be retried.
        Interrupted = 5,
        /// The peer is not accepting jobs at the moment. The job may be retried later.
        Postponed = 6,
        /// The receiver is out of space. Partial files are kept, and the job may be resumed.
        NoSpace = 7,
    }
}

codes! {
    /// The factor that currently limits a path's rate.
    pub enum PathLimit: u8 {
        /// Nothing has been measured yet.
        Unknown = 0,
        /// The path has a low RTT, so the kernel's congestion control runs without pacing.
        Short = 1,
        /// Startup: no queue has built up yet, and the lanes' congestion windows are still growing.
        Startup = 2,
        /// A queue had built up at the bottleneck: the rate was lowered.
        Queue = 3,
        /// Loss far exceeded the usual rate of this path: the rate was lowered.
        Loss = 4,
        /// The path has headroom: the rate is being raised.
        Headroom = 5,
        /// The sender is app-limited.
        AppLimited = 6,
        /// A configured rate limit.
        Configured = 7,
        /// The receiver's windows are full.
        Receiver = 8,
        /// The lanes' send buffers are smaller than the bandwidth-delay product.
        Buffer = 9,
        /// The lanes' congestion control treats packet loss as congestion.
        Losses = 10,
        /// There is data to send, but none is being delivered.
        Stalled = 11,
        /// The lanes wait for the worker to hash, encode or encrypt their chunks.
        Cpu = 12,
        /// The lanes wait for chunks to be read.
        Storage = 13,
        /// The lanes wait for the worker's send buffers.
        BufferMemory = 14,
        /// The jobs wait for their scanners, or for the writers of their streams.
        Source = 15,
        /// The jobs wait for the receiver to confirm packs or objects.
        Confirmations = 16,
    }
}

codes! {
    /// The state of a tunnel's listener.
    pub enum TunnelState: u8 {
        /// The listener is open.
        Listening = 1,
        /// The listener could not be opened; the text gives the reason. It is retried every few seconds.
        Failed = 2,
    }
}

records! {
    /// A peer that speaks another protocol.
    pub struct PeerOutdated<'a> {
        /// The peer's name.
        pub peer: &'a [u8],
        /// The cause and the fix, in UTF-8.
        pub text: &'a [u8],
    }

    /// Statistics of a tunnel's listener. Totals count from the start of the dataplane or the creation of the tunnel.
    pub struct TunnelStats<'a> {
        /// The configured `address:port`.
        pub listen: &'a [u8],
        /// Name of the peer.
        pub peer: &'a [u8],
        /// The target at the peer.
        pub target: &'a [u8],
        /// Whether it listens.
        pub state: TunnelState,
        /// Open connections.
        pub open: u32,
        /// Total connections opened.
        pub opened: u64,
        /// The connections that did not reach the target.
        pub refused: u64,
        /// Bytes to the target.
        pub bytes_sent: u64,
        /// Bytes from the target.
        pub bytes_received: u64,
        /// Why the last connection was refused, or why the listener could not be opened. UTF-8.
        pub text: &'a [u8],
    }

    /// Tunnelled connections with a peer. Totals since the dataplane started.
    pub struct TunnelPeerStats<'a> {
        /// Name of the peer.
        pub peer: &'a [u8],
        /// Established tunnel lanes.
        pub lanes: u16,
        /// RTT of a tunnel lane in microseconds; 0 = not measured.
        pub rtt_us: u32,
        /// Open connections from local clients, including those of removed tunnels.
        pub initiated_open: u32,
        /// Open connections from the peer.
        pub accepted_open: u32,
        /// Total connections that the peer requested.
        pub accepted: u64,
        /// The requests that were refused, because the target was forbidden or unreachable.
        pub refused: u64,
        /// Bytes from local targets to the peer.
        pub bytes_sent: u64,
        /// Bytes from the peer to local targets.
        pub bytes_received: u64,
        /// Lanes that were lost while connections were open. The connections continued.
        pub lanes_lost: u64,
    }

    /// The result of a ping.
    pub struct Pong<'a> {
        /// The token of the command.
        pub token: u64,
        /// The RTT in nanoseconds; 0 = the ping failed.
        pub rtt_ns: u64,
        /// The reason for a failure in UTF-8; otherwise empty.
        pub text: &'a [u8],
    }

    /// A part of the list of stored baselines.
    pub struct Baselines<'a> {
        /// The token of the command.
        pub token: u64,
        /// 0 = this is the last part.
        pub parts_left: u32,
        /// Versions that the command deleted.
        pub deleted: u32,
        /// Their total size.
        pub deleted_bytes: u64,
        /// A sequence of [`BaselineObject`]s.
        pub objects: &'a [u8],
    }

    /// The stored versions of one file. Times are in seconds since 1970.
    pub struct BaselineObject<'a> {
        /// The number of versions.
        pub versions: u32,
        /// The number of versions stored as deltas.
        pub packed: u32,
        /// Bytes on disk.
        pub bytes: u64,
        /// When the newest version was stored.
        pub stored_at_s: u64,
        /// When any version was last used.
        pub used_at_s: u64,
        /// The source file; empty for the total of all versions with an unknown source.
        pub path: &'a [u8],
    }

    /// Statistics of the network paths to a peer. The rates and the lanes are sums; the rest describes the fastest path.
    pub struct PathStats<'a> {
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// 1 = a long path, whose lanes are paced at a common rate.
        pub internet: bool,
        /// The factor that limits the rate.
        pub limit: PathLimit,
        /// RTT of the busy lanes in microseconds; 0 = none is busy.
        pub rtt_us: u32,
        /// Minimum RTT of any lane, in microseconds.
        pub rtt_min_us: u32,
        /// The recent retransmission ratio, in millionths.
        pub resent_millionths: u32,
        /// Bytes per second that the peer acknowledges.
        pub delivered_bytes_per_s: u64,
        /// Total pacing rate of all lanes in bytes per second; 0 = unpaced.
        pub pacing_bytes_per_s: u64,
        /// 1 = the eBPF programs enforce the path's rate or its uplink's limit.
        pub is_paced_by_ebpf: bool,
        /// Lanes with something to send.
        pub busy: u16,
        /// The number of changes between short and long path mode.
        pub transitions: u32,
        /// The configured rate limit for the peer in bytes per second; 0 = none.
        pub configured_bytes_per_s: u64,
        /// Congestion control of its lanes, as the kernel names it; empty = unknown.
        pub congestion: &'a [u8],
    }

    /// The rate controller's decision for all lanes to a peer.
    pub struct PathDecision<'a> {
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// 1 = a long path, whose lanes are paced at a common rate.
        pub internet: bool,
        /// Congestion control of the lanes: 1 = bbr, 2 = cubic, 0 = unchanged (configured, unknown or refused).
        pub congestion: u8,
        /// Lanes with something to send.
        pub active: u16,
        /// The target lane count; 0 = as configured.
        pub target: u16,
        /// The factor that limits the rate.
        pub limit: PathLimit,
        /// Minimum RTT in microseconds.
        pub rtt_min_us: u32,
        /// The last reported capacity estimate in bytes per second; 0 = none yet.
        pub rate_bytes_per_s: u64,
    }

    /// A job's progress counters.
    #[derive(Default)]
    pub struct Counts {
        /// Files, directories, links that are complete at the receiver.
        pub entries_done: u64,
        /// Entries found so far.
        pub entries_total: u64,
        /// Uncompressed bytes acknowledged by the receiver.
        pub bytes_done: u64,
        /// Uncompressed bytes found so far.
        pub bytes_total: u64,
        /// Bytes on the wire, including framing.
        pub bytes_wire: u64,
        /// Retransmitted bytes.
        pub bytes_resent: u64,
        /// Uncompressed bytes that the receiver already had, unchanged or from a previous attempt. They count as done
        /// but were not sent.
        pub bytes_resumed: u64,
        /// Entries that failed.
        pub failures: u64,
    }

    /// The progress of a job.
    pub struct JobProgress {
        /// The job ID.
        pub job: u64,
        /// Its attempt.
        pub attempt: u32,
        /// State.
        pub state: JobState,
        /// 1 when `*_total` will not grow any more.
        pub scanned: bool,
        /// Lanes of its session.
        pub lanes: u16,
        /// Progress counters.
        pub counts: Counts,
    }

    /// The file that a job is working on.
    pub struct CurrentFile<'a> {
        /// The job ID.
        pub job: u64,
        /// Its attempt.
        pub attempt: u32,
        /// The file's name within the transfer; empty = none.
        pub name: &'a [u8],
    }

    /// The result of a job.
    pub struct JobFinished<'a> {
        /// The job ID.
        pub job: u64,
        /// Its attempt.
        pub attempt: u32,
        /// How the job ended.
        pub outcome: Outcome,
        /// The highest lane count of its session.
        pub lanes: u16,
        /// Final counters.
        pub counts: Counts,
        /// The time from the command to the end of the job, in nanoseconds.
        pub elapsed_ns: u64,
        /// The failures, as a [list of causes](crate::wire::CauseRecord). It is empty on success.
        pub text: &'a [u8],
        /// An encoded [`crate::wire::JobChanges`] if the job reports them; otherwise empty.
        pub changes: &'a [u8],
        /// Both nodes have accepted the attempt, and so have pinned their directories.
        pub is_accepted: bool,
    }

    /// A lane came up or went down.
    pub struct LaneChange<'a> {
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// 1 = up, 0 = down.
        pub up: bool,
        /// Lanes of the session on this worker now.
        pub lanes: u16,
        /// 1 when its payload is encrypted.
        pub encrypted: bool,
        /// The lane's lifetime in milliseconds; 0 when it comes up.
        pub lifetime_ms: u64,
        /// Why the lane went down; empty if it came up or was closed gracefully.
        pub text: &'a [u8],
    }

    /// End of a snapshot.
    pub struct SnapshotEnd {
        /// The token of the command.
        pub token: u64,
    }

    /// The command ring was emptied.
    pub struct RingReset {
        /// How many times since the worker started.
        pub count: u64,
    }
}

impl Counts {
    /// All counters at zero.
    pub const NOTHING: Self = Self {
        entries_done: 0,
        entries_total: 0,
        bytes_done: 0,
        bytes_total: 0,
        bytes_wire: 0,
        bytes_resent: 0,
        bytes_resumed: 0,
        failures: 0,
    };
}
