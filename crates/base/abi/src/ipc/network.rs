//! The network paths to peers: the addresses and uplinks from which the dataplane derives them, and their reports.
use super::PathLimit;
use crate::codec::{codes, records};

codes! {
    /// How the connections of a path are established.
    pub enum PathRoute: u8 {
        /// This node dials an address of the peer.
        Direct = 1,
        /// The peer dials this node, by itself or on request.
        DialledIn = 2,
        /// A third member joins a connection from each end.
        Relayed = 3,
        /// The lanes run inside ssh.
        Attached = 4,
    }

    /// What a path is doing.
    pub enum PathState: u8 {
        /// It has no lane, and no fault is known.
        Idle = 1,
        /// It has no lane, and one is being dialled.
        Connecting = 2,
        /// It has lanes, which may carry data.
        Active = 3,
        /// It is used only if the other paths fail.
        Standby = 4,
        /// It has a fault, and is not used.
        Down = 5,
    }

    /// What is wrong with a path.
    pub enum PathFault: u8 {
        /// Nothing is.
        None = 0,
        /// Dials fail for another reason than those below.
        Unreachable = 1,
        /// The address leads to another node.
        WrongNode = 2,
        /// The uplink's interface or source address does not exist, or is down.
        NoUplink = 3,
        /// Nothing that is sent is acknowledged.
        Silent = 4,
        /// Small packets arrive, but large ones do not.
        SmallPackets = 5,
        /// The path has failed several times in a short period. It may be working now.
        Flapping = 6,
        /// This host's routes do not lead to the address through the path's uplink.
        NoRoute = 7,
    }
}

records! {
    /// A further address of the peer or member that the previous `Peer` or `Member` message described.
    pub struct PeerAddress<'a> {
        /// `host:port`.
        pub address: &'a [u8],
    }

    /// A way out of this host. At least one of `interface` and `source` is set.
    pub struct Uplink<'a> {
        /// Its unique name.
        pub name: &'a [u8],
        /// The network interface to which its sockets are bound; may be empty.
        pub interface: &'a [u8],
        /// The IP address to which its sockets are bound, as text; may be empty.
        pub source: &'a [u8],
        /// The limit on what it sends to all peers together; 0 = none.
        pub bytes_per_s: u64,
        /// 1 = it carries data to a peer only while no other path to that peer works.
        pub is_standby: bool,
    }

    /// One path to a peer. All paths of a peer are reported together, in the order of `index`.
    pub struct PathReport<'a> {
        /// The peer's configured name.
        pub peer: &'a [u8],
        /// Its position among the peer's paths.
        pub index: u8,
        /// The number of the peer's paths. Paths at later positions no longer exist.
        pub count: u8,
        /// How its connections are established.
        pub route: PathRoute,
        /// The name of its uplink; empty if the routing table decides.
        pub uplink: &'a [u8],
        /// The configured address, the IP address from which the peer dials, or the relay's name; may be empty.
        pub remote: &'a [u8],
        /// What it is doing.
        pub state: PathState,
        /// What is wrong with it.
        pub fault: PathFault,
        /// The cause of the fault and the fix, in UTF-8.
        pub text: &'a [u8],
        /// How often it has stopped working.
        pub failures: u32,
        /// Its lanes, for all purposes.
        pub lanes: u16,
        /// The latest RTT in microseconds; 0 = not measured.
        pub rtt_us: u32,
        /// The bytes that the peer has acknowledged since the path was created.
        pub sent_bytes: u64,
        /// The bytes that have arrived since then.
        pub received_bytes: u64,
        /// The recent rate of `sent_bytes`.
        pub send_bytes_per_s: u64,
        /// The recent rate of `received_bytes`.
        pub receive_bytes_per_s: u64,
        /// The rate at which it can send, as last measured and within the configured limits; 0 = unknown.
        pub capacity_bytes_per_s: u64,
        /// The factor that limited its rate when it was last in use.
        pub limit: PathLimit,
        /// Its retransmission ratio at that time, in millionths.
        pub resent_millionths: u32,
        /// 1 = it has the same bottleneck as another path, and yields to that one.
        pub shares_bottleneck: bool,
    }
}

/// The most addresses of one peer, including the first.
pub const PEER_ADDRESSES_MAX: usize = 4;
/// The most uplinks of a node.
pub const UPLINKS_MAX: usize = 4;
/// The most paths to one peer, on all routes.
pub const PEER_PATHS_MAX: usize = 48;
