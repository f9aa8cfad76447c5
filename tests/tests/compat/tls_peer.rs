//! One end of a lane, built on plain rustls with the release's parameters and independent of the dataplane's own TLS code.
use std::io::{self, ErrorKind, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::sync::Arc;
use std::time::{Duration, Instant};

use dwcp_sys::cert_pinning::{Accept, PinnedVerifier};
use dwcp_sys::identity::{Fingerprint, Identity};
use dwcp_testkit::{TIMEOUT, until};
use rustls::crypto::CryptoProvider;
use rustls::crypto::ring::{cipher_suite, default_provider};
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, CommonState, ServerConfig, ServerConnection, StreamOwned};

/// A TLS connection that is read message by message: first a handshake message, then frames.
pub(crate) struct Lane {
    pub(crate) peer_fingerprint: String,
    stream: Box<dyn Stream>,
    received: Vec<u8>,
    frame_length: fn(&[u8]) -> Option<usize>,
}

trait Stream: Read + Write {}
impl<T: Read + Write> Stream for T {}

impl Lane {
    pub(crate) fn connect(identity: &Identity, address: &str) -> io::Result<Self> {
        let builder =
            ClientConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let builder = builder.dangerous().with_custom_certificate_verifier(verifier());
        let mut config = builder.with_client_cert_resolver(certificate(identity));
        config.alpn_protocols = vec![ALPN.to_vec()];
        let mut socket = TcpStream::connect(address)?;
        let mut tls =
            ClientConnection::new(Arc::new(config), socket.peer_addr().unwrap().ip().into()).unwrap();
        socket.set_read_timeout(Some(TIMEOUT))?;
        tls.complete_io(&mut socket)?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        Ok(Self::new(check_peer(&tls), Box::new(StreamOwned::new(tls, socket))))
    }

    pub(crate) fn accept(identity: &Identity, listener: &TcpListener) -> io::Result<Self> {
        let builder =
            ServerConfig::builder_with_provider(provider()).with_safe_default_protocol_versions().unwrap();
        let mut config =
            builder.with_client_cert_verifier(verifier()).with_cert_resolver(certificate(identity));
        config.alpn_protocols = vec![ALPN.to_vec()];
        config.send_tls13_tickets = 0;
        listener.set_nonblocking(true)?;
        let (mut socket, _) = until("a node dials", || listener.accept().ok());
        let mut tls = ServerConnection::new(Arc::new(config)).unwrap();
        socket.set_read_timeout(Some(TIMEOUT))?;
        tls.complete_io(&mut socket)?;
        socket.set_read_timeout(Some(POLL_INTERVAL))?;
        Ok(Self::new(check_peer(&tls), Box::new(StreamOwned::new(tls, socket))))
    }

    fn new(peer_fingerprint: String, stream: Box<dyn Stream>) -> Self {
        Self { peer_fingerprint, stream, received: Vec::new(), frame_length: job_frame_length }
    }

    pub(crate) fn with_swarm_frames(self) -> Self {
        Self { frame_length: swarm_frame_length, ..self }
    }

    pub(crate) fn with_signals(self) -> Self {
        Self { frame_length: signal_length, ..self }
    }

    #[track_caller]
    pub(crate) fn send(&mut self, message: &[u8]) {
        self.try_send(message).expect("the lane is open");
    }

    pub(crate) fn try_send(&mut self, message: &[u8]) -> io::Result<()> {
        self.stream.write_all(message)?;
        self.stream.flush()
    }

    /// Waits for the next message.
    pub(crate) fn receive(&mut self) -> io::Result<Vec<u8>> {
        let start = Instant::now();
        while start.elapsed() < TIMEOUT {
            if let Some(message) = self.try_poll()? {
                return Ok(message);
            }
        }
        Err(ErrorKind::TimedOut.into())
    }

    /// The next complete message, or `None` if none arrives within a few milliseconds.
    #[track_caller]
    pub(crate) fn poll(&mut self) -> Option<Vec<u8>> {
        self.try_poll().expect("the lane is open")
    }

    pub(crate) fn try_poll(&mut self) -> io::Result<Option<Vec<u8>>> {
        loop {
            if let Some(length) = self.message_length().filter(|&length| length <= self.received.len()) {
                return Ok(Some(self.received.drain(..length).collect()));
            }
            let mut buffer = [0; 16384];
            match self.stream.read(&mut buffer) {
                Ok(0) => return Err(ErrorKind::UnexpectedEof.into()),
                Ok(length) => self.received.extend(&buffer[..length]),
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(None),
                Err(error) => return Err(error),
            }
        }
    }

    fn message_length(&self) -> Option<usize> {
        // A handshake message starts with `DWCP` and a 16-bit length.
        match self.received.strip_prefix(b"DWCP") {
            Some(rest) => Some(6 + usize::from(u16::from_le_bytes(*rest.first_chunk()?))),
            None => (self.frame_length)(&self.received),
        }
    }
}

/// The frame of a transfer has a 32-byte header with a 32-bit length at offset 4.
fn job_frame_length(bytes: &[u8]) -> Option<usize> {
    Some(32 + u32::from_le_bytes(*bytes.get(4..)?.first_chunk()?) as usize)
}

/// The frame of a swarm lane starts with a 32-bit length.
fn swarm_frame_length(bytes: &[u8]) -> Option<usize> {
    Some(4 + u32::from_le_bytes(*bytes.first_chunk()?) as usize)
}

/// A signal starts with a 16-bit length.
fn signal_length(bytes: &[u8]) -> Option<usize> {
    Some(2 + usize::from(u16::from_le_bytes(*bytes.first_chunk()?)))
}

/// Asserts that the node has agreed to the release's protocol, and returns the node's fingerprint.
fn check_peer(tls: &CommonState) -> String {
    assert_eq!(tls.alpn_protocol(), Some(ALPN));
    Fingerprint::of_certificate(&tls.peer_certificates().unwrap()[0]).to_string()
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
