//! The messages with which members arrange a connection that cannot be dialled directly (docs/design/routes.md).
//!
//! A *signalling connection* is a TLS connection to the peer port whose handshake has negotiated
//! [`FEATURE_SIGNALLING`](super::hello::FEATURE_SIGNALLING). It carries [`Signal`]s, each preceded by its `u16` length.
//! A receiver skips unknown messages and trailing fields.
//!
//! The connection that was arranged starts with a *bind*, as in RFC 6062, section 4.3. It is not encrypted, because the
//! ends authenticate each other in the lane handshake that follows.
//!
//! ```text
//! bind:  magic "DWCB" │ 16-byte ticket
//! ```
use crate::codec::{messages, records};

/// A random value that the caller chooses for one connection. Requests with the same ticket are retransmissions.
pub type Ticket = [u8; 16];

messages! {
    /// A message on a signalling connection.
    pub enum Signal<'a> {
        /// From the dialler. The acceptor echoes it, and the value has no meaning.
        Keepalive(u8) = 1,
        /// From the dialler: have this member dial me.
        Reverse(Request) = 2,
        /// From the dialler: relay a connection between this member and me.
        Relay(Request) = 3,
        /// From the acceptor: dial this member, send the bind, and accept a lane on that connection.
        Dial(Request) = 4,
        /// From a relay: the target is connected. The caller dials the relay, and sends the bind.
        Ready(Ticket) = 5,
        /// From the acceptor: a request has failed.
        Refused(Refused<'a>) = 6,
    }
}

records! {
    /// A request for one connection.
    pub struct Request {
        /// The fingerprint of the member that the request names.
        pub member: [u8; 32],
        /// Identifies the connection.
        pub ticket: Ticket,
    }

    /// The failure of a request.
    pub struct Refused<'a> {
        /// The ticket of the request.
        pub ticket: Ticket,
        /// The reason for the user, in UTF-8.
        pub text: &'a [u8],
    }
}

/// The largest [`Signal`], without its length.
pub const SIGNAL_BYTES_MAX: usize = 512;
/// The first bytes of a bind. No TLS record starts with the first of them.
pub const BIND_MAGIC: [u8; 4] = *b"DWCB";
/// The length of a bind.
pub const BIND_BYTES: usize = BIND_MAGIC.len() + size_of::<Ticket>();

/// Encodes a bind.
#[must_use]
pub fn encode_bind(ticket: &Ticket) -> [u8; BIND_BYTES] {
    let mut bytes = [0; BIND_BYTES];
    let (magic, rest) = bytes.split_at_mut(BIND_MAGIC.len());
    magic.copy_from_slice(&BIND_MAGIC);
    rest.copy_from_slice(ticket);
    bytes
}

/// Returns the ticket, or `None` if the bytes are not a bind.
#[must_use]
pub fn decode_bind(bytes: &[u8; BIND_BYTES]) -> Option<Ticket> {
    bytes.strip_prefix(&BIND_MAGIC)?.try_into().ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::codec::Encoded as _;

    #[test]
    fn layout_is_pinned() {
        let ticket = [7; 16];
        let request = Request { member: [9; 32], ticket };
        let with_request = |kind: u8| [&[kind][..], &[9; 32], &ticket].concat();
        for (signal, golden) in [
            (Signal::Keepalive(0), [1, 0].to_vec()),
            (Signal::Reverse(request), with_request(2)),
            (Signal::Relay(request), with_request(3)),
            (Signal::Dial(request), with_request(4)),
            (Signal::Ready(ticket), [&[5][..], &ticket].concat()),
            (Signal::Refused(Refused { ticket, text: b"no" }), [&[6][..], &ticket, &[2, 0], b"no"].concat()),
        ] {
            let mut bytes = [0; SIGNAL_BYTES_MAX];
            let length = signal.encode(&mut bytes).unwrap();
            assert_eq!(bytes[..length], golden);
            assert_eq!(Signal::decode(&golden), Ok(signal));
        }
        assert_eq!(encode_bind(&ticket)[..], [&b"DWCB"[..], &ticket].concat());
        assert_eq!(decode_bind(&encode_bind(&ticket)), Some(ticket));
        assert_eq!(decode_bind(&[b'D'; BIND_BYTES]), None);
    }
}
