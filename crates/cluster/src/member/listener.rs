//! The cluster listener. Receives messages from other members, and admits nodes that present a join token.
use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use dwcp_abi::codec::Encoded;
use dwcp_abi::wire::{
    CLUSTER_REASON_BYTES_MAX, ClusterAdmitted, ClusterFrameKind, ClusterJoin, MemberInfo, ReplicatedCommand,
    cluster_frame_header,
};
use dwcp_consensus::{ReplicaId, Wire};
use dwcp_sys::identity::Fingerprint;
use rustls::pki_types::CertificateDer;
use tokio::io::AsyncWriteExt;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::LocalMember;
use crate::connections::prepare;
use crate::driver::Request;
use crate::error::ClusterError;
use crate::frame::read_frame;
use crate::join;
use crate::pending::CommandResponse;
use crate::state_machine::Outcome;

/// Outstanding join tokens. Each is valid once, for one hour.
#[derive(Debug, Default)]
pub(crate) struct Tokens {
    /// Keyed by the secret's hash, so that a memory dump reveals no usable token.
    valid: Mutex<BTreeMap<[u8; 32], Instant>>,
}

impl Tokens {
    pub(crate) fn add(&self, secret: &[u8; 16]) {
        let mut valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        valid.retain(|_, issued| issued.elapsed() < TOKEN_LIFETIME);
        while valid.len() >= TOKENS_MAX {
            valid.pop_first();
        }
        valid.insert(*blake3::hash(secret).as_bytes(), Instant::now());
    }

    fn holds(&self, secret: &[u8; 16]) -> bool {
        let valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        valid.get(blake3::hash(secret).as_bytes()).is_some_and(|issued| issued.elapsed() < TOKEN_LIFETIME)
    }

    fn take(&self, secret: &[u8; 16]) -> bool {
        let mut valid = self.valid.lock().unwrap_or_else(PoisonError::into_inner);
        let issued = valid.remove(blake3::hash(secret).as_bytes());
        issued.is_some_and(|issued| issued.elapsed() < TOKEN_LIFETIME)
    }
}

/// Listens for other members; `[::]` includes IPv4.
pub(crate) async fn bind(address: SocketAddr) -> Result<TcpListener, ClusterError> {
    let listener = dwcp_sys::socket::listen::bind(address).and_then(TcpListener::from_std);
    listener.map_err(|error| ClusterError::Listen { address, error })
}

/// Accepts connections until the task is aborted.
pub(crate) async fn serve(listener: TcpListener, acceptor: TlsAcceptor, local: Arc<LocalMember>) {
    loop {
        let Ok((stream, _)) = listener.accept().await else {
            // Probably out of file descriptors; closing connections will free some.
            tokio::time::sleep(Duration::from_millis(100)).await;
            continue;
        };
        let (acceptor, local) = (acceptor.clone(), Arc::clone(&local));
        let evicted = local.quotas.connect_unauthenticated();
        tokio::spawn(async move {
            if let Err(error) = serve_connection(stream, acceptor, &local, evicted).await {
                tracing::debug!(component = "acp", %error, "member connection closed");
            }
        });
    }
}

async fn serve_connection(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    local: &LocalMember,
    evicted: oneshot::Receiver<()>,
) -> std::io::Result<()> {
    prepare(&stream)?;
    let Authenticated { mut stream, presented, client } = tokio::select! {
        handshake = tokio::time::timeout(HANDSHAKE_TIMEOUT, authenticate(stream, acceptor, local)) => {
            handshake.map_err(|_| std::io::ErrorKind::TimedOut)??
        }
        _ = evicted => return Ok(()),
    };
    let member = match client {
        Client::Member(member) => member,
        Client::Candidate(body) => return admit(&mut stream, local, &presented, &body).await,
    };
    let fingerprint = Fingerprint::of_certificate(&presented);
    let mut is_replaced = local.quotas.connect(member);
    loop {
        let (kind, body) = tokio::select! {
            frame = read_frame(&mut stream, usize::MAX) => frame?,
            _ = &mut is_replaced => return Ok(()),
        };
        match kind {
            // The member has since been removed or readmitted.
            _ if local.connections.member(&fingerprint) != Some(member) => break,
            ClusterFrameKind::Message => forward_to_driver(local, member, body).await,
            ClusterFrameKind::State => {
                if let Some(permit) = local.quotas.try_acquire_gossip(member) {
                    local.gossip.deliver((member, body, permit));
                }
            }
            ClusterFrameKind::Join => return admit(&mut stream, local, &presented, &body).await,
            ClusterFrameKind::Admitted | ClusterFrameKind::Refused => break,
        }
    }
    Err(std::io::ErrorKind::PermissionDenied.into())
}

/// An authenticated connection and its client.
struct Authenticated {
    stream: TlsStream<TcpStream>,
    presented: CertificateDer<'static>,
    client: Client,
}

enum Client {
    Member(ReplicaId),
    /// A node that requests to join, with its request.
    Candidate(Vec<u8>),
}

/// Identifies the client. A non-member gets a short timeout and may send only one small frame.
async fn authenticate(
    stream: TcpStream,
    acceptor: TlsAcceptor,
    local: &LocalMember,
) -> std::io::Result<Authenticated> {
    let mut stream = acceptor.accept(stream).await?;
    let presented = stream.get_ref().1.peer_certificates().and_then(|certificates| certificates.first());
    let presented = presented.cloned().ok_or(std::io::ErrorKind::PermissionDenied)?;
    if let Some(member) = local.connections.member(&Fingerprint::of_certificate(&presented)) {
        return Ok(Authenticated { stream, presented, client: Client::Member(member) });
    }
    if let Ok((ClusterFrameKind::Join, body)) = read_frame(&mut stream, JOIN_BYTES_MAX).await {
        return Ok(Authenticated { stream, presented, client: Client::Candidate(body) });
    }
    // A member that was removed while it was down keeps running until it is notified.
    if local.connections.has_epoch() {
        respond(&mut stream, ClusterFrameKind::Refused, b"this node is not a member").await?;
        // Drain the input: closing with unread data would reset the connection and discard the response.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Err(std::io::ErrorKind::PermissionDenied.into())
}

/// Passes a message to the driver.
async fn forward_to_driver(local: &LocalMember, from: ReplicaId, bytes: Vec<u8>) {
    local.connections.counters.received.fetch_add(1, Ordering::Relaxed);
    let permit = local.quotas.acquire(from, bytes.len()).await;
    if local.inbox.try_send(Request::Message { from, bytes: bytes.into(), permit }).is_err() {
        // The driver has stopped.
        local.connections.counters.dropped.fetch_add(1, Ordering::Relaxed);
    }
}

async fn admit(
    stream: &mut TlsStream<TcpStream>,
    local: &LocalMember,
    certificate: &[u8],
    body: &[u8],
) -> std::io::Result<()> {
    let (kind, body) = match process_join(local, certificate, body).await {
        Ok(body) => (ClusterFrameKind::Admitted, body),
        Err(reason) => {
            let fingerprint = Fingerprint::of_certificate(certificate);
            tracing::warn!(component = "acp", %fingerprint, reason, "node not admitted");
            (ClusterFrameKind::Refused, reason.into_bytes())
        }
    };
    let bytes_max = if kind == ClusterFrameKind::Refused { CLUSTER_REASON_BYTES_MAX } else { usize::MAX };
    respond(stream, kind, &body[..body.len().min(bytes_max)]).await
}

/// Sends a final frame and shuts the connection down.
async fn respond(
    stream: &mut TlsStream<TcpStream>,
    kind: ClusterFrameKind,
    body: &[u8],
) -> std::io::Result<()> {
    let header = cluster_frame_header(kind, body.len()).map_err(|_| std::io::ErrorKind::InvalidData)?;
    stream.write_all(&header).await?;
    stream.write_all(body).await?;
    stream.shutdown().await
}

/// Submits the admission to consensus, and waits for the first epoch that includes the node.
async fn process_join(local: &LocalMember, certificate: &[u8], body: &[u8]) -> Result<Vec<u8>, String> {
    let join = ClusterJoin::decode(body).map_err(|error| format!("invalid join request: {error}"))?;
    // The node only asks for this member's address, which does not consume the token.
    if join.about.is_empty() && local.tokens.holds(&join.secret) {
        let address = local.address().map(String::into_bytes);
        return address
            .ok_or_else(|| "this member was removed from the cluster; join through another one".into());
    }
    if !local.tokens.take(&join.secret) {
        return Err(
            "the token is unknown, used or older than an hour; create one with `dwcp cluster token`".into()
        );
    }
    let about = MemberInfo::decode(join.about).map_err(|error| error.to_string())?;
    dial_back(local, certificate, about.address).await?;
    let keys = (join.signing, join.random);
    // A node that was admitted but missed the response is already a voter. Do not submit its admission again, because
    // there may be no quorum without it.
    let presented = local.connections.member(&Fingerprint::of_certificate(certificate));
    let is_member = local.view().epoch_config.is_some_and(|epoch_config| {
        epoch_config.members.iter().any(|member| Some(member.replica) == presented && member.keys == keys)
    });
    let response = match presented.filter(|_| is_member) {
        Some(replica) => Ok(CommandResponse::Outcome(Outcome::Admitted(replica))),
        None => {
            local
                .submit(&ReplicatedCommand::Admit(join::replicated_candidate(&join, certificate)), None)
                .await
        }
    };
    let replica = match response {
        Ok(CommandResponse::Outcome(Outcome::Admitted(replica))) => replica,
        Ok(CommandResponse::Outcome(Outcome::Rejected(why))) => return Err(why.into()),
        Ok(CommandResponse::Outcome(Outcome::NeedsApproval(approvals))) => {
            return Err(format!(
                "{approvals} (run `dwcp cluster token` there, and join through it within five minutes)"
            ));
        }
        Ok(_) => return Err("unexpected response from the cluster".into()),
        Err(error) => return Err(error.to_string()),
    };
    let anchor = local
        .wait_for_admission(replica, &join)
        .await
        .ok_or("the cluster admitted the node, but its first epoch did not start in time")?;
    let mut response = vec![0; 64];
    let admitted = ClusterAdmitted { cluster: local.cluster, replica: replica.0 };
    let length = admitted.encode(&mut response).map_err(|error| error.to_string())?;
    response.truncate(length);
    response.extend(anchor.encoded());
    let name = String::from_utf8_lossy(about.name).into_owned();
    tracing::info!(component = "acp", name, replica = replica.0, "node admitted");
    Ok(response)
}

/// Checks that the node is reachable at its advertised address. An unreachable member would still count towards the
/// quorum, and a cluster of two could not even remove it.
async fn dial_back(local: &LocalMember, certificate: &[u8], address: &[u8]) -> Result<(), String> {
    let fingerprint = Fingerprint::of_certificate(certificate);
    // Skip the check for an existing member that lost its records or missed the response. It already counts towards the
    // quorum.
    if local.connections.member(&fingerprint).is_some() {
        return Ok(());
    }
    let address = crate::text::clean(address);
    local.connections.try_reach(fingerprint, &address).await.map_err(|error| {
        format!(
            "the member cannot reach the joining node at {address}: {error}. Open that port to the members, or \
             specify an address that they can reach (--address HOST:PORT), and join with a new token (`dwcp \
             cluster token`)"
        )
    })
}

const TOKEN_LIFETIME: Duration = Duration::from_secs(3600);
const TOKENS_MAX: usize = 64;
/// Timeout for the TLS handshake and the first frame.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_BYTES_MAX: usize = 4096;
