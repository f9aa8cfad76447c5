//! Accepts and serves HTTP connections, enforcing connection limits and timeouts.
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use hyper::Request;
use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service as _, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::net::{TcpListener, UnixListener};

use super::authn::{CertificateNames, PeerKind};
use super::connection_limits::{ConnectionLimits, Slot};
use super::tls::Tls;
use crate::node::Node;

/// Serves the Unix socket until the process exits.
pub(super) async fn serve_unix(listener: UnixListener, router: Router, node: Arc<Node>) {
    let limits = ConnectionLimits::default();
    loop {
        match listener.accept().await {
            Ok((stream, _)) => {
                let Some(slot) = limits.enter(None) else { continue };
                // A client with unknown credentials gets an unprivileged user ID.
                let uid = stream.peer_cred().map_or(u32::MAX, |credentials| credentials.uid());
                start(stream, router.clone(), PeerKind::Unix { uid }, slot);
            }
            Err(error) => pause(&node, &error).await,
        }
    }
}

/// Serves one TCP listener until the process ends.
pub(super) async fn serve_tcp(listener: TcpListener, router: Router, node: Arc<Node>) {
    let limits = ConnectionLimits::default();
    loop {
        match listener.accept().await {
            Ok((stream, client)) => {
                let ip = client.ip().to_canonical();
                let Some(slot) = limits.enter(Some(ip)) else { continue };
                let kind = match stream.local_addr() {
                    Ok(server) if ip.is_loopback() => PeerKind::Loopback { client, server },
                    _ => PeerKind::Remote { ip },
                };
                start(stream, router.clone(), kind, slot);
            }
            Err(error) => pause(&node, &error).await,
        }
    }
}

/// Serves the HTTPS listener until the process exits. A handshake has a timeout and counts towards the connection
/// limit.
pub(super) async fn serve_tls(listener: TcpListener, tls: Arc<Tls>, router: Router, node: Arc<Node>) {
    let limits = ConnectionLimits::default();
    loop {
        match listener.accept().await {
            Ok((stream, peer)) => {
                let ip = peer.ip().to_canonical();
                let Some(slot) = limits.enter(Some(ip)) else { continue };
                let (acceptor, router) = (tls.acceptor(), router.clone());
                tokio::spawn(async move {
                    let kind = PeerKind::Secure { ip };
                    match tokio::time::timeout(HANDSHAKE_TIMEOUT, acceptor.accept(stream)).await {
                        Ok(Ok(stream)) => {
                            let certificates = stream.get_ref().1.peer_certificates();
                            let client_certificate =
                                certificates.and_then(|chain| CertificateNames::of(chain.first()?));
                            serve(stream, router, kind, client_certificate, &slot).await;
                        }
                        Ok(Err(error)) => tracing::debug!(component = "http", %error, "TLS handshake failed"),
                        Err(_) => tracing::debug!(component = "http", "TLS handshake timed out"),
                    }
                    drop(slot);
                });
            }
            Err(error) => pause(&node, &error).await,
        }
    }
}

fn start(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    kind: PeerKind,
    slot: Slot,
) {
    tokio::spawn(async move {
        serve(stream, router, kind, None, &slot).await;
        drop(slot);
    });
}

async fn serve(
    stream: impl AsyncRead + AsyncWrite + Unpin + Send + 'static,
    router: Router,
    kind: PeerKind,
    client_certificate: Option<Arc<CertificateNames>>,
    slot: &Slot,
) {
    let router = TowerToHyperService::new(router);
    // `Router::layer` could add these values too, but it would rebuild every route for each connection.
    let service = service_fn(move |mut request: Request<Incoming>| {
        request.extensions_mut().insert(kind);
        request.extensions_mut().insert(client_certificate.clone());
        request.extensions_mut().insert(slot.may_stream);
        router.call(request)
    });
    let connection = http1::Builder::new()
        .timer(TokioTimer::new())
        .header_read_timeout(HEADER_TIMEOUT)
        .max_buf_size(HEADER_BYTES_MAX)
        .serve_connection(TokioIo::new(stream), service);
    if let Err(error) = connection.await {
        tracing::trace!(component = "http", %error, "connection ended");
    }
}

/// Backs off after an `accept` error, usually EMFILE, so that other connections can close.
async fn pause(node: &Node, error: &std::io::Error) {
    tracing::warn!(component = "http", %error, "cannot accept a connection");
    node.note_error("control", "accept", &error.to_string());
    tokio::time::sleep(ACCEPT_PAUSE).await;
}

const HANDSHAKE_TIMEOUT: Duration = Duration::from_secs(10);
const HEADER_TIMEOUT: Duration = Duration::from_secs(30);
const HEADER_BYTES_MAX: usize = 64 * 1024;
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
