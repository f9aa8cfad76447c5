//! Frames between the control daemons of a cluster, inside TLS 1.3.
//!
//! ```text
//!  0               4        5        8
//!  ┌───────────────┬────────┬────────┐
//!  │    length     │  kind  │   0    │   then `length` bytes. Integers are little-endian.
//!  └───────────────┴────────┴────────┘
//! ```
//! A voter sends to another only on connections that it has dialled; the other direction uses a separate connection. A joining
//! node sends one [`ClusterEnroll`] and gets one reply. With a token, it first sends a [`ClusterJoin`] to query the
//! advertised address of the member that it contacts.
use super::cluster_fleet::{Credentials, LongBytes};
use crate::codec::{CodecError, Encoded, Reader, codes, records};

codes! {
    /// The type of a cluster frame.
    pub enum ClusterFrameKind: u8 {
        /// A message of the consensus protocol, as `crates/fleet/consensus` writes it.
        Message = 0,
        /// A [`ClusterJoin`].
        Join = 1,
        /// A [`ClusterAdmitted`], or `host:port` in reply to an address query.
        Admitted = 2,
        /// The reason for a refusal, as text of at most [`CLUSTER_REASON_BYTES_MAX`] bytes.
        Refused = 3,
        /// Gossiped node state, as `crates/fleet/crdt` writes it.
        State = 4,
        /// A [`ClusterEnroll`].
        Enroll = 5,
        /// A [`ClusterInvite`].
        Invite = 6,
        /// A [`ClusterCall`].
        Call = 7,
        /// A [`ClusterReply`].
        Reply = 8,
        /// An empty request. The member answers with a [`ClusterMembershipProof`] in an `Admitted` frame, or refuses.
        Identify = 9,
        /// A [`super::ClusterFollow`]. The voter answers with `Presence` or `Refused`.
        Follow = 10,
        /// A sequence of [`super::ExcerptChange`]s.
        Excerpt = 11,
        /// A [`super::ExcerptProof`].
        Proof = 12,
        /// A [`super::ClusterAttestation`].
        Attestation = 13,
        /// A [`super::ClusterPresence`].
        Presence = 14,
        /// A [`super::ClusterRouted`].
        Routed = 15,
        /// An empty frame on an idle connection between a non-voter and a voter.
        Keepalive = 16,
        /// The `host:port` at which the sending voter now listens, before it is recorded.
        Address = 17,
    }

    /// The result of a [`ClusterCall`].
    pub enum ClusterCallStatus: u8 {
        /// The service has answered.
        Answered = 0,
        /// The member does not run this service.
        NoService = 1,
        /// The caller has too many unanswered calls, or the connection is congested.
        Busy = 2,
        /// The request or the reply exceeds its limit.
        TooLarge = 3,
        /// The service dropped the call without an answer.
        Dropped = 4,
    }
}

/// The size of a frame header.
pub const CLUSTER_FRAME_HEADER_BYTES: usize = 8;
/// Largest body of a frame.
pub const CLUSTER_FRAME_BYTES_MAX: usize = 8 << 20;
/// Longest reason for a refusal.
pub const CLUSTER_REASON_BYTES_MAX: usize = 1024;
/// The ALPN protocol ID of cluster connections.
pub const CLUSTER_ALPN: &[u8] = b"dwcp-cluster/3";
/// Longest name, region and address of a member.
pub const CLUSTER_TEXT_BYTES_MAX: usize = 128;

/// Encodes a frame header.
///
/// # Errors
/// [`CodecError::TooLarge`] if the body exceeds [`CLUSTER_FRAME_BYTES_MAX`].
pub fn cluster_frame_header(
    kind: ClusterFrameKind,
    length: usize,
) -> Result<[u8; CLUSTER_FRAME_HEADER_BYTES], CodecError> {
    let too_large =
        CodecError::TooLarge { field: "length", value: length as u64, max: CLUSTER_FRAME_BYTES_MAX as u64 };
    if length > CLUSTER_FRAME_BYTES_MAX {
        return Err(too_large);
    }
    let [a, b, c, d] = u32::try_from(length).map_err(|_| too_large)?.to_le_bytes();
    Ok([a, b, c, d, kind as u8, 0, 0, 0])
}

/// Kind and length of the body, from a header.
///
/// # Errors
/// [`CodecError::Unknown`] and [`CodecError::TooLarge`].
pub fn read_cluster_frame_header(
    header: &[u8; CLUSTER_FRAME_HEADER_BYTES],
) -> Result<(ClusterFrameKind, usize), CodecError> {
    let mut reader = Reader::new(header);
    let length = reader.u32()?;
    let kind = ClusterFrameKind::read(&mut reader)?;
    if reader.array::<3>()? != [0; 3] {
        return Err(CodecError::Unknown { field: "reserved", value: 1 });
    }
    if length as usize > CLUSTER_FRAME_BYTES_MAX {
        let (value, max) = (u64::from(length), CLUSTER_FRAME_BYTES_MAX as u64);
        return Err(CodecError::TooLarge { field: "length", value, max });
    }
    Ok((kind, length as usize))
}

records! {
    /// A request to join the cluster.
    pub struct ClusterJoin<'a> {
        /// The secret half of the token.
        pub secret: [u8; 16],
        /// Public key of the replica's signatures, Ed25519.
        pub signing: [u8; 32],
        /// Public key of its verifiable random function, ristretto255.
        pub random: [u8; 32],
        /// An encoded [`MemberInfo`]. If it is empty, the request only queries the advertised address of the token's
        /// issuer.
        pub about: &'a [u8],
        /// The time of the request, in seconds since 1970.
        pub requested_at: u64,
        /// The node key's signature over the keys, `about` and the time. It lets members verify a request that they did
        /// not receive directly.
        pub signature: [u8; 64],
    }

    /// A member's identity and address, in addition to its keys.
    pub struct MemberInfo<'a> {
        /// SHA-256 of the node's certificate.
        pub fingerprint: [u8; 32],
        /// Its name.
        pub name: &'a [u8],
        /// The `host:port` on which its control daemon listens for members.
        pub address: &'a [u8],
        /// Its region, as the node states it.
        pub region: &'a [u8],
    }

    /// Admits a new member. The rest of the frame holds the start of its first epoch, as `crates/fleet/consensus` writes it.
    pub struct ClusterAdmitted {
        /// The cluster ID.
        pub cluster: [u8; 32],
        /// The new member's number.
        pub replica: u16,
    }

    /// A request to join, from a node that understands signed actions.
    pub struct ClusterEnroll<'a> {
        /// The request. Its secret is ignored if the node has an invitation.
        pub join: ClusterJoin<'a>,
        /// The node's announcement and invitation.
        pub credentials: Credentials<'a>,
    }

    /// Asks a node that is in no cluster to join. It answers with an empty `Admitted` frame, or with `Refused`.
    pub struct ClusterInvite<'a> {
        /// An encoded [`super::InvitationToken`] and its contacts.
        pub token: &'a [u8],
        /// The name under which the node joins; empty for its configured name.
        pub name: &'a [u8],
        /// The `host:port` at which the sender reached the node.
        pub address: &'a [u8],
        /// The owner key's signature over the node's fingerprint and the fields above.
        pub signature: [u8; 64],
    }

    /// Shows a node that holds the owner key that the sender belongs to that key's cluster.
    pub struct ClusterMembershipProof<'a> {
        /// The cluster ID.
        pub cluster: [u8; 32],
        /// The sender's advertised `host:port`.
        pub address: &'a [u8],
        /// The owner key's signature over the cluster ID and the sender's fingerprint.
        pub signature: [u8; 64],
    }

    /// A request to a service of another member.
    pub struct ClusterCall<'a> {
        /// The number that the reply repeats.
        pub id: u64,
        /// How long the caller waits.
        pub timeout_ms: u32,
        /// The service's name.
        pub service: &'a [u8],
        /// The request, which only the service interprets.
        pub request: LongBytes<'a>,
    }

    /// The reply to a [`ClusterCall`]. It travels on the connection that the answering member has dialled.
    pub struct ClusterReply<'a> {
        /// The call's number.
        pub id: u64,
        /// Whether the service has answered.
        pub status: ClusterCallStatus,
        /// The answer.
        pub answer: LongBytes<'a>,
    }
}
