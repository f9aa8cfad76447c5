//! Pairing: a node accepts another node's invitation, and both become peers.
//!
//! The invited node connects to the inviter's peer port and sends [`PAIRING_PREFACE`]. The dataplane passes that
//! connection to control, which runs the cluster's mutual TLS on it. The invited node sends a [`PairingRequest`] in a
//! `Join` frame, and gets a [`PairingGrant`] in an `Admitted` frame, or a `Refused` frame.
use super::signalling::BIND_BYTES;
use crate::codec::records;

/// The first bytes of a pairing connection. The dataplane reads them as it reads a bind, so they have a bind's length
/// and first byte.
pub const PAIRING_PREFACE: [u8; BIND_BYTES] = *b"DWCP pairing, v1\r\n\r\n";
/// Control's datagram socket in the runtime directory. Each datagram carries one pairing connection.
pub const PAIRING_SOCKET: &str = "pairing.sock";
/// The largest body of a frame on a pairing connection.
pub const PAIRING_FRAME_BYTES_MAX: usize = 2048;

records! {
    /// An invitation as the invited node gets it. The terms stay at the inviter, so no change of the token widens them.
    pub struct PairingToken<'a> {
        /// SHA-256 of the inviter's certificate.
        pub fingerprint: [u8; 32],
        /// A random value. The inviter stores only its digest.
        pub secret: [u8; 16],
        /// The inviter's name.
        pub name: &'a [u8],
        /// The `host:port` addresses of the inviter's peer port, separated by commas.
        pub addresses: &'a [u8],
    }

    /// Accepts an invitation for the node whose certificate the connection has authenticated.
    pub struct PairingRequest<'a> {
        /// [`PairingToken::secret`].
        pub secret: [u8; 16],
        /// The accepting node's name.
        pub name: &'a [u8],
    }

    /// What the inviter has granted.
    pub struct PairingGrant<'a> {
        /// The name of the export.
        pub export: &'a [u8],
        /// `read`, `write` or `read-write`.
        pub access: &'a [u8],
        /// The name under which the inviter lists the accepting node.
        pub peer: &'a [u8],
        /// Whether this node had accepted the invitation before, so that nothing has changed.
        pub is_repeat: bool,
    }
}
