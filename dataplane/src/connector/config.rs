//! The connector's part of the runtime configuration: peers and connection options. It is immutable and replaced as a
//! whole.
use std::time::Duration;

use dwcp_abi::ipc::MemberRoles;
use dwcp_engine::paths::Uplink;
use dwcp_uplinks::{Endpoints, Uplinks};

use crate::identity::Fingerprint;
use crate::network::peer::PeerName;

/// The settings that can change while the connector runs.
#[derive(Debug, Clone)]
pub struct PeerConfig {
    /// Peers that may connect or be dialled. Names and fingerprints should be unique; the first match is used.
    pub peers: Vec<PeerEntry>,
    /// Whether lanes may switch to plaintext after the authenticated handshake. Both sides must allow it.
    pub payload: Payload,
    /// Timeout for connecting and the handshake together.
    pub connect_timeout: Duration,
    /// Options of every lane's socket.
    pub socket: SocketOptions,
    /// The routes to members.
    pub routing: Routing,
    /// This node's uplinks.
    pub uplinks: Vec<Uplink>,
}

/// The roles of a cluster's members in the routes between them. It is empty outside a cluster.
#[derive(Debug, Clone, Default)]
pub struct Routing {
    /// All members, including this node.
    pub members: Vec<MemberRoles>,
    /// The limit on the traffic that this node relays; 0 if it is not a relay.
    pub relay_bytes_per_s: u64,
}

impl Routing {
    /// The roles of a node; `None` if it is not a member.
    #[must_use]
    pub fn roles(&self, node: &Fingerprint) -> Option<&MemberRoles> {
        self.members.iter().find(|roles| roles.fingerprint == node.0)
    }

    /// Whether a node is a member without an address, which dials on request.
    #[must_use]
    pub fn dials_out(&self, node: &Fingerprint) -> bool {
        self.roles(node).is_some_and(|roles| roles.dials_out)
    }
}

/// One peer.
#[derive(Debug, Clone)]
pub struct PeerEntry {
    /// Its name.
    pub name: PeerName,
    /// Its certificate's fingerprint.
    pub fingerprint: Fingerprint,
    /// `host:port` to dial; empty if only the peer dials.
    pub address: String,
}

/// Whether data is encrypted after the handshake.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Payload {
    /// Always TLS.
    Encrypted,
    /// Plaintext if the peer also allows it, otherwise TLS.
    PlaintextIfBoth,
}

/// Options of a lane's socket. `TCP_NODELAY` is always set.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct SocketOptions {
    /// The kernel's name of the congestion control algorithm; `None` means the host's default.
    pub congestion: Option<&'static str>,
    /// `SO_SNDBUF` in bytes; 0 = the kernel's autotuning.
    pub send_buffer_bytes: u32,
    /// `SO_RCVBUF` in bytes; 0 = the kernel's autotuning.
    pub receive_buffer_bytes: u32,
    /// DSCP of outgoing packets; 0 means the host's default.
    pub dscp: u8,
}

impl PeerConfig {
    /// The peer of that name.
    #[must_use]
    pub fn by_name(&self, name: &PeerName) -> Option<&PeerEntry> {
        self.peers.iter().find(|peer| peer.name == *name)
    }

    /// The peer with that certificate.
    #[must_use]
    pub fn by_fingerprint(&self, fingerprint: &Fingerprint) -> Option<&PeerEntry> {
        self.peers.iter().find(|peer| peer.fingerprint == *fingerprint)
    }

    /// The uplink of a connection that the peer has dialled.
    pub(super) fn uplink_of(&self, endpoints: Option<&Endpoints>) -> Option<&Uplink> {
        Uplinks::read(&self.uplinks).of_accepted(endpoints?)
    }

    /// The peer with that certificate, if it is a member.
    pub(super) fn member(&self, fingerprint: &Fingerprint) -> Option<&PeerEntry> {
        self.routing.roles(fingerprint).and_then(|_| self.by_fingerprint(fingerprint))
    }
}

/// Applies until control sends a configuration: no peers, encryption on, and the default timeout.
impl Default for PeerConfig {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            payload: Payload::Encrypted,
            connect_timeout: Duration::from_secs(30),
            socket: SocketOptions::default(),
            routing: Routing::default(),
            uplinks: Vec::new(),
        }
    }
}
