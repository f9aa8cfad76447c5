//! Invitations that pair two nodes outside a cluster, and both sides of the exchange that accepts one. They share the
//! text form, the TLS settings and the frames with a cluster's invitations. Control decides what an invitation grants.
//!
//! Nothing is signed, because no third node relays the request: the invited node sends the secret only over a connection
//! that is pinned to the inviter's certificate.
use std::net::SocketAddr;
use std::str::FromStr;
use std::time::Duration;
use std::{fmt, io};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    ClusterFrameKind, PAIRING_FRAME_BYTES_MAX, PAIRING_PREFACE, PairingGrant, PairingRequest, PairingToken,
};
use dwcp_sys::identity::{Fingerprint, Identity};
use rustls::pki_types::ServerName;
use tokio::io::AsyncWriteExt as _;
use tokio::net::TcpStream;
use tokio::task::JoinSet;
use tokio_rustls::{client, server};

use crate::encoding::to_vec;
use crate::error::ClusterError;
use crate::frame::{read_frame, write_frame, write_last_frame};
use crate::invitation::Invitation;
use crate::text::{clean, printable};
use crate::tls::Tls;
use crate::token_text;

/// Everything that a node needs in order to become a peer of the inviter.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerInvitation {
    /// SHA-256 of the inviter's certificate.
    pub fingerprint: [u8; 32],
    /// The inviter's name.
    pub name: String,
    /// The addresses of the inviter's peer port. The first one that answers is used.
    pub addresses: Vec<String>,
    secret: Secret,
}

/// What the inviter has granted.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Grant {
    /// The name of the export.
    pub export: String,
    /// `read`, `write` or `read-write`.
    pub access: String,
    /// The name under which the inviter lists the accepting node.
    pub peer: String,
    /// Whether that node had this grant before, by this invitation or in another way.
    pub is_repeat: bool,
}

/// Why a node could not accept an invitation.
#[derive(Debug, thiserror::Error)]
pub enum PairingError {
    /// No address led to the inviter. The field lists the addresses and their errors.
    #[error("cannot reach the inviter ({0})")]
    Unreachable(String),
    /// The inviter has refused, for this reason.
    #[error("{0}")]
    Refused(String),
    /// The request was sent, but no valid response arrived.
    #[error("the inviter has not answered ({0}); repeat the command, which is safe")]
    NoResponse(io::Error),
}

impl PeerInvitation {
    /// The prefix of the text form.
    pub const PREFIX: &str = "dwcp-peer-";

    /// Creates an invitation with a new secret. The caller has validated the name and the addresses.
    pub fn new(fingerprint: [u8; 32], name: String, addresses: Vec<String>) -> Result<Self, ClusterError> {
        let random = crate::join::secret()?;
        let secret = Secret(std::array::from_fn(|index| random[index]));
        Ok(Self { fingerprint, name, addresses, secret })
    }

    /// Identifies the invitation at the inviter, without revealing its secret.
    pub fn digest(&self) -> [u8; 32] {
        self.secret.digest()
    }

    /// Accepts the invitation as the node `own`, which is called `own_name`. Returns the address that led to the inviter,
    /// and the grant.
    pub async fn accept(&self, own: &Identity, own_name: &str) -> Result<(String, Grant), PairingError> {
        let (address, mut stream) = self.connect_to_any(&Tls::new(own)).await?;
        let request = to_vec(&PairingRequest { secret: self.secret.0, name: own_name.as_bytes() });
        let exchange = async {
            write_frame(&mut stream, ClusterFrameKind::Join, &request).await?;
            read_frame(&mut stream, PAIRING_FRAME_BYTES_MAX).await
        };
        let (kind, body) = within(RESPONSE_TIMEOUT, exchange).await.map_err(PairingError::NoResponse)?;
        if kind != ClusterFrameKind::Admitted {
            return Err(PairingError::Refused(clean(&body)));
        }
        let grant = PairingGrant::decode(&body);
        let grant = grant.map_err(|_| PairingError::NoResponse(io::ErrorKind::InvalidData.into()))?;
        let [export, access, peer] = [grant.export, grant.access, grant.peer].map(clean);
        Ok((address, Grant { export, access, peer, is_repeat: grant.is_repeat }))
    }

    /// Dials all addresses concurrently, because one on a network that this node cannot reach may never answer.
    async fn connect_to_any(
        &self,
        tls: &Tls,
    ) -> Result<(String, client::TlsStream<TcpStream>), PairingError> {
        let mut dials = JoinSet::new();
        for address in self.addresses.clone() {
            let (tls, fingerprint) = (tls.clone(), Fingerprint(self.fingerprint));
            dials.spawn(async move {
                let result = within(CONNECT_TIMEOUT, connect(&tls, fingerprint, &address)).await;
                (address, result)
            });
        }
        let mut errors = Vec::new();
        while let Some(Ok((address, result))) = dials.join_next().await {
            match result {
                Ok(stream) => return Ok((address, stream)),
                Err(error) => errors.push(format!("{address}: {error}")),
            }
        }
        Err(PairingError::Unreachable(errors.join("; ")))
    }

    fn from_bytes(bytes: &[u8]) -> Option<Self> {
        let token = PairingToken::decode(token_text::without_checksum(bytes)?).ok()?;
        let addresses = token.addresses.split(|byte| *byte == b',');
        let addresses = addresses.map(|address| Some(printable(address)?.to_owned()));
        let addresses: Vec<String> = addresses.collect::<Option<_>>()?;
        let name = printable(token.name)?.to_owned();
        let invitation =
            Self { fingerprint: token.fingerprint, name, addresses, secret: Secret(token.secret) };
        (invitation.addresses.len() <= Self::ADDRESSES_MAX).then_some(invitation)
    }

    /// The most addresses that an invitation lists.
    pub const ADDRESSES_MAX: usize = 4;
}

impl fmt::Display for PeerInvitation {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let addresses = self.addresses.join(",");
        let token = PairingToken {
            fingerprint: self.fingerprint,
            secret: self.secret.0,
            name: self.name.as_bytes(),
            addresses: addresses.as_bytes(),
        };
        formatter.write_str(&token_text::encode(Self::PREFIX, &token_text::with_checksum(to_vec(&token))))
    }
}

impl FromStr for PeerInvitation {
    type Err = &'static str;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text.trim().starts_with(Invitation::PREFIX) {
            return Err(
                "this is an invitation to a cluster; use it with `dwcp cluster join --token INVITATION`",
            );
        }
        token_text::decode(Self::PREFIX, text).and_then(|bytes| Self::from_bytes(&bytes)).ok_or(
            "the invitation is incomplete or was altered; copy the whole line that `dwcp peers invite` printed",
        )
    }
}

/// A node's request to accept an invitation. That node waits for [`respond`](Self::respond).
#[derive(Debug)]
pub struct Acceptance {
    /// The [digest](PeerInvitation::digest) of the invitation that the node holds.
    pub digest: [u8; 32],
    /// SHA-256 of the certificate with which the node has authenticated itself.
    pub fingerprint: [u8; 32],
    /// The name that the node states. It is untrusted.
    pub name: String,
    /// The source of the connection.
    pub remote: SocketAddr,
    stream: server::TlsStream<TcpStream>,
}

impl Acceptance {
    /// Reads the request from a connection whose preface the dataplane has consumed.
    pub async fn read(stream: TcpStream, own: &Identity) -> io::Result<Self> {
        let remote = stream.peer_addr()?;
        let acceptor = Tls::new(own).acceptor().map_err(io::Error::other)?;
        within(CONNECT_TIMEOUT, async {
            let mut stream = acceptor.accept(stream).await?;
            let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
            let fingerprint = Fingerprint::of_certificate(certificate.ok_or(io::ErrorKind::InvalidData)?).0;
            let (kind, body) = read_frame(&mut stream, PAIRING_FRAME_BYTES_MAX).await?;
            if kind != ClusterFrameKind::Join {
                return Err(io::ErrorKind::InvalidData.into());
            }
            let request = PairingRequest::decode(&body).map_err(|_| io::ErrorKind::InvalidData)?;
            let digest = Secret(request.secret).digest();
            Ok(Self { digest, fingerprint, name: clean(request.name), remote, stream })
        })
        .await
    }

    /// Sends the grant, or the reason for the refusal.
    pub async fn respond(mut self, result: Result<Grant, String>) -> io::Result<()> {
        let (kind, body) = match &result {
            Ok(Grant { export, access, peer, is_repeat }) => {
                let [export, access, peer] = [export, access, peer].map(String::as_bytes);
                let grant = PairingGrant { export, access, peer, is_repeat: *is_repeat };
                (ClusterFrameKind::Admitted, to_vec(&grant))
            }
            Err(reason) => (ClusterFrameKind::Refused, reason.as_bytes().to_vec()),
        };
        within(CONNECT_TIMEOUT, write_last_frame(&mut self.stream, kind, &body)).await
    }
}

#[derive(Clone, PartialEq, Eq)]
struct Secret([u8; 16]);

impl Secret {
    fn digest(&self) -> [u8; 32] {
        blake3::derive_key("dwcp peer invitation", &self.0)
    }
}

/// Omits the secret, to keep it out of logs.
impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("secret")
    }
}

async fn connect(tls: &Tls, inviter: Fingerprint, address: &str) -> io::Result<client::TlsStream<TcpStream>> {
    let mut stream = TcpStream::connect(address).await?;
    stream.write_all(&PAIRING_PREFACE).await?;
    let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
    let connector = tls.connector(Some(inviter)).map_err(io::Error::other)?;
    connector.connect(name, stream).await.map_err(|error| {
        let tls_error = error.get_ref().and_then(|inner| inner.downcast_ref::<rustls::Error>());
        io::Error::other(if matches!(tls_error, Some(rustls::Error::InvalidCertificate(_))) {
            "another node answers there, or the inviter has a new identity"
        } else {
            "the port is open, but the inviter's control daemon does not answer on it"
        })
    })
}

async fn within<T>(timeout: Duration, work: impl Future<Output = io::Result<T>>) -> io::Result<T> {
    tokio::time::timeout(timeout, work).await.map_err(|_| io::ErrorKind::TimedOut)?
}

const CONNECT_TIMEOUT: Duration = Duration::from_secs(10);
/// The inviter flushes two files before it responds.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

#[cfg(test)]
mod tests {
    use tokio::io::AsyncReadExt as _;
    use tokio::net::TcpListener;

    use super::*;

    fn invitation(fingerprint: [u8; 32], addresses: &[&str]) -> PeerInvitation {
        let addresses = addresses.iter().map(|address| (*address).to_owned()).collect();
        PeerInvitation::new(fingerprint, "berlin".into(), addresses).unwrap()
    }

    #[test]
    fn a_wrapped_invitation_is_read_and_any_altered_one_is_refused() {
        let invitation = invitation([7; 32], &["192.0.2.1:9000", "[2001:db8::1]:9000"]);
        let text = invitation.to_string();
        assert_eq!(format!(" {}\r\n  {}\n", &text[..60], &text[60..]).parse(), Ok(invitation.clone()));
        for pasted in [format!("“{text}”"), format!("`{text}`"), format!("with this secret:\n{text}.")] {
            assert_eq!(pasted.parse(), Ok(invitation.clone()));
        }
        for at in 0..text.len() {
            let other = if &text[at..=at] == "A" { "B" } else { "A" };
            let altered = format!("{}{other}{}", &text[..at], &text[at + 1..]);
            assert!(altered.parse::<PeerInvitation>().is_err(), "{altered}");
            assert!(text[..at].parse::<PeerInvitation>().is_err(), "{at}");
        }
    }

    #[tokio::test]
    async fn another_node_at_the_address_never_sees_the_secret() {
        let [inviter, impostor, own] = [(); 3].map(|()| Identity::generate().unwrap());
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let invitation = invitation(inviter.fingerprint().0, &[&listener.local_addr().unwrap().to_string()]);
        let serve = async {
            let (mut stream, _) = listener.accept().await.unwrap();
            stream.read_exact(&mut [0; PAIRING_PREFACE.len()]).await.unwrap();
            Acceptance::read(stream, &impostor).await
        };
        let (read, accepted) = tokio::join!(serve, invitation.accept(&own, "paris"));
        assert!(read.is_err());
        assert!(accepted.unwrap_err().to_string().contains("another node answers there"));
    }
}
