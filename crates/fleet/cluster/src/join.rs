//! The joining node's side of a join: its description, its keys and its signed request. It contacts one member; the
//! others verify the signature, so they need not trust that member.
use std::time::{Duration, SystemTime};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CLUSTER_TEXT_BYTES_MAX, ClusterAdmitted, ClusterEnroll, ClusterFrameKind, ClusterJoin, Credentials,
    MemberInfo, ReplicatedCandidate, ReplicatedNode,
};
use dwcp_consensus::{Anchor, Ed25519, PublicKeys};
use dwcp_sys::identity::{Fingerprint, Identity, has_signed};
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite};
use tokio::net::TcpListener;
use tokio_rustls::TlsAcceptor;

use crate::encoding::to_vec;
use crate::error::ClusterError;
use crate::frame::{read_frame, write_frame};
use crate::invitation::Invitation;
use crate::join_token::JoinToken;
use crate::paths::{Connector, Stream};
use crate::signature::SecretKey;
use crate::tls::is_other_protocol;
use crate::{announcement, store};

/// The description that this node gives to a cluster.
#[derive(Debug, Clone)]
pub struct NodeInfo {
    /// The node's name.
    pub name: String,
    /// The address at which other members reach this node. It is empty if the node only dials out.
    pub address: String,
    /// The node's region; may be empty.
    pub region: String,
}

/// The permission with which a node joins.
#[derive(Debug, Clone)]
pub enum JoinPermit {
    /// A token of one member. In a cluster with an owner key, it only readmits a member that has lost its records.
    Token {
        /// The `host:port` of the member that issued it.
        peer: String,
        /// The token.
        token: JoinToken,
    },
    /// An invitation, which all members accept.
    Invitation(Invitation),
}

impl JoinPermit {
    /// The address of the member that the node contacts first.
    pub fn contact(&self) -> &str {
        match self {
            Self::Token { peer, .. } => peer,
            Self::Invitation(invitation) => {
                invitation.contacts.first().map_or("", |contact| &contact.address)
            }
        }
    }
}

/// Secret and public keys of a replica.
#[derive(Debug, Clone)]
pub(crate) struct Keys {
    pub(crate) signing: [u8; 32],
    pub(crate) random: [u8; 32],
    pub(crate) public: PublicKeys,
}

/// This node's signed join request and the keys that it will use.
#[derive(Debug, Clone)]
pub(crate) struct Candidate {
    pub(crate) keys: Keys,
    fingerprint: [u8; 32],
    about: Vec<u8>,
    requested_at: u64,
    signature: [u8; 64],
}

impl NodeInfo {
    pub(crate) fn encoded(&self, fingerprint: Fingerprint) -> Result<Vec<u8>, ClusterError> {
        for (what, text) in [("name", &self.name), ("address", &self.address), ("region", &self.region)] {
            let printable = text.chars().all(|c| !c.is_control());
            if text.len() > CLUSTER_TEXT_BYTES_MAX || !printable || (text.is_empty() && what == "name") {
                let detail = format!("the {what} must be printable and 1 to {CLUSTER_TEXT_BYTES_MAX} bytes");
                return Err(ClusterError::Impossible(detail));
            }
        }
        let about = MemberInfo {
            fingerprint: fingerprint.0,
            name: self.name.as_bytes(),
            address: self.address.as_bytes(),
            region: self.region.as_bytes(),
        };
        encoded(&about)
    }
}

impl Keys {
    pub(crate) fn generate() -> Result<Self, ClusterError> {
        let (signing, mut random) = (secret()?, secret()?);
        // Clear the top bits so that the scalar is below the group order (RFC 9496).
        random[31] &= 0x0f;
        let public = Ed25519::public_keys(&signing, &random);
        let public = public
            .ok_or_else(|| ClusterError::Impossible("cannot derive keys from the random bytes".into()))?;
        Ok(Self { signing, random, public })
    }
}

impl Candidate {
    pub(crate) fn new(node: &Identity, about: Vec<u8>) -> Result<Self, ClusterError> {
        let keys = Keys::generate()?;
        let requested_at = unix_s();
        let (signing, random) = keys.public;
        let statement = statement(&ReplicatedNode { signing, random, about: &about }, requested_at);
        let signature = statement.and_then(|statement| node.sign(&statement));
        let signature =
            signature.ok_or_else(|| ClusterError::Impossible("cannot sign with the node's key".into()))?;
        Ok(Self { keys, fingerprint: node.fingerprint().0, about, requested_at, signature })
    }

    /// Whether this request can be reused. Approvals add up only if all members submit the identical request.
    pub(crate) fn is_reusable(&self, about: &[u8]) -> bool {
        self.about == about && is_recent(self.requested_at, REQUEST_LIFETIME / 2)
    }

    pub(crate) fn join(&self, secret: [u8; 16]) -> ClusterJoin<'_> {
        let (signing, random) = self.keys.public;
        let Self { about, requested_at, signature, .. } = self;
        ClusterJoin { secret, signing, random, about, requested_at: *requested_at, signature: *signature }
    }

    /// The announcement, and the proof that this node holds `invitation`.
    pub(crate) fn credentials<'a>(
        &self,
        data_address: &'a str,
        invitation: Option<&'a Invitation>,
    ) -> Credentials<'a> {
        let (signing, random) = self.keys.public;
        let node = ReplicatedNode { signing, random, about: &self.about };
        Credentials {
            announcement: announcement::sign(&SecretKey(self.keys.signing), &self.fingerprint, data_address),
            invitation: invitation.map_or(&[], |invitation| &invitation.signed),
            proof: invitation.map_or([0; 64], |invitation| invitation.prove(&node)),
        }
    }

    /// Sends the request to a member, and returns the body of its `Admitted` frame. Both sides first check that the
    /// advertised addresses are reachable, because all members will use them. This node connects to the member's
    /// advertised address, and the member dials back before it responds.
    pub(crate) async fn request_join(
        &self,
        connector: &Connector,
        listener: TcpListener,
        permit: &JoinPermit,
        data_address: &str,
    ) -> Result<Vec<u8>, ClusterError> {
        let acceptor = connector.tls.acceptor()?;
        let (join, invitation, Contacted { member, address, stream }) = match permit {
            JoinPermit::Token { peer, token } => {
                (self.join(token.secret), None, self.contact_issuer(connector, peer, token).await?)
            }
            JoinPermit::Invitation(invitation) => {
                (self.join([0; 16]), Some(invitation), contact_any(connector, invitation).await?)
            }
        };
        let body = to_vec(&ClusterEnroll { join, credentials: self.credentials(data_address, invitation) });
        let mut response = std::pin::pin!(exchange(ClusterFrameKind::Enroll, &body, stream, &address));
        tokio::select! {
            response = &mut response => response,
            () = accept_dial_back(listener, acceptor, member) => response.await,
        }
    }

    /// Queries the advertised address of the token's issuer, and connects to it.
    async fn contact_issuer(
        &self,
        connector: &Connector,
        peer: &str,
        token: &JoinToken,
    ) -> Result<Contacted, ClusterError> {
        let member = token.fingerprint;
        let stream = connector.connect(member, peer).await.map_err(|error| unreachable(peer, error))?;
        let address_query = to_vec(&ClusterJoin { about: &[], ..self.join(token.secret) });
        let address =
            crate::text::clean(&exchange(ClusterFrameKind::Join, &address_query, stream, peer).await?);
        let stream = connector.connect(member, &address).await.map_err(|error| {
            ClusterError::Refused(format!(
                "this node cannot reach the member at its advertised address {address}: {error}. Open that port \
                 to this node, or change the address: on that member, run `dwcp cluster leave`, then `dwcp \
                 cluster init` or `join` with --address HOST:PORT"
            ))
        })?;
        Ok(Contacted { member, address, stream })
    }
}

/// A connection to a member's advertised address.
struct Contacted {
    member: Fingerprint,
    address: String,
    stream: Stream,
}

/// Connects to the first reachable member that the invitation lists.
async fn contact_any(connector: &Connector, invitation: &Invitation) -> Result<Contacted, ClusterError> {
    let mut errors = Vec::new();
    for contact in &invitation.contacts {
        let (member, address) = (Fingerprint(contact.fingerprint), contact.address.clone());
        match connector.connect(member, &address).await {
            Ok(stream) => return Ok(Contacted { member, address, stream }),
            Err(error) => errors.push(format!("{address}: {error}")),
        }
    }
    Err(ClusterError::NoContact(errors.join("; ")))
}

fn unreachable(peer: &str, error: std::io::Error) -> ClusterError {
    let peer = peer.to_owned();
    if is_other_protocol(&error) { ClusterError::Foreign(peer) } else { ClusterError::Peer { peer, error } }
}

/// Sends one frame to the member at `peer`, and returns the body of its `Admitted` frame.
async fn exchange(
    kind: ClusterFrameKind,
    body: &[u8],
    mut stream: impl AsyncRead + AsyncWrite + Unpin,
    peer: &str,
) -> Result<Vec<u8>, ClusterError> {
    let exchanged = tokio::time::timeout(JOIN_TIMEOUT, async {
        write_frame(&mut stream, kind, body).await?;
        read_frame(&mut stream, JOIN_RESPONSE_BYTES_MAX).await
    });
    match exchanged.await.unwrap_or_else(|_| Err(std::io::ErrorKind::TimedOut.into())) {
        Ok((ClusterFrameKind::Admitted, body)) => Ok(body),
        Ok((_, reason)) if reason.starts_with(NOT_REACHABLE.as_bytes()) => {
            Err(ClusterError::NotReachable(crate::text::clean(&reason)))
        }
        Ok((_, reason)) => Err(ClusterError::Refused(crate::text::clean(&reason))),
        Err(error) => Err(unreachable(peer, error)),
    }
}

/// Accepts connections until the member has dialled back once, then closes the listener. Messages for the admitted node
/// then stay queued at their senders until its replica starts.
async fn accept_dial_back(listener: TcpListener, acceptor: TlsAcceptor, member: Fingerprint) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Probably out of file descriptors; closing connections will free some.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let handshake = tokio::time::timeout(DIAL_TIMEOUT, acceptor.accept(stream)).await;
        let Ok(Ok(mut stream)) = handshake else { continue };
        let shown = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
        if shown.is_none_or(|shown| Fingerprint::of_certificate(shown) != member) {
            continue;
        }
        // A dial-back ends without data. The member may also still be delivering messages for an earlier membership.
        let read = tokio::time::timeout(Duration::from_secs(1), stream.read(&mut [0])).await;
        if matches!(read, Ok(Ok(0) | Err(_))) {
            return;
        }
    }
}

/// Converts a join request to the form in which the receiving member submits it to consensus.
pub(crate) fn replicated_candidate<'a>(
    join: &ClusterJoin<'a>,
    certificate: &'a [u8],
) -> ReplicatedCandidate<'a> {
    let ClusterJoin { signing, random, about, requested_at, signature, .. } = *join;
    ReplicatedCandidate {
        node: ReplicatedNode { signing, random, about },
        requested_at,
        certificate,
        signature,
    }
}

/// Whether the certificate's owner signed a join request for exactly these keys.
pub(crate) fn is_proven(candidate: &ReplicatedCandidate<'_>) -> bool {
    let ReplicatedCandidate { node, requested_at, certificate, signature } = candidate;
    let fingerprint = Fingerprint::of_certificate(certificate).0;
    MemberInfo::decode(node.about).is_ok_and(|about| about.fingerprint == fingerprint)
        && statement(node, *requested_at).is_some_and(|signed| has_signed(certificate, &signed, signature))
}

/// Whether the request has not expired.
pub(crate) fn is_fresh(candidate: &ReplicatedCandidate<'_>) -> bool {
    is_recent(candidate.requested_at, REQUEST_LIFETIME)
}

/// The bytes that a joining node signs. They start with a domain separator, because the key also signs TLS handshakes.
fn statement(node: &ReplicatedNode<'_>, requested_at: u64) -> Option<Vec<u8>> {
    let node = encoded(node).ok()?;
    Some([b"dwcp cluster admission", &requested_at.to_le_bytes()[..], &node].concat())
}

/// Parses the response to a successful join.
pub(crate) fn read_admitted(body: &[u8]) -> Result<(ClusterAdmitted, Anchor), ClusterError> {
    let malformed = || ClusterError::Refused("the member sent an invalid join response".into());
    let (head, rest) = body.split_at_checked(ADMITTED_BYTES).ok_or_else(malformed)?;
    let admitted = ClusterAdmitted::decode(head).map_err(|_| malformed())?;
    Ok((admitted, store::read_anchor(rest).ok_or_else(malformed)?))
}

pub(crate) fn secret() -> Result<[u8; 32], ClusterError> {
    use std::io::Read;
    let mut bytes = [0; 32];
    let read = std::fs::File::open("/dev/urandom").and_then(|mut file| file.read_exact(&mut bytes));
    read.map(|()| bytes).map_err(ClusterError::Random)
}

fn encoded<'a>(record: &impl Encoded<'a>) -> Result<Vec<u8>, ClusterError> {
    let mut bytes = vec![0; 4096];
    let length = record.encode(&mut bytes).map_err(|error| ClusterError::Impossible(error.to_string()))?;
    bytes.truncate(length);
    Ok(bytes)
}

pub(crate) fn unix_s() -> u64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_secs())
}

fn is_recent(at: u64, within: Duration) -> bool {
    unix_s().abs_diff(at) <= within.as_secs()
}

/// The start of the refusal after a failed dial-back.
pub(crate) const NOT_REACHABLE: &str = "the member cannot reach the joining node";
/// Lifetime of a join request, allowing for clock skew.
const REQUEST_LIFETIME: Duration = Duration::from_secs(600);
const ADMITTED_BYTES: usize = 34;
const JOIN_RESPONSE_BYTES_MAX: usize = 1 << 20;
const JOIN_TIMEOUT: Duration = Duration::from_secs(110);
/// Timeout for one handshake. Without it, a silent client could block the listener until the member's dial-back has
/// timed out.
const DIAL_TIMEOUT: Duration = Duration::from_secs(2);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::Tls;

    #[test]
    fn forged_join_requests_are_rejected() {
        let [node, attacker] = [1, 2].map(|_| Identity::generate().unwrap());
        let about = NodeInfo { name: "paris".into(), address: "10.0.0.1:6000".into(), region: String::new() };
        let candidate = Candidate::new(&node, about.encoded(node.fingerprint()).unwrap()).unwrap();
        let join = candidate.join([0; 16]);
        let sound = replicated_candidate(&join, node.certificate_der());
        assert!(is_proven(&sound) && is_fresh(&sound));
        let other_keys = ReplicatedNode { signing: [7; 32], ..sound.node };
        for forged in [
            ReplicatedCandidate { node: other_keys, ..sound },
            ReplicatedCandidate { requested_at: sound.requested_at + 1, ..sound },
            ReplicatedCandidate { certificate: attacker.certificate_der(), ..sound },
        ] {
            assert!(!is_proven(&forged), "{forged:?}");
        }
        assert!(!is_fresh(&ReplicatedCandidate { requested_at: sound.requested_at - 700, ..sound }));
    }

    #[tokio::test]
    async fn a_connection_with_messages_is_not_the_dial_back() {
        let [member, node] = [(); 2].map(|()| dwcp_sys::identity::Identity::generate().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let (address, connector) =
            (listener.local_addr().unwrap().to_string(), Connector::from(Tls::new(&member)));
        let acceptor = Tls::new(&node).acceptor().unwrap();
        let accepting = tokio::spawn(accept_dial_back(listener, acceptor, member.fingerprint()));
        let dial = || connector.connect(node.fingerprint(), &address);
        let mut stale = dial().await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut stale, b"a late vote").await.unwrap();
        drop(dial().await.unwrap());
        accepting.await.unwrap();
    }
}
