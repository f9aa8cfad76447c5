//! One end of a lane, built on plain rustls with the release's parameters and independent of the dataplane's own TLS code.
use std::io::{ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::Duration;

use dwcp_sys::cert_pinning::{Accept, PinnedVerifier};
use dwcp_sys::identity::{Fingerprint, Identity};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{cipher_suite, default_provider};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, ServerConfig, ServerConnection, StreamOwned};

/// A TLS connection that is read message by message: first a handshake message, then frames.
pub(crate) struct Lane {
    stream: Box<dyn Stream>,
    received: Vec<u8>,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

impl Lane {
    pub(crate) fn connect(identity: &Identity, address: &str) -> Self {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier());
        let mut config = builder.with_client_cert_resolver(certificate(identity));
        config.alpn_protocols = vec![ALPN.to_vec()];
        let mut socket = TcpStream::connect(address).unwrap();
        let mut tls =
            ClientConnection::new(Arc::new(config), socket.peer_addr().unwrap().ip().into()).unwrap();
        tls.complete_io(&mut socket).unwrap();
        assert_eq!(tls.alpn_protocol(), Some(ALPN));
        socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
        Self { stream: Box::new(StreamOwned::new(tls, socket)), received: Vec::new() }
    }

    pub(crate) fn accept(identity: &Identity, listener: &TcpListener) -> Self {
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let mut config =
            builder.with_client_cert_verifier(verifier()).with_cert_resolver(certificate(identity));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.send_tls13_tickets = 0;
        let (mut socket, _) = listener.accept().unwrap();
        let mut tls = ServerConnection::new(Arc::new(config)).unwrap();
        tls.complete_io(&mut socket).unwrap();
        assert_eq!(tls.alpn_protocol(), Some(ALPN));
        socket.set_read_timeout(Some(POLL_INTERVAL)).unwrap();
        Self { stream: Box::new(StreamOwned::new(tls, socket)), received: Vec::new() }
    }

    pub(crate) fn send(&mut self, message: &[u8]) {
        self.stream.write_all(message).and_then(|()| self.stream.flush()).unwrap();
    }

    /// The next complete message, or `None` if none arrives within a few milliseconds.
    pub(crate) fn poll(&mut self) -> Option<Vec<u8>> {
        loop {
            if let Some(length) =
                message_length(&self.received).filter(|&length| length <= self.received.len())
            {
                return Some(self.received.drain(..length).collect());
            }
            let mut buffer = [0; 16384];
            match self.stream.read(&mut buffer) {
                Ok(0) => panic!("the node closed the lane"),
                Ok(length) => self.received.extend(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return None,
                Err(error) => panic!("the lane failed: {error}"),
            }
        }
    }
}

/// A handshake message is `DWCP` and a 16-bit length; a frame has a 32-byte header with a 32-bit length at offset 4.
fn message_length(bytes: &[u8]) -> Option<usize> {
    let length: [u8; 4] = bytes.get(4..8)?.try_into().ok()?;
    Some(if bytes.starts_with(b"DWCP") {
        6 + usize::from(u16::from_le_bytes([length[0], length[1]]))
    } else {
        32 + u32::from_le_bytes(length) as usize
    })
}

#[derive(Debug)]
struct AnyPeer;

impl Accept for AnyPeer {
    fn accepts(&self, _: &Fingerprint) -> bool {
        true
    }
}

fn verifier() -> Arc<PinnedVerifier<AnyPeer>> {
    Arc::new(PinnedVerifier::new(AnyPeer, provider().signature_verification_algorithms))
}

fn certificate(identity: &Identity) -> Arc<SingleCertAndKey> {
    Arc::new(SingleCertAndKey::from(Arc::clone(identity.certified())))
}

fn provider() -> Arc<CryptoProvider> {
    let cipher_suites = vec![cipher_suite::TLS13_AES_128_GCM_SHA256, cipher_suite::TLS13_AES_256_GCM_SHA384];
    Arc::new(CryptoProvider { cipher_suites, ..default_provider() })
}

const ALPN: &[u8] = b"dwcp/1";
const POLL_INTERVAL: Duration = Duration::from_millis(5);
