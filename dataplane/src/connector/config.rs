//! The connector's part of the runtime configuration: peers and connection options. It is immutable and replaced as a
//! whole.
use std::time::Duration;

use crate::identity::Fingerprint;
use crate::peer::PeerName;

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
}

/// Applies until control sends a configuration: no peers, encryption on, and the default timeout.
impl Default for PeerConfig {
    fn default() -> Self {
        Self {
            peers: Vec::new(),
            payload: Payload::Encrypted,
            connect_timeout: Duration::from_secs(30),
            socket: SocketOptions::default(),
        }
    }
}
