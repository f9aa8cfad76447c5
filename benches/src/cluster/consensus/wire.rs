//! Length-prefixed frames over TCP, in plaintext or TLS 1.3. Both ends are this benchmark, so any certificate is
//! accepted; only the cost of TLS matters.
use std::io::{self, BufReader, Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::sync::Arc;

use anyhow::{Context as _, Result};
use dwcp_consensus::{Buffers, Bytes};
use dwcp_sys::cert_pinning::{Accept, PinnedVerifier};
use dwcp_sys::identity::{Fingerprint, Identity};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection};

use super::tls::{TlsReader, TlsWriter};

pub(super) fn listen(address: SocketAddr) -> Result<TcpListener> {
    TcpListener::bind(address).with_context(|| address.to_string())
}

/// Wraps the client side.
pub(super) fn client(stream: TcpStream, tls: bool) -> Result<Box<dyn Write + Send>> {
    if !tls {
        return Ok(Box::new(stream));
    }
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = PinnedVerifier::new(AcceptAnyCertificate, provider.signature_verification_algorithms);
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_no_client_auth();
    config.enable_secret_extraction = true;
    let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
    let connection = ClientConnection::new(Arc::new(config), name)?;
    Ok(Box::new(TlsWriter::new(connection, stream)?))
}

/// Wraps the server side.
pub(super) fn server(stream: TcpStream, tls: bool) -> Result<Box<dyn Read + Send>> {
    stream.set_nodelay(true)?;
    if !tls {
        return Ok(Box::new(BufReader::with_capacity(64 << 10, stream)));
    }
    let identity = Identity::generate()?;
    let resolver = Arc::new(SingleCertAndKey::from(Arc::clone(identity.certified())));
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let mut config = ServerConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])?
        .with_no_client_auth()
        .with_cert_resolver(resolver);
    config.send_tls13_tickets = 0;
    config.enable_secret_extraction = true;
    Ok(Box::new(TlsReader::new(ServerConnection::new(Arc::new(config))?, stream)?))
}

/// Size of a frame's length prefix.
pub(super) const LENGTH_BYTES: usize = 4;

pub(super) fn write_frame(out: &mut impl Write, bytes: &[u8]) -> io::Result<()> {
    out.write_all(&(bytes.len() as u32).to_le_bytes())?;
    out.write_all(bytes)
}

pub(super) fn read_frame(input: &mut impl Read, buffers: &mut Buffers) -> io::Result<Bytes> {
    let mut length = [0; LENGTH_BYTES];
    input.read_exact(&mut length)?;
    let length = u32::from_le_bytes(length) as usize;
    let mut bytes = buffers.take(length);
    input.read_exact(&mut bytes[..length])?;
    Ok(buffers.share(bytes, length))
}

#[derive(Debug)]
struct AcceptAnyCertificate;

impl Accept for AcceptAnyCertificate {
    fn accepts(&self, _shown: &Fingerprint) -> bool {
        true
    }
}
