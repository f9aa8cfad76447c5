//! The cluster listener. Receives the frames of other members, and the requests of nodes that want to join.
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use dwcp_abi::wire::ClusterFrameKind;
use dwcp_consensus::ReplicaId;
use dwcp_sys::identity::Fingerprint;
use rustls::pki_types::CertificateDer;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;
use tokio_rustls::TlsAcceptor;
use tokio_rustls::server::TlsStream;

use super::admission::process_join;
use super::{LocalMember, downlink};
use crate::driver::Request;
use crate::error::ClusterError;
use crate::follow::OPENING_FRAME_BYTES_MAX;
use crate::frame::{read_frame, write_last_frame};
use crate::paths::prepare;
use crate::text::printable;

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
    local: &Arc<LocalMember>,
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
        Client::Follower(request) => return follow(stream, local, &presented, &request).await,
        Client::Candidate(kind, body) => return admit(&mut stream, local, &presented, kind, &body).await,
    };
    let fingerprint = Fingerprint::of_certificate(&presented);
    let mut is_replaced = local.quotas.connect(member);
    let opened = Instant::now();
    loop {
        let (kind, body) = tokio::select! {
            frame = read_frame(&mut stream, usize::MAX) => frame?,
            _ = &mut is_replaced => return Ok(()),
        };
        match kind {
            // The member has since been removed or readmitted.
            _ if local.connections.member(&fingerprint) != Some(member) => break,
            ClusterFrameKind::Join | ClusterFrameKind::Enroll | ClusterFrameKind::Identify
                if body.len() <= JOIN_BYTES_MAX =>
            {
                return admit(&mut stream, local, &presented, kind, &body).await;
            }
            ClusterFrameKind::Message => forward_to_driver(local, member, body).await,
            ClusterFrameKind::State => {
                local.duplicates_mut().handle_frame(member, opened, Instant::now());
                local.handle_gossip(member, body);
            }
            // The member has been promoted, and does not know its first epoch yet.
            ClusterFrameKind::Follow => {
                drop(is_replaced);
                return follow(stream, local, &presented, &body).await;
            }
            ClusterFrameKind::Attestation => local.handle_attestation(member, &body),
            ClusterFrameKind::Presence => local.handle_presence(member, &body),
            ClusterFrameKind::Routed => local.handle_routed(member, body),
            ClusterFrameKind::Address => {
                if let Some(address) = printable(&body) {
                    local.connections.redirect(member, address);
                }
            }
            ClusterFrameKind::Call => local.handle_call(member, &body),
            ClusterFrameKind::Reply => local.calls.handle_reply(member, &body),
            ClusterFrameKind::Join
            | ClusterFrameKind::Enroll
            | ClusterFrameKind::Admitted
            | ClusterFrameKind::Refused
            | ClusterFrameKind::Identify
            | ClusterFrameKind::Excerpt
            | ClusterFrameKind::Proof
            | ClusterFrameKind::Keepalive
            | ClusterFrameKind::Invite => break,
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
    /// A member of the current epoch.
    Member(ReplicaId),
    /// Another member that asks for excerpts, with its request.
    Follower(Vec<u8>),
    /// A node that requests to join, with its request.
    Candidate(ClusterFrameKind, Vec<u8>),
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
    let fingerprint = Fingerprint::of_certificate(&presented).0;
    let mut first = read_frame(&mut stream, OPENING_FRAME_BYTES_MAX).await;
    if let Ok((ClusterFrameKind::Follow, request)) = &mut first
        && local.is_only_voter()
    {
        *request = local.check_follower(&mut stream, &fingerprint, request).await?;
    }
    let roster = local.roster();
    let listed = roster.by_fingerprint(&fingerprint);
    let reason = match first {
        Ok((
            kind @ (ClusterFrameKind::Join | ClusterFrameKind::Enroll | ClusterFrameKind::Identify),
            body,
        )) if body.len() <= JOIN_BYTES_MAX => {
            return Ok(Authenticated { stream, presented, client: Client::Candidate(kind, body) });
        }
        // A non-voter has no epoch, and a voter has none before it has loaded its records.
        _ if !local.connections.has_epoch() => None,
        Ok((ClusterFrameKind::Follow, body)) if listed.is_some() => {
            return Ok(Authenticated { stream, presented, client: Client::Follower(body) });
        }
        // The node may have been admitted while this voter was down.
        Ok((ClusterFrameKind::Follow, _)) if !roster.is_caught_up => None,
        Ok(_) if listed.is_some_and(|member| !member.is_voter()) => {
            Some(local.refuse_vote(&fingerprint).to_string())
        }
        // A member that was removed while it was down keeps running until it is notified.
        _ => Some("this node is not a member".to_owned()),
    };
    if let Some(reason) = reason {
        write_last_frame(&mut stream, ClusterFrameKind::Refused, reason.as_bytes()).await?;
        // Drain the input: closing with unread data would reset the connection and discard the response.
        tokio::io::copy(&mut stream, &mut tokio::io::sink()).await?;
    }
    Err(std::io::ErrorKind::PermissionDenied.into())
}

async fn follow(
    stream: TlsStream<TcpStream>,
    local: &Arc<LocalMember>,
    certificate: &[u8],
    request: &[u8],
) -> std::io::Result<()> {
    downlink::serve(local, stream, Fingerprint::of_certificate(certificate).0, request).await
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
    kind: ClusterFrameKind,
    body: &[u8],
) -> std::io::Result<()> {
    match process_join(local, certificate, kind, body).await {
        Ok(body) => write_last_frame(stream, ClusterFrameKind::Admitted, &body).await,
        Err(reason) => {
            let fingerprint = Fingerprint::of_certificate(certificate);
            tracing::warn!(component = "acp", %fingerprint, reason, "node not admitted");
            write_last_frame(stream, ClusterFrameKind::Refused, reason.as_bytes()).await
        }
    }
}

/// Timeout for the TLS handshake and the first frame.
const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const JOIN_BYTES_MAX: usize = 4096;
