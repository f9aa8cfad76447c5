//! The two steps of one dial: the TCP connection over an uplink, and the TLS handshake.
use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use dwcp_engine::paths::Uplink;
use dwcp_sys::identity::Fingerprint;
use dwcp_uplinks::bind_to;
use nix::sys::socket::{setsockopt, sockopt};
use tokio::net::{TcpSocket, TcpStream};

use super::Stream;
use crate::tls::Tls;

/// Without an uplink, the routing table decides.
pub(super) async fn connect(address: &str, uplink: Option<&Uplink>) -> io::Result<TcpStream> {
    let remote: SocketAddr = address.parse().map_err(io::Error::other)?;
    let socket = if remote.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    if let Some(uplink) = uplink {
        bind_to(&socket, uplink, remote)?;
    }
    let stream = socket.connect(remote).await?;
    prepare(&stream)?;
    Ok(stream)
}

pub(super) async fn handshake(
    tls: &Tls,
    fingerprint: Option<Fingerprint>,
    stream: TcpStream,
) -> io::Result<Stream> {
    let connector = tls.connector(fingerprint).map_err(io::Error::other)?;
    let name = rustls::pki_types::ServerName::IpAddress(stream.peer_addr()?.ip().into());
    connector.connect(name, stream).await
}

/// Disables Nagle's algorithm, and sets a timeout for unacknowledged data.
pub(crate) fn prepare(stream: &TcpStream) -> io::Result<()> {
    stream.set_nodelay(true)?;
    setsockopt(stream, sockopt::TcpUserTimeout, &USER_TIMEOUT_MS)?;
    Ok(())
}

/// The time for both steps.
pub(super) const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);
const USER_TIMEOUT_MS: u32 = 10_000;
