//! A raw cluster connection that authenticates with a member's key. Shared by the behaviour tests.
use std::io::Write;
use std::net::TcpStream;
use std::path::Path;
use std::sync::Arc;

use dwcp_abi::wire::{CLUSTER_ALPN, ClusterFrameKind, cluster_frame_header};
use dwcp_sys::cert_pinning::{Accept, PinnedVerifier};
use dwcp_sys::identity::{Fingerprint, Identity};
use rustls::pki_types::ServerName;
use rustls::sign::SingleCertAndKey;
use rustls::{ClientConfig, ClientConnection, StreamOwned};

/// An established connection.
pub(crate) struct Member(StreamOwned<ClientConnection, TcpStream>);

/// Connects as the node whose state directory is `state`.
pub(crate) fn connect(state: &Path, address: &str) -> Member {
    let identity = Identity::load_or_create(state).unwrap();
    let provider = Arc::new(rustls::crypto::ring::default_provider());
    let verifier = PinnedVerifier::new(AcceptAny, provider.signature_verification_algorithms);
    let shown = Arc::new(SingleCertAndKey::from(Arc::clone(identity.certified())));
    let mut config = ClientConfig::builder_with_provider(provider)
        .with_protocol_versions(&[&rustls::version::TLS13])
        .unwrap()
        .dangerous()
        .with_custom_certificate_verifier(Arc::new(verifier))
        .with_client_cert_resolver(shown);
    config.alpn_protocols = vec![CLUSTER_ALPN.to_vec()];
    let stream = TcpStream::connect(address).unwrap();
    let name = ServerName::IpAddress(stream.peer_addr().unwrap().ip().into());
    Member(StreamOwned::new(ClientConnection::new(Arc::new(config), name).unwrap(), stream))
}

impl Member {
    /// Sends a gossip frame.
    pub(crate) fn send_gossip(&mut self, body: &[u8]) {
        self.send(ClusterFrameKind::State, body);
    }

    /// Sends a consensus frame.
    pub(crate) fn send_consensus(&mut self, body: &[u8]) {
        self.send(ClusterFrameKind::Message, body);
    }

    fn send(&mut self, kind: ClusterFrameKind, body: &[u8]) {
        self.0.write_all(&cluster_frame_header(kind, body.len()).unwrap()).unwrap();
        self.0.write_all(body).unwrap();
        self.0.flush().unwrap();
    }
}

#[derive(Debug)]
struct AcceptAny;

impl Accept for AcceptAny {
    fn accepts(&self, _: &Fingerprint) -> bool {
        true
    }
}
